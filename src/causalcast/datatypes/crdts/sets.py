"""Sets: add-wins, remove-wins and grow-only (Younes 2023, sections 3.4.2 and 9.2)."""

from collections.abc import Iterable, Iterator, MutableSet, Set
from datetime import date
from itertools import chain
from typing import Any, ClassVar, Self, TypeAlias, override
from uuid import UUID

import msgspec

from causalcast.datatypes.core.base import PACKED_ENTRIES, DataType, is_sparse
from causalcast.datatypes.core.copies import check_use
from causalcast.datatypes.core.shared import Shared
from causalcast.datatypes.core.timeline import Context, Timestamp, epoch_of
from causalcast.datatypes.core.values import Element, checked_element, plain_element

Timestamps: TypeAlias = dict[Any, Timestamp | tuple[Timestamp, ...]]
"""For each element the timestamps of concurrent operations. The usual single timestamp has no tuple around it."""


class AddWinsSet(DataType):
    """An element is in the set if there is an add of it that no removal of it and no reset has seen.

    An operation is `(is_add, element)` and costs O(1). A removal leaves no tombstone.
    """

    code: ClassVar[str] = "a"
    title: ClassVar[str] = "add-wins set"

    plain: set[Any] = msgspec.field(default_factory=set)
    """The elements whose adds are settled. None of them is in `added`."""
    added: Timestamps = msgspec.field(default_factory=dict)
    """The elements with unsettled adds that no later operation has seen."""

    def __contains__(self, element: object) -> bool:
        return element in self.plain or element in self.added

    def __len__(self) -> int:
        return len(self.plain) + len(self.added)

    @override
    def apply(self, operation: Any, context: Context) -> None:
        is_add, element = operation
        if type(element) is list:
            element = tuple(element)
        self.plain.discard(element)
        _supersede(self.added, element, context, is_add)

    @override
    def reset(self, observed: None, context: Context) -> None:
        self.plain = set()
        for element in list(self.added):
            _supersede(self.added, element, context, False)

    @override
    def saving(self, operation: Any) -> Any:
        return operation[1] in self.plain, self.added.get(operation[1])

    @override
    def undo(self, operation: Any, saved: Any, context: Context) -> None:
        if saved[0]:
            self.plain.add(operation[1])
        _put(self.added, operation[1], saved[1])

    @override
    def settle(self, horizon: int) -> bool:
        self._make_plain(_settled(self.added, horizon))
        return not self.added

    @override
    def read(self) -> Any:
        elements = self.elements()
        return set(map(plain_element, elements)) if tuple in map(type, elements) else elements

    def elements(self) -> set[Any]:
        """Return the elements as they are stored."""
        return self.plain.union(self.added)

    def any_element(self) -> Any:
        """Return one element as it is stored, or `None`. Emptying the set this way costs O(1) for each, amortized."""
        # Iteration would begin with the slots of all removed elements, which `pop` and `popitem` pass only once.
        if self.plain:
            element = self.plain.pop()
            self.plain.add(element)
            return element
        if self.added:
            element, timestamps = self.added.popitem()
            self.added[element] = timestamps
        return next((element for element in reversed(self.added) if element in self), None)

    @override
    def exists(self) -> bool:
        return len(self) > 0

    @override
    def compact(self) -> bool:
        if is_sparse(self.plain):
            self.plain = set(self.plain)
        return len(self.plain) + len(self.added) <= PACKED_ENTRIES

    def _make_plain(self, elements: set[Any]) -> None:
        if elements:
            self.plain |= elements
            self.added = _without(self.added, elements)


class GrowOnlySet(AddWinsSet):
    """An element is in the set if there is an add of it that no reset, by the enclosing map, has seen."""

    code: ClassVar[str] = "g"
    title: ClassVar[str] = "grow-only set"


class RemoveWinsSet(AddWinsSet):
    """An element is in the set if it was added and each removal of it has been seen by some add of it.

    Operations that a reset has seen do not count. This is AntidoteDB's rule: two removals may be undone by two
    different adds. A removal is kept until it is settled.
    """

    code: ClassVar[str] = "w"
    title: ClassVar[str] = "remove-wins set"

    removed: Timestamps = msgspec.field(default_factory=dict)
    """The elements with unsettled removals that no later operation has seen. They are not in the set."""

    @override
    def __contains__(self, element: object) -> bool:
        return super().__contains__(element) and element not in self.removed

    @override
    def __len__(self) -> int:
        return super().__len__() - len(self.added.keys() & self.removed.keys())

    @override
    def apply(self, operation: Any, context: Context) -> None:
        is_add, element = operation
        if type(element) is list:
            element = tuple(element)
        self.plain.discard(element)
        _supersede(self.added, element, context, is_add)
        _supersede(self.removed, element, context, not is_add)

    @override
    def reset(self, observed: None, context: Context) -> None:
        super().reset(observed, context)
        for element in list(self.removed):
            _supersede(self.removed, element, context, False)

    @override
    def saving(self, operation: Any) -> Any:
        return operation[1] in self.plain, self.added.get(operation[1]), self.removed.get(operation[1])

    @override
    def undo(self, operation: Any, saved: Any, context: Context) -> None:
        super().undo(operation, saved, context)
        _put(self.removed, operation[1], saved[2])

    @override
    def settle(self, horizon: int) -> bool:
        # An add and the concurrent removal that hides it must go together.
        adds = _settled(self.added, horizon)
        gone = {element for element in _settled(self.removed, horizon) if element in adds or element not in self.added}
        self._make_plain(adds.difference(self.removed))
        self.added = _without(self.added, gone)
        self.removed = _without(self.removed, gone)
        return not (self.added or self.removed)

    @override
    def elements(self) -> set[Any]:
        return super().elements().difference(self.removed)

    @override
    def exists(self) -> bool:
        return bool(self.plain) or any(element not in self.removed for element in self.added)

    @override
    def compact(self) -> bool:
        return super().compact() and len(self.removed) <= PACKED_ENTRIES


class SharedGrowOnlySet(Shared[AddWinsSet], Set[Any]):
    """A set without removals. Elements are str, bytes, int, tuples of these, UUIDs and dates."""

    __slots__ = ()

    @property
    @override
    def value(self) -> set[Any]:
        """A copy of the elements."""
        elements: set[Any] = self._state().read()
        check_use(elements, "call that method on the handle, without .value")
        return elements

    @override
    def __contains__(self, element: object) -> bool:
        if isinstance(element, UUID) or type(element) is date:
            element = checked_element(element)
        return element in self._state()

    @override
    def __bool__(self) -> bool:
        return self._state().exists()

    def __ior__(self, elements: Iterable[Element]) -> Self:  # type: ignore[misc, override]  # `|` gives a plain set
        self.update(elements)
        return self

    @classmethod
    @override
    def _from_iterable(cls, elements: Iterable[Any]) -> set[Any]:
        return set(elements)

    @override
    def __len__(self) -> int:
        return len(self._state())

    @override
    def __iter__(self) -> Iterator[Any]:
        return iter(self.value)

    def add(self, element: Element) -> None:
        """Add an element. Adding one that is there still counts against concurrent removals."""
        self._write(True, checked_element(element))

    def copy(self) -> set[Any]:
        """Return the `value`: a plain set."""
        return self.value

    def union(self, *others: Iterable[Any]) -> set[Any]:
        """Return a plain set, as `set.union` gives it."""
        return self.copy().union(*others)

    def intersection(self, *others: Iterable[Any]) -> set[Any]:
        """Return a plain set, as `set.intersection` gives it."""
        return self.copy().intersection(*others)

    def difference(self, *others: Iterable[Any]) -> set[Any]:
        """Return a plain set, as `set.difference` gives it."""
        return self.copy().difference(*others)

    def symmetric_difference(self, other: Iterable[Any]) -> set[Any]:
        """Return a plain set, as `set.symmetric_difference` gives it."""
        return self.copy().symmetric_difference(other)

    def issubset(self, other: Iterable[Any]) -> bool:
        """Return whether every element is in `other`."""
        return self.copy().issubset(other)

    def issuperset(self, other: Iterable[Any]) -> bool:
        """Return whether every element of `other` is in this set."""
        return all(element in self for element in other)

    def update(self, elements: Iterable[Element] = (), *more: Iterable[Element]) -> None:
        """Add several elements in one batch."""
        checked = [checked_element(element) for element in chain(elements, *more)]
        with self._document.batch():
            for element in checked:
                self._write(True, element)

    def _write(self, is_add: bool, element: Any) -> None:
        self._document.write(self._path, (is_add, element))


class SharedSet(SharedGrowOnlySet, MutableSet[Any]):
    """A set in which either the add or the removal wins when both are concurrent."""

    __slots__ = ()

    @override
    def __isub__(self, elements: Iterable[Element]) -> Self:
        self.difference_update(elements)
        return self

    @override
    def __iand__(self, elements: Iterable[Element]) -> Self:
        self.intersection_update(elements)
        return self

    @override
    def __ixor__(self, elements: Set[Any]) -> Self:
        self.symmetric_difference_update(elements)
        return self

    def difference_update(self, *others: Iterable[Element]) -> None:
        """Remove the elements of `others`, in one batch."""
        unwanted = list(chain(*others))
        with self._document.batch():
            for element in unwanted:
                self.discard(element)

    def intersection_update(self, *others: Iterable[Any]) -> None:
        """Remove the elements that any of `others` lacks, in one batch."""
        self.difference_update(self.copy() - self.intersection(*others))

    def symmetric_difference_update(self, other: Iterable[Element]) -> None:
        """Remove the elements of `other` that are here and add the rest, in one batch."""
        elements = dict.fromkeys(other)
        with self._document.batch():
            for element in elements:
                self._write(element not in self, checked_element(element))

    @override
    def discard(self, element: Element) -> None:
        """Remove an element, whether or not it is there."""
        self._write(False, checked_element(element))

    @override
    def remove(self, element: Element) -> None:
        """Remove an element. Raises `KeyError` if it is not there."""
        if checked_element(element) not in self._state():
            raise KeyError(element)
        self.discard(element)

    @override
    def pop(self) -> Any:
        """Remove any element, and return it. Raises `KeyError` if there is none."""
        if (element := self._state().any_element()) is None:
            raise KeyError("the set is empty")
        self._write(False, element)
        return plain_element(element)

    @override
    def clear(self) -> None:
        """Remove all elements that are here, as `discard` does. A concurrent add of another element stays."""
        state = self._state()
        if not isinstance(state, RemoveWinsSet):
            self._reset()
            return
        # A reset would lose to a concurrent add.
        with self._document.batch():
            for element in sorted(state.elements(), key=repr):
                self._write(False, element)


def _each(timestamps: Timestamp | tuple[Timestamp, ...]) -> tuple[Timestamp, ...]:
    return (timestamps,) if isinstance(timestamps, bytes) else timestamps


def _put(table: Timestamps, element: object, timestamps: Timestamp | tuple[Timestamp, ...] | None) -> None:
    if timestamps is None:
        table.pop(element, None)
    else:
        table[element] = timestamps


def _supersede(table: Timestamps, element: object, context: Context, keep_own: bool) -> None:
    """Drop the element's timestamps that `context` has seen."""
    if context.missed and element in table:
        unseen = _unseen(table[element], context)
        if unseen:
            table[element] = (*unseen, context.timestamp) if keep_own else unseen
            return
    if keep_own:
        table[element] = context.timestamp
    else:
        table.pop(element, None)


def _unseen(timestamps: Timestamp | tuple[Timestamp, ...], context: Context) -> tuple[Timestamp, ...]:
    return tuple([timestamp for timestamp in _each(timestamps) if not context.saw(timestamp)])


def _settled(table: Timestamps, horizon: int) -> set[Any]:
    old = {timestamps for timestamps in set(table.values()) if max(map(epoch_of, _each(timestamps))) <= horizon}
    return {element for element, timestamps in table.items() if timestamps in old} if old else set()


def _without(table: Timestamps, elements: set[Any]) -> Timestamps:
    """Return a new table, since a dict never shrinks by deletions."""
    return (
        {element: timestamps for element, timestamps in table.items() if element not in elements} if elements else table
    )
