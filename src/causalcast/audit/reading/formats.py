"""Tells the format of a file. A file's name decides whether it is read, and its first bytes decide how."""

import contextlib
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias
from urllib.parse import unquote

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq

from causalcast.audit.errors import InputUnusable
from causalcast.audit.reading.csv_rows import MOST_TITLE_LINES, find_header, is_event
from causalcast.audit.reading.json_rows import is_document, parsed
from causalcast.audit.reading.storage import Look, named_errors, open_file
from causalcast.audit.reading.text import as_utf8, blocks
from causalcast.audit.reading.values import REQUIRED, FileRefused, Unfit, field_named
from causalcast.support.decoding import is_plain, is_utf8
from causalcast.trace.compression import compression_of

Form: TypeAlias = Literal["lines", "document", "csv", "parquet", "archive", "responses"]

ENDINGS: Final = "jsonl|ndjson|json|csv|tsv|parquet|pq"
_PACKED: Final = r"(?:\.(?:gz|gzip|zst|zstd|bz2|xz|lz4|snappy|deflate))?"
LOG_ENDINGS: Final = f"{ENDINGS}|log|logfmt|out|txt"
_NAME: Final = rf"(?P<log>.*\.(?P<ending>%s)){_PACKED}(?P<rotation>[._-]\d[\d._:TZ+-]*?)?{_PACKED}"
LOG_NAME: Final = re.compile(_NAME % LOG_ENDINGS, re.I | re.DOTALL)
"""Names of the files that are read through a mapping, and that may be rotated."""
TRACE_NAME: Final = re.compile(_NAME % ENDINGS, re.I | re.DOTALL)
"""Names of trace files: `paris.jsonl`, `paris.jsonl.1`, `paris.jsonl-20240131.gz`."""
HEAD: Final = 16 * 2**10
"""Bytes by which a format is told."""
_PACKING: Final = 10
"""The factor by which a compressed file is taken to be smaller than its text."""
_ARCHIVES: Final = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
_NO_PARTITION: Final = "__HIVE_DEFAULT_PARTITION__"


class File(msgspec.Struct, frozen=True):
    """A trace file as it was when it was listed, and how to read it."""

    path: str
    look: Look
    form: Form = "lines"
    compression: str = ""
    utf8: bool = True
    partition: tuple[tuple[str, str], ...] = ()
    """The fields whose values the names of the file's folders give, such as `process=paris/`."""
    headless: bool = False
    """Whether the first line is only the `completion` of the file that was rotated before this one."""
    completion: bytes = b""
    """The rest of the last line, which a rotation moved to the start of the next file."""
    is_indivisible: bool = False
    """Whether the meaning of a line depends on its neighbours, so that one task must read all lines."""
    earlier: File | None = None
    later: File | None = None
    """The files before and after an indivisible one in a rotated log. They have the neighbours of its outer lines."""

    @property
    def size(self) -> int:
        """The bytes of the file in its storage."""
        return self.look[0]

    @property
    def text_size(self) -> int:
        """The estimated bytes of the file's rows as text."""
        return self.size * (_PACKING if self.compression or self.form == "parquet" else 1)

    @property
    def appendable(self) -> bool:
        """Whether the file is plain lines in UTF-8, so that reading can begin at any line."""
        is_plain = self.form == "lines" and self.utf8 and not (self.compression or self.headless or self.completion)
        return is_plain and not self.is_indivisible


@dataclass(frozen=True, slots=True)
class Sniffed:
    """A file, and what its first bytes say of its content."""

    file: File
    empty: bool
    """Whether the file has no row."""
    events: bool
    """Whether the file seems to contain events."""
    foreign: bool
    """Whether the file is a well-formed table or document about something else."""
    resembles: bool
    """Whether the file has the words of a trace in any syntax, such as logfmt or JSON quoted by Docker."""


def sniff(path: str, look: Look, partition: Iterable[tuple[str, str]] | None = None) -> Sniffed:
    """Tell a file's format. `partition` has values for columns that it lacks; by default its folders give them.

    Raises:
        InputUnusable: the file cannot be read.
    """
    if path != path.encode(errors="replace").decode():
        raise InputUnusable(f"{path!a}: the name is not UTF-8, so no result could hold it: rename the file")
    with named_errors(path), open_file(path) as opened:
        raw = opened.read(HEAD)
    compression = compression_of(raw) or _hadoop_codec(path, raw)
    utf8 = is_utf8(raw)
    head = head_of(path, compression) if compression or not is_plain(raw) else raw
    if compression:
        with contextlib.closing(blocks(path, compression, size=HEAD)) as unpacked:
            utf8 = is_utf8(next(unpacked, b""))
    name = TRACE_NAME.fullmatch(path)
    ending = name["ending"].lower() if name else ""
    whole = len(head) < HEAD
    empty = whole and bool(re.fullmatch(rb"(\[\s*\])?", head.strip()))
    events = False
    foreign = False
    form: Form = "document" if is_document(head) else "lines"
    if head.startswith(_ARCHIVES) or head[257:262] == b"ustar":
        form = "archive"
    elif head.startswith(b"PAR1") or ending in ("parquet", "pq"):
        form = "parquet"
        events = True
        with contextlib.suppress(OSError, ValueError, pa.ArrowException):
            empty = whole and pq.read_metadata(pa.BufferReader(head)).num_rows == 0
    else:
        lowered = head.lower()
        keys = sum(b'"%s"' % field.encode() in lowered for field in REQUIRED)
        events = keys == len(REQUIRED)
        foreign = ending == "json" and not keys and b"deliver" not in lowered and not isinstance(parsed(head), Unfit)
        if not empty and not re.match(rb"\s*(\[\s*)?\{", head):
            lines = [line.decode(errors="replace") for line in head.splitlines()]
            header = find_header(lines)
            if header is not None or ending in ("csv", "tsv"):
                form = "csv"
                rows = any(map(is_event, lines[:MOST_TITLE_LINES]))
                events = header is not None
                foreign = header is None and not rows
                empty = whole and not rows and header is not None and not "".join(lines[header.line :]).strip(" ,;\t|")
    given = ((field_named(title), value) for title, value in (partition_in(path) if partition is None else partition))
    file = File(path, look, form, compression, utf8, tuple((field, value) for field, value in given if field))
    return Sniffed(file, empty, events, foreign, events or _resembles(head))


def _resembles(head: bytes) -> bool:
    """Return whether one line names all required fields, and any line a broadcast or a delivery."""
    lines = [set(re.findall(r"\w+", line)) for line in head.decode(errors="replace").lower().splitlines()]
    named = any(words.issuperset(REQUIRED) for words in lines)
    return named and any(words & {"broadcast", "deliver"} for words in lines)


def head_of(path: str, compression: str) -> bytes:
    """Return at least the first `HEAD` bytes of a file's text, in UTF-8.

    Raises:
        InputUnusable: the file cannot be read.
    """
    head = b""
    try:
        with contextlib.closing(blocks(path, compression, size=HEAD)) as raw:
            for block in as_utf8(raw):
                head += block
                if len(head) >= HEAD:
                    break
    except FileRefused as error:
        raise InputUnusable(f"{path}:{error.line}: {error.reason}") from None
    return head


def _hadoop_codec(path: str, raw: bytes) -> str:
    """Return the compression of text that Spark or Hadoop wrote with a codec that has no magic number."""
    ending = path.rpartition(".")[2]
    if ending in ("snappy", "lz4") and raw.startswith(b"\0"):
        return f"hadoop-{ending}"
    return "gzip" if ending == "deflate" and raw.startswith(b"x") else ""  # Arrow's gzip reads zlib too


def partition_in(path: str) -> Iterator[tuple[str, str]]:
    """Yield the columns and values that the folders of a path name: `process=paris/`."""
    for folder in path.split("/")[:-1]:
        name, _, value = folder.partition("=")
        if value not in ("", _NO_PARTITION):
            yield name, unquote(value)
