"""This module compresses the bytes of one connection with DEFLATE (RFC 1951). It has no input or output.

The bytes travel in records: a word of 32 bits and a body. The word has the top bit, the next bit if the body is
deflated, and the length of the body. The deflated bodies of one direction are one stream, so each record profits from
the earlier ones. A word without the top bit begins a plain frame, after which no record follows: the peer has closed
the connection before it learnt what was agreed.

DEFLATE was chosen since every Python has it. The round trip decides whether a connection is compressed, since nearby
members run out of CPU before they run out of bandwidth.
"""

from __future__ import annotations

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
    """The sending side. It leaves short writes as they are, and rests after bytes that have not shrunk."""

    def __init__(self) -> None:
        self._rest = 0
        self._before = 0
        self._after = 0
        """The sizes of what was deflated since the last verdict."""

    @cached_property
    def _stream(self) -> zlib._Compress:
        return zlib.compressobj(_FASTEST, wbits=-zlib.MAX_WBITS)

    def pack(self, data: bytes | memoryview) -> bytes:
        """Return the records for `data`."""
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
    """The receiving side. It buffers at most one record, and none yields more than `RECORD_BYTES`."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._plain = False

    @cached_property
    def _stream(self) -> zlib._Decompress:
        return zlib.decompressobj(-zlib.MAX_WBITS)

    def unpack(self, data: bytes) -> bytes:
        """Return the content of the records that are complete now. Raises `LinkError`."""
        buffer = self._buffer
        parts = list[bytes | bytearray]()
        buffer += data
        while not self._plain and len(buffer) >= _WORD.size:
            (word,) = _WORD.unpack_from(buffer)
            end = _WORD.size + word % _DEFLATED
            if not word & _RECORD:
                self._plain = True
            elif end > 2 * RECORD_BYTES:
                raise LinkError(f"a record of {end:,} bytes exceeds the limit of {2 * RECORD_BYTES:,}")
            elif len(buffer) < end:
                break
            else:
                body = buffer[_WORD.size : end]
                parts.append(self._inflate(body) if word & _DEFLATED else body)
                del buffer[:end]
        if self._plain:
            parts.append(buffer)
            self._buffer = bytearray()
        return b"".join(parts)

    def _inflate(self, body: bytearray) -> bytes:
        try:
            data = self._stream.decompress(body, RECORD_BYTES + 1)
        except zlib.error as error:
            raise LinkError(f"a record cannot be inflated: {error}") from None
        if len(data) > RECORD_BYTES or self._stream.eof:
            raise LinkError(f"a record ends its stream, or inflates to more than {RECORD_BYTES:,} bytes")
        return data
