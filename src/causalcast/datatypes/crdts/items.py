"""This module has the sequence whose items can be moved, and can be maps and texts.

A deletion wins over writes within an item. An item that came back because of one concurrent write would have lost its
other fields. A member can ignore such writes without a tombstone, since an item's insertion precedes all of them.
"""

from __future__ import annotations

import operator
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableSequence
from dataclasses import dataclass, field
from operator import itemgetter
from types import ModuleType
from typing import TYPE_CHECKING, Any, ClassVar, Self, TypeGuard, override

import msgspec

from causalcast.datatypes import crdts  # for annotations, which a direct import would make cyclic
from causalcast.datatypes.core.base import DataType, encode
from causalcast.datatypes.core.copies import check_use
from causalcast.datatypes.core.errors import DeletedItemError, WrongTypeError
from causalcast.datatypes.core.shared import Path
from causalcast.datatypes.core.timeline import MAX_EPOCH, Context
from causalcast.datatypes.core.values import EXTENDED, MAX_DEPTH, checked_text, pack, refusal, unpack
from causalcast.datatypes.crdts.sequence import (
    Identifier,
    Sequence,
    SharedElements,
    Span,
    Text,
    bounds,
    element_at,
    last_concurrent_epoch,
    position_of,
)
from causalcast.datatypes.crdts.text import SharedText, SharedUtf16Text

if TYPE_CHECKING:
    from causalcast.datatypes.crdts.map import Map

NESTED = EXTENDED * 2
"""The first bytes of an item that is a map or a text. Its key follows: the type's code and the item's position."""
MOVE_LENGTH = 6
"""The number of parts in the operation of a move, by which it is told from an insert and a deletion."""
_MAP = "m"
_CODES = _MAP + Text.code

_decode = msgspec.msgpack.Decoder(tuple[bytes, dict[Identifier, Identifier], dict[Identifier, Identifier]]).decode


def _maps() -> ModuleType:
    from causalcast.datatypes.crdts import map as maps  # noqa: PLC0415 - maps and sequences contain each other

    return maps


@dataclass(slots=True)
class Items:
    """What a sequence keeps beside its chunks, once it has had a move or a nested value."""

    values: Map
    """The maps and texts of the items that are not deleted, unless they are empty."""
    moved_to: dict[Identifier, Identifier] = field(default_factory=dict)
    """The element at which each item is, if it has been moved and is not deleted."""
    owners: dict[Identifier, Identifier] = field(default_factory=dict)
    """The item of each element that a move has made, also of tombstones."""


class _Deleted(DataType):
    """A stand-in for a deleted item. It ignores the operations that were concurrent with the deletion."""

    opened: ClassVar[frozenset[str]] = frozenset()

    def open(self, key: str) -> Self:
        return self

    @override
    def apply(self, operation: Any, context: Context) -> None:
        pass

    @override
    def exists(self) -> bool:
        return False


class ItemSequence(Sequence):
    """A `Sequence` of items, each named by the element that inserted it.

    A move inserts one more element for an item. The item is at the element that is last in arbitration
    order, and its others are tombstones. An item is gone once a deletion names any of its elements, or a reset has seen
    its insert. So a deletion wins over concurrent moves, and over concurrent writes to the item's map or text.

    A move is the insert of one empty content, followed by the item's identifier. It costs as much as an insert.
    """

    code: ClassVar[str] = "s"
    title: ClassVar[str] = "sequence"
    opened: ClassVar[frozenset[str]] = frozenset()
    """Empty, so that a path that leads into an item goes through `open` and `peek`."""

    items: Items | None = None

    @override
    def joined(self, contents: Iterable[Any]) -> list[Any]:
        return [
            self.peek(item.removeprefix(NESTED).decode()).read() if item.startswith(NESTED) else unpack(item)
            for content in contents
            for item in content
        ]

    def item_at(self, index: int) -> tuple[Identifier, bytes]:
        """Return the identifier and the content of a visible item."""
        chunk, offset = self.chunks.at(index)
        return self.owner((chunk.author, chunk.start + offset)), chunk.content[offset]

    def element_of(self, item: Identifier) -> Identifier:
        """Return the element at which an item is, unless it is deleted."""
        return item if self.items is None else self.items.moved_to.get(item, item)

    def content_of(self, item: Identifier) -> bytes | None:
        """Return the content of an item, unless it is deleted."""
        chunk = self.chunk_of(current := self.element_of(item))
        return chunk.content[current[1] - chunk.start] if chunk and chunk.size else None

    def container_of(self, key: str) -> Map:
        """Return the map that has the value of an item."""
        return self._items().values

    def peek(self, key: str) -> Any:
        """Return the map or text of an item, for reading only."""
        return (_maps().Map() if self.items is None else self.items.values).peek(key)

    def open(self, key: str) -> Any:
        """Return the map or text of an item, as `Container.open` gives it."""
        return self.container_of(key).open(key) if self._has(key) else _Deleted()

    def require(self, key: str) -> None:
        """Raise `DeletedItemError` unless an item with that key is here."""
        if not self._has(key):
            raise DeletedItemError(f"the item {key[1:]!r:.80} is not in its sequence; insert a new one")

    @override
    def apply(self, operation: Any, context: Context) -> None:
        if len(operation) != MOVE_LENGTH:
            Sequence.apply(self, operation, context)
            return
        item = (operation[5][0], operation[5][1])
        element = (context.origin, operation[0])
        current = self.element_of(item)
        content = self.content_of(item)
        items = self._items()
        items.owners[element] = item
        if content is None or (context.missed and self._timestamp(current) > context.timestamp):
            first = self.chunk_of(item)
            left_out = first is not None and first.content == MAX_EPOCH  # of a clone; its author sees the element
            self._insert_deleted(operation, context, MAX_EPOCH if left_out else last_concurrent_epoch(context))
        else:
            self._bury([_span(current)], context.epoch)
            Sequence.apply(self, (operation[0], [content], *operation[2:5]), context)
            items.moved_to[item] = element

    @override
    def skip(self, operation: Any, context: Context) -> None:
        if len(operation) == MOVE_LENGTH:
            self._items().owners[context.origin, operation[0]] = operation[5][0], operation[5][1]
        super().skip(operation, context)

    @override
    def saving(self, operation: Any) -> Any:
        if len(operation) == MOVE_LENGTH:
            return self._contents([_span(self.element_of(operation[5]))])
        if len(operation) > 1:
            return None
        moved_to = {}
        values = {}
        if (items := self.items) is not None:
            for item in self._named(operation[0]):
                if item in items.moved_to:
                    moved_to[item] = items.moved_to[item]
                for key in filter(items.values.has_state, _keys(item)):
                    values[key] = items.values.tagged.get(key) or items.values.plain[key]
        return self._contents(operation[0]), moved_to, values

    @override
    def undo(self, operation: Any, saved: Any, context: Context) -> None:
        if len(operation) == 1:
            contents, moved_to, values = saved
            self._revive(contents, context.epoch)
            if moved_to:
                self._items().moved_to.update(moved_to)
            for key, value in values.items():
                self.container_of(key).put(key, value, settled=False)
            return
        super().undo(operation, None, context)
        if len(operation) == MOVE_LENGTH:
            self._revive(saved, context.epoch)
            items = self._items()
            item = operation[5]
            current = saved[0][0][:2]
            del items.owners[context.origin, operation[0]], items.moved_to[item]
            if current != item:
                items.moved_to[item] = current

    @override
    def settle(self, horizon: int) -> bool:
        if (items := self.items) is None:
            return super().settle(horizon)
        if items.owners:
            for epoch, chunks in self.tombstones.items():
                for element in _elements(
                    (chunk.author, chunk.start, chunk.end) for chunk in chunks if epoch <= horizon
                ):
                    items.owners.pop(element, None)
        return super().settle(horizon) & items.values.settle(horizon)

    @override
    def compact(self) -> bool:
        return (self.items is None or self.items.values.compact()) and super().compact()

    @override
    def _dump_items(self) -> bytes:
        items = self.items
        is_empty = items is None or not (items.owners or items.values.plain or items.values.tagged)
        if items is None or is_empty:
            return b""
        return encode((items.values.dump(), items.moved_to, items.owners))

    @override
    def _load_items(self, data: bytes) -> None:
        values, moved_to, owners = _decode(data)
        self.items = Items(_maps().Map.load(values), moved_to, owners)

    @override
    def _seen(self, first_unseen: dict[str, int]) -> list[Span]:
        moved_to = {} if self.items is None else self.items.moved_to
        moved = [current for (by, number), current in moved_to.items() if number < first_unseen.get(by, number + 1)]
        return super()._seen(first_unseen) + list(map(_span, moved))

    @override
    def _delete(self, spans: list[Span], epoch: int) -> None:
        self._bury(spans, epoch)
        if (items := self.items) is not None:
            for item in self._named(spans):
                if current := items.moved_to.pop(item, None):
                    self._bury([_span(current)], epoch)
                elif self.content_of(item) is not None:  # only in a clone that has left out the move
                    self._bury([_span(item)], epoch)
                for key in _keys(item):
                    items.values.drop(key)

    def _items(self) -> Items:
        if self.items is None:
            self.items = Items(_maps().Map())
        return self.items

    def owner(self, element: Identifier) -> Identifier:
        """Return the item that an element stands for: the element itself, unless a move has made it."""
        return element if self.items is None else self.items.owners.get(element, element)

    def _named(self, spans: list[Span]) -> Iterator[Identifier]:
        return map(self.owner, _elements(spans))

    def _has(self, key: str) -> bool:
        return self.content_of(element_at(key[1:])) == NESTED + key.encode()

    def _timestamp(self, element: Identifier) -> bytes:
        """Return the timestamp of the operation that made an element; empty if it is settled."""
        author, number = element
        inserts = self.inserts[author].read() if author in self.inserts else []
        at = bisect_right(inserts, number, key=itemgetter(0))
        return inserts[at - 1][1] if at else b""


def _span(element: Identifier) -> Span:
    return element[0], element[1], element[1] + 1


def _elements(spans: Iterable[Span]) -> Iterator[Identifier]:
    return ((author, number) for author, start, end in spans for number in range(start, end))


def _keys(item: Identifier) -> list[str]:
    return [code + position_of(item) for code in _CODES]


@MutableSequence.register
class SharedSequence(SharedElements):
    """A list of plain values, maps and texts. Indices, slices and `del` work as on a list.

    Reading an item gives a plain copy; `map` and `text` give handles. They, and `move`, take an index or a `position`.
    """

    __slots__ = ()

    @property
    @override
    def value(self) -> list[Any]:
        """A copy of the list."""
        items: list[Any] = self._state().read()
        check_use(items, "call that method on the handle, without .value")
        return items

    def __setitem__(self, index: int | slice, value: Any) -> None:
        """Delete and insert in one batch. Concurrent replacements of one item are all kept."""
        if not _has_step(index):
            self._replace(index, _packed(value if isinstance(index, slice) else [value]))
            return
        items = list(value)
        indices = range(len(self))[index]
        if len(items) != len(indices):
            raise ValueError(
                f"attempt to assign sequence of size {len(items)} to extended slice of size {len(indices)}"
            )
        with self._document.batch():
            for each, item in zip(indices, items, strict=True):
                self[each] = item

    @override
    def __delitem__(self, index: int | slice) -> None:
        if _has_step(index):
            with self._document.batch():
                for each in sorted(range(len(self))[index], reverse=True):
                    del self[each]
            return
        super().__delitem__(index)
        if self._sequence().items is not None:
            self._document.close_steps()

    def __iadd__(self, items: Iterable[object]) -> Self:  # type: ignore[misc]  # `+` gives a plain list
        self.extend(items)
        return self

    def __imul__(self, times: int) -> Self:
        if operator.index(times) > 0:
            self.extend(self.copy() * (times - 1))
        else:
            self.clear()
        return self

    # There is no `__radd__`: with one, `plain += handle` would make a new list instead of extending the old one.
    def __add__(self, other: list[Any] | SharedSequence) -> list[Any]:
        return self.copy() + _plain_list(other)

    def __mul__(self, times: int) -> list[Any]:
        return self.copy() * times

    def __rmul__(self, times: int) -> list[Any]:
        return self.copy() * times

    def __lt__(self, other: list[Any] | SharedSequence) -> bool:
        return self.copy() < _plain_list(other)

    def __le__(self, other: list[Any] | SharedSequence) -> bool:
        return self.copy() <= _plain_list(other)

    def __gt__(self, other: list[Any] | SharedSequence) -> bool:
        return self.copy() > _plain_list(other)

    def __ge__(self, other: list[Any] | SharedSequence) -> bool:
        return self.copy() >= _plain_list(other)

    def copy(self) -> list[Any]:
        """Return the `value`: a plain list."""
        return self.value

    def sort(self, *, key: Callable[[Any], Any] | None = None, reverse: bool = False) -> None:
        """Sort as a list does, by moves in one batch: concurrent writes to the items stay. O(n log n)."""
        keys = self.copy() if key is None else list(map(key, self.copy()))
        order = sorted(range(len(keys)), key=keys.__getitem__, reverse=reverse)
        positions = [self.position(index) for index in order]
        with self._document.batch():
            for index, position in enumerate(positions):
                self.move(position, index)

    def index(self, item: object, start: int = 0, stop: int | None = None) -> int:
        """Return the index of the first item that equals `item`. Raises `ValueError`."""
        return self.value.index(item, start, len(self) if stop is None else stop)

    def count(self, item: object) -> int:
        """Return the number of items that equal `item`."""
        return self.value.count(item)

    def insert(self, index: int, item: object) -> None:
        """Insert a plain value before `index`."""
        self._insert(index, _packed([item]))

    def append(self, item: object) -> None:
        """Insert a plain value at the end."""
        self.insert(len(self), item)

    def extend(self, items: Iterable[object]) -> None:
        """Insert several plain values at the end, as one passage."""
        content = _packed(items)
        self._insert(len(self), content)

    def seed(self, items: Iterable[object]) -> bool:
        """Insert plain values if the sequence is empty, and return whether it did. Of concurrent seeds one stays."""
        return self._seed(_packed(items))

    def pop(self, index: int = -1) -> Any:
        """Delete an item and return it. Members that pop concurrently may get the same item."""
        item = self[index]
        del self[index]
        return item

    def remove(self, item: object) -> None:
        """Delete the first item that equals `item`. Raises `ValueError`."""
        del self[self.index(item)]

    def reverse(self) -> None:
        """Reverse the order by moves, in one batch."""
        with self._document.batch():
            for index in range(1, len(self)):
                self.move(index, 0)

    def move(self, item: int | str, index: int) -> None:
        """Move an item so that it has `index`. Of concurrent moves the later counts, and a deletion wins over all."""
        state = self._sequence()
        document = self._document
        source = self._index(item)
        target = bounds(state, _no_slice(index))[0]
        if source != target:
            insert = state.insertion(target + (target > source), [b""], document.origin, self._numbers(1))
            document.write(self._path, (*insert, state.item_at(source)[0]))

    def position(self, index: int) -> str:
        """Return a text that names an item at every member, wherever it is moved.

        It is the item's name in a `Change`.
        """
        return position_of(self._sequence().item_at(self._index(index))[0])

    def locate(self, position: str) -> int | None:
        """Return the index of the item at a position, or None if it is deleted or has not arrived."""
        state = self._sequence()
        return state.index_of(state.element_of(element_at(position)))

    def insert_map(self, index: int, values: Mapping[str, object] | None = None) -> crdts.map.SharedMap:
        """Insert a map before `index`, with `values` as registers, and return its handle."""
        with self._document.batch():
            item: crdts.map.SharedMap = _maps().SharedMap(self._document, self._nest(index, _MAP))
            item.update(values or {})
        return item

    def append_map(self, values: Mapping[str, object] | None = None) -> crdts.map.SharedMap:
        """Insert a map at the end, and return its handle."""
        return self.insert_map(len(self), values)

    def insert_text(self, index: int, text: str = "") -> SharedText:
        """Insert a text before `index`, and return its handle."""
        text = checked_text(text, "text")
        with self._document.batch():
            item = SharedText(self._document, self._nest(index, Text.code))
            item.append(text)
        return item

    def append_text(self, text: str = "") -> SharedText:
        """Insert a text at the end, and return its handle."""
        return self.insert_text(len(self), text)

    def map(self, item: int | str) -> crdts.map.SharedMap:
        """Return the handle of an item that is a map. It follows the item; once that is deleted, writes raise."""
        handle: crdts.map.SharedMap = _maps().SharedMap(self._document, self._nested(item, _MAP, "map"))
        return handle

    def text(self, item: int | str, *, utf16: bool = False) -> SharedText:
        """Return the handle of an item that is a text."""
        return (SharedUtf16Text if utf16 else SharedText)(self._document, self._nested(item, Text.code, "text"))

    def _sequence(self) -> ItemSequence:
        state: ItemSequence = self._document.read(self._path)
        return state

    def _index(self, item: int | str) -> int:
        if not isinstance(item, str):
            return bounds(self._state(), _no_slice(item))[0]
        if (index := self.locate(item)) is None:
            raise DeletedItemError(f"the item {item!r:.80} is not in {'/'.join(self.path)!r:.80}; read it again")
        return index

    def _nest(self, index: int, code: str) -> Path:
        if len(self._path) + 1 >= MAX_DEPTH:
            raise refusal(self, "given a map or text", f"at most {MAX_DEPTH} levels")
        key = code + position_of((self._document.origin, self._document.storage.serial))
        self._insert(index, [NESTED + key.encode()])
        return (*self._path, key)

    def _nested(self, item: int | str, code: str, title: str) -> Path:
        _, content = self._sequence().item_at(self._index(item))
        if not content.startswith(NESTED + code.encode()):
            raise WrongTypeError(f"the item {item!r:.80} is no replicated {title}; insert one with insert_{title}()")
        return (*self._path, content.removeprefix(NESTED).decode())


def _packed(items: Iterable[object]) -> list[bytes]:
    return list(map(pack, items))


def _has_step(index: int | slice) -> TypeGuard[slice]:
    return isinstance(index, slice) and index.step not in (None, 1)


def _plain_list(items: list[Any] | SharedSequence) -> list[Any]:
    return items.copy() if isinstance(items, SharedSequence) else items


def _no_slice(index: int) -> int:
    if isinstance(index, slice):
        raise refusal(index, "an index here", "an int")
    return index
