"""This module tells the application what a batch has changed, and selects the part that a listener wants."""

from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec

from causalcast.datatypes.core.base import DataType
from causalcast.datatypes.core.shared import Path, Shared, names
from causalcast.datatypes.core.values import checked_text
from causalcast.datatypes.crdts.expiring import ExpiringMap
from causalcast.datatypes.crdts.map import Map
from causalcast.datatypes.crdts.sequence import Edit, Sequence, Text
from causalcast.datatypes.crdts.text import in_utf16
from causalcast.model import Dot

_ABSENT: Final = object()


class Change(msgspec.Struct, frozen=True):
    """A batch has been applied."""

    dot: Dot
    """The member that wrote the batch, and the batch's number at that member."""
    local: bool
    """Whether this member wrote the batch."""
    paths: tuple[tuple[str, ...], ...]
    """The values written or removed, each as its names from the top. A write need not have altered its value."""
    edits: dict[tuple[str, ...], list[Edit]]
    """For texts and sequences, the edits that turn the old value into the new one, in order."""
    before: dict[tuple[str, ...], Any] = {}
    """For a listener that asked with `before=True`: the plain value of each path before the batch, if it had one."""
    expired: tuple[tuple[str, ...], ...] = ()
    """The paths of the entries of an `ExpiringMap` that were removed because their deadline had passed."""


class _TextEdits(list[Edit]):
    """The edits that have led to a text, and the same in UTF-16."""

    def __init__(self, edits: list[Edit], text: str) -> None:
        super().__init__(edits)
        self.utf16 = in_utf16([edit for edit in edits if isinstance(edit.inserted, str)], text)


class ChangeSelection:
    """What a listener wants to hear: changes at, above and below `path`, perhaps in UTF-16 and with `before`."""

    def __init__(self, path: str | Iterable[str] = (), *, utf16: bool = False, before: bool = False) -> None:
        if isinstance(path, Shared | ExpiringMap):  # it is iterable, but over its content
            path = path.path
        self._path = tuple(checked_text(name, "a name") for name in ([path] if isinstance(path, str) else path))
        self._utf16 = utf16
        self._before = before

    def wants_before(self, path: tuple[str, ...]) -> bool:
        """Return whether the listener wants the value that a path had before a batch."""
        return self._before and self._wants(path)

    def narrow(self, change: Change) -> Change | None:
        """Return the part of a change that is wanted, if there is one."""
        if not (self._path or self._utf16 or change.before):
            return change
        paths = tuple(filter(self._wants, change.paths))
        edits = {
            path: edits.utf16 if self._utf16 and isinstance(edits, _TextEdits) else edits
            for path, edits in change.edits.items()
            if self._wants(path)
        }
        before = {path: value for path, value in change.before.items() if self.wants_before(path)}
        expired = tuple(filter(self._wants, change.expired))
        return Change(change.dot, change.local, paths, edits, before, expired) if paths else None

    def _wants(self, path: tuple[str, ...]) -> bool:
        return path[: len(self._path)] == self._path[: len(path)]


class _EarlierValues:
    """The values that paths had before one batch, each read when the batch first touches it."""

    def __init__(self) -> None:
        self._values: dict[tuple[str, ...], Any] = {}
        self._touched_below: dict[tuple[str, ...], list[tuple[str, ...]]] = {}

    def remember(self, path: tuple[str, ...], state: DataType) -> None:
        """Call before the batch changes the `state` at a path. It costs a read of that value."""
        if path in self._values:
            return
        above = [path[:length] for length in range(1, len(path))]
        removed = next((each for each in above if each in self._values), None)
        if removed is not None:
            self._values[path] = _within(self._values[removed], path[len(removed) :])
            return
        value = state.read() if state.exists() else _ABSENT
        for inner in self._touched_below.get(path, ()):
            value = _replaced(value, inner[len(path) :], self._values[inner])
        self._values[path] = value
        for each in above:
            self._touched_below.setdefault(each, []).append(path)

    def existing(self) -> dict[tuple[str, ...], Any]:
        """Return the values of the paths that had one."""
        return {path: value for path, value in self._values.items() if value is not _ABSENT}


def _within(value: Any, path: tuple[str, ...]) -> Any:
    """Return what lies at a path within the plain value of a map."""
    for name in path:
        value = value.get(name, _ABSENT) if isinstance(value, dict) else _ABSENT
    return value


def _replaced(value: Any, path: tuple[str, ...], inner: Any) -> Any:
    """Return the plain value of a map, changed to have `inner` at a path. A map without entries is absent."""
    maps = [{} if value is _ABSENT else value]
    for name in path[:-1]:
        maps.append(maps[-1].get(name, {}) if isinstance(maps[-1], dict) else None)
    if not all(isinstance(each, dict) for each in maps):  # the path leads into an item of a sequence
        return value
    for name, entries in zip(reversed(path), reversed(maps), strict=True):
        if inner is _ABSENT:
            entries.pop(name, None)
        else:
            entries[name] = inner
        inner = entries or _ABSENT
    return inner


class ChangeRecorder:
    """A recorder collects the `Change` of one batch while the batch is applied.

    `wants_before` selects the paths for `Change.before`. Sequences report their edits to the recorder until `stop`.
    """

    def __init__(self, *, utf16: bool, wants_before: Callable[[tuple[str, ...]], bool] | None) -> None:
        self._utf16 = utf16
        self._wants_before = wants_before
        self._earlier = None if wants_before is None else _EarlierValues()
        self._removed: set[Path] = set()
        """The paths that had a value when they were removed."""
        self._paths: dict[tuple[str, ...], None] = {}
        self._edits: dict[tuple[str, ...], list[Edit]] = {}
        self._sequences: list[tuple[tuple[str, ...], Sequence]] = []

    def writing(self, path: Path, value: DataType) -> None:
        """Call before the first operation on an open value."""
        self._paths[names(path)] = None
        if self._earlier is not None:
            self._remember(path, value)
        self._follow(path, value)

    def removing(self, path: Path, parent: Map) -> None:
        """Call before the value at `path` is removed from its open map."""
        self._paths[names(path)] = None
        if parent.shows(path[-1]):
            self._removed.add(path)
        if self._earlier is not None:
            self._remember(path, parent.peek(path[-1]))
        waiting = [(path, parent)]
        while waiting:
            path, parent = waiting.pop()
            if parent.kind(path[-1]).positional and parent.has_state(path[-1]):
                value = parent.open(path[-1])
                self._follow(path, value)
                if isinstance(value, Map):
                    waiting += [((*path, key), value) for key in value.keys_with_state()]

    def finish(self, dot: Dot, expired: Iterable[Path], *, local: bool) -> Change:
        """Stop recording, and return what has changed. `expired` are the removals that the batch calls expiries."""
        self.stop()
        edits = {path: edits for path, edits in self._edits.items() if edits}
        if self._utf16:
            for path, sequence in dict(self._sequences).items():
                if path in edits and isinstance(sequence, Text):
                    edits[path] = _TextEdits(edits[path], sequence.read())
        before = {} if self._earlier is None else self._earlier.existing()
        # Several members may remove one expired entry. Only the first removal is its expiry.
        expired_here = tuple([names(path) for path in expired if path in self._removed])
        return Change(dot, local, tuple(self._paths), edits, before, expired_here)

    def stop(self) -> None:
        """Detach the recorder from the sequences that report their edits to it."""
        for _, sequence in self._sequences:
            sequence.edits = None

    def _remember(self, path: Path, value: DataType) -> None:
        if self._earlier is not None and self._wants_before is not None and self._wants_before(names(path)):
            self._earlier.remember(names(path), value)

    def _follow(self, path: Path, value: DataType) -> None:
        if isinstance(value, Sequence):
            value.edits = self._edits.setdefault(names(path), [])
            self._sequences.append((names(path), value))
