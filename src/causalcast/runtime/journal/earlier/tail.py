"""The tail file of 0.1.0: a single extent with a shorter header. `journal.tail` calls this module to read one.

Its records have today's form. No checksum covers the last takes.
"""

from __future__ import annotations

import struct
from typing import Final

MAGIC: Final = b"cctail 1"
HEADER: Final = struct.Struct("=8sQQQQ")
"""The magic word, the member's incarnation, the start of the machine, their checksum, and the volume's word."""
CHECKED_BYTES: Final = 24
"""The bytes of the header that its checksum covers."""
_TAKE_BYTES: Final = 8
_SECTOR: Final = 512
"""Bytes that a disk writes as a whole."""
_DAY_NS: Final = 86_400 * 10**9


def without_stale_takes(entries: list[bytes | int], end: int) -> tuple[list[bytes | int], int]:
    """Drop the last takes that a loss of power may have left from an older volume, and return the rest with its end.

    `entries` end at the offset `end`. The takes count as long as each sector goes on in time where the last one ended.
    """
    first = max((index + 1 for index, entry in enumerate(entries) if isinstance(entry, bytes)), default=0)
    latest = 0
    for index, entry in enumerate(entries):
        if isinstance(entry, int):
            position = end - (len(entries) - index) * _TAKE_BYTES
            if index >= first and not (position + HEADER.size) % _SECTOR and not 0 <= entry - latest < _DAY_NS:
                return entries[:index], position
            latest = entry
    return entries, end
