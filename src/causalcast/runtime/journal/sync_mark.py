"""A *sync mark* records how far a journal was synced, so that the next start can tell damage from a torn write.

Both SQLite's log and the tail end at their first invalid record, as they must after a power failure. A journal that
ends before its mark has instead lost inputs whose results other members may have seen, and is refused.

The mark is written into the lock file after each sync. It needs no sync of its own, since an older or missing mark only
proves less. It is valid only for the write-ahead file (tail) whose inode it names: the files of a running member cannot
be copied at one instant, so the mark of a copy may be ahead of its tail.
"""

import struct
from typing import Final, NamedTuple

from zlib_ng.zlib_ng import crc32

_FIELDS: Final = struct.Struct("=QQQQ")
_CHECKSUM: Final = struct.Struct("=I")


class SyncMark(NamedTuple):
    """The log position up to which a sync has covered the journal's inputs."""

    incarnation: int
    tail_inode: int
    volume: int
    """The number of the latest log segment."""
    size: int
    """The size in bytes of the synced records in the latest log segment."""

    def encoded(self) -> bytes:
        """Encode the synced log position and a checksum, in a fixed number of bytes."""
        fields = _FIELDS.pack(*self)
        return fields + _CHECKSUM.pack(crc32(fields))

    @classmethod
    def decoded(cls, data: bytes) -> SyncMark | None:
        """Decode a synced log position, or return `None` if `data` is missing or corrupt."""
        mark = cls(*_FIELDS.unpack_from(data)) if len(data) >= _FIELDS.size else None
        return mark if mark is not None and mark.encoded() == data else None
