"""A volume is a log segment in the journal's write-ahead file. `tail` describes the format.

`MappedVolume` writes through a memory mapping, which costs no system call. That is safe only where the file system
overwrites blocks in place: a copy-on-write file system needs new space for each write, and raises `SIGBUS` when the
disk is full. Everywhere else, `WrittenVolume` makes system calls, which report a full disk as an error. They cost a
delivery about three quarters more CPU time in `bench_durability`, which is why the mapping is used where it is safe.
"""

import ctypes
import errno
import mmap
import struct
import sys
from contextlib import suppress
from typing import Final

from zlib_ng.zlib_ng import crc32

from causalcast.runtime.journal.disk import write_at
from causalcast.runtime.limits import TAIL_BYTES
from causalcast.runtime.platforms import pread

_IN_PLACE_FILE_SYSTEMS: Final = 0xEF53, 0x01021994
"""The magic numbers of ext4 and tmpfs, see statfs(2). XFS copies on write once `cp` has made a reflink of the file."""
_WRITTEN_BYTES: Final = 16 * 1024
"""The record size from which one system call costs less than the page faults of writing through the mapping."""
MAX_GROWTH: Final = 4
"""The largest step, in multiples of `TAIL_BYTES`, by which the write-ahead file grows.

Below this limit the file doubles in size, because each added region takes a file descriptor.
"""
_PIECE_BYTES: Final = 16 * 1024
"""The size of each write that zero-fills a new region of the write-ahead file, if the region is for small records.

Linux caches a file in units as large as the writes that created it, and a write through a memory mapping dirties a
whole unit. A region created by one write might go to the disk as a whole at every sync. The kernel drops clean pages
when memory is short, so every later write has this size too, and the mapping has no read-ahead.
"""
_ZEROS: Final = memoryview(bytes(MAX_GROWTH * TAIL_BYTES))
"""Zeros for erasing regions of the write-ahead file. The buffer is never modified, so it takes no physical memory."""
WORD: Final = 8
_ONE_WORD: Final = struct.Struct("=Q")
_BEFORE = 5
_VOLUME = 6
FIRST = 7
"""Offsets in a log segment, in 8-byte words: of the previous segment's length, its own number and its first record."""
PRELUDE: Final = 2
"""The number of 8-byte words before a journal record's data, which hold the record's length and checksum."""
TAKE: Final = 1 << 63
CHECKED: Final = 32
"""The bit at which the checksum begins in the header word that holds a log segment's number."""


class _Extent:
    """A region of the write-ahead file, and the write position of the log segment in that region."""

    def __init__(self, file: int, offset: int, size: int) -> None:
        self.size = size
        self.number = 0
        self.error: OSError | None = None
        """The I/O error of a failed write to this log segment, which then accepts no more records."""
        self._file = file
        self._offset = offset
        self._piece_bytes = piece_bytes(size)
        self._room = size // WORD
        self._last = self._room - 1
        self._position = FIRST
        self._torn = False
        """Whether an exception has interrupted a write, so that the bytes after the last whole record are unknown."""

    @property
    def used(self) -> int:
        """The size in bytes of the records in this log segment."""
        return (self._position - FIRST) * WORD

    def _write_at(self, start: int, data: bytes | memoryview) -> None:
        """Write `data` at the offset `start` in this region of the write-ahead file. Raises `OSError`."""
        whole = memoryview(data)
        for at in range(0, len(whole), self._piece_bytes):
            write_at(self._file, whole[at : at + self._piece_bytes], self._offset + start + at)


class MappedVolume(_Extent):
    """A log segment that is written through a memory mapping. It is used only on Linux.

    The records end at the word `_position`, and that word is zero unless `_torn`. A record becomes visible by one store
    of one word, which comes last. So a kill between any two instructions leaves only whole records.
    """

    def __init__(self, file: int, offset: int, size: int) -> None:
        super().__init__(file, offset, size)
        skip = offset % mmap.ALLOCATIONGRANULARITY
        self._map = mmap.mmap(file, skip + size, offset=offset - skip)
        if sys.platform == "linux" and self._piece_bytes < size:
            self._map.madvise(mmap.MADV_RANDOM)
        self._bytes = memoryview(self._map)[skip:]
        self._words = self._bytes.cast("Q")
        self._checked = FIRST, 0
        """The position up to which the running checksum covers the records, and that checksum.

        Both change atomically.
        """

    def begin(self, incarnation: int, number: int, before: int) -> None:
        """Start the log segment `number` in this free file region. The previous segment has `before` bytes."""
        self.number = number
        self._position = FIRST
        self._checked = FIRST, checksum_seed(incarnation, number)
        self._words[_BEFORE] = before
        self._words[_VOLUME] = volume_word(incarnation, number)

    def take(self, time_ns: int) -> bool:
        """Append an 8-byte record that an event was consumed at `time_ns`. Return false if the log segment is full."""
        if self._torn:
            self._wipe_tail()
        position = self._position
        if position >= self._last:
            return False
        # The next 8-byte word is already zero, which marks the end of the log, so a single write completes the record.
        self._words[position] = TAKE | time_ns
        self._position = position + 1
        return True

    def put(self, body: bytes) -> bool:
        """Append a record with `body`, which must not be empty, and return whether it fitted."""
        if self._torn:
            self._wipe_tail()
        position = self._position
        length = len(body)
        start = (position + PRELUDE) * WORD
        end = position + PRELUDE + (length + WORD - 1) // WORD
        if end > self._last:
            return False
        words = self._words
        checked = end, crc32(body, self._until(position))
        self._torn = True
        # Clear the new record's first 8 bytes, where an interrupted call may have left the record of a consumed event.
        words[position] = 0
        if length < _WRITTEN_BYTES or not self._write(start, body):
            self._bytes[start : start + length] = body
        words[position + 1] = checked[1]
        words[end] = 0
        words[position] = length
        self._checked = checked
        self._position = end
        self._torn = False
        return True

    def _write(self, start: int, data: bytes | memoryview) -> bool:
        """Write `data` with a system call instead of through the memory mapping, and return whether that succeeded."""
        try:
            self._write_at(start, data)
        except OSError:
            return False
        return True

    def _wipe_tail(self) -> None:
        """Zero the log segment after its last record.

        An interrupted record stays if the running checksum includes it.
        """
        position = max(self._position, self._checked[0])
        self._position = position
        self._words[position] = 0
        self._bytes[position * WORD :] = bytes((self._room - position) * WORD)
        self._torn = False

    def _until(self, position: int) -> int:
        """Return the checksum of the log segment's records before `position`."""
        checked, checksum = self._checked
        if checked == position:
            return checksum
        return crc32(self._bytes[checked * WORD : position * WORD], checksum)

    def records(self) -> bytes:
        """Return the bytes of all records of this log segment, for storing in SQLite."""
        return bytes(self._bytes[FIRST * WORD : self._position * WORD])

    def end(self) -> None:
        """Close the log segment to further records, and erase any partial record after the last complete one."""
        if self._torn:
            self._wipe_tail()
        self._words[self._position] = 0
        self.release_pages()

    def wipe(self) -> None:
        """Zero this region of the write-ahead file for reuse. SQLite must have its records, or a later snapshot."""
        self._words[_VOLUME] = 0
        end = self._position * WORD
        for start in range(FIRST * WORD, end, len(_ZEROS)):
            zeros = _ZEROS[: end - start]
            if not self._write(start, zeros):
                self._bytes[start : start + len(zeros)] = zeros
        self.release_pages()

    def release_pages(self) -> None:
        """Take this region of the write-ahead file out of the process's resident memory, until it is next written."""
        if sys.platform == "linux":
            # The page cache keeps the writes. Once unmapped, the pages need not be write-protected one by one at the
            # sync.
            self._map.madvise(mmap.MADV_DONTNEED)

    def close(self) -> None:
        """Unmap this region of the write-ahead file from memory."""
        self._words.release()
        self._bytes.release()
        self._map.close()


class WrittenVolume(_Extent):
    """A log segment that is written by system calls. It has the interface of `MappedVolume`.

    A record becomes visible by the write of one word, which comes last. After a failed or interrupted write, the
    segment counts as full, so nothing needs to be repaired on a disk that may refuse all writes.
    """

    def __init__(self, file: int, offset: int, size: int) -> None:
        super().__init__(file, offset, size)
        self._checksum = 0
        """The running checksum of all records in this log segment."""

    def begin(self, incarnation: int, number: int, before: int) -> None:
        """Start the log segment `number` in this free file region, after a segment of `before` bytes.

        Raises `OSError`.
        """
        self._write_at(_BEFORE * WORD, _ONE_WORD.pack(before) + _ONE_WORD.pack(volume_word(incarnation, number)))
        self.number = number
        self._position = FIRST
        self._checksum = checksum_seed(incarnation, number)

    def take(self, time_ns: int) -> bool:
        """Append an 8-byte record that an event was consumed at `time_ns`, and return whether the append succeeded."""
        word = _ONE_WORD.pack(TAKE | time_ns)
        return self._append(word, b"", self._position + 1, crc32(word, self._checksum))

    def put(self, body: bytes) -> bool:
        """Append a record with the nonempty `body` to the log segment, and return whether the append succeeded."""
        end = self._position + PRELUDE + (len(body) + WORD - 1) // WORD
        if end > self._last:
            return False
        checksum = crc32(body, self._checksum)
        return self._append(_ONE_WORD.pack(len(body)), _ONE_WORD.pack(checksum) + body, end, checksum)

    def _append(self, first_word: bytes, rest: bytes, end: int, checksum: int) -> bool:
        if self._torn or end > self._last:
            return False
        self._torn = True
        start = self._position * WORD
        try:
            if rest:
                self._write_at(start + WORD, rest)
            write_at(self._file, first_word, self._offset + start)
        except OSError as error:
            self.error = error.with_traceback(None)
            return False
        self._checksum = checksum
        self._position = end
        self._torn = False
        return True

    def records(self) -> bytes:
        """Return the bytes of all records of this log segment, for storing in SQLite. Raises `OSError`."""
        data = pread(self._file, self.used, self._offset + FIRST * WORD)
        if len(data) != self.used:
            raise OSError(errno.EIO, "the tail of the journal has lost its end")
        return data

    def end(self) -> None:
        """Close the log segment to further records, and hide any record that an interrupted write has left."""
        if self._torn:
            # Zero the length field of the record whose write was interrupted. If the disk is too full for that, the
            # length was never written, so the record is invisible anyway.
            with suppress(OSError):
                self._write_at(self._position * WORD, bytes(WORD))

    def wipe(self) -> None:
        """Zero this region of the write-ahead file for reuse. SQLite must have its records, or a later snapshot.

        Raises `OSError`, and may be retried.
        """
        self._write_at(_VOLUME * WORD, bytes(WORD))
        end = (self._room if self._torn else self._position) * WORD
        for start in range(FIRST * WORD, end, len(_ZEROS)):
            self._write_at(start, _ZEROS[: end - start])
        self._torn = False
        self.error = None

    def release_pages(self) -> None:
        """Do nothing, since this region of the write-ahead file is not mapped into the process's memory."""

    def close(self) -> None:
        """Do nothing, since the `Tail` object owns and closes the file descriptor."""


type Volume = MappedVolume | WrittenVolume


def volume_at(file: int, offset: int, size: int) -> Volume:
    """Return a log segment in a zero-filled file region, memory-mapped where that is safe. Raises `OSError`."""
    return (MappedVolume if overwrites_in_place(file) else WrittenVolume)(file, offset, size)


def overwrites_in_place(file: int) -> bool:
    """Return whether a file is known to need no new space when a block of it is written again."""
    if sys.platform != "linux":
        return False
    status = (ctypes.c_long * 32)()  # `struct statfs`, which begins with the type. `os.fstatvfs` leaves that out.
    return ctypes.CDLL(None).fstatfs(file, status) == 0 and status[0] in _IN_PLACE_FILE_SYSTEMS


def piece_bytes(size: int) -> int:
    """Return the size of each write to an extent of `size` bytes. An extent for one large record is written whole.

    A quiet member uses only the smallest extents, and syncs each record alone. Writes of one page minimize its I/O.
    """
    if size <= TAIL_BYTES:
        return min(size, mmap.PAGESIZE)
    return min(size, _PIECE_BYTES) if size <= MAX_GROWTH * TAIL_BYTES else size


def checksum_seed(incarnation: int, volume: int) -> int:
    """Return the initial value of the running checksum of a log segment's records."""
    return crc32(struct.pack("=QQ", incarnation, volume))


def volume_word(incarnation: int, volume: int) -> int:
    """Return the header word that holds a log segment's number and the checksum of that number."""
    return volume | checksum_seed(incarnation, volume) << CHECKED
