"""`FileChanges` tells whether a file was replaced in one step, or is being written in place.

`stat` alone cannot tell: `rm acl; make-acl > acl` gives a new inode as a rename does, and two renames may restore the
old one. So on Linux the file's folder is also watched with inotify(7). Where that sees nothing, as on other systems or
a network disk, a new inode with some content counts as a replacement.
"""

import contextlib
import os
import stat
import sys
import weakref
from collections.abc import Iterator
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

if sys.platform == "linux":
    from inotify_simple import INotify, flags


class FileChange(Enum):
    """How a file has changed."""

    REPLACED = auto()
    """By a rename, or by a swap of symbolic links as in Kubernetes. The file is complete."""
    IN_PLACE = auto()
    """It was written, created or deleted under its own name. More may follow."""


class _FileVersion(NamedTuple):
    inode: int = 0
    changed_ns: int = 0
    size: int = 0


class FileChanges:
    """The changes of one file. Make this before the file is read. A pipe never changes."""

    def __init__(self, path: Path) -> None:
        self.is_being_written = False
        """Whether a program is known to have written to the file, and not closed it, as of the last `take`."""
        self._path = path
        self._target = os.path.realpath(path)
        self._inotify = None
        if sys.platform == "linux":
            with contextlib.suppress(OSError):  # a user may have only so many instances
                self._inotify = INotify()
                weakref.finalize(self, self._inotify.close)
        self._watch = self._watch_folder()
        self._version = self._stat()

    def take(self) -> FileChange | None:
        """Return the latest change since the last call. Without one, this costs two system calls."""
        before = self._version
        has_changed = self._stat() != before
        change = None
        is_created = False
        for mask in self._events():
            if self.is_being_written or not mask & flags.CLOSE_WRITE:  # a file may be renamed before it is closed
                change = FileChange.REPLACED if mask & flags.MOVED_TO else FileChange.IN_PLACE
            self.is_being_written = bool(mask & flags.MODIFY)
            is_created = bool(mask & flags.CREATE)
        if change is None and not has_changed:
            return None
        target = self._target
        self._version = self._stat()
        self._target = os.path.realpath(self._path)
        self._watch = self._watch_folder()
        self.is_being_written |= is_created and not self._version.size  # `ln` creates a file that nobody will close
        if change is None and (self._version.inode, self._target) != (before.inode, target):
            self.is_being_written = False
            return FileChange.REPLACED if self._version.size else FileChange.IN_PLACE
        return change if change is not None and self._version.inode else FileChange.IN_PLACE

    def _stat(self) -> _FileVersion:
        with contextlib.suppress(OSError):
            found = os.stat(self._path)
            if stat.S_ISREG(found.st_mode):
                return _FileVersion(found.st_ino, found.st_ctime_ns, found.st_size)
        return _FileVersion()

    def _watch_folder(self) -> int:
        """Return the number of the watch on the file's folder, or -1 if there can be none."""
        if self._inotify is not None and not self._path.is_fifo():
            with contextlib.suppress(OSError):
                mask = flags.MODIFY | flags.CLOSE_WRITE | flags.MOVED_TO | flags.CREATE
                return int(self._inotify.add_watch(os.path.dirname(self._target), mask))
        return -1

    def _events(self) -> Iterator[int]:
        """Yield the mask of each new event of the file."""
        for event in () if self._inotify is None else self._inotify.read(timeout=0):
            if event.mask & flags.Q_OVERFLOW:
                self.is_being_written = False  # its close may be among the lost events
            elif event.wd == self._watch and event.name == os.path.basename(self._target):
                yield event.mask
