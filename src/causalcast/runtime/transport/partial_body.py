"""`PartialBody` collects the body of a data frame that comes in several reads. It has no input or output."""

from __future__ import annotations

from typing import Final

MOST_PARTS: Final = 1024
"""So many parts are joined into one, because tiny reads would take far more memory than their bytes."""


class PartialBody:
    """A body whose header has been checked. Its bytes are copied once, when it is complete."""

    __slots__ = ("_parts", "missing", "size")

    def __init__(self, data: bytes, start: int, size: int) -> None:
        """The body has `size` bytes, and begins with those of `data` from `start` on."""
        self.size = size
        self.missing = start + size - len(data)
        """How many bytes have yet to come."""
        self._parts: list[bytes | memoryview] = [memoryview(data)[start:]]

    def complete(self, data: bytes) -> bytes | None:
        """Return the body if it ends within `data`, where it then takes `missing` bytes. Otherwise keep `data`."""
        parts = self._parts
        if len(data) >= self.missing:
            return b"".join((*parts, memoryview(data)[: self.missing]))
        self.missing -= len(data)
        parts.append(data)
        if len(parts) >= MOST_PARTS:
            parts[:] = [b"".join(parts)]
        return None
