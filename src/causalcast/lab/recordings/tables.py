"""Reads a table with a row for each message: `time`, `sender`, `bytes`, and perhaps `topic`, `id`, `after`, `region`.

A CSV file may have commas, semicolons or tabs, decimal commas, a title above the header, and further columns.
"""

import csv
import io
import re
import warnings
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path
from typing import Any, Final

from causalcast.lab.model.recording import Recording
from causalcast.lab.recordings.builder import RecordingBuilder
from causalcast.simulation import InvalidModelError
from causalcast.simulation.model.csv_tables import MOST_TITLE_LINES, SEPARATORS, TimeColumn, column_name, is_number
from causalcast.support.decoding import UndecodableError, read_text

_UNITS_NS: Final = {"time": 10**9, "time_s": 10**9, "time_ms": 10**6, "time_us": 10**3, "time_ns": 1}
_COLUMNS: Final = ("sender", "bytes", "topic", "id", "after", "region")
_NEEDED: Final = "must name the columns time, sender and bytes; topic, id, after and region are optional"
_LATEST_NS: Final = 10**20
"""A later time than this, which is in the year 5138, is in another unit than its column says."""
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_ID: Final = re.compile(r"""[^\s,;|\[\]'"]+""")
_WHOLE: Final = re.compile(r"([0-9]{1,18})(?:[.,]0{1,2})?")
"""A whole number, also as pandas writes it in a column that has empty cells."""
_ROWS_AT_ONCE: Final = 50_000
_PANDAS_INDEX: Final = "__index_level_"


def read_csv(path: Path) -> Recording:
    """Read a table from a text file. Raises `InvalidModelError`, which names the line, and `OSError`."""
    try:
        text = io.StringIO(read_text(path), newline="")
    except UndecodableError as error:
        raise InvalidModelError(str(error)) from None
    for above, line in enumerate(islice(text, MOST_TITLE_LINES), 1):
        for separator in SEPARATORS:
            if is_header(header := next(csv.reader([line[:10_000]], delimiter=separator, skipinitialspace=True), [])):
                _name_ignored_columns(path, header)
                return _recording(path, header, _csv_rows(path, text, separator, above, len(header)), separator)
    raise InvalidModelError(f"{path}: the header {_NEEDED}")


def read_parquet(path: Path) -> Recording:
    """Read a table from a Parquet file, or from a directory of them. Raises `InvalidModelError` and `OSError`."""
    import pyarrow as pa  # noqa: PLC0415 - an optional dependency
    import pyarrow.dataset as ds  # noqa: PLC0415

    def cells(column: Any) -> Iterable[str]:
        if pa.types.is_timestamp(column.type) or pa.types.is_duration(column.type):
            per_second = 10**9 // _UNITS_NS[f"time_{column.type.unit}"]
            ticks = column.cast(pa.int64()).to_pylist()
            return ("" if each is None else f"{each * 10**9 // per_second}e-9" for each in ticks)
        return map(_text, column.to_pylist())

    try:
        table = ds.dataset(path, format="parquet")
        titles = [name for name in table.schema.names if column_name(name) in (*_UNITS_NS, *_COLUMNS)]
        if not is_header(titles):
            raise InvalidModelError(f"{path} {_NEEDED}")
        _name_ignored_columns(path, [name for name in table.schema.names if not name.startswith(_PANDAS_INDEX)])
        batches = table.to_batches(columns=titles, batch_size=_ROWS_AT_ONCE, use_threads=False)
        rows = (row for batch in batches for row in zip(*map(cells, batch.columns), strict=True))
        header = ["time" if pa.types.is_temporal(table.schema.field(name).type) else name for name in titles]
        return _recording(path, header, ((f"{path}, row {number}", row) for number, row in enumerate(rows, 1)), ",")
    except pa.ArrowException as error:
        raise InvalidModelError(f"{path} is no whole Parquet file: {error}") from None


def is_header(titles: Iterable[str]) -> bool:
    """Return whether these are the titles of a table of messages."""
    names = set(map(column_name, titles))
    return {"sender", "bytes"} <= names and not names.isdisjoint(_UNITS_NS)


def _name_ignored_columns(path: Path, titles: Sequence[str]) -> None:
    """Warn if the table's causes or topics may stand in a column of another name, such as `reply_to`."""
    names = set(map(column_name, titles))
    ignored = [title for title in titles if column_name(title) not in ("", *_UNITS_NS, *_COLUMNS)]
    lacking = {name: meaning for name, meaning in (("after", "causes"), ("topic", "topics")) if name not in names}
    if ignored and lacking:
        warnings.warn(
            f"{path}: the messages have no {' and no '.join(lacking.values())}, and these columns are ignored: "
            f"{', '.join(map(repr, ignored))}. If one has them, call it {' or '.join(f'`{name}`' for name in lacking)}",
            stacklevel=2,
        )


def _text(value: object) -> str:
    if isinstance(value, list):
        return " ".join(map(_text, value))
    return "" if value is None or value != value else str(value)  # noqa: PLR0124 - NaN is an empty cell


def _csv_rows(
    path: Path, text: Iterable[str], separator: str, above: int, columns: int
) -> Iterator[tuple[str, list[str]]]:
    reader = csv.reader(text, delimiter=separator, skipinitialspace=True, strict=True)
    try:
        for cells in reader:
            where = f"{path}:{above + reader.line_num}"
            row = [cell.strip() for cell in cells]
            if any(row[columns:]):
                raise InvalidModelError(f"{where}: {len(row)} values, but the header has {columns}")
            if any(row) and not row[0].startswith("# "):
                yield where, row + [""] * (columns - len(row))
    except csv.Error as error:
        raise InvalidModelError(f"{path}:{above + reader.line_num}: {error}") from None


def _recording(
    path: Path, header: Sequence[str], rows: Iterable[tuple[str, Sequence[str]]], separator: str
) -> Recording:
    names = list(map(column_name, header))
    clocks = [name for name in names if name in _UNITS_NS]
    for twice in (clocks[1:], [name for name in _COLUMNS if names.count(name) > 1]):
        if twice:
            raise InvalidModelError(f"{path}: two columns can be taken for {twice[0]!r}; rename one")
    time = names.index(clocks[0])
    positions = [names.index(name) if name in names else None for name in _COLUMNS]
    has_ids = "id" in names
    builder = RecordingBuilder(path)
    numbers = TimeColumn(separator, most=_LATEST_NS)
    has_dates = None
    for number, (where, row) in enumerate(rows, 1):
        sender, size, topic, name, after, region = ("" if at is None else row[at] for at in positions)
        is_date = not is_number(row[time])
        time_ns = _date_ns(row[time], where) if is_date else _number_ns(row[time], where, clocks[0], numbers)
        if is_date != (has_dates := is_date if has_dates is None else has_dates):
            raise InvalidModelError(f"{where}: {row[time]!r} mixes dates and numbers; write all times alike")
        if (whole := _WHOLE.fullmatch(size)) is None:
            raise InvalidModelError(f"{where}: {size!r} is no number of bytes; write digits alone")
        own = (_id(name) or None) if has_ids else str(number)
        builder.add(where, own, time_ns, sender, int(whole[1]), topic, [_id(each) for each in _ID.findall(after)])
        builder.place(sender, region)
    numbers.check()
    numbered = "give it a row, or name its `id`" if has_ids else "without a column `id`, rows are numbered from 1"
    return builder.build(numbered)


def _id(word: str) -> str:
    return word[:-2] if word.endswith(".0") and word[:-2].isdecimal() else word


def _number_ns(word: str, where: str, column: str, numbers: TimeColumn) -> int:
    time_ns = round(numbers.parse(word, where) * _UNITS_NS[column])
    if time_ns > _LATEST_NS:
        raise InvalidModelError(
            f"{where}: {word} is too large for the column {column}; call it time_ms, time_us or time_ns, after its unit"
        )
    return time_ns


def _date_ns(word: str, where: str) -> int:
    try:
        moment = datetime.fromisoformat(word)
    except ValueError:
        raise InvalidModelError(
            f"{where}: {word!r} is no time; write seconds, or a date such as 2026-01-31T12:00:00.250Z"
        ) from None
    return (moment.replace(tzinfo=moment.tzinfo or UTC) - _EPOCH) // timedelta(microseconds=1) * 1000
