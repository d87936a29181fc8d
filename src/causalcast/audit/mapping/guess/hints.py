"""What a single line says about its writer's part: whether it is a publisher's line or a consumer's.

A *hint* is the event of a verb, or one of `PUBLISHER`, `CONSUMER` and `MESSAGE`. Those three come from the names of
loggers and threads, from nouns and from a few phrases, so a line needs no verb that the guess knows:

    [http-3] shop.OrderProducer : Order o17                PUBLISHER
    [http-3] shop.Orders : Order o17 added to the queue    PUBLISHER, MESSAGE
    [pool-1] shop.OrderListener : Sent a mail for o17      CONSUMER, published

The *direction* of a line is 1 for hints of sending, and -1 for those of receiving. In the last line they cancel out.
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from causalcast.audit.mapping.guess.words import event_meant_by, is_plain_word, side_named_by

PUBLISHER: Final = "publisher"
CONSUMER: Final = "consumer"
MESSAGE: Final = "message"
_BROKERS: Final = r"kafka|rabbit|mq|topic|queue|exchange"
_NOUNS: Final = re.compile(rf"{_BROKERS}|^(?:message|msg|event|job|task|record)$", re.IGNORECASE)
_PHRASES: Final = {
    PUBLISHER: re.compile(
        rf"\b(?:delivered to|creat(?:ed|ing)|put|scheduled|submitted)\b|\bto (?:the )?(?:{_BROKERS})", re.IGNORECASE
    ),
    CONSUMER: re.compile(rf"\bfrom (?:the )?(?:{_BROKERS})", re.IGNORECASE),
}


def hints_of(text: str, words: Iterable[str], names: Iterable[str]) -> frozenset[str]:
    """Return the hints of a line's text, of the words of its sentence, and of all its names and words."""
    verbs = filter(None, map(event_meant_by, filter(is_plain_word, words)))
    of_phrases = (part for part, phrases in _PHRASES.items() if phrases.search(text))
    return frozenset(verbs).union(of_phrases, *map(_hints_of_name, names))


def direction_of(hints: frozenset[str]) -> int:
    """Return 1 if some hints speak for a publisher's line, -1 if for a consumer's, and 0 if for both or neither."""
    return bool(hints & {"published", PUBLISHER}) - bool(hints & {"received", CONSUMER})


@lru_cache(maxsize=4096)
def _hints_of_name(name: str) -> frozenset[str]:
    """Return `MESSAGE` and `PUBLISHER` for `shop.KafkaOrderProducer`. `sendOrder` is a name, but `sent` is a verb."""
    side = side_named_by(name)
    if is_plain_word(name) and "." not in name and event_meant_by(name):
        side = 0
    elif not side and "." not in name and event_meant_by(name) == "published":
        side = 1
    found = {PUBLISHER: side > 0, CONSUMER: side < 0, MESSAGE: _NOUNS.search(name)}
    return frozenset(hint for hint, is_found in found.items() if is_found)
