"""Reading a client history: the choice of its format, and the limits."""

from __future__ import annotations

import mmap
from typing import TYPE_CHECKING, Final

from causalcast.audit.errors import InputUnusable
from causalcast.audit.histories.awdit import read_awdit
from causalcast.audit.histories.history import Loaded
from causalcast.audit.histories.jepsen import read_jepsen
from causalcast.trace.importers import ImportUnusable
from causalcast.trace.importers.text import open_log

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["FORMATS", "Loaded", "load_history"]

FORMATS: Final = ("jepsen-edn", "jepsen-json", "awdit")
MAX_BYTES: Final = 1 << 30
"""A larger file is refused; a history has to fit in memory, about 100 bytes a read or write."""
_SUFFIXES: Final = {
    ".edn": "jepsen-edn",
    ".json": "jepsen-json",
    ".jsonl": "jepsen-json",
    ".ndjson": "jepsen-json",
    ".txt": "awdit",
}


def load_history(path: Path, form: str | None = None) -> Loaded:
    """Read a history; without `form` the file's name decides.

    Raises:
        InputUnusable: no such file, no known format, or no operation of a kind that can be judged.
    """
    form = form or next(filter(None, (_SUFFIXES.get(suffix.lower()) for suffix in reversed(path.suffixes))), None)
    if form not in FORMATS:
        raise InputUnusable(f"{path}: the name does not tell its format; give --format {', '.join(FORMATS)}")
    try:
        with open_log(path, MAX_BYTES) as file:
            if file.seek(0, 2) == 0:
                raise InputUnusable(f"{path}: the file is empty")
            file.seek(0)
            with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as text:
                loaded = read_awdit(path, file) if form == "awdit" else read_jepsen(text, edn=form == "jepsen-edn")
    except ImportUnusable as error:
        raise InputUnusable(str(error)) from error
    except OSError as error:
        raise InputUnusable(f"{path}: {error.strerror or error}") from error
    if not loaded.history.transactions or not (loaded.history.keys or loaded.history.snapshots):
        first = f"; the first: {path}:{loaded.set_aside[0][0]}: {loaded.set_aside[0][1]}" if loaded.set_aside else ""
        raise InputUnusable(f"{path}: no operation can be used{first}")
    return loaded
