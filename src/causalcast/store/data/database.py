"""One of the numbered databases, as commands read and write it."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from causalcast.store.data.operations import NEVER, Flush, Name, Put, Write, name_of
from causalcast.store.data.shards import SHARDS
from causalcast.store.data.values import KINDS, WHOLE, List, Stream, String, Value
from causalcast.store.errors import WRONG_TYPE, ReplyError, TooLargeError

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.store.data.replica import Replica

V = TypeVar("V", bound=Value)
_EMPTY: Final[dict[type[Value], Any]] = {kind: kind() for kind in KINDS.values()}


class Database:
    """Reads hide expired keys; writes become operations. Callers check the type of a key by reading it first."""

    def __init__(self, replica: Replica, number: int, notify: Callable[[int, str, str, bytes], None]) -> None:
        self.replica = replica
        self.number = number
        self.letter = name_of(number, b"")
        self._keyspace = replica.keyspace
        self.values = replica.keyspace.values[self.letter]
        self.deadlines = replica.keyspace.deadlines[self.letter]
        self.notifying = False
        self.expired = 0
        self._notify = notify

    def notify(self, category: str, event: str, key: bytes) -> None:
        """Announce a keyspace event, if such are asked for."""
        if self.notifying:
            self._notify(self.number, category, event, key)

    def notify_removal(self, category: str, event: str, key: bytes) -> None:
        """Announce the removal of elements, and that of the key if they were the last."""
        if self.notifying:
            self.notify(category, event, key)
            if self.get(key) is None:
                self.notify("g", "del", key)

    def name(self, key: bytes) -> Name:
        """The name of a key of this database."""
        return self.letter + key.decode("latin-1")

    def live(self, name: Name) -> bool:
        """Whether there is such a key, and it has not expired."""
        return name in self.values and self.deadlines.get(name, NEVER) >= self.replica.now

    def outdated(self, name: Name) -> bool:
        """Whether the next read of a key must replay late patches."""
        found = self.values.get(name)
        return isinstance(found, Value) and bool(found.outdated)

    def get(self, key: bytes) -> bytes | Value | None:
        """The value of a key; a string is `bytes`."""
        name = self.letter + key.decode("latin-1")
        found = self.values.dicts[hash(name) % SHARDS].get(name)
        if found is None or (name in self.deadlines and self.deadlines[name] < self.replica.now):
            return None
        if isinstance(found, bytes):
            return found[found[0] :]
        if found.outdated:
            self.replica.replayed = name
            found.refresh()
        return found.items[WHOLE] if type(found) is String else found

    def string(self, key: bytes) -> bytes | None:
        """The string at `key`. Raises `ReplyError` for another type."""
        found = self.get(key)
        if found is None or isinstance(found, bytes):
            return found
        raise ReplyError(WRONG_TYPE)

    def read(self, key: bytes, kind: type[V]) -> V:
        """The collection at `key`, or an empty one that later writes do not fill. Raises `ReplyError`."""
        found = self.get(key)
        if found is None:
            found = _EMPTY[kind]
        if isinstance(found, kind):
            return found
        raise ReplyError(WRONG_TYPE)

    def kind(self, key: bytes) -> type[Value] | None:
        """The type of a key."""
        name = self.name(key)
        if not self.live(name):
            return None
        found = self.values[name]
        return String if isinstance(found, bytes) else type(found)

    def deadline(self, key: bytes) -> int:
        """The deadline of a key that exists, or `NEVER`."""
        return self.deadlines.get(self.name(key), NEVER)

    def plain(self, key: bytes) -> tuple[str, Any] | None:
        """Kind and content of a key, without metadata."""
        found = self.get(key)
        if found is None:
            return None
        return (String.kind, found) if isinstance(found, bytes) else (found.kind, found.plain())

    def digest(self, name: Name) -> bytes:
        """A hash of a key's name, content and deadline, whether or not that has passed."""
        found = self.values.get(name)
        content = None
        if isinstance(found, bytes):
            content = String.kind, [(WHOLE, found[found[0] :])]
        elif found is not None:
            found.refresh()
            content = found.kind, found.plain()
        packed = msgspec.msgpack.encode((name, content, self.deadlines.get(name)))
        return hashlib.blake2b(packed, digest_size=20).digest()

    def require_room(self, size: int) -> None:
        """Raise `TooLargeError` if a value cannot have `size` bytes."""
        if size > self.replica.value_limit:
            raise TooLargeError(self.replica.value_limit)

    def put(self, key: bytes, value: bytes, deadline: int = NEVER) -> None:
        """Replace a key by a string."""
        name = self.letter + key.decode("latin-1")
        if self._keyspace.find(name) or self.notifying:
            self.replace(key, String, {WHOLE: value}, deadline)
        else:
            put = Put(name, value, deadline)
            self._keyspace.put(put, self.replica.emit(put))

    def replace(self, key: bytes, kind: type[Value], items: dict[bytes, Any], deadline: int = NEVER) -> None:
        """Replace a key by these fields."""
        name = self.name(key)
        new = not self.live(name)
        if new and name in self.values:
            self.remove_expired(key)
        self.replica.write(Write(name, kind.kind, items, deadline=deadline, ends=True))
        if new:
            self.notify("n", "new", key)

    def restore(self, key: bytes, kind: str, content: Any, deadline: int = NEVER) -> None:
        """Replace a key by what `plain` gave."""
        if kind == String.kind:
            self.put(key, content, deadline)
            return
        if kind == List.kind:
            items = dict(zip(self.replica.places(None, None, len(content)), content, strict=True))
        elif kind == Stream.kind:
            items = {field: msgspec.msgpack.encode(entry) for field, entry in content[1]}
            items[Stream.top_field(self.replica.identity)] = content[0]
        else:
            items = dict(content)
        self.replace(key, KINDS[kind], items, deadline)

    def delete(self, key: bytes) -> bool:
        """Remove a key; returns whether there was one."""
        name = self.name(key)
        if name not in self.values:
            return False
        live = self.live(name)
        if self._keyspace.find(name):
            self.replica.write(Write(name, ends=True))
        else:
            self._keyspace.put(Put(name), self.replica.emit(Put(name)))
        return live

    def remove_expired(self, key: bytes) -> None:
        """Remove a key whose deadline has passed."""
        name = self.name(key)
        self.replica.write(Write(name, ends=True, expired=self.deadlines[name]))
        self.expired += 1
        self.notify("x", "expired", key)

    def flush(self) -> None:
        """Remove all keys."""
        if self.values:
            keyspace, end = self._keyspace, Write("", ends=True)
            keys = map(keyspace.find, [name for name in keyspace.unsettled if name[0] == self.letter])
            flush = Flush(self.number, {key.name: sums for key in keys if key and (sums := key.observed(end))})
            keyspace.flush(flush, self.replica.emit(flush))

    def expire(self, key: bytes, deadline: int) -> None:
        """Give a key that exists a deadline, or `NEVER`."""
        name, kind = self.name(key), self.kind(key)
        assert kind is not None
        state = self._keyspace.keys.get(name)
        named = name in self.deadlines and (state is None or state.covered or deadline == NEVER)
        self.replica.write(
            Write(name, kind.kind, deadline=deadline, lease=self._keyspace.lease(name) if named else b"")
        )

    def update(self, key: bytes, kind: type[Value], changes: dict[bytes, Any], *, noticed: bool = True) -> None:
        """Assign fields, or remove those given as `None`; the deadline stays.

        A write that changes nothing at this site is not `noticed` by WATCH.
        """
        if changes:
            mark = len(touched := self._keyspace.touched)
            self._edit(key, Write(self.letter + key.decode("latin-1"), kind.kind, changes))
            if not noticed:
                del touched[mark:]

    def add(self, key: bytes, kind: type[Value], field: bytes, amount: int) -> None:
        """Add to a field so that concurrent additions count too."""
        name = self.name(key)
        found = self.values.get(name)
        if isinstance(found, Value) and found.patches(field):
            self.patch(key, kind, field, amount)
        else:
            self._edit(key, Write(name, kind.kind, add=(field, amount)))

    def patch(self, key: bytes, kind: type[Value], field: bytes, patch: Any) -> None:
        """Edit a field by one of the patches of its cell."""
        self._edit(key, Write(self.name(key), kind.kind, patch=(field, patch)))

    def _edit(self, key: bytes, write: Write) -> None:
        name = write.name
        if name in self.deadlines:
            if self.deadlines[name] < self.replica.now:
                self.remove_expired(key)
            else:
                write.lease = self._keyspace.lease(name)
        if name not in self.values.dicts[hash(name) % SHARDS]:
            write.deadline = NEVER
        self.replica.write(write)
        if write.deadline:
            self.notify("n", "new", key)
