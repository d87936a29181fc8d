"""Parts of a scenario from CSV files, as spreadsheets write them: latencies between regions, and churn traces.

A file may be in UTF-8, UTF-16 or Windows-1252, with commas, semicolons or tabs, decimal commas, and a title above the
header. Thousands separators are refused.
"""

from __future__ import annotations

import codecs
import csv
import re
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Final

from causalcast.simulation.model.distributions import NS_PER_MS, InvalidModelError
from causalcast.simulation.model.faults import ChurnTrace
from causalcast.simulation.model.network import Regions

if TYPE_CHECKING:
    import os
    from collections.abc import Callable

_CHURN_COLUMNS: Final = ("time_s", "process", "event")
_SEPARATORS: Final = ",;\t|"
_MOST_TITLE_LINES: Final = 50
"""Lines within which the header is looked for."""
_COMMENT: Final = re.compile(r"#(?!N/A|NV\b|[A-Z/0]+[!?])")
"""A spreadsheet's error cell, such as `#REF!`, begins no comment: its row would be lost silently."""
_NUMBER: Final = re.compile(r"[\d.,]+")
_LONGEST: Final = 10**12
"""The largest number that is taken for a time."""


def read_regions(path: str | os.PathLike[str]) -> Regions:
    """Regions from a table of one-way milliseconds: receivers in the first row, senders in the first column.

    Raises `InvalidModelError`, which names the line.
    """
    separator, (corner, *names), rows = _table(path, _names_regions)
    if _NUMBER.fullmatch(corner):  # a symmetric table repeats its first row in its first column, as names would
        raise InvalidModelError(f"{path}: name the regions in both the first row and the first column")
    baselines = {row[0]: tuple(_time(word, NS_PER_MS, where, separator) for word in row[1:]) for where, row in rows}
    if sorted(row[0] for _, row in rows) != sorted(names):
        raise InvalidModelError(f"{path}: the first column must name each region of the first row once: {names}")
    return Regions(tuple(names), tuple(baselines[name] for name in names))


def read_churn(path: str | os.PathLike[str]) -> ChurnTrace:
    """A churn trace from the columns `time_s`, `process` and `event`. Raises `InvalidModelError`."""
    separator, header, rows = _table(path, lambda row, _: set(_CHURN_COLUMNS) <= set(map(_column_name, row)))
    header = list(map(_column_name, header))
    if not set(_CHURN_COLUMNS) <= set(header):
        raise InvalidModelError(f"{path}: the first row must name the columns {', '.join(_CHURN_COLUMNS)}")
    events = []
    for where, row in rows:
        time, process, event = (row[header.index(column)] for column in _CHURN_COLUMNS)
        events.append((_time(time, 1000 * NS_PER_MS, where, separator), process, event.lower()))
    return ChurnTrace(tuple(events))


def read_lines(path: str | os.PathLike[str]) -> list[tuple[str, str]]:
    """The lines that are neither empty nor a `#` comment, each after its position, `file:number`."""
    try:
        lines = _decoded(Path(path).read_bytes()).splitlines()
    except UnicodeDecodeError:
        raise InvalidModelError(f"{path} is no text in UTF-8") from None
    found = [
        (f"{path}:{n}", line) for n, line in enumerate(lines, 1) if line.strip(" \t,;") and not _COMMENT.match(line)
    ]
    if not found:
        raise InvalidModelError(f"{path} is empty")
    return found


def _decoded(data: bytes) -> str:
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data.decode("utf-16")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError:  # Excel's plain "CSV"
        return data.decode("cp1252")


def _column_name(title: str) -> str:
    return "_".join(re.findall(r"[^\W_]+", title.lower()))


def _names_regions(row: list[str], below: list[str]) -> bool:
    return len(below) > 1 and bool(below[0]) and below[0] in row[1:]


def _table(
    path: str | os.PathLike[str], is_header: Callable[[list[str], list[str]], bool]
) -> tuple[str, list[str], list[tuple[str, list[str]]]]:
    """The separator, the header, and the rows with their positions; without titles and empty last columns.

    `is_header` gets a row and the next one. If it accepts none, the first row is the header.
    """
    lines = read_lines(path)
    headers = (
        (at, each)
        for at in range(min(len(lines), _MOST_TITLE_LINES))
        for each in _SEPARATORS
        if is_header(_cells(*lines[at], each), _cells(*lines[at + 1], each) if at + 1 < len(lines) else [])
    )
    at, separator = next(headers, (0, max(_SEPARATORS, key=lines[0][1].count)))
    rows = [(where, _cells(where, line, separator)) for where, line in lines]
    header = rows[at][1]
    for where, row in rows[:at]:
        if len(row) > 2 and any(map(_NUMBER.fullmatch, row)):
            raise InvalidModelError(f"{where}: values above the header; put the header first")
    for where, row in rows[at + 1 :]:
        if len(row) > len(header):
            raise InvalidModelError(f"{where}: {len(row)} values, but the header has {len(header)}")
        row.extend([""] * (len(header) - len(row)))
    return separator, header, [(where, row) for where, row in rows[at + 1 :] if any(row)]


def _cells(where: str, line: str, separator: str) -> list[str]:
    try:
        row = [word.strip() for word in next(csv.reader([line], delimiter=separator, skipinitialspace=True))]
    except csv.Error as error:
        raise InvalidModelError(f"{where}: {error}") from None
    while len(row) > 1 and not row[-1]:
        row.pop()
    return row


def _time(word: str, unit_ns: int, where: str, separator: str) -> int:
    # Spreadsheets separate by semicolons where the comma is the decimal mark, and the point groups thousands.
    grouping = "." if separator == ";" else ","
    if re.fullmatch(rf"[1-9]\d{{0,2}}[{grouping}]\d{{3}}", word):
        raise InvalidModelError(f"{where}: {word!r} is ambiguous; write {word.replace(grouping, '')} or {word}0")
    try:
        if 0 <= (number := Decimal(word.replace(",", "."))) <= _LONGEST:
            return round(number * unit_ns)
    except ArithmeticError:
        pass
    raise InvalidModelError(f"{where}: {word!r} is no time; write a number that is at least 0")
