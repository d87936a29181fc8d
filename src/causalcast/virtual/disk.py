"""A simulated disk: real files in a folder, and a record of what a loss of power would leave of them.

The files stand for the kernel's page cache. A sync writes nothing, and only notes the content that it has made durable.

* After a loss of power, each sector that has changed since the last sync of its file is old or new, and a file has any
  length between the two. The names are those of now, or those of the last sync of any folder. Symbolic links are lost.
* A sync that fails drops the changed sectors, as Linux does (Rebello et al., "Can Applications Recover from fsync
  Failures?", USENIX ATC 2020). Later syncs leave such a sector out, until it is written again.
* SQLite is trusted: a commit is durable, or fails and changes nothing. Python cannot give SQLite another file system.

A sync costs O(size of the file).

The files are real since the journal's tail can be memory-mapped. A killed process is first detached from its links
and its files, and then cancelled. So nothing that it does while it unwinds can be seen.
"""

import errno
import os
import random
import shutil
import stat
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, TypeAlias

from causalcast.runtime.journal.reading import SQLITE_MAGIC

SECTOR_BYTES: Final = 512
MEAN_SYNC_S: Final = 0.001

Snapshot: TypeAlias = dict[str, bytes]
"""The content of each file of a disk, by its path within the disk's folder."""


def files_in(folder: Path) -> dict[str, Path]:
    """Return the files in and below a folder by their relative paths, without symbolic links."""
    paths = [path for path in sorted(folder.rglob("*")) if stat.S_ISREG(path.lstat().st_mode)]
    return {path.relative_to(folder).as_posix(): path for path in paths}


class _File:
    """What is durable of one file, whatever its name."""

    def __init__(self, path: Path) -> None:
        with path.open("rb") as file:
            self.is_of_sqlite = path.name.endswith("-wal") or file.read(len(SQLITE_MAGIC)) == SQLITE_MAGIC
        self.is_buffered = not path.name.removesuffix(".new").endswith(("-tail", "-backlog"))
        """Whether Python's file objects write it, and not `os.pwrite`."""
        self.durable = b""
        self.dropped: dict[int, bytes] = {}
        """By offset, the sectors that a failed sync has marked as written."""
        self.descriptor: int | None = None
        """While this is open, no other file can get the same inode."""

    def changed_sectors(self, content: bytes) -> Iterator[tuple[int, bytes]]:
        """Yield the offset and the bytes of each sector of `content` that is not durable."""
        for offset in range(0, len(content), SECTOR_BYTES):
            sector = content[offset : offset + SECTOR_BYTES]
            if sector != self.durable[offset : offset + SECTOR_BYTES]:
                yield offset, sector

    def sync(self, content: bytes) -> None:
        """Make `content` durable, but for the dropped sectors."""
        self.dropped = {at: old for at, old in self.dropped.items() if content[at : at + SECTOR_BYTES] == old}
        if self.dropped:
            before = self.durable.ljust(len(content), b"\0")
            after = bytearray(content)
            for offset, sector in self.dropped.items():
                after[offset : offset + len(sector)] = before[offset : offset + len(sector)]
            content = bytes(after)
        self.durable = content

    def after_power_loss(self, content: bytes, chance: random.Random) -> bytes:
        """Draw what is left of a file that has `content` now."""
        written_share = chance.choice((0, 0, 0.5, 0.9))
        left = bytearray(self.durable)
        for offset, sector in self.changed_sectors(content):
            is_written = offset not in self.dropped and chance.random() < written_share
            if is_written and offset <= len(left):
                left[offset : offset + len(sector)] = sector
        return bytes(left)

    def close(self) -> None:
        """Release the inode."""
        if self.descriptor is not None:
            os.close(self.descriptor)
            self.descriptor = None


class Disk:
    """The disk of one machine.

    Attributes:
        folder: Where the files are now. Each process gets a new folder, so that a killed one cannot touch the files.
        full: While this is set, no file can grow.
        hung: While this is set, no sync ends.
        failing_syncs: So many of the next syncs fail.
        mean_sync_s: How long a sync takes on average.
        before_sync: Is called at the beginning of each sync, where a crash does most harm.
    """

    def __init__(self, root: Path, chance: random.Random) -> None:
        self.full = False
        self.hung = False
        self.failing_syncs = 0
        self.mean_sync_s = MEAN_SYNC_S
        self.before_sync: Callable[[], object] | None = None
        self._root = root
        self._chance = chance
        self._mounts = 0
        self._files: dict[int, _File] = {}
        """By inode."""
        self._durable_names: dict[str, _File] = {}
        self.folder = self._new_folder()

    def snapshot(self) -> Snapshot:
        """Return all files as they are now, as the snapshot of a frozen volume has them."""
        return {name: path.read_bytes() for name, path in files_in(self.folder).items()}

    def restore(self, snapshot: Snapshot) -> None:
        """Replace all files by those of a snapshot; `{}` gives a new disk. No process may be running."""
        self.close()
        self._mount(snapshot)
        self._durable_names = self._list_files()
        for name, file in self._durable_names.items():
            file.durable = snapshot[name]

    def remount(self) -> None:
        """Move the files away from a process that has ended. What was not synced is still not synced."""
        files = self._list_files()
        self.close()
        before = self.folder
        self.folder = self._new_folder()
        copies: dict[_File, Path] = {}
        for link in filter(Path.is_symlink, before.iterdir()):
            Path(self.folder, link.name).symlink_to(link.readlink())
        for name, file in files.items():
            Path(self.folder, name).parent.mkdir(parents=True, exist_ok=True)
            if file in copies:
                os.link(copies[file], self.folder / name)
            else:
                copies[file] = Path(shutil.copy2(before / name, self.folder / name))
                self._follow(copies[file], file)

    def lose_power(self) -> None:
        """Keep only what is durable, and by chance some of the rest."""
        content = self.snapshot()
        names = self._list_files()
        trusted = {name: content[name] for name, file in names.items() if file.is_of_sqlite}
        by_file = {file: content[name] for name, file in names.items()}
        if self._chance.random() < 0.5:
            names = self._durable_names
        left = {
            name: file.after_power_loss(by_file.get(file, file.durable), self._chance)
            for name, file in names.items()
            if not file.is_of_sqlite
        }
        self.restore(trusted | left)

    def close(self) -> None:
        """Release all descriptors."""
        for file in self._files.values():
            file.close()
        self._files = {}

    # ------------------------------------------------------------------ system calls

    def check_write(self, descriptor: int, size: int, offset: int) -> None:
        """Take note of a write that is about to happen. Raises `OSError` if the disk has no room for it."""
        status = os.fstat(descriptor)
        if self.full and offset + size > status.st_size:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        file = self._files.get(status.st_ino)
        if file is not None and file.dropped:
            first = offset - offset % SECTOR_BYTES
            file.dropped = {at: old for at, old in file.dropped.items() if not first <= at < offset + size}

    def sync(self, descriptor: int, now_s: float) -> None:
        """Make a file durable, or the names in the folder. Raises `OSError`."""
        status = os.fstat(descriptor)
        if stat.S_ISDIR(status.st_mode):
            self._sync_names()
            return
        if status.st_ino not in self._files:
            self._list_files()
        file = self._files.get(status.st_ino)
        if file is None:  # it lies elsewhere, or has no name
            return
        fails = self.failing_syncs > 0
        self.failing_syncs -= fails
        if not file.is_of_sqlite:
            self._sync_file(file, status.st_size, now_s, fails=fails)
        if fails:
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def _sync_file(self, file: _File, size: int, now_s: float, *, fails: bool) -> None:
        assert file.descriptor is not None
        content = os.pread(file.descriptor, size, 0)
        if fails:
            file.dropped.update(file.changed_sectors(content))
            return
        # Buffered writes pass no seam, so they find a full disk only now, as under delayed allocation.
        if self.full and file.is_buffered and len(content) > len(file.durable):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        file.sync(content)
        if file.is_buffered:
            os.utime(file.descriptor, (now_s, now_s))  # a site goes by the date of its last backup

    def _sync_names(self) -> None:
        self._durable_names = self._list_files()
        named = set(self._durable_names.values())
        for inode in [inode for inode, file in self._files.items() if file not in named]:
            self._files.pop(inode).close()

    # ------------------------------------------------------------------ inside

    def _list_files(self) -> dict[str, _File]:
        """Return the files of the folder by name, and begin to follow the new ones."""
        paths = files_in(self.folder).items()
        return {name: self._files.get(path.stat().st_ino) or self._follow(path, _File(path)) for name, path in paths}

    def _follow(self, path: Path, file: _File) -> _File:
        file.descriptor = os.open(path, os.O_RDONLY)
        self._files[os.fstat(file.descriptor).st_ino] = file
        return file

    def _mount(self, snapshot: Snapshot) -> None:
        self.folder = self._new_folder()
        for name, data in snapshot.items():
            path = Path(self.folder, name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch(0o600)
            path.write_bytes(data)
            os.utime(path, (0, 0))  # the real date would make runs differ

    def _new_folder(self) -> Path:
        self._mounts += 1
        folder = self._root / str(self._mounts)
        folder.mkdir(parents=True)
        return folder
