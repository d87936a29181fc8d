"""This module lets the leader of a home check a WATCH by versions, at a cost that does not grow with the key.

The client's site knows that the watched keys were left alone up to the last entry that it has applied, and sends that
entry's position. The leader knows which keys the entries since then have written. So it also sees a change that was
undone. It remembers a bounded number of keys, and takes a position from before these for a write.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from causalcast.store.data.operations import LogId, Name, Position

REMEMBERED_KEYS: Final = 50_000
"""A site remembers the last write of at least so many keys of each home, and at most twice as many."""
_MARK: Final = bytes(20)
"""The start of a version in `Forward.watched`. With it a version is longer than a digest, which may stand there too."""


class KeyVersion(msgspec.Struct, array_like=True):
    """What a client's site has seen of a watched key."""

    log: LogId
    applied: Position
    phase: int
    """The key's `Database.phase`. A key can expire without a write."""
    view: int
    """The site's `TableHistory.view`. Under another, the key may have been written outside the log."""

    def dump(self) -> bytes:
        """Return the form in which the version travels."""
        return _MARK + msgspec.msgpack.encode(self)


def load_version(seen: bytes) -> KeyVersion | None:
    """Return the version in a value of `Forward.watched`, or `None` if the value is a digest."""
    return msgspec.msgpack.decode(seen[len(_MARK) :], type=KeyVersion) if len(seen) > len(_MARK) else None


class RecentWrites:
    """For the keys that a home's recent entries have written, the position of the last such entry.

    Keys are known by their hash, so that long names cost no memory. A collision only makes a client try again.
    """

    def __init__(self, start: Position) -> None:
        self._floor = start
        """All writes of entries above this position are known."""
        self._newer: dict[int, Position] = {}
        self._older: dict[int, Position] = {}
        self._older_end = start
        """The position of the last entry in `_older`."""

    def record(self, position: Position, names: Iterable[Name], *, flushes: bool) -> None:
        """Take the next entry that is applied."""
        for name in names:
            self._newer[hash(name)] = position
        if flushes:
            self._floor = position
        if len(self._newer) >= REMEMBERED_KEYS:
            self._floor = max(self._floor, self._older_end)
            self._older = self._newer
            self._older_end = position
            self._newer = {}

    def may_have_written(self, name: Name, since: Position) -> bool:
        """Return whether an entry above `since` may have written a key."""
        last = self._newer.get(hash(name)) or self._older.get(hash(name)) or self._floor
        return max(last, self._floor) > since
