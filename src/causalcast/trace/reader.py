"""Readers of traces, which yield events or raise an error that names the line. The audit has a faster reader."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from causalcast.model import CausalcastError
from causalcast.support.extras import require
from causalcast.trace.schema import EVENTS, MESSAGE_EVENTS, SCHEMA_FIELD, SCHEMA_KEY, TraceEvent, other_schema


class TraceReadError(CausalcastError, ValueError):
    """A row of a trace that is not an event of schema version 1."""

    def __init__(self, path: Path, line: int, reason: str) -> None:
        super().__init__(f"{path}:{line}: {reason}")
        self.path = path
        self.line = line
        """The line of a JSON lines file or the row of a Parquet file, from 1."""
        self.reason = reason


class OtherSchemaError(TraceReadError):
    """A trace, or one of its rows, declares another schema version, so its fields may mean something else."""


def read_jsonl(path: str | os.PathLike[str]) -> Iterator[TraceEvent]:
    """Yield the events of a JSON lines file, in their order. Empty lines are skipped.

    Raises:
        TraceReadError: at the first line that is no event; what came before it has been yielded.
        OtherSchemaError: at the first line that says another schema version.
        OSError: the file cannot be read.
    """
    source = Path(path)
    decode = msgspec.json.Decoder(TraceEvent, strict=False).decode
    with source.open("rb") as lines:
        for number, line in enumerate(lines, start=1):
            if not line.strip():
                continue
            if reason := refusal_of(line):
                raise OtherSchemaError(source, number, reason)
            try:
                event = decode(line)
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                raise TraceReadError(source, number, str(error)) from error
            yield _checked(event, source, number)


def read_parquet(path: str | os.PathLike[str]) -> Iterator[TraceEvent]:
    """Yield the events of a Parquet file, in their order. Missing columns count as absent. Needs pyarrow.

    Raises:
        TraceReadError: at the first row that is no event, or at row 0 when this is no Parquet file.
        OtherSchemaError: the file, or a row of it, says another schema version.
        OSError: the file cannot be read.
    """
    require("reading Parquet", "audit", "pyarrow")
    import pyarrow as pa  # noqa: PLC0415 - an optional dependency
    import pyarrow.parquet as pq  # noqa: PLC0415

    source = Path(path)
    try:
        file = pq.ParquetFile(source)
    except pa.ArrowInvalid as error:
        raise TraceReadError(source, 0, str(error)) from error
    with file:
        if reason := other_schema((file.metadata.metadata or {}).get(SCHEMA_KEY)):
            raise OtherSchemaError(source, 0, reason)
        names = (*TraceEvent.__struct_fields__, SCHEMA_FIELD)
        present = [name for name in names if name in file.schema_arrow.names]
        number = 0
        for batch in file.iter_batches(columns=present) if file.num_row_groups else ():
            for row in batch.to_pylist():
                number += 1
                if reason := other_schema(row.pop(SCHEMA_FIELD, None)):
                    raise OtherSchemaError(source, number, reason)
                yield _checked(_from_row(row, source, number), source, number)


class _SchemaField(msgspec.Struct, gc=False):
    """The only field of a line that is decoded to learn its version."""

    schema: Any = None


_VERSION_OF: Final = msgspec.json.Decoder(_SchemaField).decode


def refusal_of(line: bytes) -> str | None:
    """Return the refusal for a line that declares another schema version, or `None` for any other line."""
    # A field's name may be written with escapes.
    if b'"schema"' not in line and b"\\u" not in line:
        return None
    try:
        return other_schema(_VERSION_OF(line).schema)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None


def _from_row(row: dict[str, Any], source: Path, number: int) -> TraceEvent:
    given = {name: value for name, value in row.items() if value is not None}
    context = given.get("context")
    if context is not None:
        given["context"] = [tuple(dot.values()) if isinstance(dot, dict) else dot for dot in context]
    try:
        return msgspec.convert(given, TraceEvent, strict=False)
    except msgspec.ValidationError as error:
        raise TraceReadError(source, number, str(error)) from error


def _checked(event: TraceEvent, source: Path, number: int) -> TraceEvent:
    """Return the event, or raise `TraceReadError` if it breaks the schema."""
    if event.event not in EVENTS:
        raise TraceReadError(source, number, f"{event.event!r} is no event; known are {', '.join(sorted(EVENTS))}")
    if event.seq < 1:
        raise TraceReadError(source, number, f"seq is {event.seq}; it counts from 1")
    is_control_frame = event.event in {"send", "receive"} and event.origin is None and event.counter is None
    if event.event in MESSAGE_EVENTS and not is_control_frame:
        if event.origin is None or event.counter is None:
            raise TraceReadError(source, number, f"a {event.event} event needs origin and counter")
        if event.counter < 1:
            raise TraceReadError(source, number, f"counter is {event.counter}; it counts from 1")
    return event
