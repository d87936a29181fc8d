"""This module parses the lines that `causalcast node` reads: each asks for a broadcast, or for a change of
subscription.
"""

from typing import Final, NamedTuple

from causalcast.daemon.pipes import LongLine
from causalcast.model import CausalcastError, PayloadTooLargeError
from causalcast.protocols.topics import MAX_TOPIC_BYTES

WORDS: Final = "sub TOPIC, unsub TOPIC, pub TOPIC TEXT"
LONGEST_WORD: Final = 40


class LineError(CausalcastError, ValueError):
    """A line that is no valid request."""


class PublishLine(NamedTuple):
    """A request to send a payload to a topic, or to the whole group if the topic is empty."""

    payload: bytes
    topic: str = ""


class SubscribeLine(NamedTuple):
    """A request to subscribe to a topic."""

    topic: str


class UnsubscribeLine(NamedTuple):
    """A request to end the subscription to a topic."""

    topic: str


def parse_line(line: bytes | LongLine, limit: int, *, topics: bool) -> PublishLine | SubscribeLine | UnsubscribeLine:
    """Return what the line asks for; `limit` is the largest payload. Raises `LineError`, `PayloadTooLargeError`."""
    if not isinstance(line, bytes):
        raise PayloadTooLargeError(line.size, limit)
    if not topics:
        return PublishLine(line)
    word, _, rest = line.partition(b" ")
    if word == b"pub":
        name, space, text = rest.partition(b" ")
        if not space:
            raise LineError(f"{_shown(line)} names no topic and text: write pub TOPIC TEXT")
        return PublishLine(text, _topic(name, line))
    if word in (b"sub", b"unsub"):
        return SubscribeLine(_topic(rest, line)) if word == b"sub" else UnsubscribeLine(_topic(rest, line))
    raise LineError(f"{_shown(line)} is none of {WORDS}")


def _topic(name: bytes, line: bytes) -> str:
    try:
        topic = name.decode()
    except UnicodeDecodeError:
        raise LineError(f"the topic of {_shown(line)} is no UTF-8") from None
    if not topic or len(name) > MAX_TOPIC_BYTES or any(character.isspace() for character in topic):
        raise LineError(f"{_shown(line)} names no topic: one is 1 to {MAX_TOPIC_BYTES} bytes without spaces")
    return topic


def _shown(line: bytes) -> str:
    text = line.decode(errors="backslashreplace")
    return repr(text if len(text) <= LONGEST_WORD else f"{text[:LONGEST_WORD]}...")
