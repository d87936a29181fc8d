"""`PartialBody` collects the body of a data frame that comes in several reads. It has no input or output."""

from typing import Final

MOST_PARTS: Final = 1024
"""The most chunks of a frame to keep before joining them, since tiny reads would take far more memory than data."""


class PartialBody:
    """The partly received body of a frame whose header is checked. Its bytes are copied once, when it is complete."""

    __slots__ = ("_parts", "missing", "size")

    def __init__(self, data: bytes, start: int, size: int) -> None:
        """The body has `size` bytes in total, and its first bytes are `data[start:]`."""
        self.size = size
        self.missing = start + size - len(data)
        """How many bytes of the frame's body have not been received yet."""
        self._parts: list[bytes | memoryview] = [memoryview(data)[start:]]

    def complete(self, data: bytes) -> bytes | None:
        """Return the whole body if the first `missing` bytes of `data` complete it. Otherwise buffer `data`."""
        parts = self._parts
        if len(data) >= self.missing:
            return b"".join((*parts, memoryview(data)[: self.missing]))
        self.missing -= len(data)
        parts.append(data)
        if len(parts) >= MOST_PARTS:
            parts[:] = [b"".join(parts)]
        return None
