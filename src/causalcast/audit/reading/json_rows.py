"""Reads JSON lines and JSON documents as rows.

A regular block of lines goes to Arrow's parser. Any other block goes to Python's, which is slower and names the line of
each fault.
"""

import codecs
import contextlib
import itertools
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.json as pj
from numpy.typing import NDArray

from causalcast.audit.reading.tables import Chunk, from_records, with_partition
from causalcast.audit.reading.text import MAX_LINE, whole_lines
from causalcast.audit.reading.values import NUMBERS, WORDS, FileRefused, Unfit
from causalcast.support.decoding import escaped, without_mark
from causalcast.trace.schema import SCHEMA_FIELD

_TYPES: Final = {**dict.fromkeys(WORDS, pa.string()), **dict.fromkeys((*NUMBERS, SCHEMA_FIELD), pa.int64())}
_USUAL: Final = pj.ParseOptions(explicit_schema=pa.schema(_TYPES), unexpected_field_behavior="ignore")
_FIRST_VALUE: Final = {name: re.compile(rb'"%s"\s*:\s*(?:(")|-?\d+([.eE])?|(NaN))' % name.encode()) for name in _TYPES}
_DOCUMENT: Final = re.compile(rb"\[\s*\{|\{[ \t]*[\r\n]")
_BETWEEN: Final = re.compile(r"[\s,]*")
_RECORDS: Final = 20_000
"""Rows of a document in one chunk."""


class _Tagged(msgspec.Struct, gc=False):
    """The only field of a row that msgspec decodes. Arrow parses the others."""

    context: Any = None


_TAGGED: Final = msgspec.json.Decoder(_Tagged)


def is_document(head: bytes) -> bool:
    """Return whether JSON that begins with `head` has values that span lines, or an array longer than `head`."""
    head = head.lstrip()
    return _DOCUMENT.match(head) is not None and isinstance(parsed(head.splitlines()[0]), Unfit)


def parsed(line: bytes | str) -> Any:
    """Return the value on a line, or an `Unfit` that says why there is none."""
    with contextlib.suppress(msgspec.MsgspecError, ValueError, RecursionError):
        return msgspec.json.decode(line)
    try:  # Python's parser takes NaN, which Python writes, and says where a line goes wrong
        return json.loads(without_mark(line if isinstance(line, str) else escaped(line)))
    except json.JSONDecodeError as error:
        return Unfit(f"not JSON at column {error.colno} ({_complaint(error)}), expected one object a line")
    except ValueError, RecursionError:
        return Unfit("JSON that is nested too deeply or has an endless number, expected one object a line")


def line_chunks(text: Iterable[bytes], partition: Mapping[str, str]) -> Iterator[Chunk]:
    """Yield the rows of JSON lines. A line is one row or an array of rows.

    Raises:
        FileRefused: a line is endless, or says another schema version.
    """
    parser = _Parser()
    for before, after, data in whole_lines(text):
        lines = _object_lines(data)
        table = None if lines is None else parser.parse(data, lines.size)
        if table is not None:
            table = with_partition(table, partition)
        if lines is None or table is None or table.column("event").null_count:
            yield from_records(_line_records(data, before), after, partition)
            continue

        def texts(data: bytes = data) -> list[str]:
            return [line for line in data.decode().split("\n") if line]

        yield Chunk(table, lines + before + 1, after, texts=texts)


def document_chunks(text: Iterable[bytes], partition: Mapping[str, str]) -> Iterator[Chunk]:
    """Yield the rows of arrays or objects that span lines, without loading the whole document.

    Raises:
        FileRefused: the text is not JSON. Unlike lines, a document cannot be read on behind a fault.
    """
    records = document_records(codecs.iterdecode(text, "utf-8", "surrogateescape"))
    while some := list(itertools.islice(records, _RECORDS)):
        yield from_records(some, some[-1][0], partition)


class _Parser:
    """Arrow's JSON parser. It remembers the column types of the last block, and tries those first."""

    def __init__(self) -> None:
        self._options = _USUAL

    def parse(self, data: bytes, rows: int) -> pa.Table | None:
        """Return the rows of a block, `None` unless each line is one object and each field has one type."""
        try:
            if not data.isascii():
                data.decode()
            try:
                table = self._read(data)
            except pa.ArrowInvalid:
                self._options = pj.ParseOptions(explicit_schema=_types_in(data), unexpected_field_behavior="ignore")
                table = self._read(data)
            return table.append_column("context", _contexts(data, rows)) if table.num_rows == rows else None
        except pa.ArrowException, msgspec.MsgspecError, UnicodeError, RecursionError:
            return None

    def _read(self, data: bytes) -> pa.Table:
        options = pj.ReadOptions(use_threads=False, block_size=len(data) + 1)
        return pj.read_json(pa.BufferReader(data), read_options=options, parse_options=self._options)


def _types_in(data: bytes) -> pa.Schema:
    types = dict(_TYPES)
    for name, pattern in _FIRST_VALUE.items():
        if found := pattern.search(data):
            types[name] = pa.string() if found[1] else pa.float64() if found[2] or found[3] else pa.int64()
    return pa.schema(types)


def _object_lines(data: bytes) -> NDArray[np.int64] | None:
    """Return the indices of the lines that are not empty, `None` unless all begin and end as an object does."""
    text = np.frombuffer(data, dtype=np.uint8)
    ends = np.flatnonzero(text == ord("\n"))
    if text[-1] != ord("\n"):
        ends = np.append(ends, text.size)
    starts = np.append(0, ends[:-1] + 1)
    full = np.flatnonzero(ends > starts)
    regular = full.size and (text[starts[full]] == ord("{")).all() and (text[ends[full] - 1] == ord("}")).all()
    return full if regular else None


def _contexts(data: bytes, rows: int) -> pa.Array:
    """Return the tags as text: Arrow has no lists of unlike values."""
    if b'"context"' not in data and b"\\u" not in data:
        return pa.nulls(rows, pa.string())
    tags = (row.context for row in _TAGGED.decode_lines(data))
    return pa.array([tag if tag is None or type(tag) is str else msgspec.json.encode(tag) for tag in tags], pa.string())


def _line_records(data: bytes, before: int) -> Iterator[tuple[int, Any, str]]:
    for number, line in enumerate(data.split(b"\n"), start=before + 1):
        if without_mark(text := line.decode(errors="replace")).strip():
            value = parsed(line)
            for record in value if isinstance(value, list) else [value]:
                yield number, record, text


def document_records(text: Iterator[str]) -> Iterator[tuple[int, Any, str]]:
    """Yield line, value and text of each value of a document, or item of its arrays; raise as `document_chunks`."""
    decode = json.JSONDecoder().raw_decode
    buffer = ""
    at = 0
    line = 1
    in_array = False
    while True:
        between = _BETWEEN.match(buffer, at)
        assert between is not None
        line = line + between[0].count("\n")
        at = between.end()
        if buffer.startswith("]" if in_array else "[", at):
            in_array = not in_array
            at = at + 1
            continue
        try:
            value, end = decode(buffer, at)
        except json.JSONDecodeError as error:
            if len(buffer) - at <= MAX_LINE and (more := next(text, "")):
                buffer = buffer[at:] + more
                at = 0
                continue
            if at < len(buffer):
                raise FileRefused(line + buffer.count("\n", at, error.pos), f"not JSON: {_complaint(error)}") from None
            if in_array:
                raise FileRefused(line, "the array is not closed: the file is cut short") from None
            return
        except ValueError, RecursionError:
            raise FileRefused(line, "JSON that is nested too deeply or has an endless number") from None
        yield line, value, buffer[at:end]
        line = line + buffer.count("\n", at, end)
        at = end


def _complaint(error: json.JSONDecodeError) -> str:
    return error.msg.lower().removesuffix(" at").removesuffix(" starting")
