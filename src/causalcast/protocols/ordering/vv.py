"""VV, the version-vector baseline for TCB: tagged causal delivery with a delivery queue.

Source: Younes 2023, algorithms 2 (client) and 3 (middleware), sections 4.3 and 8.3.1.2. It guarantees P1 to P4. Per
message on the wire: one count per member. Per process: vectors, and the messages that wait. It is `cbcast` with the
queue of the thesis, which is scanned from the start after every delivery: the baseline of chapter 8.

| Printed | Here |
|---|---|
| algorithm 2, tcbcast; algorithm 3, dequeue of msg | `CBCAST.broadcast` |
| algorithm 2, dequeue | `CBCAST.take` |
| algorithm 3, receive | `VV.receive`; its condition is `VV._deliverable` |
| algorithm 3, deliver: the passes over the queue | the loop in `VV.receive` |
| V of the client; V and DQ of the middleware | `_taken`; `_delivered` and `_queue` |

`ClassicalVV` is two-level tagging (section 3.5.1, measured in 8.4.1): the middleware makes a vector of its own for each
message, of what it has *delivered*, and delivers by it; the application adds the vector of what it has *taken*, which
makes the tags. The middleware's vector is over-ordered: a message waits for what lay untaken in its sender's queue.

Departure from the thesis: a duplicate is recognised by its counter. The thesis counts receptions (algorithm 3 and line
24 of 7), so it mistakes a message that overtook an earlier message for that message, which it then drops.
"""

from operator import gt
from typing import ClassVar, override

from causalcast.model import Message, ProtocolViolationError, Tag, UnsupportedByStackError
from causalcast.protocols.dissemination import Direct
from causalcast.protocols.membership import StaticMembership
from causalcast.protocols.ordering.cbcast import CBCAST, VectorMessage
from causalcast.protocols.port import BroadcastMessage, Port


class TwoVectorMessage(VectorMessage, frozen=True, array_like=True, gc=False, tag=5):
    """A message with two version vectors: its sender's delivered messages (`counts`) and consumed messages (`seen`)."""

    seen: tuple[int, ...]


class VV(CBCAST):
    """Causal delivery for one process, by the application's version vectors and a queue of blocked messages."""

    _vectors: ClassVar[int] = 1
    """The number of version vectors that each message carries."""

    def __init__(self, port: Port, membership: StaticMembership, dissemination: Direct) -> None:
        super().__init__(port, membership, dissemination)
        self._queue: list[VectorMessage] = []

    @override
    def receive(self, message: BroadcastMessage) -> None:
        """Deliver `message` and the messages that it unblocks, or queue it (algorithm 3, receive)."""
        if not isinstance(message, VectorMessage):
            return
        slot = self._check(message)
        counter = message.counts[slot]
        if counter <= self._delivered[slot] or counter in self._here[slot]:
            return
        self._here[slot].add(counter)
        if not self._deliverable(message):
            self._queue.append(message)
            return
        self._deliver(message)
        while self._queue:
            before = self._queue
            self._queue = []
            for each in before:
                if self._deliverable(each):
                    self._deliver(each)
                else:
                    self._queue.append(each)
            if len(self._queue) == len(before):
                break

    def _deliverable(self, message: VectorMessage) -> bool:
        """Whether `message` is deliverable: it is ahead of the delivered vector only in its origin's count, by one."""
        counts = message.counts
        slot = self._slots[message.origin]
        self._meter.count += len(counts)
        return counts[slot] == self._delivered[slot] + 1 and sum(map(gt, counts, self._delivered)) == 1

    def _deliver(self, message: VectorMessage) -> None:
        slot = self._slots[message.origin]
        counter = message.counts[slot]
        self._delivered[slot] = counter
        self._here[slot].remove(counter)
        tag = self._tag(message.origin, slot, self._seen(message))
        self._port.deliver(Message(message.payload, tag))
        self._delivered_one(slot, tag)

    def _seen(self, message: VectorMessage) -> tuple[int, ...]:
        """Return the version vector of what the sender's application had consumed, including `message` itself."""
        return message.counts

    def _delivered_one(self, slot: int, tag: Tag) -> None:
        """A hook for subclasses that track stability, called after a delivery from the member with the index `slot`."""

    @override
    def words(self) -> int:
        """Return the words of metadata: two version vectors, and each queued message's vectors and origin."""
        size = len(self._roster)
        return 2 * size + (self._vectors * size + 1) * len(self._queue)

    def printed_words(self) -> int:
        """Return the words of metadata as Younes 2023, section 8.3.1.2, counts them.

        These are the received and delivered vectors, and the vector and origin of each queued message.

        If a message has two vectors, the application's vector is counted too. The client's vector of algorithm 2 is not
        counted.
        """
        size = len(self._roster)
        return (1 + self._vectors) * size + (self._vectors * size + 1) * len(self._queue)

    @override
    def entries(self, message: BroadcastMessage) -> int:
        """Return the total number of entries in the version vectors of `message`."""
        return self._vectors * super().entries(message)

    @override
    def snapshot(self) -> bytes:
        """Raise `UnsupportedByStackError`, since the snapshot inherited from `CBCAST` would lack the delivery queue."""
        raise UnsupportedByStackError(f"{type(self).__name__} writes nothing down: it cannot recover")


class ClassicalVV(VV):
    """Causal delivery with two version vectors: of delivered messages for ordering, of consumed messages for tags."""

    wire_types: ClassVar[tuple[type[BroadcastMessage], ...]] = (TwoVectorMessage,)
    _vectors: ClassVar[int] = 2

    @override
    def broadcast(self, payload: bytes) -> Tag:
        """Broadcast `payload` with the version vectors of the delivered and of the consumed messages."""
        slot = self._my_slot
        self._taken[slot] += 1
        self._delivered[slot] += 1
        seen = tuple(self._taken)
        tag = self._tag(self._me, slot, seen)
        self._dissemination.broadcast(TwoVectorMessage(self._me, tuple(self._delivered), payload, seen))
        return tag

    @override
    def _seen(self, message: VectorMessage) -> tuple[int, ...]:
        assert isinstance(message, TwoVectorMessage)
        return message.seen

    @override
    def _check(self, message: VectorMessage) -> int:
        slot = super()._check(message)
        counts = message.counts
        seen = self._seen(message)
        is_within_counts = len(seen) == len(counts) and min(seen) >= 0 and not any(map(gt, seen, counts))
        if not is_within_counts or seen[slot] != counts[slot]:
            raise ProtocolViolationError(
                f"{message.origin}:{counts[slot]} says that its application took {seen} of {counts} delivered"
            )
        return slot
