"""Delivery without any ordering: the negative control whose violations the audit must detect.

It guarantees integrity (P1) and agreement (P2). A message is delivered the moment it arrives. Its tag knows nothing of
other members' messages, so no stack with this ordering promises P4. Per message on the wire: one dot. Per process: a
count per member, and the counters above the first gap.
"""

from typing import ClassVar, Final, override

import msgspec

from causalcast.model import Event, Message, ProcessId, ProtocolViolationError, Roster, Tag
from causalcast.protocols.dissemination import Direct
from causalcast.protocols.membership import StaticMembership
from causalcast.protocols.ordering.meter import Meter
from causalcast.protocols.port import BroadcastMessage, CarriedMessage, Port, Timer


class PlainMessage(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=4):
    """An application message that carries only its dot (origin and counter), and no causal metadata."""

    counter: int
    payload: bytes

    @override
    def carries(self, roster: Roster) -> list[CarriedMessage]:
        return [CarriedMessage(self.origin, self.counter, len(self.payload))]


class UnorderedState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The snapshot of a process with unordered delivery: its send counter, and the counters that it has received."""

    sent: int
    contiguous: list[int]
    beyond: list[list[int]]


class Unordered:
    """An ordering layer that delivers each message as soon as it arrives, without causal order."""

    wire_types: ClassVar[tuple[type[BroadcastMessage], ...]] = (PlainMessage,)

    def __init__(self, port: Port, membership: StaticMembership, dissemination: Direct) -> None:
        roster = membership.roster
        self._port = port
        self._roster = roster
        self._dissemination = dissemination
        self._me = membership.name
        self._sent = 0
        self._contiguous = [0] * len(roster)
        self._beyond: list[set[int]] = [set() for _ in roster]
        self._meter = Meter()

    def start(self) -> None:
        """Nothing to do: a static group is complete from the start."""

    def broadcast(self, payload: bytes) -> Tag:
        """Broadcast `payload` with the next counter and no causal metadata."""
        self._sent += 1
        self._dissemination.broadcast(PlainMessage(self._me, self._sent, payload))
        return self._tag(self._me, self._sent)

    def take(self, event: Event) -> None:
        """Do nothing: unordered delivery does not track what the application has consumed."""

    def timer(self, timer: Timer) -> None:
        """Do nothing: this ordering layer sets no timers."""

    def receive(self, message: BroadcastMessage) -> None:
        """Deliver `message` immediately, unless it is a duplicate."""
        if not isinstance(message, PlainMessage):
            return
        slot = self._roster.slots.get(message.origin)
        if slot is None or message.origin == self._me or message.counter < 1:
            raise ProtocolViolationError(f"{message.origin}:{message.counter} is no message of another member")
        self._meter.count += 1
        beyond = self._beyond[slot]
        counter = message.counter
        if counter <= self._contiguous[slot] or counter in beyond:
            return
        beyond.add(counter)
        while self._contiguous[slot] + 1 in beyond:
            self._contiguous[slot] += 1
            beyond.remove(self._contiguous[slot])
        self._port.deliver(Message(message.payload, self._tag(message.origin, counter)))

    def _tag(self, origin: ProcessId, counter: int) -> Tag:
        slot = self._roster.slot(origin)
        counts = [0] * len(self._roster)
        counts[slot] = counter
        return Tag(origin, counter, (), tuple(counts), self._roster)

    def pending(self, origin: ProcessId) -> int:
        """Return 0, since unordered delivery never holds a message back."""
        self._roster.slot(origin)
        return 0

    @property
    def unstable(self) -> int:
        """Always 0, since this ordering layer does not track causal stability."""
        return 0

    def words(self) -> int:
        """Return the words of metadata: one per member, and one per counter that was received beyond a gap."""
        return len(self._contiguous) + sum(map(len, self._beyond))

    def entries(self, message: BroadcastMessage) -> int:
        """Return 0, since a message carries no causal metadata."""
        return 0

    @property
    def operations(self) -> int:
        """The work done so far, counted as one operation per received message."""
        return self._meter.count

    def snapshot(self) -> bytes:
        """Serialise the state of this ordering layer for crash recovery; see `Recoverable`."""
        return _encode(UnorderedState(self._sent, self._contiguous, list(map(sorted, self._beyond))))

    def restore(self, snapshot: bytes) -> None:
        """Restore the state of this ordering layer from `snapshot`; see `Recoverable`."""
        state = _decode_state(snapshot)
        self._sent = state.sent
        self._contiguous = state.contiguous
        self._beyond = list(map(set, state.beyond))


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_state: Final = msgspec.msgpack.Decoder(UnorderedState).decode
