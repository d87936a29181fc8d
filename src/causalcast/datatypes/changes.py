"""What a batch changed, for the application."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from causalcast.datatypes.crdts.map import Map
from causalcast.datatypes.crdts.sequence import Edit, Sequence, Text
from causalcast.datatypes.crdts.text import in_utf16
from causalcast.datatypes.shared import Shared, names
from causalcast.datatypes.values import checked_text
from causalcast.model import Dot

if TYPE_CHECKING:
    from collections.abc import Iterable

    from causalcast.datatypes.base import DataType
    from causalcast.datatypes.shared import Path


class Change(msgspec.Struct, frozen=True):
    """A batch has been applied."""

    dot: Dot
    """The member that wrote it, and its number there."""
    local: bool
    """Whether this member wrote it."""
    paths: tuple[tuple[str, ...], ...]
    """The values written or removed, each as its names from the top. A write need not have altered its value."""
    edits: dict[tuple[str, ...], list[Edit]]
    """For texts and sequences, the edits that turn the old value into the new one, in order."""


class _TextEdits(list[Edit]):
    """The edits that have led to a text, and the same in UTF-16."""

    def __init__(self, edits: list[Edit], text: str) -> None:
        super().__init__(edits)
        self.utf16 = in_utf16([edit for edit in edits if isinstance(edit.inserted, str)], text)


class Selection:
    """What a listener wants to hear: changes at, above and below `path`, perhaps in UTF-16."""

    def __init__(self, path: str | Iterable[str] = (), *, utf16: bool = False) -> None:
        if isinstance(path, Shared):  # it is iterable, but over its content
            path = path.path
        self._path = tuple(checked_text(name, "a name") for name in ([path] if isinstance(path, str) else path))
        self._utf16 = utf16

    def narrow(self, change: Change) -> Change | None:
        """The part of a change that is wanted, if there is one."""
        if not (self._path or self._utf16):
            return change
        paths = tuple(filter(self._wants, change.paths))
        edits = {
            path: edits.utf16 if self._utf16 and isinstance(edits, _TextEdits) else edits
            for path, edits in change.edits.items()
            if self._wants(path)
        }
        return Change(change.dot, change.local, paths, edits) if paths else None

    def _wants(self, path: tuple[str, ...]) -> bool:
        return path[: len(self._path)] == self._path[: len(path)]


class ChangeRecorder:
    """Collects the `Change` of one batch while it is applied."""

    def __init__(self, *, utf16: bool) -> None:
        self._utf16 = utf16
        self._paths: dict[tuple[str, ...], None] = {}
        self._edits: dict[tuple[str, ...], list[Edit]] = {}
        self._sequences: list[tuple[tuple[str, ...], Sequence]] = []

    def writing(self, path: Path, value: DataType) -> None:
        """Call before the first operation on an open value."""
        self._paths[names(path)] = None
        self._follow(path, value)

    def removing(self, path: Path, parent: Map) -> None:
        """Call before the value at `path` is removed from its open map."""
        self._paths[names(path)] = None
        waiting = [(path, parent)]
        while waiting:
            path, parent = waiting.pop()
            if parent.kind(path[-1]).positional and parent.holds(path[-1]):
                value = parent.open(path[-1])
                self._follow(path, value)
                if isinstance(value, Map):
                    waiting += [((*path, key), value) for key in value.held()]

    def finish(self, dot: Dot, *, local: bool) -> Change:
        """Stop recording, and return what has changed."""
        self.stop()
        edits = {path: edits for path, edits in self._edits.items() if edits}
        if self._utf16:
            for path, sequence in dict(self._sequences).items():
                if path in edits and isinstance(sequence, Text):
                    edits[path] = _TextEdits(edits[path], sequence.read())
        return Change(dot, local, tuple(self._paths), edits)

    def stop(self) -> None:
        """Stop recording."""
        for _, sequence in self._sequences:
            sequence.edits = None

    def _follow(self, path: Path, value: DataType) -> None:
        if isinstance(value, Sequence):
            value.edits = self._edits.setdefault(names(path), [])
            self._sequences.append((names(path), value))
