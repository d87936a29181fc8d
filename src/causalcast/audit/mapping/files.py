"""Finds the files that are logs under a mapping, and reads a span of such a file as records or events.

In a directory, the audit reads files that end in `.log`, `.logfmt`, `.out`, `.txt` or the extension of a trace, such as
`.jsonl`, `.csv` or `.parquet`, and any other file with an event in its first 16 KiB.
"""

import contextlib
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from hashlib import blake2b
from pathlib import Path
from typing import Final

import msgspec
import pyarrow as pa

from causalcast.audit.mapping import records
from causalcast.audit.mapping.enrichment import Enricher
from causalcast.audit.mapping.extraction import Extractor
from causalcast.audit.mapping.file import FILE, FOLDER, PARENT, LogMapping
from causalcast.audit.mapping.patterns import EVENT, TIMESTAMP
from causalcast.audit.mapping.unwrapping import Unwrapper, from_responses, holds_responses
from causalcast.audit.reading import parquet_rows, reader, rotation
from causalcast.audit.reading.csv_rows import CsvHeader
from causalcast.audit.reading.formats import HEAD, LOG_NAME, File, Form, Sniffed, head_of, partition_in, sniff
from causalcast.audit.reading.sources import Inputs, find_inputs
from causalcast.audit.reading.storage import ListedFile, canonical
from causalcast.audit.reading.text import lines_of
from causalcast.audit.reading.values import FileRefused

_NO_LOG: Final = re.compile(r".*\.(toml|md|rst|py|sh|ya?ml|html)", re.IGNORECASE | re.DOTALL)
"""The names of files that are no logs, although they may quote one."""
_PARSERS: Final = {"lines": records.from_lines, "document": records.from_document, "responses": from_responses}
_BY_NEIGHBOURS: Final = ("rq", "dramatiq", "opentelemetry")
"""Presets whose lines are settled by their neighbours, which a chunk should have too if the newest come first."""
_TIME_WITHIN: Final = 80
"""Characters at the start of a line within which a log of plain text has its time."""


def find_logs(mapping: LogMapping | None, sources: Sequence[str | Path], without: str | Path | None = None) -> Inputs:
    """List the logs of `sources`, as `find_inputs` does traces. The mapping file may lie among them."""
    inputs = find_inputs(sources, without=without, examine=partial(examine, mapping))
    own = mapping and canonical(mapping.name)
    files = rotation.with_neighbours([each for each in inputs.files if each.path != own])
    unread = (e for e in inputs.unread if e.path != own)
    return replace(inputs, files=tuple(files), unread=tuple(unread))


def examine(mapping: LogMapping | None, entry: ListedFile) -> Sniffed:
    """Tell a file's format. `events` is set if the file has the name of a log, or begins with a mapped event.

    Without a mapping any record, and any line that begins with a time, counts as an event.

    Raises:
        InputUnusable: the file cannot be read.
    """
    assert entry.look is not None
    sniffed = sniff(entry.path, entry.look)
    form: Form = sniffed.file.form
    events = LOG_NAME.fullmatch(entry.path) is not None
    head = b"" if form in ("parquet", "archive") else head_of(entry.path, sniffed.file.compression)
    if holds_responses(head):
        form = "responses"
        events = True
    elif form in ("lines", "csv"):
        lines = list(lines_of([head]))
        table = mapping is not None and records.header_in(lines, mapping) is not None
        form = "csv" if table else "lines"
        if not (events or _NO_LOG.fullmatch(entry.path)):
            events = table or _has_events(mapping, lines)
    partition = tuple(partition_in(entry.path)) if entry.partition is None else entry.partition
    is_indivisible = mapping is not None and mapping.preset in _BY_NEIGHBOURS
    file = msgspec.structs.replace(sniffed.file, form=form, partition=partition, is_indivisible=is_indivisible)
    return replace(sniffed, file=file, events=events or form == "parquet", foreign=False, resembles=False)


def header_of(file: File, mapping: LogMapping) -> CsvHeader | None:
    """Return the header of a log that is CSV."""
    return records.header_in(lines_of([head_of(file.path, file.compression)]), mapping) if file.form == "csv" else None


def identity_of(file: File, mapping: LogMapping) -> str:
    """Return a key that identifies a log while it grows and is rotated, or empty text while the log is too short.

    The key is a hash of the lines up to the first event, or of the first `HEAD` bytes. The first line alone would not
    do, since many logs begin with the same banner.
    """
    head = head_of(file.path, file.compression)[:HEAD]
    header = header_of(file, mapping)
    whole = head[: head.rfind(b"\n") + 1]
    extractor = Extractor(mapping, file.path, file.partition)
    found = records.from_lines([whole]) if header is None else records.from_csv([whole], mapping, header)
    first = None
    with contextlib.suppress(FileRefused):  # the head ends within a cell
        first = next((events["line"][0].as_py() for events in map(extractor.events, found) if len(events)), None)
    # A collector's own log may have nothing but notices of dropped lines.
    first = min(filter(None, (first, *(each.line for each in extractor.tally.dropped))), default=None)
    if first is None and len(head) < HEAD:
        return ""
    # The lines of a file that is named by its path may not differ from those of another.
    named = {FILE, FOLDER, PARENT, *dict(file.partition)}.intersection(mapping.paths("process"))
    log = rotation.log_of(file.path).encode() if named else b""
    return blake2b(b"\n".join([log, *head.splitlines()[:first]]), digest_size=12).hexdigest()


def _has_events(mapping: LogMapping | None, lines: Sequence[str]) -> bool:
    if mapping is None:
        return any(len(records.opened(line)) > 2 or TIMESTAMP.search(line, endpos=_TIME_WITHIN) for line in lines)
    if mapping.preset == "opentelemetry":
        return any('"resourceSpans"' in line for line in lines)
    some = Unwrapper().unwrapped(records.from_texts([line.encode(errors="replace") for line in lines]))
    has_matches = any(EVENT in record for record in Enricher(mapping).enriched(some).records)
    own_lines = (some.text(index) for index in range(len(some.lines)))
    return has_matches or any(map(mapping.assignment.search, (*lines, *own_lines)))


def records_in(span: reader.FileSpan, mapping: LogMapping) -> Iterator[records.RecordChunk]:
    """Yield the records of a span; their lines count from its start.

    Raises:
        InputUnusable: the file cannot be read.
    """
    file = span.file
    with reader.located(file.path, span):
        if file.form == "parquet":
            yield from records.from_rows(_parquet_rows(span, mapping))
        elif file.form == "csv":
            yield from records.from_csv(reader.text_of(span), mapping)
        else:
            yield from _PARSERS[file.form](reader.text_of(span))


def events_in(span: reader.FileSpan, extractor: Extractor) -> Iterator[pa.Table]:
    """Yield the events of a span, as `records_in` would give them; by columns wherever they are regular.

    Raises:
        InputUnusable: the file cannot be read.
    """
    mapping = extractor.mapping
    if span.file.form == "lines" and not mapping.preset:
        with reader.located(span.file.path, span):
            yield from map(extractor.events_of_block, records.blocks_of(reader.text_of(span)))
        return
    if span.file.form != "parquet":
        extractor.surround(_neighbours(span.file.earlier, at_end=True), _neighbours(span.file.later, at_end=False))
        chunks = records_in(span, mapping)
        yield from map(extractor.events, records.joined_chunks(chunks) if mapping.preset in _BY_NEIGHBOURS else chunks)
        return
    with reader.located(span.file.path, span):
        for table in parquet_rows.tables_of(span.file, span.first, span.last, partial(is_used, mapping)):
            yield from extractor.events_of_table(table)


def _neighbours(file: File | None, *, at_end: bool) -> records.RecordChunk:
    """Return the application's records at the start or the end of a file, if there is a file."""
    lines = [] if file is None else rotation.outer_lines(file, at_end=at_end)
    return Unwrapper().unwrapped(records.from_texts(lines))


def is_used(mapping: LogMapping, column: str) -> bool:
    """Return whether a mapping may read a column of a table."""
    return records.leads_into(column, mapping.paths_in([column]))


def _parquet_rows(span: reader.FileSpan, mapping: LogMapping) -> Iterator[records.Record]:
    for table in parquet_rows.tables_of(span.file, span.first, span.last, partial(is_used, mapping)):
        yield from records.rows_of(table, mapping.paths_in(table.column_names))
