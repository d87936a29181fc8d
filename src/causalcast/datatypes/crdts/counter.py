"""The counter with reset."""

from typing import ClassVar, Self, override

from causalcast.datatypes.core.shared import Shared
from causalcast.datatypes.core.values import checked_integer
from causalcast.datatypes.crdts.cell import ASSIGN, Cell


class Counter(Cell):
    """A cell of additions and seeds. The value is the sum of the additions that no reset has seen, and of one seed.

    A seed is an assignment by a member that saw no value. Of concurrent ones the last in arbitration order counts.

    Source: Younes 2023, figure 42, corrected (see the errata). Every operation is O(1) for each author.
    """

    code: ClassVar[str] = "n"
    title: ClassVar[str] = "counter"


class SharedCounter(Shared[Counter]):
    """An integer that sums the increments and decrements of all members."""

    __slots__ = ()

    @property
    @override
    def value(self) -> int:
        """The exact sum, which may exceed 64 bits."""
        return self._state().value or 0

    def __index__(self) -> int:
        return self.value

    def __lt__(self, other: float | SharedCounter) -> bool:
        return self.value < _number(other)

    def __le__(self, other: float | SharedCounter) -> bool:
        return self.value <= _number(other)

    def __gt__(self, other: float | SharedCounter) -> bool:
        return self.value > _number(other)

    def __ge__(self, other: float | SharedCounter) -> bool:
        return self.value >= _number(other)

    def __iadd__(self, amount: int) -> Self:
        self.increment(amount)
        return self

    def __isub__(self, amount: int) -> Self:
        self.decrement(amount)
        return self

    def increment(self, amount: int = 1) -> None:
        """Add `amount`."""
        self._document.write(self._path, checked_integer(amount, "an amount"))

    def decrement(self, amount: int = 1) -> None:
        """Subtract `amount`."""
        self._document.write(self._path, -checked_integer(amount, "an amount"))

    def seed(self, amount: int) -> bool:
        """Give the counter the initial value `amount` if it has no value, and return whether it had none.

        Of concurrent initial values only one counts, and all increments are added to that value.
        """
        amount = checked_integer(amount, "an amount")
        state = self._state()
        if state.exists():
            return False
        self._document.write(self._path, (ASSIGN, amount, state.observed()))
        return True

    def reset(self) -> None:
        """Set the counter to 0. Increments that are concurrent with the reset survive it."""
        self._reset()


def _number(other: float | SharedCounter) -> float:
    return other.value if isinstance(other, SharedCounter) else other
