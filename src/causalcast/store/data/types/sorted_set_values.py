"""A sorted set as a `Value`, with its members in order of score."""

# Cython allows no decorator on the methods that it compiles to C.
# mypy: disable-error-code="explicit-override"

from __future__ import annotations

from collections.abc import Iterator
from operator import itemgetter
from typing import Any

from causalcast.store.data.types.cells import ScoreCell
from causalcast.store.data.types.score_order import ScoreOrder
from causalcast.store.data.types.values import Value


class SortedSet(Value):
    """A sorted set. Its members are fields, and their scores the values.

    `order` has a pair of score and member for each of `items`. A change, a rank or a position costs O(log n).
    """

    __slots__ = ("order",)
    kind = "z"
    title = "zset"
    cell_type = ScoreCell

    def __init__(self, items: dict[bytes, Any] | None = None, size: int = 0) -> None:
        Value.__init__(self, items, size)
        self.order = ScoreOrder(zip(self.items.values(), self.items, strict=True))

    def containers(self) -> list[object]:
        return [*Value.containers(self), self.order]

    def clear(self) -> None:
        Value.clear(self)
        self.order.clear()

    def bound_at(self, rank: int) -> Any:
        """Return the score and the member at a rank."""
        return self.order[rank]

    def ranks(self, low: Any, high: Any) -> range:
        """Return the ranks of a range."""
        return range(self.order.bisect_left(low), self.order.bisect_right(high))

    def fields_at(self, ranks: range) -> Iterator[bytes]:
        """Return the members at ascending ranks. Nothing may be written meanwhile."""
        return map(itemgetter(1), self.order.islice(ranks.start, ranks.stop))

    def lies_in(self, field: bytes, low: Any, high: Any) -> bool:
        """Return whether a member's score puts it into a range."""
        return field in self.items and low <= (self.items[field], field) <= high

    def take(self, low: Any, high: Any) -> SortedSet:
        """Take out a range whose members have no cells, and return it as a value. It costs two lookups for each."""
        taken = SortedSet()
        taken.order = self.order.take(low, high)
        members = list(map(itemgetter(1), taken.order))
        taken.items = dict(zip(members, map(self.items.pop, members), strict=True))
        taken.size = self.overhead * len(members) + sum(map(len, members))
        if self.unsettled:
            timestamped = list(filter(self.unsettled.__contains__, members))
            taken.unsettled = dict(zip(timestamped, map(self.unsettled.pop, timestamped), strict=True))
        self.size -= taken.size
        if self._pool is not None and len(self._pool) > 2 * len(self.items):
            self._pool = None
        return taken

    def put_back(self, taken: Any) -> None:
        """Undo `take`."""
        self.order.put_back(taken.order)
        self.items.update(taken.items)
        self.unsettled.update(taken.unsettled)
        self.size += taken.size
        self._pool = None

    def show_all(self, fields: list[bytes], values: list[Any]) -> None:
        Value.show_all(self, fields, values)
        self.order.update(zip(values, fields, strict=True))

    def _insert_all(self, changes: dict[bytes, Any]) -> bool:
        if not Value._insert_all(self, changes):
            return False
        self.order.add_all(zip(changes.values(), changes, strict=True))
        return True

    def _swap(self, field: bytes, value: Any) -> Any:
        old = Value._swap(self, field, value)
        if old != value:
            if old is not None:
                self.order.remove((old, field))
            if value is not None:
                self.order.add((value, field))
        return old
