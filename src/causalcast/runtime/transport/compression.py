"""This module compresses the bytes of one connection with DEFLATE (RFC 1951). It has no input or output.

The bytes travel in records: a word of 32 bits and a body. The word has the top bit, the next bit if the body is
deflated, and the length of the body. The deflated bodies of one direction are one stream, so each record profits from
the earlier ones. A word without the top bit begins a plain frame, after which no record follows: the peer has closed
the connection before it learnt what was agreed.

DEFLATE was chosen since every Python has it. The round trip decides whether a connection is compressed, since nearby
members run out of CPU before they run out of bandwidth.
"""

import struct
import zlib
from functools import cached_property
from typing import Final, Literal, TypeAlias

from causalcast.runtime.limits import DEFLATED_LEAST_BYTES, INCOMPRESSIBLE_BYTES, RECORD_BYTES
from causalcast.runtime.transport.frames import LinkError

Compression: TypeAlias = Literal["auto", "always", "never"]

_WORD: Final = struct.Struct("!I")
_RECORD = 1 << 31
_DEFLATED = 1 << 30
_FASTEST: Final = 1


class Deflater:
    """The compressor of one connection. It skips short writes, and pauses after incompressible data."""

    def __init__(self) -> None:
        self._rest = 0
        self._before = 0
        self._after = 0
        """The bytes that went into and came out of the compressor since the ratio was last evaluated."""

    @cached_property
    def _stream(self) -> zlib._Compress:
        return zlib.compressobj(_FASTEST, wbits=-zlib.MAX_WBITS)

    def pack(self, data: bytes | memoryview) -> bytes:
        """Return `data` as length-prefixed records, which are compressed where that pays."""
        parts: list[bytes | memoryview] = []
        for start in range(0, len(data), RECORD_BYTES):
            body = data[start : start + RECORD_BYTES]
            if len(body) < DEFLATED_LEAST_BYTES or self._rest > 0:
                self._rest -= len(body)
                parts += _WORD.pack(_RECORD | len(body)), body
            else:
                deflated = self._stream.compress(body) + self._stream.flush(zlib.Z_SYNC_FLUSH)
                self._judge(len(body), len(deflated))
                parts += _WORD.pack(_RECORD | _DEFLATED | len(deflated)), deflated
        return b"".join(parts)

    def _judge(self, before: int, after: int) -> None:
        self._before += before
        self._after += after
        if self._before >= RECORD_BYTES // 2:
            self._rest = INCOMPRESSIBLE_BYTES if self._after > 0.9 * self._before else 0
            self._before = 0
            self._after = 0


class Inflater:
    """The decompressor of one connection. No record yields more than `RECORD_BYTES`.

    A record is unpacked as its bytes arrive. On a slow network a record takes longer than a link may be silent, and a
    link that saw no progress meanwhile would be closed, and begin its frame again.
    """

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._plain = False
        self._is_deflated = False
        self._lacking = 0
        """How many bytes of the compressed record that is being received are still to come."""
        self._room = 0
        """How many more bytes the compressed record that is being received may decompress to."""

    @cached_property
    def _stream(self) -> zlib._Decompress:
        return zlib.decompressobj(-zlib.MAX_WBITS)

    def unpack(self, data: bytes) -> bytes:
        """Return the decompressed content of the records that have arrived so far. Raises `LinkError`."""
        buffer = self._buffer
        parts = list[bytes | bytearray]()
        buffer += data
        while buffer and (self._lacking or self._begin_record()):
            body = buffer[: self._lacking]
            del buffer[: self._lacking]
            self._lacking -= len(body)
            parts.append(self._inflate(body) if self._is_deflated else body)
        if self._plain:
            parts.append(buffer)
            self._buffer = bytearray()
        return b"".join(parts)

    def _begin_record(self) -> bool:
        """Consume the header of the next compressed record from the buffer, and return whether there is one."""
        if self._plain or len(self._buffer) < _WORD.size:
            return False
        (word,) = _WORD.unpack_from(self._buffer)
        if not word & _RECORD:
            self._plain = True
            return False
        size = _WORD.size + word % _DEFLATED
        if size > 2 * RECORD_BYTES:
            raise LinkError(f"a record of {size:,} bytes exceeds the limit of {2 * RECORD_BYTES:,}")
        del self._buffer[: _WORD.size]
        self._is_deflated = bool(word & _DEFLATED)
        self._lacking = word % _DEFLATED
        self._room = RECORD_BYTES
        return True

    def _inflate(self, body: bytearray) -> bytes:
        try:
            data = self._stream.decompress(body, self._room + 1)
        except zlib.error as error:
            raise LinkError(f"a record cannot be inflated: {error}") from None
        self._room -= len(data)
        if self._room < 0 or self._stream.eof:
            raise LinkError(f"a record ends its stream, or inflates to more than {RECORD_BYTES:,} bytes")
        return data
