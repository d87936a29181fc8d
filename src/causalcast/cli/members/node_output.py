"""The standard output of `causalcast node`: one JSON object for each event, and for each message that it sends."""

import base64
import sys
from typing import Final

import msgspec

from causalcast.daemon.pipes import LineWriter
from causalcast.model import (
    Delivered,
    Dot,
    Dropped,
    Event,
    EvictedError,
    Held,
    Lost,
    MembershipChanged,
    Message,
    Skipped,
    Stable,
    Subscribed,
    Tag,
    Unsubscribed,
    Voided,
)
from causalcast.model.dot import message_id
from causalcast.runtime import Group
from causalcast.runtime.api.internals import GroupInternals
from causalcast.runtime.api.redelivery import Progress

LAST_WORDS_SECONDS: Final = 2.0
"""How long a node that ends waits for the reader of its output."""


class NodeOutput:
    """Prints the events of a member. With a journal, an event is done only once its line is written.

    So a node that is stopped in order prints each line exactly once, the rest after its restart. One that is killed
    may repeat its last lines. Each line that is left from an earlier process has the field `again`.
    """

    def __init__(self, group: Group, descriptor: int) -> None:
        self.writer = LineWriter(descriptor, self._written)
        self._group = group
        self._internals = GroupInternals(group)
        self._is_closed = False

    async def print_events(self) -> None:
        """Print every event, and after an eviction the messages that may be lost."""
        try:
            async for event in self._group:
                await self._print(self._line_again(event) if getattr(event, "again", False) else event_line(event))
        except EvictedError as error:
            for lost in error.unconfirmed:
                await self._print(event_line(lost))

    async def print_sent(self, tag: Tag, payload: bytes, topic: str) -> None:
        """Print that the member has just sent a message."""
        await self._print(_message_line("broadcast", Message(payload, tag, topic)))

    async def close(self, *, is_final: bool) -> None:
        """Give the reader a moment for the last lines, and say if any are lost. The group must still be open."""
        writer = self.writer
        await writer.close(LAST_WORDS_SECONDS)
        self._is_closed = True
        will_come_again = self._internals.redelivery is not None and not is_final
        if writer.unwritten and not (will_come_again or writer.broken.is_set()):
            print(
                f"causalcast: {writer.unwritten + self._group.untaken:,} events are not printed, because the reader of "
                "standard output is behind; only a node that returns with its --journal prints the rest",
                file=sys.stderr,
            )

    def _line_again(self, event: Event) -> bytes:
        fields = msgspec.json.decode(event_line(event)) | {"again": True}
        if type(event) is Delivered and event.message.tag.origin == self._group.identity:
            fields["event"] = "broadcast"
        return msgspec.json.encode(fields)

    async def _print(self, line: bytes) -> None:
        redelivery = self._internals.redelivery
        await self.writer.write(line, (0, 0) if redelivery is None else redelivery.progress)

    def _written(self, progress: Progress) -> None:
        if (redelivery := self._internals.redelivery) is not None and not self._is_closed:
            redelivery.done_through(progress)


def event_line(event: Event) -> bytes:
    """Return an event as one JSON object."""
    match event:
        case Delivered(message):
            return _message_line("delivered", message)
        case Stable(tag, topic):
            return _line_about("stable", tag, topic)
        case MembershipChanged(joined, left, evicted):
            changes = {"event": "membership", "joined": joined, "left": left, "evicted": evicted}
            more = {key: getattr(event, key) for key in ("silent", "back", "lagging", "alone", "missed")}
            return msgspec.json.encode(changes | {key: value for key, value in more.items() if value})
        case Lost(dot, payload, topic, certain):
            details = _payload(payload) | {"certain": certain, "stamp": event.stamp}
            return _line("lost", dot, topic, event.id or message_id(*dot, topic), details)
        case Skipped(tag, topic) | Voided(tag, topic):
            return _line_about(type(event).__name__.lower(), tag, topic)
        case Subscribed(topic) | Unsubscribed(topic) | Held(topic) | Dropped(topic):
            return msgspec.json.encode({"event": type(event).__name__.lower(), "topic": topic})


def _line_about(event: str, tag: Tag, topic: str) -> bytes:
    return _line(event, tag, topic, message_id(tag.roster.unique_name(tag.origin), tag.counter, topic), {})


def _line(event: str, dot: Tag | Dot, topic: str, id_: str, details: dict[str, object]) -> bytes:
    fields: dict[str, object] = {"event": event, "origin": dot.origin, "counter": dot.counter}
    if topic:
        fields["topic"] = topic
    return msgspec.json.encode({**fields, **details, "id": id_})


def _message_line(event: str, message: Message) -> bytes:
    tag = message.tag
    return _line(event, tag, message.topic, message.id, _payload(message.payload) | {"context": tag.context})


def _payload(payload: bytes) -> dict[str, object]:
    try:
        return {"payload": payload.decode()}
    except UnicodeDecodeError:
        return {"payload_base64": base64.b64encode(payload).decode()}
