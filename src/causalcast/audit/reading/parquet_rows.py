"""Rows of Parquet files and of Arrow tables."""

import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import Final

import pyarrow as pa
import pyarrow.parquet as pq

from causalcast.audit.errors import InputUnusable
from causalcast.audit.reading.formats import File
from causalcast.audit.reading.storage import is_remote, open_file
from causalcast.audit.reading.tables import JSON_TYPE, Chunk, known_columns, with_partition
from causalcast.audit.reading.text import blocks
from causalcast.audit.reading.values import REQUIRED, WORDS, FileRefused
from causalcast.trace.schema import SCHEMA_KEY, other_schema

SMALL: Final = 4 * 2**20
"""The most bytes of a file that is fetched in one request, and is not split into spans."""


def group_sizes(file: File) -> list[int]:
    """Return the rows in each row group of a file.

    Raises:
        InputUnusable: it is no Parquet file, or is truncated.
    """
    with _opened(file) as source:
        meta = pq.read_metadata(source)
    return [meta.row_group(group).num_rows for group in range(meta.num_row_groups)]


def parquet_chunk(file: File, first: int, last: int) -> Chunk:
    """Return row groups `first` to `last - 1` of a file, all where `last` is -1. Words stay dictionaries.

    Raises:
        InputUnusable: it is no Parquet file, or is truncated.
        FileRefused: it says another schema version, or lacks a column.
    """
    partition = dict(file.partition)
    with _opened(file) as source:
        meta = pq.read_metadata(source)
        fields = _fields(meta, partition)
        words = [field.name for name, field in fields.items() if name in WORDS and not pa.types.is_nested(field.type)]
        titles = [field.name for field in fields.values()]
        reader = pq.ParquetFile(source, metadata=meta, read_dictionary=words, pre_buffer=file.size > SMALL)
        groups = range(first, last if last >= 0 else meta.num_row_groups)
        if groups:
            table = reader.read_row_groups(groups, columns=titles, use_threads=False).select(titles)
        else:  # pyarrow 18 fails on an empty list
            table = pa.Table.from_batches([], pa.schema(fields.values()))
    return _chunk(with_partition(_with_json(table, meta).rename_columns(list(fields)), partition))


class _JsonText(pa.ExtensionType):  # type: ignore[misc]
    """Arrow's type of JSON, for a pyarrow that lacks it."""

    def __init__(self) -> None:
        super().__init__(pa.binary(), JSON_TYPE)

    def __arrow_ext_serialize__(self) -> bytes:
        return b""

    @classmethod
    def __arrow_ext_deserialize__(cls, storage: pa.DataType, serialized: bytes) -> _JsonText:
        return cls()


def _with_json(table: pa.Table, meta: pq.FileMetaData) -> pa.Table:
    """Return a table whose columns of Parquet's type JSON have Arrow's. An old pyarrow reads them as plain bytes."""
    of_json = {column.path for column in meta.schema if column.logical_type.type == "JSON"}
    for index, field in enumerate(table.schema):
        if field.name in of_json and not isinstance(field.type, pa.BaseExtensionType):
            texts = table.column(index).cast(pa.binary()).combine_chunks()
            table = table.set_column(index, field.name, pa.ExtensionArray.from_storage(_JsonText(), texts))
    return table


def tables_of(file: File, first: int, last: int, wanted: Callable[[str], bool]) -> Iterator[pa.Table]:
    """Yield the `wanted` columns of row groups `first` to `last - 1` as they are, a group at a time.

    Raises:
        InputUnusable: it is no Parquet file, or is truncated.
    """
    with _opened(file) as source:
        reader = pq.ParquetFile(source)
        titles = list(filter(wanted, reader.schema_arrow.names))
        for group in range(first, last if last >= 0 else reader.num_row_groups):
            yield reader.read_row_group(group, columns=titles, use_threads=False)


def columns_of(file: File) -> pa.Schema:
    """Return the columns that `parquet_chunk` reads, but for those of no type; the errors are the same."""
    with _opened(file) as source:
        fields = _fields(pq.read_metadata(source), dict(file.partition))
    return pa.schema([(f.name, f.type) for name, f in fields.items() if name in REQUIRED or f.type != pa.null()])


def arrow_chunk(table: pa.Table, partition: Mapping[str, str] | None = None) -> Chunk:
    """Return the rows of a table.

    Raises:
        FileRefused: it says another schema version, or lacks a column.
    """
    if reason := other_schema((table.schema.metadata or {}).get(SCHEMA_KEY)):
        raise FileRefused(None, reason)
    columns = known_columns(table.column_names, partition or {})
    return _chunk(with_partition(table.select(list(columns.values())).rename_columns(list(columns)), partition or {}))


def _fields(meta: pq.FileMetaData, partition: Mapping[str, str]) -> dict[str, pa.Field]:
    if reason := other_schema((meta.metadata or {}).get(SCHEMA_KEY)):
        raise FileRefused(None, reason)
    schema = meta.schema.to_arrow_schema()
    return {name: schema.field(index) for name, index in known_columns(schema.names, partition).items()}


def _chunk(table: pa.Table) -> Chunk:
    if "context" in table.column_names:
        tags = table.column("context")
        # Python would see a list of pairs; a map is more likely a vector clock, which is no tag.
        if pa.types.is_map(tags.type) and tags.null_count < len(tags):
            raise FileRefused(None, f"its column context is of type {tags.type}, expected a list of [origin, counter]")
    return Chunk(table, range(1, table.num_rows + 1), table.num_rows)


@contextlib.contextmanager
def _opened(file: File) -> Iterator[pa.NativeFile]:
    try:
        if file.compression or file.size <= SMALL:
            yield pa.BufferReader(b"".join(blocks(file.path, file.compression, size=min(file.size + 1, SMALL))))
        else:
            with open_file(file.path) if is_remote(file.path) else pa.OSFile(file.path) as source:
                yield source
    except (OSError, UnicodeError, pa.ArrowException) as error:
        reason = (str(error).strip().splitlines() or [type(error).__name__])[0]
        raise InputUnusable(f"{file.path}: not readable as Parquet: {reason}") from error
