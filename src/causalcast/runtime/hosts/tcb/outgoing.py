"""This module batches the messages of a burst into span frames, and decodes such frames.

The host adds each message that it sends, and pushes the open span before it writes or takes a snapshot. A span uses one
sequence number for each message, so a replay, which makes no spans, assigns identical numbers.
"""

from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import Final

import msgspec

from causalcast.model import ProcessId, ProtocolViolationError
from causalcast.protocols import WireMessage
from causalcast.protocols.tcb.wire.messages import DottedMessage
from causalcast.protocols.tcb.wire.spans import SPAN_LEAST, SPAN_MOST, MessageSpan
from causalcast.runtime.limits import SPAN_BYTES
from causalcast.runtime.links.member_link import MemberLink
from causalcast.runtime.links.span_frames import CONTENT_START, SpanFrame, frames_in, span_body
from causalcast.runtime.transport.frames import data_frame

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(MessageSpan).decode
_payload_of: Final = attrgetter("payload")
_LENGTH_BYTES: Final = 5
"""The largest length header, in bytes, that MessagePack puts before a payload."""


def read_span(body: bytes) -> MessageSpan:
    """Decode a frame that carries a batch of messages. Raises `ProtocolViolationError`, or one of `UNDECODABLE`."""
    span = _decode(body[CONTENT_START:])
    if len(span.payloads) != frames_in(body):
        raise ProtocolViolationError(f"a span of {len(span.payloads)} messages cannot use {frames_in(body)} numbers")
    return span


class OutgoingSpan:
    """A batch of this member's consecutive messages since the last write, which are not yet queued on the links.

    The first message of a burst is queued singly, so a lone message is not affected. The host calls `push` before any
    other message, and before anything reads the links' buffers or numbers: output, a tally, a snapshot. So nothing is
    delayed or reordered, and the links count as if each message had been queued at once.
    """

    __slots__ = ("_base", "_destinations", "_links", "_members", "_messages", "_push_one", "_room", "last")

    def __init__(
        self, links: Mapping[ProcessId, MemberLink], push_one: Callable[[Sequence[ProcessId], WireMessage], None]
    ) -> None:
        """`push_one` pushes a single message to the links of its destinations."""
        self.last: DottedMessage | None = None
        """The last message of the current burst, which the next must directly follow, or `None` outside a burst."""
        self._members = links
        self._push_one = push_one
        self._destinations: Sequence[ProcessId] = ()
        self._links: list[MemberLink] = []
        self._messages: list[DottedMessage] = []
        self._base = 0
        self._room = 0
        """How many more bytes of messages fit into the current batch."""

    def follow(self, destinations: Sequence[ProcessId], message: DottedMessage) -> None:
        """Begin a burst of consecutive sends with `message`, which is already queued for `destinations`."""
        self.last = message
        self._destinations = destinations

    def add(self, destinations: Sequence[ProcessId], message: WireMessage) -> bool:
        """Batch `message` if it continues the burst, and return whether it does. Otherwise queue the open batch."""
        last = self.last
        if last is not None and type(message) is DottedMessage and destinations is self._destinations:
            follows_only_last = message.context == ((last.origin, last.counter),) and message.seen is None
            is_alike = message.topic == last.topic and not message.run
            if follows_only_last and is_alike and (self._messages or self._begin(last)):
                self._room -= len(message.payload) + _LENGTH_BYTES
                if self._room >= 0 and len(self._messages) < SPAN_MOST:
                    self._messages.append(message)
                    self.last = message
                    return True
        self.push()
        return False

    def has_room(self, count: int) -> bool:
        """Return whether a batch is open, and `count` more messages of `SPAN_BYTES` in total would fill no link."""
        gathered = len(self._messages)
        return gathered > 0 and all(link.has_room_for_span(gathered + count) for link in self._links)

    def unqueued(self, peer: ProcessId) -> tuple[int, int]:
        """Return how many messages `push` would queue for `peer`, and the bytes of their payloads."""
        messages = self._messages if peer in self._destinations else []
        return len(messages), sum(map(len, map(_payload_of, messages)))

    def extend(self, destinations: Sequence[ProcessId], messages: list[DottedMessage]) -> bool:
        """Add all `messages` to the outgoing batch and return true, or add none. They must follow its last message."""
        last = self.last
        if last is None or not messages or destinations is not self._destinations:
            return False
        size = sum(map(len, map(_payload_of, messages))) + _LENGTH_BYTES * len(messages)
        if size > self._room or len(self._messages) + len(messages) > SPAN_MOST:
            self.push()
        if not (self._messages or self._begin(last)) or size > self._room:
            return False
        self._room -= size
        self._messages += messages
        self.last = messages[-1]
        return True

    def _begin(self, last: DottedMessage) -> bool:
        """Begin a batch after the message `last`, if all its links have buffer space and one is connected.

        Return whether the batch has begun.
        """
        self._links = []
        for name in self._destinations:
            link = self._members.get(name)
            if link is None or not link.has_room_for_span(SPAN_MOST):
                return False
            self._links.append(link)
        if not any(link.connected for link in self._links):
            # Begin no batch, since only a socket write ends a batch, and no write follows without a connection.
            return False
        self._base = last.digest
        self._room = SPAN_BYTES - len(last.topic.encode())
        return True

    def push(self) -> None:
        """Queue the batched messages on the links, and close the batch."""
        self.last = None
        messages = self._messages
        if not messages:
            return
        self._messages = []
        if len(messages) < SPAN_LEAST:
            for message in messages:
                self._push_one(self._destinations, message)
            return
        first = messages[0]
        origin = first.origin
        payloads = [message.payload for message in messages]
        span = MessageSpan(first.counter, first.topic, payloads, self._base, messages[-1].digest)
        body = span_body(len(messages), _encode(span))
        frames: dict[int, SpanFrame] = {}
        for link in self._links:
            frame = frames.get(link.next_number)
            if frame is None:
                frame = SpanFrame(data_frame(link.next_number, body))
                frame.single_bodies = lambda body: map(_encode, read_span(body).unfolded(origin))
                frames[link.next_number] = frame
            link.push_span(frame, len(messages))
