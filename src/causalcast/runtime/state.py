"""The application's state, with its changes for the journal and for joiners. No input or output."""

from __future__ import annotations

from collections.abc import MutableMapping
from itertools import chain
from threading import get_ident
from typing import TYPE_CHECKING, Any, Final, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

SHARDS: Final = 256
"""Dicts that a state is spread over, so that no resize and no copy stops the event loop for long."""

ROW_BYTES: Final = 512 * 2**20
"""Largest key and value together; SQLite takes a little less than twice as much."""

Changes: TypeAlias = dict[str, bytes | None]
"""New values by key; `None` deletes."""


class Table:
    """The runtime's side of a `State`."""

    def __init__(self) -> None:
        self.shards: list[dict[str, bytes]] = [{} for _ in range(SHARDS)]
        self._thread = get_ident()
        self.copies: list[Copy] = []
        self.changed: Changes = {}
        """Since the journal's last record."""
        self.unsaved: Changes = {}
        """Since its last snapshot, apart from `changed`."""
        self.on_change: Callable[[], None] | None = None
        """Called before `changed` stops being empty. `None`: there is no journal, and changes are not tracked."""

    def load(self, rows: Iterable[tuple[str, bytes | None]]) -> None:
        """Set rows without tracking them."""
        shards = self.shards
        for key, value in rows:
            if value is None:
                shards[hash(key) % SHARDS].pop(key, None)
            else:
                shards[hash(key) % SHARDS][key] = value

    def write(self, key: str, value: bytes | None) -> None:
        """Set a row, or delete one that is there. O(open copies)."""
        if get_ident() != self._thread:
            raise RuntimeError(f"{key!r} cannot be changed from this thread: use the event loop that opened the group")
        if self.on_change is not None:
            if not self.changed:
                self.on_change()
            self.changed[key] = value
        for copy in self.copies:
            copy.changed[key] = value
        shard = self.shards[hash(key) % SHARDS]
        if value is None:
            del shard[key]
        else:
            shard[key] = value

    def write_all(self, rows: dict[str, bytes]) -> None:
        """Set one row or more."""
        self.write(*next(iter(rows.items())))  # checks the thread, and tells of the change
        if self.on_change is not None:
            self.changed.update(rows)
        for copy in self.copies:
            copy.changed.update(rows)
        self.load(rows.items())

    def drain(self) -> Changes:
        """The changes for the journal's next record."""
        changed, self.changed = self.changed, {}
        self.unsaved.update(changed)
        return changed


class Copy:
    """Copies a table that keeps changing: `rows` first, then `changes` as often as needed, the last time after `close`.

    Loaded in that order they give the table exactly as it was at `close`. This is the pre-copy of live migration.
    """

    def __init__(self, table: Table) -> None:
        self._table = table
        self.changed: Changes = {}
        table.copies.append(self)

    def rows(self) -> Iterator[tuple[str, bytes]]:
        """All rows, each as it is when its shard's turn comes."""
        for shard in self._table.shards:
            yield from shard.copy().items()

    def changes(self) -> Iterator[tuple[str, bytes | None]]:
        """The rows that have changed since the copy began, or since the last call."""
        changed, self.changed = self.changed, {}
        return iter(changed.items())

    @property
    def closed(self) -> bool:
        """Whether it follows the table no more."""
        return self not in self._table.copies

    def close(self) -> None:
        """Stop following the table's changes."""
        if not self.closed:
            self._table.copies.remove(self)


class State(MutableMapping[str, bytes]):
    """`Group.state`: a mapping of `str` to `bytes` that the journal keeps and joiners receive.

    It lives in memory, and its keys have no order. A change is local: make it in `apply` to have it at every member.
    Setting raises `TypeError` for other types, and `ValueError` for a key that is no UTF-8 or a row above 512 MiB.
    """

    __slots__ = ("_shards", "_write", "_write_all")

    def __init__(self, table: Table) -> None:
        self._shards = table.shards
        self._write = table.write
        self._write_all = table.write_all

    def __getitem__(self, key: str) -> bytes:
        return self._shards[hash(key) % SHARDS][key]

    def __contains__(self, key: object) -> bool:
        return key in self._shards[hash(key) % SHARDS]

    def __setitem__(self, key: str, value: bytes) -> None:
        if type(key) is not str or type(value) is not bytes:
            raise TypeError(f"a state maps str to bytes, not {type(key).__name__} to {type(value).__name__}")
        size = len(key if key.isascii() else key.encode()) + len(value)
        if size > ROW_BYTES:
            raise ValueError(f"the row {key[:80]!r} has {size:,} bytes, above the limit of {ROW_BYTES:,}; split it")
        self._write(key, value)

    def __delitem__(self, key: str) -> None:
        if key not in self:
            raise KeyError(key)
        self._write(key, None)

    def __iter__(self) -> Iterator[str]:
        return chain.from_iterable(self._shards)

    def __len__(self) -> int:
        return sum(map(len, self._shards))

    def __repr__(self) -> str:
        return f"<State of {len(self):,} keys>"

    def update(self, rows: Any = (), /, **more: bytes) -> None:
        """As `dict.update`. A `dict` with ASCII keys is set faster than its rows one by one."""
        typed = type(rows) is dict and {*map(type, rows)} == {str} and {*map(type, rows.values())} == {bytes}
        keys = "".join(rows) if typed and not more else ""
        if keys and keys.isascii() and len(keys) + sum(map(len, rows.values())) <= ROW_BYTES:
            self._write_all(rows)
        else:
            super().update(rows, **more)

    def clear(self) -> None:
        for key in list(self):
            self._write(key, None)
