"""This module keeps the latest messages, so that a flush finds the keys it has not seen without reading all keys.

A home with one site also looks here for the writes that a forwarded WATCH has not seen.
"""

from collections import deque
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from causalcast.datatypes.core.timeline import Context
from causalcast.store.data.operations import HomeEntry, ListPush, Move, Name, Put, Write, unpack

TRAIL_BYTES: Final = 2 * 1024 * 1024
_MESSAGE_OVERHEAD: Final = 150


class Trail:
    """The batches that were applied last, of all sites. `seen` counts the batches before these."""

    def __init__(self, seen: Mapping[str, int]) -> None:
        self._before = dict(seen)
        self._batches: deque[tuple[str, int, bytes]] = deque()
        self._size = 0

    def add(self, context: Context, payload: bytes) -> None:
        """Note a batch that has been applied."""
        self._batches.append((context.origin, context.counter, payload))
        self._size += len(payload) + _MESSAGE_OVERHEAD
        while self._size > TRAIL_BYTES:
            origin, self._before[origin], oldest = self._batches.popleft()
            self._size -= len(oldest) + _MESSAGE_OVERHEAD

    def has_write(self, names: Collection[Name], missed: Mapping[str, int]) -> bool:
        """Return whether one of the kept batches writes one of `names`, of those beyond the counts in `missed`."""
        pending = dict(missed)
        encoded = [name.encode() for name in names]
        for origin, counter, payload in reversed(self._batches):
            if not pending:
                break
            if counter <= pending.get(origin, counter):
                pending.pop(origin, None)
            # Searching the bytes costs a fraction of decoding them.
            elif any(each in payload for each in encoded) and writes_any(unpack(payload, origin).operations, names):
                return True
        return False

    def unseen(self, context: Context) -> set[Name] | None:
        """Return the names that were written by batches which `context` has not seen, or `None` if it cannot tell."""
        missed = context.missed
        names = set()
        if any(count < self._before.get(origin, 0) for origin, count in missed.items()):
            return None
        for origin, counter, payload in self._batches:
            for operation in unpack(payload, origin).operations if counter > missed.get(origin, counter) else ():
                if isinstance(operation, Put | Write | Move):
                    names.add(operation.name)
                elif isinstance(operation, HomeEntry):  # a home's writes
                    return None
        return names


def writes_any(operations: Iterable[object], names: Collection[Name]) -> bool:
    """Return whether an operation writes one of `names`."""
    return any(isinstance(each, Put | Write | ListPush | Move) and each.name in names for each in operations)
