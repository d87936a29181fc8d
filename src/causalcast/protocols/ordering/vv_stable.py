"""Version-vector delivery with causal stability, by a matrix of the vector that each member has acknowledged.

Source: Younes 2023, algorithms 6 (client) and 7 (middleware), sections 5.1.1 and 5.2. It guarantees P1 to P6. Per
message on the wire: one count per member, or two. Per process: a matrix, and the messages that wait or are not stable.

Theory of operation. Row k of the matrix is the vector of the latest message delivered of member k, the own row what is
delivered here. The smallest count of a column is how many messages of its member all have: they are stable. For each
column the row of its smallest count is kept, so that the column is checked again only when that row has changed.

| Printed | Here |
|---|---|
| algorithm 6, tcbcast; algorithm 7, dequeue of msg | `broadcast` |
| algorithm 6, dequeue | `take` |
| algorithm 7, receive and deliver | `VV.receive` |
| algorithm 7, updatestability | `_delivered_one` |
| algorithm 7, calculateSV and stabilize | `_minima`, `_update` |
| M; SV; SMap; Min; ctr | `_matrix`; `_stable`; `_unstable`; `_lowest`; `_deliveries` |

Departures from the thesis:

* The own row rises with every delivery, and may be the smallest of a column: that column is checked too. The thesis
  (line 38) checks only columns where the sender's row was the smallest, and a member that never broadcasts gets stuck.
* The rows are the applications' vectors, also where the middleware has its own: a member whose middleware has a
  message, untaken, may still broadcast what is concurrent with it.
* An idle member sends the vector of what it has taken as a phantom (as in section 5.4). It counts once all that its
  sender broadcast before it is delivered here; the latest phantom of each member is kept until then.
"""

from collections.abc import Sequence
from operator import itemgetter
from typing import ClassVar, Final, override

from causalcast.model import Delivered, Event, ProcessId, Tag
from causalcast.protocols.dissemination import Direct
from causalcast.protocols.membership import StaticMembership
from causalcast.protocols.ordering.cbcast import VectorMessage
from causalcast.protocols.ordering.idle import Idle
from causalcast.protocols.ordering.vv import VV, ClassicalVV, TwoVectorMessage
from causalcast.protocols.port import BroadcastMessage, Port, Timer

PHANTOM_TIMER: Final = "vv.phantom"


class VectorPhantom(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=6):
    """An idle member's acknowledgement: the version vector of its consumed messages, in roster order.

    The member's own entry counts the messages that it has sent.
    """

    counts: tuple[int, ...]


class StableVV(VV):
    """Causal delivery and stability for one process, by version vectors, a delivery queue and a matrix clock."""

    wire_types: ClassVar[tuple[type[BroadcastMessage], ...]] = (VectorMessage, VectorPhantom)

    def __init__(self, port: Port, membership: StaticMembership, dissemination: Direct) -> None:
        super().__init__(port, membership, dissemination)
        size = len(self._roster)
        self._idle = Idle(port, PHANTOM_TIMER, size)
        self._matrix: list[Sequence[int]] = [(0,) * size] * size
        self._matrix[self._my_slot] = self._delivered
        self._lowest = [0] * size
        """For each origin, the index of the member that has acknowledged the fewest messages of that origin."""
        self._stable = [0] * size
        self._unstable: dict[tuple[int, int], tuple[int, Tag]] = {}
        """The delivery position and tag of each unstable message, by member index and counter (the thesis's SMap)."""
        self._deliveries = 0
        self._phantoms: dict[int, tuple[int, ...]] = {}

    @override
    def broadcast(self, payload: bytes) -> Tag:
        """Broadcast `payload` with its version vector, which makes a separate acknowledgement unnecessary."""
        self._idle.spoke()
        tag = super().broadcast(payload)
        self._delivered_one(self._my_slot, tag)
        return tag

    @override
    def take(self, event: Event) -> None:
        """Record that the application has consumed `event`: advance its vector, and schedule an acknowledgement."""
        super().take(event)
        if isinstance(event, Delivered):
            self._idle.took()

    @override
    def timer(self, timer: Timer) -> None:
        """Send an acknowledgement (phantom) of consumed messages, unless a broadcast has acknowledged them."""
        if self._idle.must_speak(timer):
            self._dissemination.broadcast(VectorPhantom(self._me, tuple(self._taken)))

    @override
    def receive(self, message: BroadcastMessage) -> None:
        """Handle another member's message or phantom (acknowledgement)."""
        if not isinstance(message, VectorPhantom):
            super().receive(message)
            return
        slot = self._check_vector(message.origin, message.counts)
        known = self._phantoms.get(slot)
        if known is None or sum(known) < sum(message.counts):
            self._phantoms[slot] = message.counts
            self._apply_phantom(slot)

    @override
    def _delivered_one(self, slot: int, tag: Tag) -> None:
        """Update the stability matrix after the delivery of a message (Younes 2023, algorithm 7, updatestability)."""
        self._deliveries += 1
        self._unstable[slot, tag.counter] = self._deliveries, tag
        self._update(slot, self._delivered if slot == self._my_slot else tag.counts)
        if slot in self._phantoms:
            self._apply_phantom(slot)

    def _apply_phantom(self, slot: int) -> None:
        counts = self._phantoms[slot]
        if counts[slot] <= self._delivered[slot]:
            # A queued acknowledgement may be older than the vector recorded for its sender, so take the element-wise
            # maximum of both.
            self._update(slot, tuple(map(max, counts, self._matrix[slot])))
            del self._phantoms[slot]

    def _update(self, slot: int, row: Sequence[int]) -> None:
        """Store the acknowledged vector `row` of the member `slot`, and report the messages that become stable."""
        stable = self._stable
        self._matrix[slot] = row
        dots: list[tuple[int, int]] = []
        for column, least in self._minima(slot):
            dots.extend((column, counter) for counter in range(stable[column] + 1, least + 1))
            stable[column] = least
        # Report stable messages in delivery order, which extends causal order.
        for _, tag in sorted((self._unstable.pop(dot) for dot in dots), key=_number):
            self._port.stable(tag)

    def _minima(self, slot: int) -> list[tuple[int, int]]:
        """Return the origins whose stable count may have changed by an acknowledgement of the member `slot`.

        Each origin comes as its column in the matrix clock, with the minimum of that column.
        """
        lowest = self._lowest
        columns = [column for column, at in enumerate(lowest) if at == slot]
        if lowest[slot] == self._my_slot != slot:
            columns.append(slot)
        self._meter.count += len(lowest) * (1 + len(columns))
        minima = []
        for column in columns:
            counts = list(map(itemgetter(column), self._matrix))
            least = min(counts)
            lowest[column] = counts.index(least)
            minima.append((column, least))
        return minima

    @override
    def tables(self) -> dict[str, int]:
        """Return the sizes of the tables that must be empty when the group is idle."""
        return {**super().tables(), "unstable": len(self._unstable), "phantoms": len(self._phantoms)}

    def stable_count(self, origin: ProcessId) -> int:
        """How many messages of `origin` are stable here."""
        return self._stable[self._slots[origin]]

    @property
    @override
    def unstable(self) -> int:
        """The number of this process's messages that are not causally stable yet."""
        return self._taken[self._my_slot] - self._stable[self._my_slot]

    @override
    def words(self) -> int:
        """Return the words of metadata, including the matrix clock, queued acknowledgements and unstable tags.

        The matrix clock's minima count too.
        """
        size = len(self._roster)
        stable_map = sum(3 + size + 2 * len(tag.context) for _, tag in self._unstable.values())
        return super().words() + size * size + 2 * size + size * len(self._phantoms) + stable_map

    @override
    def printed_words(self) -> int:
        """Return the words of metadata as Younes 2023 counts them, including the matrix and the unstable messages.

        The K unstable messages take K(2 + N) words: a dot and the vectors of each.
        """
        size = len(self._roster)
        return super().printed_words() + size * size + self._counted_messages() * (2 + self._vectors * size)

    def _counted_messages(self) -> int:
        """Return the number of unstable messages in the metadata size (`printed_words`), which Younes 2023 calls K."""
        return len(self._unstable)

    @override
    def entries(self, message: BroadcastMessage) -> int:
        """Return the total number of entries in the version vectors of `message`. An acknowledgement has one vector."""
        return len(message.counts) if isinstance(message, VectorPhantom) else super().entries(message)

    def describe(self) -> list[str]:
        """Format the stability matrix, one row per member, and its column minima (Younes 2023, figure 23)."""
        rows = [f"{name} {list(row)}" for name, row in zip(self._roster.names, self._matrix, strict=True)]
        return [*rows, f"stable {self._stable}"]


class StableClassicalVV(StableVV, ClassicalVV):
    """Causal delivery with two vectors per message, and a stability matrix built from the applications' vectors."""

    wire_types: ClassVar[tuple[type[BroadcastMessage], ...]] = (TwoVectorMessage, VectorPhantom)


def _number(delivery: tuple[int, Tag]) -> int:
    return delivery[0]
