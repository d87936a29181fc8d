"""A *sync mark* says how far a journal was on the disk, so that the next start can tell damage from a torn write.

Both SQLite's log and the tail end at their first invalid record, as they must after a power failure. A journal that
ends before its mark has instead lost inputs whose results other members may have seen, and is refused.

The mark is written after each sync, into the file of the lock. It needs no sync of its own, since an older or missing
mark only proves less. It holds only for the tail whose inode it names: the files of a running member cannot be copied
at one instant, so the mark of a copy may be ahead of its tail.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from zlib_ng.zlib_ng import crc32

_FIELDS: Final = struct.Struct("=QQQQ")
_CHECKSUM: Final = struct.Struct("=I")


class SyncMark(NamedTuple):
    """The end of the inputs that a sync has covered."""

    incarnation: int
    tail_inode: int
    volume: int
    """The number of the latest volume."""
    size: int
    """The bytes of that volume's records."""

    def encoded(self) -> bytes:
        """Return the bytes of this mark, which always have the same length."""
        fields = _FIELDS.pack(*self)
        return fields + _CHECKSUM.pack(crc32(fields))

    @classmethod
    def decoded(cls, data: bytes) -> SyncMark | None:
        """Return the mark in `data`, or `None` if there is no intact one."""
        mark = cls(*_FIELDS.unpack_from(data)) if len(data) >= _FIELDS.size else None
        return mark if mark is not None and mark.encoded() == data else None
