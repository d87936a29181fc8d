"""The sorted set: members ordered by their scores."""

import math
from collections.abc import Iterator
from typing import Any, ClassVar, override

import msgspec
from sortedcontainers import SortedList

from causalcast.datatypes.core.copies import check_use
from causalcast.datatypes.core.shared import Shared
from causalcast.datatypes.core.timeline import Context
from causalcast.datatypes.core.values import checked_number, checked_text
from causalcast.datatypes.crdts.cell import ASSIGN, Cell
from causalcast.datatypes.crdts.container import Container


class ScoredSet(Container):
    """Each member's score is a `Cell`, and a removal resets it. The value is the members by (score, member).

    An operation is `(member, is_removal, argument)` and costs O(log members).
    """

    code: ClassVar[str] = "z"
    title: ClassVar[str] = "sorted set"

    index: Any = None
    """The pairs (score, member) in order; built at the first query."""
    moved: set[str] = msgspec.field(default_factory=set)
    """The members taken out of `index` until the next query, so that applying never has to compute a score."""

    @override
    def kind(self, key: str) -> type[Cell]:
        return Cell

    @override
    def apply(self, operation: Any, context: Context) -> None:
        member, is_removal, argument = operation
        self._unrank(member)
        if is_removal:
            self.reset_key(member, argument, context)
        else:
            self.open(member).apply(argument, context)

    @staticmethod
    @override
    def is_ordered_by_clock(operation: Any) -> bool:
        _, is_removal, argument = operation
        return not is_removal and Cell.is_ordered_by_clock(argument)

    @override
    def saving(self, operation: Any) -> Any:
        return self.peek(operation[0]).saving(None)

    @override
    def undo(self, operation: Any, saved: Any, context: Context) -> None:
        self._unrank(operation[0])
        self.open(operation[0]).undo(None, saved, context)

    def _unrank(self, member: str) -> None:
        if self.index is not None and member not in self.moved:
            if (score := self.peek(member).value) is not None:
                self.index.remove((score, member))
            self.moved.add(member)
            if len(self.moved) > len(self.index):
                self.index = None
                self.moved = set()

    @override
    def reset(self, observed: Any, context: Context) -> None:
        self.index = None
        self.moved = set()
        super().reset(observed, context)

    def ranking(self) -> Any:
        """Return the `SortedList` of (score, member)."""
        if self.index is None:
            self.index = SortedList((self.peek(member).value, member) for member in self.shown())
        while self.moved:
            member = self.moved.pop()
            if (score := self.peek(member).value) is not None:
                self.index.add((score, member))
        return self.index

    @override
    def read(self) -> list[tuple[str, float]]:
        return [(member, score) for score, member in self.ranking()]


class SharedSortedSet(Shared[ScoredSet]):
    """Strings ordered by a score, then by themselves. A score is assigned and incremented like a cell."""

    __slots__ = ()

    @property
    @override
    def value(self) -> list[tuple[str, float]]:
        """The pairs (member, score), lowest score first."""
        check_use(pairs := self._state().read(), "use add() and discard() of the handle")
        return pairs

    @override
    def __bool__(self) -> bool:
        return self._state().exists()

    def __contains__(self, member: object) -> bool:
        return isinstance(member, str) and self._state().shows(member)

    def __len__(self) -> int:
        return len(self._state().ranking())

    def __iter__(self) -> Iterator[str]:
        return (member for member, _ in self.value)

    def score(self, member: str) -> float | None:
        """Return the score of a member, or None."""
        score: float | None = self._state().peek(checked_text(member, "a member")).value
        return score

    def rank(self, member: str) -> int | None:
        """Return the number of members before this one, or None."""
        score = self.score(member)
        return None if score is None else int(self._state().ranking().index((score, member)))

    def range(self, start: int = 0, stop: int | None = None) -> list[tuple[str, float]]:
        """`value[start:stop]`, at the cost of that part."""
        return [(member, score) for score, member in self._state().ranking()[start:stop]]

    def range_by_score(self, low: float = -math.inf, high: float = math.inf) -> list[tuple[str, float]]:
        """Return the pairs (member, score) with `low <= score <= high`."""
        low = checked_number(low, "a score")
        high = checked_number(high, "a score")
        found = []
        for score, member in self._state().ranking().irange((low,)):
            if score > high:
                break
            found.append((member, score))
        return found

    def add(self, member: str, score: float) -> None:
        """Add a member, or assign its score."""
        member = checked_text(member, "a member")
        assignment = ASSIGN, checked_number(score, "a score"), self._state().peek(member).observed()
        self._document.write(self._path, (member, False, assignment))

    def increment(self, member: str, amount: float = 1) -> None:
        """Add to a score; a new member starts at 0."""
        member = checked_text(member, "a member")
        addition = self._state().peek(member).addition(checked_number(amount, "an amount"))
        self._document.write(self._path, (member, False, addition))

    def discard(self, member: str) -> None:
        """Remove a member if it is there. Concurrent adds and increments stay."""
        member = checked_text(member, "a member")
        self._document.write(self._path, (member, True, self._state().peek(member).observed()))

    def clear(self) -> None:
        """Remove all members seen here."""
        self._reset()
