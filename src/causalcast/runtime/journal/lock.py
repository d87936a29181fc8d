"""This module locks a journal against a second process, and detects when its files are deleted, moved or replaced.

SQLite's own lock is a POSIX lock, which is released when the process closes *any* descriptor of the file, for example
when an application archives its directory. So `FILE-lock` is locked first with `flock`, which only its own descriptor
can release. It is a separate file because on macOS and NFS an `flock` on the journal would conflict with SQLite's lock.

The lock file also stores the journal's `sync_mark`, and is not deleted while the next start needs that mark.
"""

import contextlib
import errno
import os
from pathlib import Path
from typing import Final, NamedTuple

from causalcast.runtime.descriptors import close_lock, try_lock
from causalcast.runtime.journal.sync_mark import SyncMark

IN_USE: Final = "a running process has it open"
_READ_BYTES: Final = 512


class FileIdentity(NamedTuple):
    """A path, with the device and inode that it referred to when the file was opened."""

    path: str
    device: int
    inode: int

    @classmethod
    def of(cls, path: str | Path, descriptor: int | None = None) -> FileIdentity:
        """Return the path, device and inode of an open file, or of the file now at `path`. Raises `OSError`."""
        status = os.stat(path if descriptor is None else descriptor)
        return cls(os.path.abspath(path), status.st_dev, status.st_ino)

    def is_lost(self) -> bool:
        """Whether the file was deleted, moved or replaced, so that the next start would not find new writes to it."""
        try:
            status = os.stat(self.path)
        except OSError as error:
            return error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ESTALE)
        return status.st_ino != self.inode or status.st_dev != self.device


def lock_of(journal: Path) -> Path:
    """Return the path of a journal's lock file. All symbolic links to one journal share that file."""
    return Path(f"{os.path.realpath(journal)}-lock")


class JournalLock:
    """The lock of one journal, held until `close`. Raises `OSError`: `BlockingIOError` if somebody else holds it."""

    def __init__(self, journal: Path) -> None:
        path = lock_of(journal)
        while True:
            descriptor = try_lock(path)
            if descriptor is None:
                raise BlockingIOError(errno.EAGAIN, IN_USE)
            self.name = FileIdentity.of(path, descriptor)
            if not self.name.is_lost():
                break
            close_lock(descriptor)  # the previous holder deleted the lock file after this process opened it
        with contextlib.suppress(OSError):  # give the lock file the journal's permissions, so that backups can read it
            os.fchmod(descriptor, journal.stat().st_mode & 0o666)
        self._descriptor = descriptor
        self._process = os.getpid()
        self.found_mark: SyncMark | None = None
        """The log position that an earlier run had synced to disk, read from the lock file.

        The method `mark` resets it.
        """
        with contextlib.suppress(OSError):
            self.found_mark = SyncMark.decoded(os.pread(descriptor, _READ_BYTES, 0))

    def mark(self, mark: SyncMark) -> None:
        """Write the synced log position `mark` into the lock file, ignoring disk errors."""
        self.found_mark = None
        with contextlib.suppress(OSError):
            os.pwrite(self._descriptor, mark.encoded(), 0)

    def close(self) -> None:
        """Unlock the journal.

        Remove the lock file, unless it records a synced log position that the next start needs.
        """
        if self._descriptor < 0:
            return
        if self._process == os.getpid() and self.found_mark is None and not self.name.is_lost():
            with contextlib.suppress(OSError):
                os.unlink(self.name.path)
        close_lock(self._descriptor)
        self._descriptor = -1
