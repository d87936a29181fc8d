"""This module replaces files so that a reader, a kill or a loss of power finds the old file or the new one, whole.

A new file is written as a *draft* beside its place. The draft is synced and renamed, and then the directory is synced:
without that last step, a loss of power could bring the old file back after success was reported. All functions block,
and raise `OSError`.
"""

import contextlib
import errno
import os
import re
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import BinaryIO, Final

PRIVATE: Final = 0o600
"""The mode of a file that only its owner can read."""
ABANDONED_S: Final = 3600
"""A draft that nobody has written to for so long is that of a killed process."""


@contextlib.contextmanager
def replacing(path: Path, mode: int = 0o666, before_rename: Callable[[], object] | None = None) -> Iterator[BinaryIO]:
    """Give a file to write, which takes the place of `path` when the block ends. If the block raises, nothing changes.

    `mode` is that of `os.open`. `before_rename` is called once the new content is on the disk.
    """
    _remove_abandoned_drafts(path)
    draft = path.with_name(f".{path.name}.{os.urandom(4).hex()}.draft")
    descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with open(descriptor, "wb") as file:
            yield file
            file.flush()
            sync_data(descriptor)
        if before_rename is not None:
            before_rename()
        rename(draft, path)
    except BaseException:
        draft.unlink(missing_ok=True)
        raise


def put_in_place(draft: Path, path: Path) -> None:
    """Have a closed file take the place of `path`. It is for drafts that a library writes, given their name."""
    descriptor = os.open(draft, os.O_RDONLY if os.name == "posix" else os.O_RDWR)
    try:
        sync_data(descriptor)
    finally:
        os.close(descriptor)
    rename(draft, path)


def rename(source: Path, target: Path) -> None:
    """Give a file that is on the disk another name in its folder, and bring that name to the disk."""
    source.replace(target)
    sync_folder(target)


def sync_data(file: int) -> None:
    """Bring a file's contents to the disk."""
    if hasattr(os, "fdatasync"):
        os.fdatasync(file)
        return
    os.fsync(file)
    if os.name != "posix":
        return
    import fcntl  # noqa: PLC0415 - only POSIX has it

    # On macOS `fsync` stops at the drive's cache.
    full = getattr(fcntl, "F_FULLFSYNC", None)
    if full is not None:
        _if_supported(lambda: fcntl.fcntl(file, full))


def sync_folder(path: Path) -> None:
    """Bring the directory entry of `path` to the disk, where the system can open a folder."""
    if os.name != "posix":
        return
    folder = os.open(path.parent, os.O_RDONLY)
    try:
        _if_supported(lambda: os.fsync(folder))
    finally:
        os.close(folder)


def _if_supported(call: Callable[[], object]) -> None:
    try:
        call()
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOTSUP, errno.ENOTTY):
            raise


def _remove_abandoned_drafts(path: Path) -> None:
    is_draft = re.compile(rf"\.{re.escape(path.name)}\.\w+\.draft").fullmatch
    with contextlib.suppress(OSError):
        for name in filter(is_draft, os.listdir(path.parent)):
            draft = path.with_name(name)
            if draft.stat().st_mtime < time.time() - ABANDONED_S:
                draft.unlink()


def write_lines(path: Path, lines: Iterable[bytes], mode: int = 0o666) -> None:
    """Put a file with these lines in the place of `path`, and on the disk. `mode` is that of `os.open`."""
    if path.exists() and not path.is_file():  # such as a pipe, which must not be replaced
        with path.open("wb") as file:
            file.writelines(line + b"\n" for line in lines)
        return
    with replacing(path.resolve(), mode) as file:
        file.writelines(line + b"\n" for line in lines)
