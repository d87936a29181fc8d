"""This module makes a folder behave as the disk of a machine that can lose power, be backed up and be restored.

The process that writes there calls `track_syncs` first. Each sync then copies the file, as it was when the sync began,
to an image. `Disk.lose_power` puts the images back, and so drops exactly what was not synced.

SQLite syncs outside Python, so its files keep all that was written, as they may on a real disk. So do directories.
The module needs Linux, and imports nothing of causalcast, so that any release can run on it.
"""

import builtins
import contextlib
import os
import shutil
import threading
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

BOOT_ID: Final = "/proc/sys/kernel/random/boot_id"
"""By this a journal learns that its machine has started again."""
BLOCK_BYTES: Final = 1 << 16
_SQLITE: Final = b"SQLite format 3\0"


class Disk:
    """A disk is the files in `folder`. Its images and the number of its machine's start lie in a folder beside it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder.resolve()
        self.images = self.folder.with_name(f"{folder.name}.synced")
        self.boot_id = self.images / "boot_id"
        if not self.boot_id.exists():
            self.folder.mkdir(parents=True, exist_ok=True)
            self._boot()

    def lose_power(self) -> int:
        """Drop what was not synced, and return the number of files that this changed. Kill the writer first."""
        changed = 0
        for path in self._files():
            image = self.images / str(path.stat().st_ino)
            synced = image.read_bytes() if image.exists() else b""
            if synced != path.read_bytes():
                path.write_bytes(synced)
                changed += 1
        self._boot()
        return changed

    def back_up(self, backup: Path) -> None:
        """Copy all files, as a snapshot of the volume does. Stop the writer first."""
        shutil.copytree(self.folder, backup)

    def restore(self, backup: Path) -> None:
        """Replace all files by those of a backup. Kill the writer first."""
        shutil.rmtree(self.folder)
        shutil.copytree(backup, self.folder)
        self._boot()

    def image_of(self, path: Path) -> Path:
        """Return the place of a file's image, which follows the file through renames."""
        image = self.images / str(path.stat().st_ino)
        with contextlib.suppress(FileExistsError):
            os.link(path, f"{image}.link")  # no later file can get this inode
        return image

    def _boot(self) -> None:
        shutil.rmtree(self.images, ignore_errors=True)
        self.images.mkdir()
        for path in self._files():
            shutil.copyfile(path, self.image_of(path))
        self.boot_id.write_text(f"{uuid.uuid4()}\n")

    def _files(self) -> list[Path]:
        found = []
        for path in filter(Path.is_file, self.folder.iterdir()):
            with path.open("rb") as file:
                if not path.name.endswith(("-wal", "-shm", "-journal")) and file.read(len(_SQLITE)) != _SQLITE:
                    found.append(path)
        return found


def track_syncs(disk: Disk) -> None:
    """From now on, keep an image of each file of `disk` that this process syncs."""
    turn = threading.Lock()
    plain_open = builtins.open

    def tracking(sync: Callable[[Any], None]) -> Callable[[Any], None]:
        def tracked(file: Any) -> None:
            descriptor = file if isinstance(file, int) else file.fileno()
            path = Path(os.readlink(f"/proc/self/fd/{descriptor}"))
            if path.parent != disk.folder or not path.is_file() or path.name.endswith("-wal"):
                sync(file)
                return
            with turn:
                image = disk.image_of(path)
                contents = path.read_bytes()
                sync(file)
                _update(image, contents)

        return tracked

    def open_on_this_machine(file: Any, *arguments: Any, **options: Any) -> Any:
        return plain_open(disk.boot_id if file == BOOT_ID else file, *arguments, **options)

    os.fsync = tracking(os.fsync)  # type: ignore[assignment]
    os.fdatasync = tracking(os.fdatasync)  # type: ignore[assignment]
    builtins.open = open_on_this_machine


def _update(image: Path, contents: bytes) -> None:
    """Write the blocks that differ. A kill leaves old and new blocks mixed, as a loss of power during a sync does."""
    descriptor = os.open(image, os.O_RDWR | os.O_CREAT)
    try:
        for start in range(0, len(contents), BLOCK_BYTES):
            if os.pread(descriptor, BLOCK_BYTES, start) != (block := contents[start : start + BLOCK_BYTES]):
                os.pwrite(descriptor, block, start)
        os.ftruncate(descriptor, len(contents))
    finally:
        os.close(descriptor)
