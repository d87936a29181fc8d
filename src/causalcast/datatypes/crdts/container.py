"""A table of replicated values by key: the common part of maps and sorted sets."""

from collections.abc import Iterable, Iterator
from typing import Any, ClassVar, Self, override

import msgspec

from causalcast.datatypes.core.base import PACKED_ENTRIES, DataType, encode, is_sparse
from causalcast.datatypes.core.timeline import Context

PACKED_BYTES = 4096
"""A larger container stays unpacked, however few its entries."""

_decode = msgspec.msgpack.Decoder(tuple[dict[str, bytes], dict[str, bytes]]).decode


class Container(DataType):
    """A table of values by key. A reset of the container is a reset of each value.

    A key is in at most one of `plain` and `tagged`, and every key in `opened` is in `tagged`. Small values that are not
    in use are kept as bytes, a fraction of the size of their objects. Methods recurse into inner containers, which
    `MAX_DEPTH` bounds.
    """

    pieced: ClassVar[bool] = False
    """Whether single fields are stored when they change, instead of the whole."""

    plain: dict[str, DataType | bytes] = msgspec.field(default_factory=dict)
    """The settled values. None of them is empty."""
    tagged: dict[str, DataType | bytes] = msgspec.field(default_factory=dict)
    """The values that may have timestamps. Such a value may be empty."""
    opened: set[str] = msgspec.field(default_factory=set)
    """The keys unpacked since the last `compact`."""

    def kind(self, key: str) -> type[DataType]:
        """Return the type of the value at a key."""
        raise NotImplementedError

    def has_state(self, key: str) -> bool:
        """Return whether a key has any state, visible or not."""
        return key in self.tagged or key in self.plain

    def keys_with_state(self) -> Iterable[str]:
        """Return the keys that have any state. Anything may be written while they are iterated."""
        return [*self.plain, *self.tagged]

    def shows(self, key: str) -> bool:
        """Return whether a key has a value that is not empty."""
        return key in self.plain or (key in self.tagged and self.peek(key).exists())

    def shown(self) -> list[str]:
        """Return the keys of the values that are not empty."""
        return [*self.plain, *filter(self.shows, self.tagged)]

    def peek(self, key: str) -> Any:
        """Return the value at a key, for reading only; an empty one if there is none."""
        table = self.tagged if key in self.tagged else self.plain
        value = table.get(key)
        if value is None:
            return self.kind(key)()
        if isinstance(value, bytes):
            value = self.kind(key).load(value)
            if not value.compact():
                table[key] = value
        return value

    def open(self, key: str) -> Any:
        """Return the value at a key, created if necessary.

        It may be changed until the next reset, `settle` or `compact`.
        """
        value = self.tagged.get(key)
        if value is None:
            value = self.plain.pop(key, None)
            if value is None:
                value = self.kind(key)()
        if isinstance(value, bytes):
            value = self.kind(key).load(value)
        self.tagged[key] = value
        self.opened.add(key)
        return value

    def drop(self, key: str) -> None:
        """Forget all state of a key."""
        self.plain.pop(key, None)
        self.tagged.pop(key, None)
        self.opened.discard(key)

    def container_of(self, key: str) -> Container:
        """Return the container whose tables have a key."""
        return self

    def put(self, key: str, value: DataType | bytes | None, *, settled: bool) -> None:
        """Replace all state of a key."""
        self.drop(key)
        if value is not None:
            (self.plain if settled else self.tagged)[key] = value

    @override
    def observed(self) -> Any:
        return {key: observed for key in self.tagged if (observed := self.peek(key).observed())} or None

    @override
    def reset(self, observed: Any, context: Context) -> None:
        for key in [*self.plain, *self.tagged]:
            self.reset_key(key, observed.get(key) if observed else None, context)

    def reset_key(self, key: str, observed: Any, context: Context) -> None:
        """Reset the value at a key, and free it if nothing is left."""
        if key in self.tagged or (key in self.plain and self.kind(key).positional):
            value = self.open(key)
            value.reset(observed, context)
            if value.exists() or not value.settle(context.horizon):
                return
        self.drop(key)

    @override
    def settle(self, horizon: int) -> bool:
        for _ in self.settling(horizon):
            pass
        return self.is_settled()

    def is_settled(self) -> bool:
        """Return whether no value has timestamps."""
        return not self.tagged

    def settling(self, horizon: int) -> Iterator[str | None]:
        """Settle the values in short steps, between which anything may happen.

        Each step yields the key whose state may have changed, or `None`.
        """
        for key in list(self.tagged):
            if key not in self.tagged:
                continue
            value = self.peek(key)
            if isinstance(value, Container) and value is self.tagged[key]:
                for inner in value.settling(horizon):
                    yield key if inner and value.pieced else None
                if value is not self.tagged.get(key) and key in self.tagged:
                    value = self.peek(key)  # it was packed or replaced meanwhile
                    value.settle(horizon)
                settled = key in self.tagged and value.is_settled()
            else:
                settled = value.settle(horizon)
            if settled:
                self.drop(key)
                if value.exists():
                    self.plain[key] = value.dump() if value.compact() else value
            yield None if isinstance(self.tagged.get(key), bytes) else key
        if is_sparse(self.tagged):
            self.tagged = dict(self.tagged)
            self.opened = set(self.opened)

    @override
    def exists(self) -> bool:
        return bool(self.plain) or any(map(self.shows, self.tagged))

    @override
    def compact(self) -> bool:
        for key in self.opened:
            value = self.tagged[key]
            if not isinstance(value, bytes) and value.compact():
                self.tagged[key] = value.dump()
        self.opened.clear()
        if is_sparse(self.plain):
            self.plain = dict(self.plain)
        if len(self.plain) + len(self.tagged) > PACKED_ENTRIES:
            return False
        values = (*self.plain.values(), *self.tagged.values())
        return sum(len(value) if isinstance(value, bytes) else PACKED_BYTES for value in values) < PACKED_BYTES

    @override
    def dump(self) -> bytes:
        return encode(
            [
                {key: value if isinstance(value, bytes) else value.dump() for key, value in table.items()}
                for table in (self.plain, self.tagged)
            ]
        )

    @classmethod
    @override
    def load(cls, data: bytes) -> Self:
        tables: tuple[Any, Any] = _decode(data)
        return cls(*tables)
