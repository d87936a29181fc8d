"""The files of one rotated log: which of them belong to the last run, and lines that a rotation split in two.

The rows of a trace carry their process and number, so the order of its files does not matter otherwise, and rows that
stand in two of them count once. Some presets settle a line by its neighbours, which may stand in the next file.
"""

import contextlib
import itertools
import re
from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from causalcast.audit.reading.formats import LOG_NAME, File, head_of
from causalcast.audit.reading.json_rows import parsed
from causalcast.audit.reading.text import as_utf8, blocks, whole_lines
from causalcast.audit.reading.values import FileRefused, Unfit

NEIGHBOURING_LINES: Final = 200
"""So many lines on each side of a rotation are read to settle the lines on the other side."""
_LEAST_DATE_DIGITS: Final = 6
_OF_KUBELET: Final = re.compile(r"(?P<container>.*/[^/_]+_[^/_]+_[^/_]+/[^/]+)/(?P<restarts>[0-9]+)\.log", re.DOTALL)


def log_of(path: str) -> str:
    """Return the name that a file had before it was rotated and compressed."""
    name = LOG_NAME.fullmatch(path)
    return name["log"] if name else path


def is_rotated(path: str) -> bool:
    """Return whether a name has a number or a date behind its ending."""
    name = LOG_NAME.fullmatch(path)
    return bool(name and name["rotation"])


def earlier_runs(files: Sequence[File]) -> dict[str, str]:
    """Return the rotated files of one log that are of an earlier run, each with the file that begins the last run.

    A member that starts without its state renames its old trace as a rotation would. The difference is that two files
    then begin with the first event of one process.
    """
    begun: dict[str, list[tuple[File, bool]]] = {}
    for file in sorted(files, key=age):
        row = parsed(_first_line(file)) if file.form == "lines" else None
        if isinstance(row, dict):
            begun.setdefault(str(row.get("process")), []).append((file, row.get("seq") == 1))
    earlier: dict[str, str] = {}
    for mine in begun.values():
        starts = [file for file, is_start in mine if is_start]
        # While a rotated file is being compressed it is there twice.
        if len({generation(file.path) for file in starts}) > 1:
            last = starts[-1]
            earlier |= {file.path: last.path for file, _ in mine if is_rotated(file.path) and age(file) < age(last)}
    return earlier


def split_into_runs(files: Sequence[File]) -> list[list[File]]:
    """Return the runs to which some files of one log belong, the latest first."""
    runs: list[list[File]] = []
    for file in sorted(files, key=age):
        row = parsed(_first_line(file))
        is_start = isinstance(row, dict) and row.get("seq") == 1
        if not runs or (is_start and generation(file.path) != generation(runs[-1][0].path)):
            runs.append([])
        runs[-1].append(file)
    return [with_lines_joined(run) for run in reversed(runs)]


def with_lines_joined(files: Sequence[File]) -> list[File]:
    """Return the files of one log. A line that a rotation split in two is given to the file that has its start."""
    found = {file.path: file for file in files}
    texts = sorted((file for file in files if file.form == "lines"), key=age)
    rests = {file.path: line for file in texts if (line := _first_line(file)) and not isinstance(parsed(line), dict)}
    for file in texts if rests else ():
        start = _unended_line(file)
        if not start or not isinstance(parsed(start), Unfit):
            continue
        fits = [path for path, rest in rests.items() if path != file.path and isinstance(parsed(start + rest), dict)]
        if len(fits) > 1:
            fits = [path for path in fits if age(found[path]) > age(file)]
        if fits:
            found[file.path] = replace(found[file.path], completion=rests.pop(fits[0]))
            found[fits[0]] = replace(found[fits[0]], headless=True)
    return list(found.values())


def with_neighbours(files: Sequence[File]) -> list[File]:
    """Return the same files. Each indivisible file of lines has got the files beside it in its rotated log."""
    found = {file.path: file for file in files}
    by_place = {_place_by_name(file): file for file in files if file.is_indivisible and file.form == "lines"}
    for (place, earlier), (next_place, later) in itertools.pairwise(sorted(by_place.items())):
        if place.log == next_place.log:
            found[earlier.path] = replace(found[earlier.path], later=later)
            found[later.path] = replace(found[later.path], earlier=earlier)
    return list(found.values())


class _PlaceInLog(NamedTuple):
    """A key that sorts each log's files from the oldest on."""

    log: str
    restarts: int
    is_current: bool
    rotation: int


def _place_by_name(file: File) -> _PlaceInLog:
    """Return a file's place. It goes by the name, since copies have lost the times that `age` goes by."""
    log = log_of(file.path)
    restarts = 0
    if found := _OF_KUBELET.fullmatch(log):
        log = found["container"]
        restarts = int(found["restarts"])
    digits = re.sub(r"\D", "", generation(file.path) or "")
    number = int(digits or 0)
    is_date = len(digits) >= _LEAST_DATE_DIGITS
    return _PlaceInLog(log, restarts, not is_rotated(file.path), number if is_date else -number)


def outer_lines(file: File, *, at_end: bool) -> list[bytes]:
    """Return up to `NEIGHBOURING_LINES` from a file's start or end. For the end, the whole file is read."""
    with contextlib.suppress(FileRefused):  # the reader of that file says why
        texts = (data for _, _, data in whole_lines(as_utf8(blocks(file.path, file.compression))))
        lines = b"".join(deque(texts, maxlen=2) if at_end else itertools.islice(texts, 2)).splitlines()
        return lines[-NEIGHBOURING_LINES:] if at_end else lines[:NEIGHBOURING_LINES]
    return []


def age(file: File) -> tuple[bool, int]:
    """Return a key by which the files of a log are sorted from the oldest on."""
    return not is_rotated(file.path), file.look[1]


def generation(path: str) -> str | None:
    """Return the number or date behind a name's ending, if it has one."""
    name = LOG_NAME.fullmatch(path)
    return name["rotation"] if name else None


def _first_line(file: File) -> bytes:
    line, end, _ = head_of(file.path, file.compression).partition(b"\n")
    return line if end else b""


def _unended_line(file: File) -> bytes:
    with contextlib.suppress(FileRefused):  # the reader says why
        for _, _, data in deque(whole_lines(as_utf8(blocks(file.path, file.compression))), maxlen=1):
            return data.rpartition(b"\n")[2]
    return b""
