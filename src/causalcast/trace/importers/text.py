"""A log as plain UTF-8 with line feeds, whatever its compression, encoding and line ends."""

import bz2
import contextlib
import gzip
import lzma
import tempfile
import zlib
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import IO, Any, Final

from causalcast.support.decoding import NOT_UTF8, UndecodableError, as_utf8, is_plain
from causalcast.support.extras import require
from causalcast.trace.compression import compression_of, open_zstd, with_zstd_error
from causalcast.trace.importers.items import ImportUnusable

_BLOCK: Final = 2**20
_OPENERS: Final[dict[str, Callable[[IO[bytes]], Any]]] = {
    "gzip": gzip.open,
    "bz2": bz2.open,
    "xz": lzma.open,
    "zstd": open_zstd,
}


@contextlib.contextmanager
def open_log(path: Path, most: int | None = None, *, keep_returns: bool = False) -> Iterator[IO[bytes]]:
    """Open a log as a file that can be mapped and read twice: itself if it is plain, else a temporary copy.

    Raises:
        ImportUnusable: its text has more than `most` bytes, or its compression or encoding is damaged.
        OSError: it cannot be opened, or there is no room for the copy.
    """

    def check(size: int) -> None:
        if most is not None and size > most:
            raise ImportUnusable(path, f"more than {most:,} bytes; a file of this size has to be split")

    with path.open("rb") as file:
        head = file.peek(8)
        if not compression_of(head) and is_plain(head) and file.seekable():
            check(path.stat().st_size)
            returns = not keep_returns and any(b"\r" in block for block in iter(partial(file.read, _BLOCK), b""))
            file.seek(0)
            if not returns:
                yield file
                return
        with tempfile.TemporaryFile(prefix="causalcast-log-") as copy:
            blocks = _utf8(path, file, compression_of(head))
            for block in blocks if keep_returns else _line_feeds(blocks):
                copy.write(block)
                check(copy.tell())
            copy.flush()
            copy.seek(0)
            yield copy


def _utf8(path: Path, file: IO[bytes], compression: str) -> Iterator[bytes]:
    """Yield the blocks of a file, decompressed and in UTF-8. Bytes that are invalid UTF-8 pass unchanged."""
    if compression in _OPENERS:
        file = _OPENERS[compression](file)
    elif compression:
        require(f"a {compression} file", "audit", "pyarrow")
        import pyarrow as pa  # noqa: PLC0415 - an optional dependency

        file = pa.CompressedInputStream(file, compression)
    try:
        yield from as_utf8(iter(partial(file.read, _BLOCK), b""), path)
    except UndecodableError as error:
        raise ImportUnusable(path, NOT_UTF8, error.line) from None
    except with_zstd_error(OSError, EOFError, zlib.error, lzma.LZMAError) as error:
        raise ImportUnusable(path, f"cannot be read: {error}") from error


def _line_feeds(blocks: Iterator[bytes]) -> Iterator[bytes]:
    """Turn line ends into line feeds. A lone carriage return ends a line only in a file without line feeds."""
    pending = b""
    feeds = False
    for block in blocks:
        feeds = feeds or b"\n" in block
        data = pending + block.removesuffix(b"\r")
        pending = b"\r" if block.endswith(b"\r") else b""
        yield data.replace(b"\r\n" if feeds else b"\r", b"\n")
    yield b"\n" if pending else b""
