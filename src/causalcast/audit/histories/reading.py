"""Reading a client history: the choice of its format, and the limits.

The file's ending selects the format, and `--format` overrides it. A file may be compressed or in UTF-16, and have up to
1 GiB of text.

* `jepsen-edn`, for `.edn`: Jepsen's operations, one after another or in one array.
* `jepsen-json`, for `.json`, `.jsonl`, `.ndjson`: the same operations in JSON.
* `jepsen-log`, for `.log`, and a `.txt` that has such lines: the operations as Jepsen prints them in `jepsen.log`, on
  the console and in `history.txt`, such as `INFO jepsen.util - 3 :ok :write 4`. Other lines are skipped.
* `awdit`, for `.txt`: either of AWDIT's two text forms.
"""

import mmap
from pathlib import Path
from typing import Final

from causalcast.audit.errors import InputUnusable
from causalcast.audit.histories.awdit import MAX_LINE, read_awdit
from causalcast.audit.histories.history import Loaded
from causalcast.audit.histories.jepsen import maps_in, read_jepsen, value_text
from causalcast.audit.histories.jepsen_log import OPERATION, logged_operations
from causalcast.trace.importers import ImportUnusable
from causalcast.trace.importers.text import open_log

__all__ = ["FORMATS", "Loaded", "load_history"]

FORMATS: Final = ("jepsen-edn", "jepsen-json", "jepsen-log", "awdit")
MAX_BYTES: Final = 1 << 30
"""A larger file is refused; a history has to fit in memory, about 100 bytes a read or write."""
_SUFFIXES: Final = {
    ".edn": "jepsen-edn",
    ".json": "jepsen-json",
    ".jsonl": "jepsen-json",
    ".ndjson": "jepsen-json",
    ".log": "jepsen-log",
    ".txt": "awdit",
}


def load_history(path: Path, form: str | None = None, initial: str | None = None) -> Loaded:
    """Read a history; without `form` the file's name decides. `initial` is the first value of every key, as text.

    Raises:
        InputUnusable: no such file, no known format, or no operation of a kind that can be judged.
    """
    guessed = form is None
    form = form or next(filter(None, (_SUFFIXES.get(suffix.lower()) for suffix in reversed(path.suffixes))), None)
    if form not in FORMATS:
        raise InputUnusable(f"{path}: the name does not tell its format; give --format {', '.join(FORMATS)}")
    try:
        with open_log(path, MAX_BYTES) as file:
            if file.seek(0, 2) == 0:
                raise InputUnusable(f"{path}: the file is empty")
            file.seek(0)
            with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as text:
                is_named_txt = guessed and form == "awdit"
                if is_named_txt and OPERATION.search(text[: 16 * MAX_LINE]):
                    form = "jepsen-log"  # Jepsen's history.txt
                if form == "awdit":
                    loaded = read_awdit(path, file)
                elif form == "jepsen-log":
                    loaded = read_jepsen(logged_operations(path, file))
                else:
                    loaded = read_jepsen(maps_in(text, edn=form == "jepsen-edn"))
    except ImportUnusable as error:
        raise InputUnusable(str(error)) from error
    except OSError as error:
        raise InputUnusable(f"{path}: {error.strerror or error}") from error
    is_usable = loaded.history.transactions and (loaded.history.keys or loaded.history.snapshots)
    if not is_usable:
        first = f"; the first: {path}:{loaded.set_aside[0][0]}: {loaded.set_aside[0][1]}" if loaded.set_aside else ""
        raise InputUnusable(f"{path}: no operation can be used{first}")
    loaded.history.start_known = initial is not None or loaded.history.broadcasts
    if initial is not None:
        loaded.history.initial = _initial(path, initial, form, loaded.history.model)
    return loaded


def _initial(path: Path, text: str, form: str, model: str) -> str | None:
    try:
        value = text.strip() if form == "awdit" else value_text(text)
    except ValueError as error:
        raise InputUnusable(f"the initial value {text!r} cannot be read ({error}): write it as {path} does") from error
    if value is not None and model != "register":
        raise InputUnusable(f"{path}: a {model} cannot begin with {text}: give --initial nil, or add a write for it")
    return value
