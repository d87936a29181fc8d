"""The write-ahead file (tail) of release 0.1.0: a single extent with a shorter header. `journal.tail` reads it.

Its records have the current format. No checksum covers the last one-word records of consumed events (takes).
"""

import struct
from typing import Final

MAGIC: Final = b"cctail 1"
HEADER: Final = struct.Struct("=8sQQQQ")
"""The file header: a magic word, the incarnation, the machine's boot id, their checksum, and the segment number."""
CHECKED_BYTES: Final = 24
"""The bytes of the header that its checksum covers."""
_TAKE_BYTES: Final = 8
_SECTOR: Final = 512
"""The size of a disk sector, which is written atomically."""
_DAY_NS: Final = 86_400 * 10**9


def without_stale_takes(entries: list[bytes | int], end: int) -> tuple[list[bytes | int], int]:
    """Drop trailing one-word records that a power failure left from an older segment; return the rest and its end.

    `entries` end at the offset `end`. Records are kept while each sector's timestamps continue the previous sector's.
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
