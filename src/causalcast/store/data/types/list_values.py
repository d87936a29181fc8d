"""A list as a `Value`, with the timestamps of its long pushes."""

# Cython allows no decorator on the methods that it compiles to C.
# mypy: disable-error-code="explicit-override"

from __future__ import annotations

from typing import Any

import msgspec

from causalcast.datatypes.core.timeline import Context, Timestamp, epoch_of
from causalcast.datatypes.crdts.cell import Cell
from causalcast.store.data.operations import SERIAL_BYTES, PushedPositions
from causalcast.store.data.types.values import Ordered, Value
from causalcast.store.primitives import total_length


class List(Ordered):
    """A list. Its fields are `list_positions`, and their values are the elements."""

    __slots__ = ("pushed",)
    kind = "l"
    title = "list"

    def __init__(self, items: dict[bytes, Any] | None = None, size: int = 0) -> None:
        Ordered.__init__(self, items, size)
        self.pushed: dict[bytes, Timestamp] = {}
        """The timestamps of unsettled long pushes, by their positions without the serial number.

        Each stands for an entry in `unsettled` for every element of its push that has none. A write that has seen the
        push needs no such entries, and no other write can name these positions.
        """

    def plain(self) -> Any:
        return self.items.values_between(0, len(self.items))

    def _insert_all(self, changes: dict[bytes, Any]) -> bool:
        positions = list(changes)
        if positions != sorted(positions) or self.items.has_any_between(positions[0], positions[-1]):
            return False
        self.items.insert_run(positions, list(changes.values()))
        return True

    def add_pushed(self, positions: PushedPositions, elements: list[bytes], timestamp: Timestamp) -> None:
        """Add the elements of a push, whose positions are new."""
        self.items.insert_pushed(positions, elements)
        self.size += len(positions.first) * len(elements) + total_length(elements)
        self.pushed[positions.first[:-SERIAL_BYTES]] = timestamp

    def remove_added(self, fields: list[bytes] | PushedPositions) -> None:
        low = fields[0]
        high = fields[-1]
        self.size -= self.items.take(low, high).size()
        for field in list(self.unsettled) if len(self.unsettled) < len(fields) else fields:
            if low <= field <= high:
                self.unsettled.pop(field, None)

    def stamp_unseen(self, context: Context) -> None:
        """Enter the elements of the pushes that `context` has not seen in `unsettled`."""
        for stem in [stem for stem, timestamp in self.pushed.items() if not context.saw(timestamp)]:
            timestamp = self.pushed.pop(stem)
            for field in self.items.fields_after(stem, stem + b"\xff" * SERIAL_BYTES, len(self.items)):
                self.unsettled.setdefault(field, timestamp)

    def settle_pushes(self, horizon: int) -> None:
        """Drop the stable timestamps of `pushed`. Call it before `settle`, which drops those of later writes."""
        self.pushed = {stem: timestamp for stem, timestamp in self.pushed.items() if epoch_of(timestamp) > horizon}

    def remember(self, field: bytes) -> tuple[Any, Timestamp | Cell | None]:
        value, found = Value.remember(self, field)
        if self.pushed and found is None and value is not None:
            return value, self.pushed.get(field[:-SERIAL_BYTES])
        return value, found

    def row(self, field: bytes) -> bytes | None:
        if not self.pushed or field in self.unsettled:
            return Value.row(self, field)
        value = self.items.get(field)
        return None if value is None else msgspec.msgpack.encode((value, self.pushed.get(field[:-SERIAL_BYTES])))

    def take(self, low: Any, high: Any) -> Any:
        taken = Ordered.take(self, low, high)
        taken.pushed = self.pushed.copy()
        return taken

    def put_back(self, taken: Any) -> None:
        Ordered.put_back(self, taken)
        self.pushed.update(taken.pushed)
