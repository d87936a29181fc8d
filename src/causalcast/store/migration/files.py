"""This module writes files that appear whole or not at all, and keeps the earlier backups beside the newest."""

import os
import re
import time
from collections.abc import Iterable
from pathlib import Path

from causalcast.support.whole_files import PRIVATE, rename, replacing


def publish(path: Path, pieces: Iterable[bytes], kept: int = 1) -> None:
    """Write a file that only its owner can read, and bring it to the disk. Blocks. Raises `OSError`.

    With `kept` above 1, the file that it replaces stays under a name with its time, and the oldest of such files go.
    """

    def keep_the_old_one() -> None:
        if kept > 1 and path.exists():
            _keep(path)

    with replacing(path, PRIVATE, keep_the_old_one) as file:
        file.writelines(pieces)
    if kept > 1:
        for old in _beside(path, rf"{re.escape(path.stem)}-\d{{8}}T\d{{6}}\.\d{{3}}Z\.rdb")[: 1 - kept]:
            old.unlink(missing_ok=True)


def _keep(path: Path) -> None:
    seconds, milliseconds = divmod(path.stat().st_mtime_ns // 10**6, 1000)
    dated = path.with_name(f"{path.stem}-{time.strftime('%Y%m%dT%H%M%S', time.gmtime(seconds))}.{milliseconds:03}Z.rdb")
    try:
        os.link(path, dated)  # so that `path` is never missing
    except OSError:
        rename(path, dated)


def _beside(path: Path, pattern: str) -> list[Path]:
    return sorted(each for each in path.parent.iterdir() if re.fullmatch(pattern, each.name))
