"""Rows of CSV and TSV as spreadsheets and data frames write them.

The standard library's parser is used, not Arrow's: it knows the line of each row, and takes rows of unequal length.
"""

import contextlib
import csv
import itertools
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from causalcast.audit.reading.tables import Chunk, Reject, from_records, known_columns, with_partition
from causalcast.audit.reading.text import lines_of
from causalcast.audit.reading.values import NAMES, NULL_WORDS, REQUIRED, FileRefused, any_true, field_named, shown
from causalcast.trace.schema import EVENTS

MOST_TITLE_LINES: Final = 50
"""Lines within which the header is looked for."""
SEPARATORS: Final = ",;\t|"
_ROWS: Final = 20_000
_REGIONAL_DATE: Final = (
    r"^(\d\d?[./-]\d\d?[./-]\d\d(\d\d)?|\d{4}[./]\d\d?[./]\d\d?"
    r"|\d\d?\.?[ -]\pL{3,}\.?[ -]\d\d(\d\d)?|\pL{3,}\.? \d\d?, \d{4})"
    r"(,? +\d\d?:\d\d[\d:.,]*(\pZ?[AaPp][Mm])?)?$"
)
_NO_TIMES: Final = "dates in a regional form in time_ns were ignored; for latencies write 2024-01-31T12:00:00.123Z"
_NULLS: Final = pa.array(["", "\\N"])


class CsvHeader(NamedTuple):
    """The line that names the columns. `line` counts from 1."""

    line: int
    separator: str
    titles: list[str]


def find_header(lines: Iterable[str]) -> CsvHeader | None:
    """Return the first line that names all required fields, or else the first that names the most fields.

    A line counts only if it names three fields, or two required ones.
    """
    best = None
    most = 0
    for number, line in enumerate(itertools.islice(lines, MOST_TITLE_LINES), start=1):
        for separator in SEPARATORS:
            with contextlib.suppress(csv.Error):
                titles = next(csv.reader([line], delimiter=separator, skipinitialspace=True), [])
                fields = {field_named(title) for title in titles} - {None}
                if fields.issuperset(REQUIRED):
                    return CsvHeader(number, separator, titles)
                may_be_header = len(fields) > 2 or len(fields.intersection(REQUIRED)) > 1
                if may_be_header and len(fields) > most:
                    best = CsvHeader(number, separator, titles)
                    most = len(fields)
    return best


def is_event(line: str) -> bool:
    """Return whether a line has the name of an event in one cell and a number in another, and a third cell."""
    cells = [bare for cell in re.split(f"[{SEPARATORS}]", line) if (bare := cell.strip(' "\r\n').lower())]
    return len(cells) > 2 and not EVENTS.isdisjoint(cells) and any(cell[0].isdigit() for cell in cells)


def csv_chunks(text: Iterable[bytes], partition: Mapping[str, str]) -> Iterator[Chunk]:
    """Yield the rows below the header. Titles and empty rows are skipped; a further header begins another table.

    Raises:
        FileRefused: there is no header, it lacks a column, or quotes do not match.
    """
    lines = lines_of(text)
    top = list(itertools.islice(lines, MOST_TITLE_LINES))
    header = find_header(top)
    if header is None:
        begins = shown("".join(top[:1]).strip())
        raise FileRefused(1, f"no trace: expected a header with the columns process, seq and event, found {begins}")
    rows = _Rows(header, partition)
    for number, line in enumerate(top[: header.line - 1], start=1):
        if is_event(line):
            rows.rejects.append(Reject(number, "an event above the header, expected the header first", line.strip()))
    reader = csv.reader(
        itertools.chain(top[header.line :], lines),
        delimiter=header.separator,
        skipinitialspace=True,
        strict=True,
        escapechar="\\" if re.search(r'[\[{]\\"', "".join(top)) else None,  # Spark's way with quotes in a cell
    )
    done = header.line
    try:
        for cells in reader:
            if rows.is_header(cells):
                yield rows.chunk(done)
                rows = _Rows(CsvHeader(done + 1, header.separator, cells), partition)
            else:
                rows.add(done + 1, cells)
            done = header.line + reader.line_num
            if len(rows.lines) + len(rows.rejects) >= _ROWS:
                yield rows.chunk(done)
                rows = _Rows(rows.header, partition)
    except csv.Error as error:
        raise FileRefused(done + 1, f"not CSV ({error}): check the quotes of this row") from None
    yield rows.chunk(done)


class _Rows:
    """The rows of one chunk while they are collected. Every row in `cells` has as many cells as the header."""

    def __init__(self, header: CsvHeader, partition: Mapping[str, str]) -> None:
        self.header = header
        self.partition = partition
        self.columns = known_columns([title.strip() for title in header.titles], partition, header.line)
        self.cells: list[tuple[str, ...]] = []
        self.lines: list[int] = []
        self.rejects: list[Reject] = []

    def is_header(self, cells: list[str]) -> bool:
        at = self.columns.get("seq", 0)
        if at < len(cells) and cells[at][:1].isdigit():
            return False
        return {*map(field_named, cells), *self.partition}.issuperset(REQUIRED)

    def add(self, line: int, cells: list[str]) -> None:
        """Add a row, padded to the header's length. Skip an empty row, and reject one with too many cells."""
        titles = self.header.titles
        if not "".join(cells).strip():
            return
        if len(cells) != len(titles):
            if "".join(cells[len(titles) :]).strip():
                reason = f"{len(cells)} cells, expected the header's {len(titles)}: quote a cell that has a separator"
                self.rejects.append(Reject(line, reason, self.header.separator.join(cells)))
                return
            cells = (cells + [""] * len(titles))[: len(titles)]
        self.cells.append(tuple(cells))
        self.lines.append(line)

    def chunk(self, end: int) -> Chunk:
        """Return the rows as a chunk that ends with the line `end`."""
        try:
            columns = {name: _column([row[index] for row in self.cells]) for name, index in self.columns.items()}
        except UnicodeError:
            records = ({name: row[index].strip() for name, index in self.columns.items()} for row in self.cells)
            chunk = from_records(zip(self.lines, records, self._texts(), strict=True), end, self.partition)
            chunk.rejects += self.rejects
            return chunk
        notes = set()
        if "time_ns" in columns:
            regional = pc.match_substring_regex(columns["time_ns"], _REGIONAL_DATE)
            if any_true(regional):  # day and month cannot be told apart, and the verdict needs neither
                columns["time_ns"] = pc.if_else(regional, None, columns["time_ns"])
                notes.add(_NO_TIMES)
        table = _plain_names(with_partition(pa.table(columns), self.partition))
        return Chunk(table, self.lines, end, self.rejects, self._texts, notes)

    def _texts(self) -> list[str]:
        return [self.header.separator.join(row) for row in self.cells]


def _column(cells: list[str]) -> pa.Array:
    column = pc.utf8_trim_whitespace(pa.array(cells, pa.string()))
    return pc.if_else(pc.is_in(column, _NULLS), None, column)


def _plain_names(table: pa.Table) -> pa.Table:
    """Undo what data frames do to a column of names that has empty cells: `1.0` for `1`, and `NA` for no peer.

    The column `process` has no empty cell, so it tells whether names really look like that.
    """
    columns = {name: table.column(name) for name in table.column_names}

    def has_point(name: str) -> bool:
        return bool(pc.any(pc.match_substring_regex(columns[name].unique(), r"^-?\d+[.,]\d+$")).as_py())

    if not has_point("process") or has_point("seq"):
        for name in filter(has_point, columns.keys() & NAMES):
            columns[name] = pc.replace_substring_regex(columns[name], r"^(-?\d+)[.,]0$", r"\1")
    if "peer" in columns:
        # An eviction always has a peer, so there the word is a name.
        absent = pc.is_in(pc.utf8_lower(columns["peer"]), pa.array(sorted(NULL_WORDS)))
        absent = pc.and_not(absent, pc.is_in(columns["peer"], columns["process"].unique()))
        absent = pc.and_not(absent, pc.equal(pc.utf8_lower(columns["event"]), "evict"))
        columns["peer"] = pc.if_else(absent, None, columns["peer"])
    return pa.table(columns)
