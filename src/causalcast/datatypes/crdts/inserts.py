"""The unsettled inserts of a sequence, which order concurrent ones."""

from bisect import bisect_right
from typing import TypeAlias

import msgspec

from causalcast.datatypes.core.base import encode
from causalcast.datatypes.core.timeline import Context, Timestamp, epoch_of

Insert: TypeAlias = tuple[int, Timestamp, bool, str, int]
"""An insert's first number, its timestamp, whether it is a right child, and its parent's identifier."""

_encode_into = msgspec.msgpack.Encoder().encode_into
_decode = msgspec.msgpack.Decoder(list[tuple]).decode  # type: ignore[type-arg]


class _EncodedInserts:
    """`count` encoded inserts of one epoch."""

    __slots__ = ("count", "data", "epoch")

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch
        self.count = 0
        self.data = bytearray()


_NO_CHUNK = _EncodedInserts(-1)


class Inserts:
    """One author's inserts in the order of their numbers.

    Only concurrent operations read them. Until then they stay encoded: they take a fraction of the memory,
    a checkpoint only copies them, and the garbage collector does not see them.
    """

    __slots__ = ("_chunks", "_decoded", "_last")

    def __init__(self, decoded: list[Insert]) -> None:
        self._decoded = decoded
        self._chunks: list[_EncodedInserts] = []
        self._last = _NO_CHUNK

    def add(self, insert: Insert, context: Context) -> None:
        """Append an insert of the batch `context`."""
        chunk = self._last
        if chunk.epoch != context.epoch:
            if context.missed:  # it is likely to be read
                self.read().append(insert)
                return
            self._chunks.append(chunk := _EncodedInserts(context.epoch))
            self._last = chunk
        _encode_into(insert, chunk.data, -1)
        chunk.count += 1

    def remove_last(self, insert: Insert) -> bool:
        """Undo the latest `add`, and return whether no insert is left."""
        if not self._chunks:
            self._decoded.pop()
        elif (chunk := self._chunks[-1]).count > 1:
            del chunk.data[-len(encode(insert)) :]
            chunk.count -= 1
        else:
            self._chunks.pop()
            self._last = _NO_CHUNK
        return not (self._decoded or self._chunks)

    def read(self) -> list[Insert]:
        """Return all inserts. Each is decoded once."""
        while self._chunks:
            chunk = self._chunks.pop(0)
            self._last = _NO_CHUNK
            self._decoded += _decode(_array_header(chunk.count) + chunk.data)
        return self._decoded

    def settle(self, horizon: int) -> bool:
        """Drop the inserts up to the epoch `horizon`, and return whether none is left."""
        del self._decoded[: bisect_right(self._decoded, horizon, key=lambda insert: epoch_of(insert[1]))]
        self._chunks = [chunk for chunk in self._chunks if chunk.epoch > horizon]
        self._last = self._chunks[-1] if self._chunks else _NO_CHUNK
        return not (self._decoded or self._chunks)

    def dump(self) -> list[Insert] | msgspec.Raw:
        """Return a value that is encoded as the list of all inserts."""
        if self._decoded:
            return self.read()
        header = _array_header(sum(chunk.count for chunk in self._chunks))
        return msgspec.Raw(b"".join([header, *(chunk.data for chunk in self._chunks)]))


def _array_header(length: int) -> bytes:
    """MessagePack's `fixarray` or `array 32`."""
    return bytes([0x90 | length]) if length < 16 else b"\xdd" + length.to_bytes(4)
