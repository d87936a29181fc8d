"""The counter with reset."""

from __future__ import annotations

from typing import ClassVar

from causalcast.datatypes.crdts.cell import Cell
from causalcast.datatypes.shared import Shared
from causalcast.datatypes.values import checked_integer


class Counter(Cell):
    """A cell of additions only. The value is the sum of the additions that no reset has seen.

    Source: Younes 2023, figure 42, corrected (see the errata). Every operation is O(1) for each author.
    """

    code: ClassVar[str] = "n"
    title: ClassVar[str] = "counter"

    apply = Cell.add  # type: ignore[assignment]  # the operation is the amount


class SharedCounter(Shared[Counter]):
    """An integer to which all members' increments count."""

    __slots__ = ()

    @property
    def value(self) -> int:
        """The exact sum, which may exceed 64 bits."""
        return self._state().value or 0

    def increment(self, amount: int = 1) -> None:
        """Add `amount`."""
        self._document.write(self._path, checked_integer(amount, "an amount"))

    def decrement(self, amount: int = 1) -> None:
        """Subtract `amount`."""
        self._document.write(self._path, -checked_integer(amount, "an amount"))

    def reset(self) -> None:
        """Return to 0. Concurrent increments stay."""
        self._reset()
