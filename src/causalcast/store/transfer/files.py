"""This module writes files that appear whole or not at all, and keeps the earlier backups beside the newest."""

from __future__ import annotations

import contextlib
import os
import re
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

ABANDONED_S: Final = 3600
"""A draft that nobody has written to for so long is that of a killed process."""


def publish(path: Path, pieces: Iterable[bytes], kept: int = 1) -> None:
    """Write a file that only its owner can read, and bring it to the disk. Blocks. Raises `OSError`.

    With `kept` above 1, the file that it replaces stays under a name with its time, and the oldest of such files go.
    """
    for old in _beside(path, rf"\.{re.escape(path.name)}\.\w+\.draft"):
        with contextlib.suppress(OSError):
            if old.stat().st_mtime < time.time() - ABANDONED_S:
                old.unlink()
    descriptor, draft = tempfile.mkstemp(".draft", f".{path.name}.", path.parent)
    try:
        with open(descriptor, "wb") as file:
            file.writelines(pieces)
            file.flush()
            os.fsync(file.fileno())
        if kept > 1 and path.exists():
            _keep(path)
        os.replace(draft, path)
    except BaseException:
        Path(draft).unlink(missing_ok=True)
        raise
    folder = os.open(path.parent, os.O_RDONLY)
    try:
        with contextlib.suppress(OSError):  # not every file system syncs a folder
            os.fsync(folder)
    finally:
        os.close(folder)
    if kept > 1:
        for old in _beside(path, rf"{re.escape(path.stem)}-\d{{8}}T\d{{6}}\.\d{{3}}Z\.rdb")[: 1 - kept]:
            old.unlink(missing_ok=True)


def _keep(path: Path) -> None:
    seconds, milliseconds = divmod(path.stat().st_mtime_ns // 10**6, 1000)
    dated = path.with_name(f"{path.stem}-{time.strftime('%Y%m%dT%H%M%S', time.gmtime(seconds))}.{milliseconds:03}Z.rdb")
    try:
        os.link(path, dated)  # so that `path` is never missing
    except OSError:
        path.replace(dated)


def _beside(path: Path, pattern: str) -> list[Path]:
    return sorted(each for each in path.parent.iterdir() if re.fullmatch(pattern, each.name))
