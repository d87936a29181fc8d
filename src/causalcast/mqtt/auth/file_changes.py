"""`FileChanges` tells whether a file was replaced in one step, or is being written in place.

`stat` alone cannot tell: `rm acl; make-acl > acl` gives a new inode as a rename does, and two renames may restore the
old one. So on Linux the file's folder is also watched with inotify(7). Where that sees nothing, as on other systems or
a network disk, a new inode with some content counts as a replacement.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import stat
import struct
import sys
import weakref
from enum import Enum, auto
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

_MODIFY: Final = 0x2
_CLOSE_WRITE: Final = 0x8
_MOVED_TO: Final = 0x80
_CREATE: Final = 0x100
_OVERFLOW: Final = 0x4000
_EVENT: Final = struct.Struct("iIII")
"""The head of `struct inotify_event`: watch, mask, cookie, and the length of the name that follows."""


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
        self._inotify = -1
        if sys.platform == "linux":
            self._inotify = ctypes.CDLL(None).inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._inotify >= 0:
            weakref.finalize(self, os.close, self._inotify)
        self._watch = self._watch_folder()
        self._version = self._stat()

    def take(self) -> FileChange | None:
        """Return the latest change since the last call. Without one, this costs two system calls."""
        before = self._version
        has_changed = self._stat() != before
        change = None
        is_created = False
        for mask in self._events():
            if self.is_being_written or not mask & _CLOSE_WRITE:  # a program may rename its file before it closes it
                change = FileChange.REPLACED if mask & _MOVED_TO else FileChange.IN_PLACE
            self.is_being_written = bool(mask & _MODIFY)
            is_created = bool(mask & _CREATE)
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
        if self._inotify < 0 or self._path.is_fifo():
            return -1
        folder = os.fsencode(os.path.dirname(self._target))
        mask = _MODIFY | _CLOSE_WRITE | _MOVED_TO | _CREATE
        return int(ctypes.CDLL(None).inotify_add_watch(self._inotify, folder, mask))

    def _events(self) -> Iterator[int]:
        """Yield the mask of each new event of the file."""
        while self._inotify >= 0:
            try:
                data = os.read(self._inotify, 2**16)
            except BlockingIOError:
                return
            wanted = os.fsencode(os.path.basename(self._target))
            at = 0
            while at < len(data):
                watch, mask, _, length = _EVENT.unpack_from(data, at)
                at += _EVENT.size + length
                if mask & _OVERFLOW:
                    self.is_being_written = False  # its close may be among the lost events
                elif watch == self._watch and data[at - length : at].rstrip(b"\0") == wanted:
                    yield mask
