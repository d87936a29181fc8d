"""The vectors of a process of `tcb-dynamic`: what each other member has acknowledged, and what is stable.

A vector has two columns per known member (see `View`), and is packed into one integer (see `lanes`). When a member
joins or is forgotten, all vectors are repacked, which costs one pass over them.
"""

from collections.abc import Iterable, Mapping
from sys import byteorder
from typing import TypeAlias

from causalcast.model import ProcessId
from causalcast.model.view import View
from causalcast.protocols.ordering.lanes import Lanes, Minima
from causalcast.protocols.ordering.meter import Meter
from causalcast.protocols.tcb.wire.messages import DotNode

DotSpan: TypeAlias = tuple[str, int, int]
"""A range of dots, `(column, after, last)`: the dots of one origin's sequence with `after < counter <= last`."""


class Vectors:
    """The acknowledged version vectors of the *counted* members: the other members for which stability waits.

    Invariants: every vector, also the past of every node, has the shape of `view` and `lanes`, and all its counts are
    below `lanes.limit`. Any code that changes the keys of `heard` calls `recount`.
    """

    def __init__(self, view: View, meter: Meter) -> None:
        self._meter = meter
        self.reset(view)

    def reset(self, view: View) -> None:
        """Reset all version vectors for the members of `view`: nothing is stable, and stability waits for no member."""
        self.view = view
        self.lanes = Lanes(2 * len(self.view))
        self.heard: dict[ProcessId, int] = {}
        """The version vector that each other member has acknowledged by its latest dot or explicit acknowledgement."""
        self._stable = 0
        self.positions: dict[ProcessId, int] = {}
        """The index of each other member's acknowledged vector in `all_have`, the tree that tracks their minimum."""
        self.all_have: Minima | None = None
        """The minimum of the members' acknowledged vectors.

        It is `None` without other members, when every delivered dot is stable at once.
        """

    @property
    def stable(self) -> tuple[int, ...]:
        """The version vector of the causally stable dots."""
        return self.lanes.unpack(self._stable)

    @stable.setter
    def stable(self, counts: tuple[int, ...]) -> None:
        self._stable = self.lanes.pack(counts)

    def by_column(self, past: int | None = None) -> dict[str, int]:
        """Unpack the version vector `past`, by default the stable counts, into a dict by the names of its entries."""
        return dict(zip(self.view.columns, self.lanes.unpack(self._stable if past is None else past), strict=True))

    def packed(self, counts: Mapping[str, int]) -> int:
        """Pack the version vector `counts` into one integer. A missing entry counts as 0."""
        return self.lanes.pack([counts.get(column, 0) for column in self.view.columns])

    def one_more_stable(self, slot: int) -> None:
        """Count one more dot as stable, in the entry `slot` of the version vector."""
        self._stable += self.lanes.units[slot]
        self._meter.count += 1

    def messages(self, past: int) -> tuple[int, ...]:
        """The counts of messages in a packed vector, in the order of the view's names."""
        return self.lanes.head(past)

    def count(self, past: int, column: str) -> int:
        """Return the count of the dot sequence `column` in the packed version vector `past`."""
        lanes = self.lanes
        return past >> lanes.shifts[self.view.columns[column]] & lanes.mask

    def least_of_others(self, origin: ProcessId) -> int:
        """Return how many messages of `origin` all other members, apart from `origin` itself, have acknowledged."""
        counts = (self.count(past, origin) for name, past in self.heard.items() if name != origin)
        return min(counts, default=self.lanes.limit)

    def hear(self, member: ProcessId, past: int, delivered: Mapping[str, int]) -> list[DotSpan]:
        """Record that `member` has acknowledged the vector `past`, and return the dots that become stable."""
        if member in self.heard:
            self.heard[member] = past
            assert self.all_have is not None
            if not self.all_have.put(self.positions[member], past):
                return []
        elif self.all_have is not None:
            return []
        return self.update_stable(delivered)

    def update_stable(self, delivered: Mapping[str, int]) -> list[DotSpan]:
        """Bring the stable counts up to date, and return the dots that have become stable."""
        lanes = self.lanes
        before = self._stable
        now = self.packed(delivered) if self.all_have is None else self.all_have.lowest
        self._stable = now
        self._meter.count += lanes.size
        width = lanes.width
        mask = lanes.mask
        names = self.view.column_names
        risen = []
        # Visit only the fields of the packed vector that have changed, from the highest bit down.
        changed = before ^ now
        while changed:
            lane = (changed.bit_length() - 1) // width
            shift = lane * width
            changed &= (1 << shift) - 1
            risen.append((names[lane if byteorder == "little" else ~lane], before >> shift & mask, now >> shift & mask))
        return risen

    def recount(self) -> None:
        """Rebuild the minimum of the members' acknowledged vectors (`all_have`) and its index (`positions`)."""
        self.positions = {member: position for position, member in enumerate(self.heard)}
        vectors = dict(enumerate(self.heard.values()))
        self.all_have = Minima(self.lanes, vectors, self._meter, len(vectors)) if vectors else None

    def widen(self, nodes: Iterable[DotNode]) -> None:
        """Double the number of bits per count in all packed vectors, including the causal pasts of `nodes`."""
        self._reshape(self.view, self.lanes.wider(), nodes)

    def fit(self, largest: int) -> None:
        """Widen the fields of the packed version vectors until they fit `largest`. The causal graph must be empty."""
        while largest >= self.lanes.limit:
            self.widen(())

    def change_view(self, view: View, nodes: Iterable[DotNode]) -> None:
        """Repack all version vectors, including the causal pasts of `nodes`, for the members of the new `view`."""
        self._reshape(view, Lanes(2 * len(view), self.lanes.width), nodes)

    def _reshape(self, view: View, lanes: Lanes, nodes: Iterable[DotNode]) -> None:
        old_columns = self.view.columns
        repacked = self.lanes.converter(lanes, [old_columns.get(column) for column in view.columns])
        for node in nodes:
            if node.past:
                node.past = repacked(node.past)
        self.heard = {name: repacked(past) for name, past in self.heard.items() if name in view}
        self._stable = repacked(self._stable)
        self.view = view
        self.lanes = lanes
        self.recount()
