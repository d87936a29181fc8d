"""Applies the rules of `values` to whole columns, so that a table in any writer's types becomes the audit's table."""

import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from causalcast.audit.arrays import Bools
from causalcast.audit.events import EVENT_CODES, EVICT, LAST_MESSAGE_EVENT
from causalcast.audit.reading import values
from causalcast.audit.reading.values import NAMES, NUMBERS, WORDS, FileRefused, Unfit
from causalcast.trace.schema import SCHEMA_FIELD

PLAIN: Final = pa.schema(
    [*((name, pa.string()) for name in (*WORDS, "context")), *((name, pa.int64()) for name in NUMBERS)]
)
JSON_TYPE: Final = "arrow.json"
"""The name of the extension type whose values are JSON text."""
_MOST_TITLES: Final = 12
"""Columns that a message lists."""


class Reject(NamedTuple):
    """A row that cannot be used, and its process if it names one."""

    line: int
    reason: str
    text: str
    process: str | None = None


@dataclass(slots=True)
class Chunk:
    """Some rows of one file in their writer's types, and the rows among them that were not even parsed."""

    table: pa.Table
    lines: Sequence[int] | NDArray[np.int64]
    """The line of each row of `table`."""
    end: int
    """The number of lines that have been read, including those of this chunk."""
    rejects: list[Reject] = field(default_factory=list)
    texts: Callable[[], Sequence[str]] | None = None
    """Returns each row of `table` as the file has it."""
    notes: set[str] = field(default_factory=set)
    """Assumptions that the parser made."""


def known_columns(titles: Sequence[str], partition: Mapping[str, str], line: int | None = None) -> dict[str, int]:
    """Return the index of each field's column.

    Raises:
        FileRefused: a required field is neither a column nor in `partition`, or two columns name one field.
    """
    try:
        found = values.columns_of(titles)
    except Unfit as error:
        raise FileRefused(line, f"no trace: it has {error}") from None
    if missing := sorted(set(values.REQUIRED) - found.keys() - partition.keys()):
        has = ", ".join(map(values.shown, titles[:_MOST_TITLES])) or "none"
        raise FileRefused(line, f"no trace: it has no column {', '.join(missing)}; its columns are {has}")
    return found


def with_partition(table: pa.Table, partition: Mapping[str, str]) -> pa.Table:
    """Return a table with the values that its folders give (`process=paris/`) in the columns that it lacks."""
    for name, value in partition.items():
        if name in table.column_names:
            if table.column(name).null_count < table.num_rows:
                continue
            table = table.drop_columns([name])
        table = table.append_column(name, pa.repeat(value, table.num_rows))
    return table


def from_records(records: Iterable[tuple[int, Any, str | None]], end: int, partition: Mapping[str, str]) -> Chunk:
    """Return a chunk of parsed values, each with its line and text. This is the slow way, which takes any types.

    Raises:
        FileRefused: a row says another schema version.
    """
    rows = []
    lines = []
    rejects = []
    for line, given, text in records:
        record: Mapping[str, Any] = {}
        try:
            record = {**partition, **_fields(given)}
            if SCHEMA_FIELD in record and (reason := values.version_refusal(record[SCHEMA_FIELD])):
                raise FileRefused(line, reason)
            rows.append(values.checked(record))
            lines.append(line)
        except Unfit as error:
            process = _or_none(values.name_of, record.get("process"))
            rejects.append(Reject(line, str(error), repr(given) if text is None else text, process))
    return Chunk(pa.Table.from_pylist(rows, PLAIN), lines, end, rejects)


def _fields(given: Any) -> Mapping[str, Any]:
    """Return a parsed row with its keys spelt as the schema's fields. Raise `Unfit` if the value is no row."""
    if isinstance(given, Unfit):
        raise given
    if not isinstance(given, Mapping):
        raise Unfit(f"the row is {values.shown(given)}, expected an object with process, seq and event")
    if isinstance(given.get("event"), dict | list) and isinstance(given.get("seq"), dict | list):
        raise Unfit("an object of columns, expected one object for each event (pandas: orient='records')")
    if "event" in given:
        return given
    cells = list(given.values())
    found = {name: cells[index] for name, index in values.columns_of(list(map(str, given))).items()}
    if not found:
        raise Unfit(f"the fields are {values.shown(list(given))}, expected process, seq and event")
    return found


def without_version(chunk: Chunk) -> pa.Table:
    """Return a chunk's table without the column `schema`.

    Raises:
        FileRefused: a row says another schema version.
    """
    if SCHEMA_FIELD not in chunk.table.column_names:
        return chunk.table
    column = chunk.table.column(SCHEMA_FIELD)
    if column.null_count < len(column):
        distinct, indices = _distinct(column.combine_chunks())
        for index, value in enumerate(distinct):
            if (reason := values.version_refusal(value)) and (row := indices.index(index).as_py()) >= 0:
                raise FileRefused(int(chunk.lines[row]), reason)
    return chunk.table.drop_columns([SCHEMA_FIELD])


def normalized(table: pa.Table) -> tuple[pa.Table, Bools]:
    """Return a table with names as dictionaries, events as codes and numbers as int64, and which rows are usable.

    Each distinct name is converted once, so names of any type cost the same.
    """
    good = np.ones(table.num_rows, dtype=bool)
    given = {name: table.column(name) for name in table.column_names if table.column(name).null_count < good.size}
    columns: dict[str, Any] = {}
    for name in NAMES:
        columns[name] = _words(given.get(name), values.name_of, good)
    events = _words(given.get("event"), values.event_of, good)
    codes = np.array([*(EVENT_CODES[word] for word in events.dictionary.to_pylist()), -1], dtype=np.int8)
    event = codes[_filled(events.indices, -1)]
    columns["event"] = pa.array(event)
    for name in NUMBERS:
        columns[name] = _numbers(given[name], name, good) if name in given else pa.nulls(good.size, pa.int64())
    columns["context"] = pa.nulls(good.size, pa.string())
    if "context" in given:
        columns["context"] = _words(given["context"], values.context_of, good).dictionary_decode()

    good &= (event >= 0) & _valid(columns["process"]) & (_filled(columns["seq"], 0) >= 1)
    good &= (event > LAST_MESSAGE_EVENT) | (_valid(columns["origin"]) & (_filled(columns["counter"], 0) >= 1))
    good &= (event != EVICT) | _valid(columns["peer"])
    for name in given.keys() & {"payload_bytes", "overhead_bytes"}:
        good &= _filled(columns[name], 0) >= 0
    return pa.table(columns), good


def records_of(table: pa.Table, rows: Iterable[int]) -> list[dict[str, Any]]:
    """Return some rows of a table as `values.checked` takes them."""
    found = []
    for row in rows:
        cells = {name: _python(table.column(name).slice(row, 1).combine_chunks())[0] for name in table.column_names}
        found.append({name: value for name, value in cells.items() if value is not None})
    return found


def _valid(column: pa.Array) -> Bools | bool:
    return np.asarray(column.is_valid()) if 0 < column.null_count < len(column) else not column.null_count


def _filled(column: pa.Array, absent: int) -> NDArray[np.int64]:
    return np.asarray(column.fill_null(absent) if column.null_count else column)


def _or_none(convert: Callable[[Any], Any], value: Any) -> Any:
    try:
        return convert(value)
    except Unfit:
        return None


def _python(array: pa.Array) -> list[Any]:
    """Return an array's values; one that Python has no value for stands as a description that no field takes."""
    is_json = getattr(array.type, "extension_name", None) == JSON_TYPE
    failures = (ValueError, OverflowError, RecursionError, msgspec.MsgspecError)
    if "[ns" in str(array.type):
        pa.nulls(0).to_pandas()  # Arrow gives nanoseconds to Python only once it has loaded pandas
    if not is_json:
        with contextlib.suppress(*failures):
            return list(array.to_pylist())
    found: list[Any] = []
    for scalar in array:
        try:
            found.append(msgspec.json.decode(scalar.as_py() or "null") if is_json else scalar.as_py())
        except failures:
            found.append({"damaged": str(array.type)})
    return found


def _distinct(array: pa.Array) -> tuple[list[Any], pa.Array]:
    """Return the values of an array, each once where Arrow can compare them, and the index of each row's."""
    if not pa.types.is_dictionary(array.type):
        if str(array.type) in ("string_view", "binary_view"):
            array = array.cast(pa.large_string() if str(array.type) == "string_view" else pa.large_binary())
        try:
            array = array.dictionary_encode()
        except pa.ArrowNotImplementedError:
            valid = np.asarray(array.is_valid())
            try:
                present = _python(array.drop_null())
            except pa.ArrowNotImplementedError:  # lists of views
                present = [value for value in _python(array) if value is not None]
            return present, pa.array(np.cumsum(valid, dtype=np.int32) - 1, mask=~valid)
    return _python(array.dictionary), array.indices.cast(pa.int32())


def _converted(column: pa.ChunkedArray, convert: Callable[[Any], Any], good: Bools) -> tuple[list[Any], pa.Array]:
    """Return `_distinct` of a column with converted values, and clear `good` where a value is unfit."""
    distinct, indices = _distinct(column.combine_chunks())
    fit = np.ones(len(distinct) + 1, dtype=bool)
    for index, value in enumerate(distinct):
        try:
            distinct[index] = convert(value)
        except Unfit:
            distinct[index] = None
            fit[index] = False
    if not fit.all():
        good &= fit[_filled(indices, -1)]
    return distinct, indices


def _words(column: pa.ChunkedArray | None, convert: Callable[[Any], Any], good: Bools) -> pa.DictionaryArray:
    """Return a column of names as a dictionary array, and clear `good` where a value is unfit."""
    if column is None:
        return pa.nulls(good.size, pa.dictionary(pa.int32(), pa.string()))
    distinct, indices = _converted(column, convert, good)
    words = pa.array(distinct, pa.string()).dictionary_encode()
    if len(words.dictionary) < len(distinct):
        indices = words.indices.take(indices)
    return pa.DictionaryArray.from_arrays(indices, words.dictionary, safe=False)


def _numbers(column: pa.ChunkedArray, name: str, good: Bools) -> pa.Array:
    """Return a column as int64, and clear `good` where a value is no whole number."""
    array = column.combine_chunks()
    kind = column.type
    if pa.types.is_floating(kind):
        floats = array.cast(pa.float64()).to_numpy(zero_copy_only=False)
        whole = (np.floor(floats) == floats) & (np.abs(floats) < (2.0**63 if name == "time_ns" else values.EXACT_FLOAT))
        good &= whole | np.isnan(floats)
        return pa.array(np.where(whole, floats, 0).astype(np.int64), mask=~whole)
    with contextlib.suppress(pa.ArrowInvalid):
        if pa.types.is_integer(kind) or pa.types.is_decimal(kind):
            return array.cast(pa.int64())
        if name == "time_ns" and pa.types.is_timestamp(kind):
            return array.cast(pa.timestamp("ns", kind.tz)).cast(pa.int64())
        if pa.types.is_string(kind) and pc.all(pc.ascii_is_decimal(array)).as_py():
            return array.cast(pa.int64())
    distinct, indices = _converted(column, values.CONVERTERS[name], good)
    return pa.array(distinct, pa.int64()).take(indices)
