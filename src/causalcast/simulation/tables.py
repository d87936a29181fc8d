"""Parts of a scenario from CSV files, as spreadsheets write them: latencies between regions, and churn traces."""

from __future__ import annotations

import csv
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Final

from causalcast.simulation.faults import ChurnTrace
from causalcast.simulation.models import NS_PER_MS, InvalidModelError
from causalcast.simulation.network import Regions

if TYPE_CHECKING:
    import os

_CHURN_COLUMNS: Final = ("time_s", "process", "event")
_LONGEST: Final = 10**12
"""The largest number that is taken for a time."""


def read_regions(path: str | os.PathLike[str]) -> Regions:
    """Regions from a table of one-way milliseconds: receivers in the first row, senders in the first column.

    Raises `InvalidModelError`, which names the line.
    """
    (_, (_, *names)), *rows = _rows(path)
    baselines = {row[0]: tuple(_time(word, NS_PER_MS, where) for word in row[1:]) for where, row in rows}
    if sorted(row[0] for _, row in rows) != sorted(names):
        raise InvalidModelError(f"{path}: the first column must name each region of the first row once: {names}")
    return Regions(tuple(names), tuple(baselines[name] for name in names))


def read_churn(path: str | os.PathLike[str]) -> ChurnTrace:
    """A churn trace from the columns `time_s`, `process` and `event`. Raises `InvalidModelError`."""
    (_, header), *rows = _rows(path)
    if not set(_CHURN_COLUMNS) <= set(header):
        raise InvalidModelError(f"{path}: the first row must name the columns {', '.join(_CHURN_COLUMNS)}")
    events = []
    for where, row in rows:
        time, process, event = (row[header.index(column)] for column in _CHURN_COLUMNS)
        events.append((_time(time, 1000 * NS_PER_MS, where), process, event))
    return ChurnTrace(tuple(events))


def read_lines(path: str | os.PathLike[str]) -> list[tuple[str, str]]:
    """The lines that are neither empty nor a `#` comment, each after its place, `file:number`."""
    try:
        lines = Path(path).read_text(encoding="utf-8-sig").splitlines()
    except UnicodeDecodeError:
        raise InvalidModelError(f"{path} is no text in UTF-8") from None
    found = [(f"{path}:{n}", line) for n, line in enumerate(lines, 1) if line.strip(" \t,;") and line[0] != "#"]
    if not found:
        raise InvalidModelError(f"{path} is empty")
    return found


def _rows(path: str | os.PathLike[str]) -> list[tuple[str, list[str]]]:
    lines = read_lines(path)
    delimiter = max(",;\t", key=lines[0][1].count)
    rows: list[tuple[str, list[str]]] = []
    for where, line in lines:
        try:
            row = [word.strip() for word in next(csv.reader([line], delimiter=delimiter))]
        except csv.Error as error:
            raise InvalidModelError(f"{where}: {error}") from None
        if rows and len(row) != len(rows[0][1]):
            raise InvalidModelError(f"{where}: {len(row)} values, but the first row has {len(rows[0][1])}")
        # Spreadsheets separate by semicolons where the comma is the decimal mark.
        rows.append((where, [word.replace(",", ".") for word in row] if delimiter == ";" else row))
    return rows


def _time(word: str, unit_ns: int, where: str) -> int:
    try:
        if 0 <= (number := Decimal(word)) <= _LONGEST:
            return round(number * unit_ns)
    except ArithmeticError:
        pass
    raise InvalidModelError(f"{where}: {word!r} is no time; write a number that is at least 0")
