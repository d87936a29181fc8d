"""Fields as whole columns of an Arrow table, many times quicker than record by record.

Only plain columns are read so. For anything else these functions raise `NotPlain`, and the caller reads the table as
records, which gives the same values and also names what is wrong with a row.
"""

from collections.abc import Mapping, Sequence

import pyarrow as pa
import pyarrow.compute as pc

from causalcast.audit.mapping.file import NANOSECONDS, PLACEHOLDER, SERVICE
from causalcast.audit.mapping.patterns import service_of
from causalcast.audit.mapping.times import in_iso_8601, nanoseconds, time_of


class NotPlain(Exception):  # noqa: N818 - no error: the caller takes the slower way
    """A column needs a look at each value."""


def flattened(table: pa.Table) -> pa.Table:
    """Return a table whose structs have become columns such as `msg.id`."""
    while any(pa.types.is_struct(kind) for kind in table.schema.types):
        table = table.flatten()
    if len(set(table.column_names)) < table.num_columns:
        raise NotPlain
    return table


def texts(table: pa.Table, selectors: Sequence[str], constants: Mapping[str, str]) -> pa.ChunkedArray:
    """Return each row's text at the first of the selectors that has a value. `constants` are fields such as `$file`."""
    found = []
    for selector in selectors:
        parts = PLACEHOLDER.split(selector)
        if len(parts) == 1:
            found.append(_text(table, selector, constants))
        else:
            # The paths are at the odd positions, and the text between them at the even ones.
            filled = [_text(table, part, constants) if index % 2 else part for index, part in enumerate(parts)]
            found.append(pc.binary_join_element_wise(*filled, ""))
    return pc.coalesce(*found) if len(found) > 1 else found[0]


def with_services(table: pa.Table, processes: Sequence[str], constants: Mapping[str, str]) -> pa.Table:
    """Return a table with the column `SERVICE`, given the selectors of the process."""
    if SERVICE in table.column_names or any(SERVICE in selector for selector in processes):
        raise NotPlain
    process = texts(table, processes, constants).combine_chunks().dictionary_encode()
    services = pa.array(map(service_of, process.dictionary.to_pylist()), pa.string())
    return table.append_column(SERVICE, services.take(process.indices))


def whole_numbers(table: pa.Table, selectors: Sequence[str], constants: Mapping[str, str]) -> pa.ChunkedArray:
    """Return a column of numbers from 0 on."""
    column = _first_values(table, selectors, constants)
    is_text = pa.types.is_string(column.type)
    if is_text and pc.all(pc.ascii_is_decimal(column)).as_py() is False:
        raise NotPlain
    if not (is_text or pa.types.is_signed_integer(column.type) or pa.types.is_null(column.type)):
        raise NotPlain
    try:
        numbers = column.cast(pa.int64())
    except pa.ArrowInvalid:
        raise NotPlain from None
    if (pc.min(numbers).as_py() or 0) < 0:
        raise NotPlain
    return numbers


def times(
    table: pa.Table, selectors: Sequence[str], constants: Mapping[str, str], unit: str | None
) -> pa.ChunkedArray | pa.Array:
    """Return a column of times in nanoseconds since 1970."""
    column = _first_values(table, selectors, constants)
    try:
        if pa.types.is_timestamp(column.type):
            return column.cast(pa.timestamp("ns", column.type.tz)).cast(pa.int64())
        if pa.types.is_signed_integer(column.type) and column.null_count < len(column):
            return pc.multiply_checked(column.cast(pa.int64()), _factor(column, unit))
    except pa.ArrowInvalid:
        raise NotPlain from None
    found = in_iso_8601(column.combine_chunks()) if pa.types.is_string(column.type) else None
    found = nanoseconds(column.to_pylist(), unit) if found is None else found
    if found.null_count > column.null_count:
        raise NotPlain
    return found


def _factor(numbers: pa.ChunkedArray, unit: str | None) -> int:
    """Return the nanoseconds in the unit that all numbers have."""
    ends = pc.min_max(numbers).as_py().values()
    for factor in NANOSECONDS.values():
        if all(time_of(number, unit) == number * factor for number in ends) and any(ends):
            return factor
    raise NotPlain


def _first_values(table: pa.Table, selectors: Sequence[str], constants: Mapping[str, str]) -> pa.ChunkedArray:
    """Return each row's value at the first of the selectors that has one, where all have one type."""
    if any(PLACEHOLDER.search(selector) or selector in constants for selector in selectors):
        raise NotPlain
    columns = [_column(table, selector) for selector in selectors]
    filled = [column for column in columns if column.null_count < len(column)] or columns[:1]
    if len({column.type for column in filled}) > 1:
        raise NotPlain
    return pc.coalesce(*filled) if filled[1:] else filled[0]


def _column(table: pa.Table, path: str) -> pa.ChunkedArray:
    """Return the column at a path, which has only nulls if the table lacks it."""
    if path in table.column_names:
        return table[path]
    if any(path.startswith(f"{name}.") or name.startswith(f"{path}.") for name in table.column_names):
        raise NotPlain  # a path into text or a map, or to a whole struct
    return pa.chunked_array([pa.nulls(table.num_rows)])


def _text(table: pa.Table, path: str, constants: Mapping[str, str]) -> pa.ChunkedArray:
    """Return the column at a path as stripped text, with null for empty text, or raise `NotPlain`."""
    given = _column(table, path)
    if pa.types.is_null(given.type):
        return pa.chunked_array([pa.repeat(pa.scalar(constants.get(path), pa.string()), table.num_rows)])
    kind = given.type.value_type if pa.types.is_dictionary(given.type) else given.type
    is_text = pa.types.is_string(kind) or pa.types.is_large_string(kind)
    if not (is_text or pa.types.is_integer(kind)) or path in constants:
        raise NotPlain
    given = given.cast(pa.string())
    column = pc.utf8_trim_whitespace(given) if is_text else given
    if pc.min(pc.binary_length(column)).as_py() != 0:
        return column
    if pc.any(pc.and_(pc.equal(column, ""), pc.not_equal(given, ""))).as_py():
        raise NotPlain  # a blank is no name, and yet keeps the next selector from being tried
    return pc.if_else(pc.equal(column, ""), None, column)
