"""The Parquet file with all findings: those of the logs, then process by process, by topic, kind and row."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict
from pathlib import Path
from types import TracebackType
from typing import Final

import pyarrow as pa
import pyarrow.parquet as pq

from causalcast.audit.broadcasts.checks.violations import PROPERTY
from causalcast.audit.broadcasts.findings.case import ViolationCase
from causalcast.audit.broadcasts.findings.outputs import unfinished
from causalcast.audit.result import Finding
from causalcast.support.whole_files import put_in_place

SCHEMA: Final = pa.schema(
    [
        ("property", pa.string()),
        ("kind", pa.string()),
        ("process", pa.string()),
        ("topic", pa.string()),
        ("message", pa.string()),
        ("cause", pa.string()),
        ("seq", pa.int64()),
        ("cause_seq", pa.int64()),
        ("root", pa.bool_()),
        ("culprit", pa.string()),
        ("detail", pa.string()),
        ("file", pa.string()),
        ("line", pa.int64()),
    ]
)
AT_ONCE: Final = 20_000
"""Rows that are written at once."""
NAMED_AT_ONCE: Final = 250_000
"""Rows that are written at once for mapped logs. Each lookup of ids and lines takes a pass over those logs."""


def as_table(cases: Sequence[ViolationCase]) -> pa.Table:
    """Return the rows of some findings."""
    rows = {
        "property": [PROPERTY[case.kind] for case in cases],
        "kind": [case.kind for case in cases],
        "process": [case.process for case in cases],
        "topic": [case.topic or None for case in cases],
        "message": [case.message for case in cases],
        "cause": [case.cause for case in cases],
        "seq": [case.at or None for case in cases],
        "cause_seq": [case.cause_at or None for case in cases],
        "root": [case.root for case in cases],
        "culprit": [case.culprit for case in cases],
        "detail": [case.detail for case in cases],
    }
    return pa.table(rows | {"file": pa.nulls(len(cases)), "line": pa.nulls(len(cases))}, schema=SCHEMA)


class FindingsFile:
    """A context manager that writes the file whole or not at all. `named` adds the ids and lines of mapped logs."""

    def __init__(self, path: Path, named: Callable[[pa.Table], pa.Table] | None = None) -> None:
        self._named = named
        self._path = path
        self._unwritten: list[pa.Table] = []
        self._writer = pq.ParquetWriter(unfinished(path), SCHEMA, compression="zstd")

    def __enter__(self) -> FindingsFile:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with self._writer:
            if kind is not None:
                return
            self._write_out()
        put_in_place(unfinished(self._path), self._path)

    def add(self, cases: Sequence[ViolationCase]) -> None:
        """Add findings, in their order."""
        if cases:
            self.add_rows(as_table(cases))

    def add_rows(self, rows: pa.Table) -> None:
        """Add findings that `as_table` has made into rows."""
        self._unwritten.append(rows)
        if sum(map(len, self._unwritten)) >= (AT_ONCE if self._named is None else NAMED_AT_ONCE):
            self._write_out()

    def add_named(self, tables: Iterable[pa.Table]) -> None:
        """Add rows that have their ids and lines already."""
        self._write_out()
        for table in tables:
            self._writer.write_table(table)

    def add_plain(self, findings: Sequence[Finding]) -> None:
        """Add findings that have no topic and no rows, such as those of carried clocks."""
        self._write_out()
        if findings:
            self._writer.write_table(pa.Table.from_pylist([asdict(finding) for finding in findings], SCHEMA))

    def _write_out(self) -> None:
        if self._unwritten:
            rows = pa.concat_tables(self._unwritten)
            self._unwritten = []
            self._writer.write_table(rows if self._named is None else self._named(rows))
