"""Sets: add-wins, remove-wins and grow-only (Younes 2023, sections 3.4.2 and 9.2)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar, TypeAlias

import msgspec

from causalcast.datatypes.base import PACKED_ENTRIES, DataType, is_sparse
from causalcast.datatypes.shared import Shared
from causalcast.datatypes.timeline import Stamp, epoch_of
from causalcast.datatypes.values import checked_element

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from causalcast.datatypes.timeline import Context
    from causalcast.datatypes.values import Element

Stamps: TypeAlias = dict[Any, Stamp | tuple[Stamp, ...]]
"""For each element the stamps of concurrent operations. The usual single stamp has no tuple around it."""


class AddWinsSet(DataType):
    """An element is in the set if there is an add of it that no removal of it and no reset has seen.

    An operation is `(is_add, element)` and costs O(1). A removal leaves no tombstone.
    """

    code: ClassVar[str] = "a"
    title: ClassVar[str] = "add-wins set"

    plain: set[Any] = msgspec.field(default_factory=set)
    added: Stamps = msgspec.field(default_factory=dict)

    def __contains__(self, element: object) -> bool:
        return element in self.plain or element in self.added

    def __len__(self) -> int:
        return len(self.plain) + len(self.added)

    def apply(self, operation: Any, context: Context) -> None:
        is_add, element = operation
        if type(element) is list:
            element = tuple(element)
        self.plain.discard(element)
        _supersede(self.added, element, context, is_add)

    def reset(self, observed: None, context: Context) -> None:
        self.plain = set()
        for element in list(self.added):
            _supersede(self.added, element, context, False)

    def settle(self, horizon: int) -> bool:
        self._make_plain(_settled(self.added, horizon))
        return not self.added

    def read(self) -> Any:
        return self.plain.union(self.added)

    def exists(self) -> bool:
        return len(self) > 0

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

    removed: Stamps = msgspec.field(default_factory=dict)

    def __contains__(self, element: object) -> bool:
        return super().__contains__(element) and element not in self.removed

    def __len__(self) -> int:
        return super().__len__() - len(self.added.keys() & self.removed.keys())

    def apply(self, operation: Any, context: Context) -> None:
        is_add, element = operation
        if type(element) is list:
            element = tuple(element)
        self.plain.discard(element)
        _supersede(self.added, element, context, is_add)
        _supersede(self.removed, element, context, not is_add)

    def reset(self, observed: None, context: Context) -> None:
        super().reset(observed, context)
        for element in list(self.removed):
            _supersede(self.removed, element, context, False)

    def settle(self, horizon: int) -> bool:
        # An add and the concurrent removal that hides it must go together.
        adds = _settled(self.added, horizon)
        gone = {element for element in _settled(self.removed, horizon) if element in adds or element not in self.added}
        self._make_plain(adds.difference(self.removed))
        self.added, self.removed = _without(self.added, gone), _without(self.removed, gone)
        return not (self.added or self.removed)

    def read(self) -> Any:
        return super().read().difference(self.removed)

    def exists(self) -> bool:
        return bool(self.plain) or any(element not in self.removed for element in self.added)

    def compact(self) -> bool:
        return super().compact() and len(self.removed) <= PACKED_ENTRIES


class SharedGrowOnlySet(Shared[AddWinsSet]):
    """A set without removals. Elements are str, bytes, int, or tuples of these."""

    __slots__ = ()

    @property
    def value(self) -> set[Any]:
        """A copy of the elements."""
        elements: set[Any] = self._state().read()
        return elements

    def __contains__(self, element: object) -> bool:
        return element in self._state()

    def __len__(self) -> int:
        return len(self._state())

    def __iter__(self) -> Iterator[Any]:
        return iter(self.value)

    def add(self, element: Element) -> None:
        """Add an element. Adding one that is there still counts against concurrent removals."""
        self._document.write(self._path, (True, checked_element(element)))

    def update(self, elements: Iterable[Element]) -> None:
        """Add several elements in one batch."""
        checked = [checked_element(element) for element in elements]
        with self._document.batch():
            for element in checked:
                self._document.write(self._path, (True, element))


class SharedSet(SharedGrowOnlySet):
    """A set in which either the add or the removal wins when both are concurrent."""

    __slots__ = ()

    def discard(self, element: Element) -> None:
        """Remove an element, whether or not it is there."""
        self._document.write(self._path, (False, checked_element(element)))

    def remove(self, element: Element) -> None:
        """Remove an element. Raises `KeyError` if it is not there."""
        if checked_element(element) not in self:
            raise KeyError(element)
        self.discard(element)

    def clear(self) -> None:
        """Undo all operations seen here. Concurrent adds stay, in a remove-wins set too."""
        self._reset()


def _each(stamps: Stamp | tuple[Stamp, ...]) -> tuple[Stamp, ...]:
    return (stamps,) if isinstance(stamps, bytes) else stamps


def _supersede(table: Stamps, element: object, context: Context, keep_own: bool) -> None:
    """Drop the element's stamps that `context` has seen."""
    if context.missed and element in table:
        unseen = _unseen(table[element], context)
        if unseen:
            table[element] = (*unseen, context.stamp) if keep_own else unseen
            return
    if keep_own:
        table[element] = context.stamp
    else:
        table.pop(element, None)


def _unseen(stamps: Stamp | tuple[Stamp, ...], context: Context) -> tuple[Stamp, ...]:
    return tuple([stamp for stamp in _each(stamps) if not context.saw(stamp)])


def _settled(table: Stamps, horizon: int) -> set[Any]:
    old = {stamps for stamps in set(table.values()) if max(map(epoch_of, _each(stamps))) <= horizon}
    return {element for element, stamps in table.items() if stamps in old} if old else set()


def _without(table: Stamps, elements: set[Any]) -> Stamps:
    """A new table, since a dict never shrinks by deletions."""
    return {element: stamps for element, stamps in table.items() if element not in elements} if elements else table
