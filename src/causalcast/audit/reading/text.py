"""The bytes of a file as blocks of UTF-8, whatever its compression, encoding and line ends."""

import itertools
import lzma
import re
from collections.abc import Generator, Iterable, Iterator
from typing import IO, Final

import numpy as np
import pyarrow as pa

from causalcast.audit.reading.archives import decompressed
from causalcast.audit.reading.storage import named_errors, open_file
from causalcast.audit.reading.values import FileRefused
from causalcast.support import decoding
from causalcast.trace.compression import with_zstd_error

BLOCK: Final = 2**20
"""Bytes that are parsed at once. One irregular line sends its block, and no more, to the slow parser."""
MAX_LINE: Final = 16 * 2**20
"""The most bytes of a line. A file with a longer line is refused."""
SPLIT_LINE: Final = re.compile(rb'\S+ std(?:out|err) P[ :]|\{"log": ?".{16000,}(?<!\\n)", ?"stream"')
"""Matches a line that a container runtime continues on the next. Readers keep the two together."""


def blocks(path: str, compression: str = "", first: int = 0, last: int = -1, size: int = BLOCK) -> Generator[bytes]:
    """Yield bytes `first` to `last - 1` of a file, or all of it, decompressed, where `last` is -1.

    Raises:
        InputUnusable: the file cannot be read, or its compression is damaged.
    """
    with named_errors(path), open_file(path) as file:
        file.seek(first)
        if compression.startswith("hadoop-"):
            yield from _hadoop_blocks(file, "snappy" if compression == "hadoop-snappy" else "lz4_raw")
            return
        stream = decompressed(file, compression)
        try:
            while first != last and (block := stream.read(size if last < 0 else min(size, last - first))):
                first += len(block)
                yield block
        except with_zstd_error(lzma.LZMAError) as error:
            raise OSError(str(error)) from error


def _hadoop_blocks(file: IO[bytes], codec: str) -> Iterator[bytes]:
    """Yield the blocks of Hadoop's `BlockCompressorStream`: two sizes, unpacked and packed, before each."""
    while header := file.read(4):
        if not (size := int.from_bytes(header)) and len(header) == 4:
            continue
        packed = int.from_bytes(file.read(4))
        if max(size, packed) > MAX_LINE:
            raise OSError(f"a block of {max(size, packed):,} bytes: this is not Hadoop's {codec}")
        yield pa.decompress(file.read(packed), size, codec, asbytes=True)


def as_utf8(raw: Iterable[bytes]) -> Iterator[bytes]:
    """Yield a file's blocks in UTF-8, without a byte order mark and without leading zero bytes.

    A log that is truncated under a writer that does not append begins with as many zeros as it had bytes.
    """
    rest = itertools.dropwhile(lambda block: not block.lstrip(b"\0"), raw)
    try:
        yield from decoding.as_utf8(itertools.chain([next(rest, b"").lstrip(b"\0")], rest), "")
    except decoding.UndecodableError as error:
        raise FileRefused(error.line, decoding.NOT_UTF8) from None


def whole_lines(text: Iterable[bytes]) -> Iterator[tuple[int, int, bytes]]:
    """Regroup text into blocks of whole lines, with every line end turned into a line feed.

    Yields the number of lines before the block, the number up to its end, and the block. A last line without a line end
    is yielded too, but not counted.

    Raises:
        FileRefused: a line is longer than `MAX_LINE`.
    """
    before = 0
    pending = b""
    for block in text:
        data = pending + block
        end = data.rfind(b"\n") + 1 or data.rfind(b"\r", 0, -1) + 1
        pending = data[end:]
        data = _line_feeds(data[:end])
        if data:
            after = before + int(np.count_nonzero(np.frombuffer(data, np.uint8) == ord("\n")))  # quicker than `count`
            yield before, after, data
            before = after
        if len(pending) > MAX_LINE:
            raise FileRefused(before + 1, f"a line of more than {MAX_LINE // 2**20} MiB: a trace has one event a line")
    if pending:
        data = _line_feeds(pending)
        yield before, before + data.count(b"\n"), data


def lines_of(text: Iterable[bytes]) -> Iterator[str]:
    """Yield the lines of a text, with their ends. Raises as `whole_lines` does."""
    return (decoding.escaped(line) for _, _, data in whole_lines(text) for line in data.splitlines(keepends=True))


def _line_feeds(data: bytes) -> bytes:
    return data.replace(b"\r\n", b"\n").replace(b"\r", b"\n") if b"\r" in data else data
