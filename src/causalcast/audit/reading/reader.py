"""The one reader of traces: spans of files, tables or rows in, usable rows and an account of the others out.

It needs pyarrow only, so it runs alike in this process and on Spark's executors.
"""

import contextlib
import itertools
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, fields, is_dataclass
from hashlib import sha256
from typing import IO, Any, Final, NamedTuple

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from causalcast.audit.errors import InputUnusable
from causalcast.audit.events import DELIVER, JOIN, RECEIVE, SEND, SUBSCRIBE
from causalcast.audit.reading import parquet_rows, tables, text, values
from causalcast.audit.reading.csv_rows import csv_chunks
from causalcast.audit.reading.formats import File
from causalcast.audit.reading.json_rows import document_chunks, line_chunks
from causalcast.audit.reading.quarantine import MAX_QUARANTINED, MAX_TEXT, Facts
from causalcast.audit.reading.storage import named_errors, open_file
from causalcast.audit.reading.tables import Chunk, Reject
from causalcast.trace.schema import GAP, VOID

SPAN_BYTES: Final = 32 * 2**20
"""Bytes of JSON lines in one span, to the end of its last line."""
SPAN_ROWS: Final = 2_000_000
"""Rows of Parquet in one span, to the end of its last row group."""
BATCH_ROWS: Final = 1_000_000
"""Rows from which on a batch takes no further span."""
_WAITING_ROWS: Final = 200_000
"""Rows of small chunks that are checked together."""
_MOST_SAMPLED: Final = 20 * MAX_QUARANTINED
"""The number of sampled bad rows in a batch after which only the first bad row of each span is kept."""
_LOOK: Final = 64 * 2**10
_PARSERS: Final = {"lines": line_chunks, "document": document_chunks, "csv": csv_chunks}


class FileSpan(msgspec.Struct, frozen=True):
    """Bytes (Parquet: row groups) `first` to `last - 1` of a file; the whole file where `last` is -1."""

    file: File
    first: int = 0
    last: int = -1


@dataclass(frozen=True, slots=True)
class RowBatch:
    """The usable rows of some spans, in the columns of `tables.normalized`.

    `piece` is each row's index into `facts`.
    """

    table: pa.Table
    piece: NDArray[np.int64]
    facts: list[Facts]


class ReadingTask(NamedTuple):
    """Some rows of the file `path`, to be read on an executor."""

    path: str
    batches: Callable[[], Iterable[RowBatch]]


def split_file(file: File, start: int = 0) -> list[FileSpan]:
    """Split a file into spans that can be read in parallel. An appendable file is split from byte `start` on.

    A last line without its end is a span of its own, since it may still grow.

    Raises:
        InputUnusable: the file cannot be read.
    """
    ends = [start]
    is_large_parquet = file.form == "parquet" and file.size > parquet_rows.SMALL
    if file.appendable:
        with named_errors(file.path), open_file(file.path) as opened:
            while file.size - ends[-1] > SPAN_BYTES:
                ends.append(_entry_end(opened, ends[-1] + SPAN_BYTES, file.size))
            ends += [_last_line_end(opened, ends[-1], file.size), file.size]
    elif is_large_parquet and not file.compression:
        sizes = parquet_rows.group_sizes(file)
        rows = 0
        for group, size in enumerate(sizes, start=1):
            rows += size
            if rows >= SPAN_ROWS or group == len(sizes):
                ends.append(group)
                rows = 0
    else:
        return [FileSpan(file)]
    return [FileSpan(file, first, last) for first, last in itertools.pairwise(ends) if first < last]


def unchanged(span: FileSpan, fingerprint: str) -> bool:
    """Return whether a span of an appendable file still has its `fingerprint`, and ends with a whole line."""
    still_in_file = 0 <= span.last <= span.file.size
    if not fingerprint or not span.file.appendable or not still_in_file:
        return False
    facts = Facts()
    whole = False
    for block in _fingerprinted(span, facts):
        whole = block.endswith(b"\n")
    return whole and facts.fingerprint == fingerprint


def read(spans: Iterable[FileSpan]) -> Iterator[RowBatch]:
    """Read spans in their order, small ones into one batch.

    Raises:
        InputUnusable: a file cannot be read, is no trace, or says another schema version.
    """
    builder = _Builder()
    for span in spans:
        with located(span.file.path, span):
            facts = Facts()
            builder.add(_chunks(span, facts), facts)
        if builder.rows >= BATCH_ROWS:
            yield builder.batch()
            builder = _Builder()
    if builder.facts:
        yield builder.batch()


def from_arrow(table: pa.Table, name: str) -> RowBatch:
    """Read an Arrow table as `read` does a file; messages call it `name`."""
    with located(name):
        return _single([parquet_rows.arrow_chunk(table)])


def from_rows(rows: Iterable[Any], name: str) -> RowBatch:
    """Read mappings, dataclasses, named tuples or `TraceEvent`s as `read` does a file; messages call them `name`."""
    records = [(number, as_mapping(row), None) for number, row in enumerate(rows, start=1)]
    with located(name):
        return _single([tables.from_records(records, len(records), {})])


def from_lines(data: bytes, name: str, before: int = 0) -> RowBatch:
    """Read whole JSON lines that stand in the file `name` behind `before` others."""
    with located(name, before=before):
        return _single(line_chunks((data[at : at + text.BLOCK] for at in range(0, len(data), text.BLOCK)), {}))


def from_fetched(file: File, table: pa.Table, *, first: bool) -> list[RowBatch]:
    """Read rows of Parquet, or lines in one column, that Spark fetched; `first` if the file begins with them."""
    partition = dict(file.partition)
    with located(file.path, before=0 if first else None):
        if file.form == "parquet":
            return [_single([parquet_rows.arrow_chunk(table, partition)])]
        blocks = (b"\n".join([*lines.to_numpy(zero_copy_only=False), b""]) for lines in table.column(0).chunks)
        return [_single(line_chunks(text.as_utf8(blocks) if first else blocks, partition))]


def parquet_columns(file: File) -> pa.Schema:
    """Return the columns of a Parquet file that `read` takes, and raise its errors on the footer."""
    with located(file.path):
        return parquet_rows.columns_of(file)


def first_mention(file: File, name: str) -> str:
    """Return where a name first stands in a file as process, origin or peer, as `path:line`."""
    for span in split_file(file):
        with located(file.path, span):
            for chunk in _chunks(span, Facts()):
                table, good = tables.normalized(tables.without_version(chunk))
                named = [pc.equal(table.column(key), name).fill_null(False) for key in ("process", "origin", "peer")]
                rows = np.flatnonzero(good & np.any([np.asarray(column) for column in named], axis=0))
                if rows.size:
                    return f"{file.path}:{_lines_before(span) + chunk.lines[int(rows[0])]}"
    return file.path


class _Builder:
    """Collects chunks into one `RowBatch`.

    Chunks of one schema wait, and are checked together: one check for each of thousands of small files would be slow.
    """

    def __init__(self) -> None:
        self.facts: list[Facts] = []
        self.rows = 0
        self._tables: list[pa.Table] = []
        self._waiting: list[tuple[Chunk, Facts]] = []
        self._checked = 0
        self._sampled = 0

    def add(self, chunks: Iterable[Chunk], facts: Facts) -> None:
        """Add the chunks of one span. `facts` is complete only after `batch`."""
        self.facts.append(facts)
        for chunk in chunks:
            chunk.table = tables.without_version(chunk)
            if self._waiting and not chunk.table.schema.equals(self._waiting[0][0].table.schema):
                self._check()
            self._waiting.append((chunk, facts))
            facts.lines = chunk.end
            facts.notes |= chunk.notes
            self.rows += chunk.table.num_rows + len(chunk.rejects)
            if self.rows - self._checked >= _WAITING_ROWS:
                self._check()

    def batch(self) -> RowBatch:
        if self._waiting or not self._tables:
            self._check()
        piece = np.repeat(np.arange(len(self.facts)), [facts.rows for facts in self.facts])
        return RowBatch(pa.concat_tables(self._tables), piece, self.facts)

    def _check(self) -> None:
        """Check the waiting chunks. Keep their usable rows, and enter the others into the facts of their spans."""
        given = [chunk.table for chunk, _ in self._waiting] or [tables.PLAIN.empty_table()]
        table, good = tables.normalized(pa.concat_tables(given))
        usable = table if good.all() else table.filter(pa.array(good))
        at = 0
        kept = 0
        for chunk, facts in self._waiting:
            size = chunk.table.num_rows
            bad = np.flatnonzero(~good[at : at + size])
            if bad.size or chunk.rejects:
                self._set_aside(chunk, bad, table.column("process").take(bad + at).to_pylist(), facts)
            _count_rows(usable.slice(kept, size - bad.size), facts)
            at = at + size
            kept = kept + size - bad.size
        self._tables.append(usable)
        self._waiting = []
        self._checked = self.rows

    def _set_aside(self, chunk: Chunk, bad: NDArray[np.int64], processes: list[str | None], facts: Facts) -> None:
        """Enter a chunk's unusable rows into `facts`.

        `bad` are their indices, and `processes` the processes they name.
        """
        processes += [reject.process for reject in chunk.rejects]
        facts.bad += len(processes)
        facts.unnamed += processes.count(None)
        facts.incomplete.update(filter(None, processes))
        room = (MAX_QUARANTINED if self._sampled < _MOST_SAMPLED else 1) - len(facts.sample)
        if room > 0:
            rejects = [*chunk.rejects, *_explained(chunk, bad[:room].tolist())]
            for line, reason, row, _ in sorted(rejects, key=lambda reject: reject.line)[:room]:
                facts.sample.append((line, reason, row[:MAX_TEXT].encode(errors="replace").decode()))
                self._sampled += 1


def as_mapping(row: Any) -> Any:
    """Return a struct, a dataclass or a named tuple as a dictionary, and any other row as it is."""
    if type(row) is dict:
        return row
    if isinstance(row, msgspec.Struct):
        return msgspec.structs.asdict(row)
    if is_dataclass(row):
        return {field.name: getattr(row, field.name) for field in fields(row)}
    if isinstance(row, tuple) and (names := getattr(row, "_fields", None) or getattr(row, "__fields__", None)):
        return dict(zip(names, row, strict=True))  # a named tuple, or a `Row` of Spark
    return row


def _single(chunks: Iterable[Chunk]) -> RowBatch:
    builder = _Builder()
    builder.add(chunks, Facts())
    return builder.batch()


def _explained(chunk: Chunk, rows: list[int]) -> Iterator[Reject]:
    """Yield why each of some rows is unusable. The check of whole columns tells only that a row is."""
    texts = chunk.texts() if rows and chunk.texts is not None else None
    for row, record in zip(rows, tables.records_of(chunk.table, rows), strict=True):
        try:
            values.checked(record)
        except values.Unfit as error:
            yield Reject(int(chunk.lines[row]), str(error), repr(record) if texts is None else texts[row])
        else:
            raise AssertionError(f"the rules for columns and for rows disagree on {record}")


def _count_rows(usable: pa.Table, facts: Facts) -> None:
    """Add usable rows to the facts of their span: their number, their times, their peers, void deliveries and gaps."""
    facts.rows += usable.num_rows
    times = usable.column("time_ns")
    peers = usable.column("peer")
    if times.null_count < usable.num_rows:
        ends = [*pc.min_max(times).as_py().values(), *(facts.times or ())]
        facts.times = min(ends), max(ends)
    if peers.null_count < usable.num_rows:
        event = np.asarray(usable.column("event"))
        facts.peers.update(peers.filter(pa.array((event == SEND) | (event == RECEIVE))).unique().drop_null().tolist())
        facts.void += pc.sum(pc.equal(peers.filter(pa.array(event == DELIVER)), VOID)).as_py() or 0
        ends_gap = pa.array((event == JOIN) | (event == SUBSCRIBE))
        facts.gaps += pc.sum(pc.equal(peers.filter(ends_gap), GAP)).as_py() or 0


def _chunks(span: FileSpan, facts: Facts) -> Iterable[Chunk]:
    file = span.file
    if file.form == "parquet":
        return [parquet_rows.parquet_chunk(file, span.first, span.last)]
    return _PARSERS[file.form](text_of(span, facts), dict(file.partition))


def text_of(span: FileSpan, facts: Facts | None = None) -> Iterator[bytes]:
    """Return the text of a span as blocks of UTF-8. Once they are read, the given `facts` have its fingerprint."""
    file = span.file
    raw: Iterator[bytes]
    if not file.appendable:
        raw = text.blocks(file.path, file.compression)
    else:
        raw = text.blocks(file.path, "", span.first, span.last) if facts is None else _fingerprinted(span, facts)
    blocks = raw if span.first else text.as_utf8(raw)
    if file.headless:
        blocks = itertools.dropwhile(lambda block: b"\n" not in block, blocks)
        blocks = itertools.chain([b"\n" + next(blocks, b"").partition(b"\n")[2]], blocks)
    if file.completion:
        blocks = itertools.chain(blocks, [file.completion])
    return blocks


def _fingerprinted(span: FileSpan, facts: Facts) -> Iterator[bytes]:
    digest = sha256()
    for block in text.blocks(span.file.path, "", span.first, span.last):
        digest.update(block)
        yield block
    facts.fingerprint = digest.hexdigest()


@contextlib.contextmanager
def located(name: str, span: FileSpan | None = None, before: int | None = 0) -> Iterator[None]:
    """Turn `FileRefused` into an `InputUnusable` that names the file `name` and the line.

    The line of the error counts from the start of `span`, or else from `before`.
    """
    try:
        yield
    except values.FileRefused as error:
        if error.line is not None and before is not None:
            name = f"{name}:{error.line + (before if span is None else _lines_before(span))}"
        raise InputUnusable(f"{name}: {error.reason}") from None


def _lines_before(span: FileSpan) -> int:
    if span.file.form == "parquet":
        return sum(parquet_rows.group_sizes(span.file)[: span.first])
    return sum(block.count(b"\n") for block in text.blocks(span.file.path, "", 0, span.first))


def _entry_end(file: IO[bytes], at: int, last: int) -> int:
    """Return the offset behind the first whole line after `at` that the next line does not continue."""
    end = _line_end(file, at, last)
    while end < last:
        start = end
        end = _line_end(file, start, last)
        file.seek(start)
        if not text.SPLIT_LINE.match(file.read(min(end - start, _LOOK))):
            break
    return end


def _line_end(file: IO[bytes], at: int, last: int) -> int:
    """Return the offset behind the first line end from `at` on; `last` where none comes within `MAX_LINE`."""
    file.seek(at)
    for start in range(at, min(last, at + text.MAX_LINE), _LOOK):
        if (found := file.read(_LOOK).find(b"\n")) >= 0:
            return min(start + found + 1, last)
    return last


def _last_line_end(file: IO[bytes], first: int, last: int) -> int:
    """Return the offset behind the last line end before `last`, `first` where there is none."""
    for end in range(last, first, -_LOOK):
        start = max(first, end - _LOOK)
        file.seek(start)
        if (found := file.read(end - start).rfind(b"\n")) >= 0:
            return start + found + 1
    return first
