"""What a batch changed, for the application."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from causalcast.datatypes.crdts.map import Map
from causalcast.datatypes.crdts.sequence import Edit, Sequence
from causalcast.datatypes.shared import names
from causalcast.model import Dot

if TYPE_CHECKING:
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


class ChangeRecorder:
    """Collects the `Change` of one batch while it is applied."""

    def __init__(self) -> None:
        self._paths: dict[tuple[str, ...], None] = {}
        self._edits: dict[tuple[str, ...], list[Edit]] = {}
        self._sequences: list[Sequence] = []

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
                    waiting += [((*path, key), value) for key in (*value.plain, *value.tagged)]

    def finish(self, dot: Dot, *, local: bool) -> Change:
        """Stop recording."""
        for sequence in self._sequences:
            sequence.edits = None
        return Change(dot, local, tuple(self._paths), {path: edits for path, edits in self._edits.items() if edits})

    def _follow(self, path: Path, value: DataType) -> None:
        if isinstance(value, Sequence):
            value.edits = self._edits.setdefault(names(path), [])
            self._sequences.append(value)
