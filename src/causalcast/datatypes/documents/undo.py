"""This module takes back a batch that was not sent, at about the cost of applying it."""

from typing import Any

from causalcast.datatypes.core.base import DataType
from causalcast.datatypes.core.shared import Path
from causalcast.datatypes.core.timeline import Context
from causalcast.datatypes.crdts.map import Map

_PLAIN = object()
_TAGGED = object()


class Undo:
    """The undo log of one batch of this member.

    A value that was packed or absent when the batch opened it is simply put back, and so is one that the batch removed.
    In any other, each operation is undone. Entries name their value by its path, since putting back replaces objects.
    """

    __slots__ = ("_entries", "_replaced", "_root")

    def __init__(self, root: Map) -> None:
        self._root = root
        self._entries: list[tuple[Path, Any, Any]] = []
        """A path with an operation and what it saved, or with a table and the entry that belongs there."""
        self._replaced: set[Path] = set()

    def covers(self, path: Path) -> bool:
        """Return whether the value at a path will be put back as a whole, or as part of one above it."""
        while path and path not in self._replaced:
            path = path[:-1]
        return bool(path)

    def opening(self, path: Path, parent: Any) -> None:
        """Call before the value at a path is opened in its parent."""
        table, entry = _entry(parent, path[-1])
        if (entry is None or type(entry) is bytes) and not self.covers(path):
            self._entries.append((path, table, entry))
            self._replaced.add(path)

    def operation(self, path: Path, value: DataType, operation: Any) -> None:
        """Call before an operation is applied to the open value at a path."""
        self._entries.append((path, operation, value.saving(operation)))

    def removal(self, path: Path) -> None:
        """Call before the value at a path is reset."""
        if self.covers(path):
            return
        table, entry = _entry(self._root.descend(path[:-1]), path[-1])
        if type(entry) is not bytes and (table is _TAGGED or entry.positional):  # the reset changes it in place
            entry = entry.dump()
        self._entries.append((path, table, entry))

    def run(self, context: Context) -> None:
        """Undo all, the latest first."""
        while self._entries:
            path, what, saved = self._entries.pop()
            if what is _PLAIN or what is _TAGGED:
                self._root.descend(path[:-1]).container_of(path[-1]).put(path[-1], saved, settled=what is _PLAIN)
            else:
                self._root.descend(path).undo(what, saved, context)


def _entry(parent: Any, key: str) -> tuple[object, Any]:
    container = parent.container_of(key)
    return (_TAGGED, container.tagged[key]) if key in container.tagged else (_PLAIN, container.plain.get(key))
