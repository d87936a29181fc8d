"""The map of named values of any type, with observed reset.

A map's field is identified by its name and its type. If the later of two concurrently created types won, the other
type's writes would be dropped silently, and a stored value would depend on when it became stable.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import nullcontext
from typing import Any, ClassVar, Self, override

from causalcast.datatypes.core.base import DataType
from causalcast.datatypes.core.copies import check_use
from causalcast.datatypes.core.errors import WrongTypeError
from causalcast.datatypes.core.shared import Path, Shared
from causalcast.datatypes.core.timeline import Context
from causalcast.datatypes.core.values import MAX_DEPTH, checked_text, refusal
from causalcast.datatypes.crdts.cell import Cell, SharedCell
from causalcast.datatypes.crdts.container import PACKED_BYTES, Container
from causalcast.datatypes.crdts.counter import Counter, SharedCounter
from causalcast.datatypes.crdts.flag import DisableWinsFlag, EnableWinsFlag, SharedFlag
from causalcast.datatypes.crdts.items import ItemSequence, SharedSequence
from causalcast.datatypes.crdts.name_index import INDEXED_NAMES, NameIndex
from causalcast.datatypes.crdts.register import MultiValueRegister, Register, SharedMultiValueRegister, SharedRegister
from causalcast.datatypes.crdts.sequence import Text
from causalcast.datatypes.crdts.sets import AddWinsSet, GrowOnlySet, RemoveWinsSet, SharedGrowOnlySet, SharedSet
from causalcast.datatypes.crdts.sorted_set import ScoredSet, SharedSortedSet
from causalcast.datatypes.crdts.text import SharedText, SharedUtf16Text


class Map(Container):
    """A map of named values.

    Each field has its type's value over the operations on it that no removal has seen. A removal of a map above counts
    too.

    Empty fields are not shown. A field is a name and a type, as in Riak and AntidoteDB: members that create one name
    concurrently with different types lose nothing, and the name shows the type that is first in `TYPES`.

    The map's own operation is the removal `(key, observed)`, at the cost of what it removes.
    """

    code: ClassVar[str] = "m"
    title: ClassVar[str] = "map"
    positional: ClassVar[bool] = True

    codes: str | None = None
    """The types that may occur here, in the order of `TYPES`; found at the first query. Most maps have one or two."""
    name_index: NameIndex | None = None
    """Only a cache. Whoever changes the tables without `open` must call `forget_caches`."""

    @override
    def kind(self, key: str) -> type[DataType]:
        return TYPES[key[0]]

    @override
    def open(self, key: str) -> Any:
        if self.codes is not None and key[0] not in self.codes:
            self.codes = "".join(filter((self.codes + key[0]).__contains__, TYPES))
        if self.name_index is not None:
            self._index(key)
        return Container.open(self, key)

    def _index(self, key: str) -> None:
        if self.name_index is not None and not self.name_index.add(key[1:]):
            self.name_index = None

    def forget_caches(self) -> None:
        """Forget all that was derived from the tables."""
        self.codes = None
        self.name_index = None

    def last_name(self) -> str | None:
        """Return the last of `names`, if there is one. Repeated calls on a large map cost O(log n) each."""
        if self.name_index is None:
            names = self.names()
            if len(names) <= INDEXED_NAMES:
                return names[-1] if names else None
            self.name_index = NameIndex(names)
        if (name := self.name_index.last(self._stays_indexed)) is None:
            self.name_index = None
        return name

    def _stays_indexed(self, name: str) -> bool:
        """Return whether a name shows a value. If not, its next write must come through `open` again."""
        if self.shown_key(name) is not None:
            return True
        self.opened.difference_update(code + name for code in TYPES)
        return False

    def decoded_part(self, key: str) -> Map | None:
        """Return the map whose tables have a key, unless that has yet to be decoded. This changes nothing."""
        return self

    def surely_admits(self, path: Path) -> bool:
        """Return whether `require` would pass for the last key of a path; `False` if not sure. This changes nothing."""
        value: Any = self
        for key in path[:-1]:
            if key[0] != Map.code or (part := value.decoded_part(key)) is None:
                return False
            value = part.tagged.get(key) or part.plain.get(key)
            if value is None:
                return True
            if type(value) is bytes:
                if len(value) > PACKED_BYTES:
                    return False
                value = Map.load(value)
        key = path[-1]
        if (part := value.decoded_part(key)) is None:
            return False
        if part.codes == key[0] or key in part.plain:
            return True
        return not any(part.has_state(code + key[1:]) for code in part.codes or TYPES if code != key[0])

    @override
    def put(self, key: str, value: DataType | bytes | None, *, settled: bool) -> None:
        self.open(key)  # for `codes`
        super().put(key, value, settled=settled)

    def descend(self, path: Path) -> Any:
        """Open the value at a path below this map."""
        value: Any = self
        for key in path:
            value = value.tagged[key] if key in value.opened else value.open(key)
        return value

    @override
    def apply(self, operation: Any, context: Context) -> None:
        self.reset_key(operation[0], operation[1], context)

    def occurring(self) -> str:
        """Return the codes of the types that may occur in this map, in the order of `TYPES`."""
        if self.codes is None:
            found = {key[0] for table in (self.plain, self.tagged) for key in table}
            self.codes = "".join(filter(found.__contains__, TYPES))
        return self.codes

    def shown_key(self, name: str) -> str | None:
        """Return the key of the value that a name shows."""
        for code in self.occurring():
            if self.shows(code + name):
                return code + name
        return None

    def require(self, key: str) -> None:
        """Raise `WrongTypeError` if the key's name has a value, but none of the key's type."""
        if self.codes == key[0] or self.shows(key):
            return
        if (other := self.shown_key(key[1:])) is not None:
            name = f"{key[1:]!r:.80}"
            write = _USUAL_WRITES[other[0]].format(name)
            raise WrongTypeError(
                f"{name} has the type {self.kind(other).title}, not {self.kind(key).title}; write to it as in "
                f"{write}, or give the value of the new type another name"
            )

    def count(self) -> int:
        """Return the number of names that show a value."""
        if len(self.occurring()) == 1:
            return len(self.plain) + sum(map(self.shows, self.tagged))
        return len({key[1:] for key in self.shown()})

    def names(self) -> list[str]:
        """Return the names that show a value, sorted."""
        return sorted({key[1:] for key in self.shown()})

    @override
    def read(self) -> dict[str, Any]:
        return {name: self.peek(key).read() for name in self.names() if (key := self.shown_key(name))}


TYPES: dict[str, type[DataType]] = {
    kind.code: kind
    for kind in (
        Map,
        Text,
        ItemSequence,
        ScoredSet,
        AddWinsSet,
        RemoveWinsSet,
        GrowOnlySet,
        MultiValueRegister,
        Register,
        Cell,
        Counter,
        EnableWinsFlag,
        DisableWinsFlag,
    )
}


_USUAL_WRITES = {
    Map.code: "map({})[key] = value",
    Text.code: "text({}).append(part)",
    ItemSequence.code: "sequence({}).append(item)",
    ScoredSet.code: "sorted_set({}).add(member, score)",
    AddWinsSet.code: "set({}).add(element)",
    RemoveWinsSet.code: "set({}, remove_wins=True).add(element)",
    GrowOnlySet.code: "grow_only_set({}).add(element)",
    MultiValueRegister.code: "multi_value_register({}).set(value)",
    Register.code: "register({}).set(value)",
    Cell.code: "cell({}).increment(amount)",
    Counter.code: "counter({}).increment(amount)",
    EnableWinsFlag.code: "flag({}).enable()",
    DisableWinsFlag.code: "flag({}, disable_wins=True).enable()",
}
"""For each type, a call that changes a value and keeps what other members write meanwhile."""

LARGE_COPY = 2000
"""A read by name that copies so many entries takes milliseconds, and gets a warning."""
_READ_BY_ENTRY = frozenset(kind.code for kind in (Map, ItemSequence, ScoredSet, AddWinsSet, RemoveWinsSet, GrowOnlySet))
_MISSING = object()
_ADVICE = "write through a handle, as in map(name)[key] = value or set(name).add(x), or assign the whole changed value"


class SharedMap(Shared[Map]):
    """Named values of any type. A value exists from its first write until it is empty or deleted.

    `map[name]` copies any value, `map[name] = value` assigns a register, and `del map[name]` removes what this member
    has seen of any value. The methods named after types return handles; they, and writes through older handles,
    raise `WrongTypeError` if the name holds another type.
    """

    # It is no registered `Mapping`: `logging` tests those for truth, which raises just when there is an error to log.
    __slots__ = ()

    @property
    @override
    def value(self) -> dict[str, Any]:
        """A copy of all values as plain data, sorted by name."""
        check_use(values := self._state().read(), _ADVICE)
        return values

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and self._state().shown_key(name) is not None

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def __len__(self) -> int:
        return self._state().count()

    @override
    def __bool__(self) -> bool:
        return self._state().exists()

    def __getitem__(self, name: str) -> Any:
        if (value := self._read(name, _MISSING)) is _MISSING:
            raise KeyError(name)
        check_use(value, _ADVICE, "__getitem__")
        self._warn_if_large(name, value)
        return value

    def __setitem__(self, name: str, value: object) -> None:
        self.register(name).set(value)

    def __delitem__(self, name: str) -> None:
        if name not in self:
            raise KeyError(name)
        self.discard(name)

    def __ior__(self, values: Mapping[str, object] | Iterable[tuple[str, object]]) -> Self:  # type: ignore[misc]
        self.update(values)
        return self

    def __or__(self, other: Mapping[str, object] | SharedMap) -> dict[str, Any]:
        return self.value | dict(other.items()) if isinstance(other, Mapping | SharedMap) else NotImplemented

    def __ror__(self, other: Mapping[str, object]) -> dict[str, Any]:
        return dict(other) | self.value if isinstance(other, Mapping) else NotImplemented

    def __reversed__(self) -> Iterator[str]:
        return reversed(self.keys())

    def get(self, name: str, default: Any = None) -> Any:
        """Return the plain value of a name, or `default`."""
        if (value := self._read(name, default)) is not default:  # which is the caller's own
            check_use(value, _ADVICE, "get")
            self._warn_if_large(name, value)
        return value

    def setdefault(self, name: str, default: object = None) -> Any:
        """Return the plain value of a name, which is first assigned `default` if it has none here.

        A default loses to any assignment that this member has not seen. Of concurrent defaults the earliest stays.
        """
        check_use(self._read(name, default), _ADVICE, "setdefault")
        if name not in self:
            self.register(name).setdefault(default)
        return self[name]

    def popitem(self) -> tuple[str, Any]:
        """Remove the last name, and return it with its value. Raises `KeyError` if there is none."""
        if (name := self._state().last_name()) is None:
            raise KeyError("the map is empty")
        return name, self.pop(name)

    def keys(self) -> list[str]:
        """Return the names, sorted."""
        return self._state().names()

    def items(self) -> list[tuple[str, Any]]:
        """Return the names with their plain values."""
        return list(self.value.items())

    def values(self) -> list[Any]:
        """Return the plain values, in the order of their names."""
        return list(self.value.values())

    def copy(self) -> dict[str, Any]:
        """Return the `value`: a plain dict."""
        return self.value

    def update(self, values: Mapping[str, object] | Iterable[tuple[str, object]] = (), **named: object) -> None:
        """Assign several registers in one batch. It takes what `dict.update` takes."""
        assignments = dict(values, **named)
        with self._document.batch():
            for name, value in assignments.items():
                self[name] = value

    def pop(self, name: str, default: Any = ...) -> Any:
        """Remove a value and return it. For a missing name, return `default` if given, or raise `KeyError`."""
        if (value := self._read(name, default)) is ...:
            raise KeyError(name)
        self.discard(name)
        return value

    def discard(self, name: str) -> None:
        """Remove a value of any type, if the name has a value. Concurrent writes survive the removal."""
        name = checked_text(name, "a name")
        if self._document.removes_unseen and name not in self:  # its member may have it, with any type
            self._remove([code + name for code in TYPES])
        else:
            self._discard_seen(name)

    def clear(self) -> None:
        """Remove all values. Concurrent writes survive the removal."""
        if self._path and not self._is_item:
            self._reset()
        else:
            self._remove(list(self._state().keys_with_state()))

    def flag(self, name: str, *, disable_wins: bool = False) -> SharedFlag:
        """Return the handle of a boolean. An enable wins over a concurrent disable, unless `disable_wins`."""
        return SharedFlag(self._document, self._field(DisableWinsFlag if disable_wins else EnableWinsFlag, name))

    def counter(self, name: str) -> SharedCounter:
        """Return the handle of an integer that can be incremented, decremented and reset."""
        return SharedCounter(self._document, self._field(Counter, name))

    def register(self, name: str) -> SharedRegister:
        """Return the handle of a last-writer-wins register, which holds a plain value."""
        return SharedRegister(self._document, self._field(Register, name))

    def multi_value_register(self, name: str) -> SharedMultiValueRegister:
        """Return the handle of a plain value; concurrent assignments are all kept."""
        return SharedMultiValueRegister(self._document, self._field(MultiValueRegister, name))

    def cell(self, name: str) -> SharedCell:
        """Return the handle of a number or string that can be both assigned and edited."""
        return SharedCell(self._document, self._field(Cell, name))

    def set(self, name: str, *, remove_wins: bool = False) -> SharedSet:
        """Return the handle of a set. An add wins over a concurrent removal, unless `remove_wins`."""
        return SharedSet(self._document, self._field(RemoveWinsSet if remove_wins else AddWinsSet, name))

    def grow_only_set(self, name: str) -> SharedGrowOnlySet:
        """Return the handle of a set without removals."""
        return SharedGrowOnlySet(self._document, self._field(GrowOnlySet, name))

    def sorted_set(self, name: str) -> SharedSortedSet:
        """Return the handle of a set of strings that are ordered by their scores."""
        return SharedSortedSet(self._document, self._field(ScoredSet, name))

    def sequence(self, name: str) -> SharedSequence:
        """Return the handle of a list of plain values, maps and texts."""
        return SharedSequence(self._document, self._field(ItemSequence, name))

    def text(self, name: str, *, utf16: bool = False) -> SharedText:
        """Return the handle of a string for collaborative editing.

        With `utf16` this handle counts as JavaScript does.
        """
        return (SharedUtf16Text if utf16 else SharedText)(self._document, self._field(Text, name))

    def map(self, name: str) -> SharedMap:
        """Return the handle of a map within this one."""
        if len(self._path) + 1 >= MAX_DEPTH:
            raise refusal(name, "a map here", f"at most {MAX_DEPTH} levels of maps")
        return SharedMap(self._document, self._field(Map, name))

    def _discard_seen(self, name: str) -> None:
        """Remove a value, but only if this copy has it."""
        state = self._state()
        self._remove([code + name for code in TYPES if state.has_state(code + name)])

    def _read(self, name: str, default: object) -> Any:
        state = self._state()
        key = state.shown_key(checked_text(name, "a name"))
        return default if key is None else state.peek(key).read()

    def _warn_if_large(self, name: str, value: object) -> None:
        """Warn if `value` is a large copy of something whose handle reads single entries."""
        if isinstance(value, dict | list | set) and len(value) >= LARGE_COPY:
            key = self._state().shown_key(name)
            if key is not None and key[0] in _READ_BY_ENTRY:
                handle = _USUAL_WRITES[key[0]].partition(")")[0].format(f"{name!r:.80}") + ")"
                self._document.warn_of_large_copy((*self._path, key), len(value), handle)

    def _field(self, kind: type[DataType], name: str) -> Path:
        key = kind.code + checked_text(name, "a name")
        self._document.read(self._path).require(key)
        return (*self._path, key)

    def _remove(self, keys: list[str]) -> None:
        with self._document.batch() if len(keys) > 1 else nullcontext():
            for key in keys:
                self._document.reset((*self._path, key))
