"""A volume is the part of the tail that records are added to. `tail` describes the format.

`MappedVolume` stores into a mapping, which costs no system call. That is safe only where the file system overwrites a
block in place: one that copies on write needs new space for a store, and raises `SIGBUS` when the disk is full.
Everywhere else, `WrittenVolume` makes system calls, which report a full disk as an error. They would cost a delivery
about three quarters more CPU time in `bench_durability`, which is why the mapping stays where it is safe.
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
"""From this size on, one system call costs less than a page fault for each page of a body."""
MAX_GROWTH: Final = 4
"""The tail doubles, by at most so many times `TAIL_BYTES`: each extent takes a file descriptor."""
_PIECE_BYTES: Final = 16 * 1024
"""An extent for small records is made by writes of this size.

Linux caches a file in units as large as the writes that have made it, and a store into a mapping dirties its whole
unit. Made by one write, an extent might go to the disk as a whole at every sync. The kernel drops clean pages when
memory is short, so every later write has this size too, and the mapping reads nothing ahead.
"""
_ZEROS: Final = memoryview(bytes(MAX_GROWTH * TAIL_BYTES))
"""The bytes with which extents are wiped. They are never written, so they take no memory."""
WORD: Final = 8
_ONE_WORD: Final = struct.Struct("=Q")
_BEFORE = 5
_VOLUME = 6
FIRST = 7
"""Words of an extent: two of its header, and the first record."""
PRELUDE: Final = 2
"""Words of a body before its bytes."""
TAKE: Final = 1 << 63
CHECKED: Final = 32
"""The checksum of the volume is in the upper bits of its word."""


class _Extent:
    """An extent of the tail, and the end of the records of the volume that is written into it."""

    def __init__(self, file: int, offset: int, size: int) -> None:
        self.size = size
        self.number = 0
        self.error: OSError | None = None
        """Why a record could not be written although there was room. The volume then takes no more records."""
        self._file = file
        self._offset = offset
        self._piece_bytes = piece_bytes(size)
        self._room = size // WORD
        self._last = self._room - 1
        self._position = FIRST
        self._torn = False
        """Whether an exception has interrupted a record, so that the bytes behind the last one are unknown."""

    @property
    def used(self) -> int:
        """The size of the records in bytes."""
        return (self._position - FIRST) * WORD

    def _write_at(self, start: int, data: bytes | memoryview) -> None:
        """Write `data` at the byte `start` of the extent. Raises `OSError`."""
        whole = memoryview(data)
        for at in range(0, len(whole), self._piece_bytes):
            write_at(self._file, whole[at : at + self._piece_bytes], self._offset + start + at)


class MappedVolume(_Extent):
    """A volume that is written by stores into a mapping of its extent. Only Linux has it.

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
        """The position up to which the last checksum covers all, and that checksum. One store changes both."""

    def begin(self, incarnation: int, number: int, before: int) -> None:
        """Make this free extent the volume `number`; the one before it has `before` bytes."""
        self.number = number
        self._position = FIRST
        self._checked = FIRST, checksum_seed(incarnation, number)
        self._words[_BEFORE] = before
        self._words[_VOLUME] = volume_word(incarnation, number)

    def take(self, time_ns: int) -> bool:
        """Add the record of a take, and return whether there was room."""
        if self._torn:
            self._mend()
        position = self._position
        if position >= self._last:
            return False
        # The next word is zero already, so this one store completes the record.
        self._words[position] = TAKE | time_ns
        self._position = position + 1
        return True

    def put(self, body: bytes) -> bool:
        """Add a record with `body`, which must not be empty, and return whether there was room."""
        if self._torn:
            self._mend()
        position = self._position
        length = len(body)
        start = (position + PRELUDE) * WORD
        end = position + PRELUDE + (length + WORD - 1) // WORD
        if end > self._last:
            return False
        words = self._words
        checked = end, crc32(body, self._until(position))
        self._torn = True
        # An exception may have left a take there.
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
        """Store by a system call, and return whether all was stored."""
        try:
            self._write_at(start, data)
        except OSError:
            return False
        return True

    def _mend(self) -> None:
        """Wipe what is behind the last record. A body counts if its checksum does."""
        position = max(self._position, self._checked[0])
        self._position = position
        self._words[position] = 0
        self._bytes[position * WORD :] = bytes((self._room - position) * WORD)
        self._torn = False

    def _until(self, position: int) -> int:
        """Return the checksum of all records before `position`."""
        checked, checksum = self._checked
        if checked == position:
            return checksum
        return crc32(self._bytes[checked * WORD : position * WORD], checksum)

    def records(self) -> bytes:
        """Return the bytes of all records, to be kept in the journal's file under `number`."""
        return bytes(self._bytes[FIRST * WORD : self._position * WORD])

    def end(self) -> None:
        """Close the volume to further records, and remove what an exception may have left behind the last one."""
        if self._torn:
            self._mend()
        self._words[self._position] = 0
        self.release_pages()

    def wipe(self) -> None:
        """Make the extent free; its records must be kept elsewhere."""
        self._words[_VOLUME] = 0
        end = self._position * WORD
        for start in range(FIRST * WORD, end, len(_ZEROS)):
            zeros = _ZEROS[: end - start]
            if not self._write(start, zeros):
                self._bytes[start : start + len(zeros)] = zeros
        self.release_pages()

    def release_pages(self) -> None:
        """Take the extent out of the process's resident memory, until it is next written."""
        if sys.platform == "linux":
            # The page cache keeps the stores. Unmapped, the pages need not be write-protected one by one at the sync.
            self._map.madvise(mmap.MADV_DONTNEED)

    def close(self) -> None:
        """Unmap the extent."""
        self._words.release()
        self._bytes.release()
        self._map.close()


class WrittenVolume(_Extent):
    """A volume that is written by system calls. Its methods do what those of `MappedVolume` do.

    A record becomes visible by the write of one word, which comes last. After a record that has failed or was
    interrupted, the volume counts as full, so nothing needs to be repaired on a disk that may take no write.
    """

    def __init__(self, file: int, offset: int, size: int) -> None:
        super().__init__(file, offset, size)
        self._checksum = 0
        """That of all records so far."""

    def begin(self, incarnation: int, number: int, before: int) -> None:
        """Make this free extent the volume `number`; the one before it has `before` bytes. Raises `OSError`."""
        self._write_at(_BEFORE * WORD, _ONE_WORD.pack(before) + _ONE_WORD.pack(volume_word(incarnation, number)))
        self.number = number
        self._position = FIRST
        self._checksum = checksum_seed(incarnation, number)

    def take(self, time_ns: int) -> bool:
        """Add the record of a take, and return whether that worked."""
        word = _ONE_WORD.pack(TAKE | time_ns)
        return self._append(word, b"", self._position + 1, crc32(word, self._checksum))

    def put(self, body: bytes) -> bool:
        """Add a record with `body`, which must not be empty, and return whether that worked."""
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
        """Return the bytes of all records, to be kept in the journal's file under `number`. Raises `OSError`."""
        data = pread(self._file, self.used, self._offset + FIRST * WORD)
        if len(data) != self.used:
            raise OSError(errno.EIO, "the tail of the journal has lost its end")
        return data

    def end(self) -> None:
        """Close the volume to further records, and hide the one that an exception may have left behind the last."""
        if self._torn:
            with suppress(OSError):  # a full disk has taken no first word either
                self._write_at(self._position * WORD, bytes(WORD))

    def wipe(self) -> None:
        """Make the extent free; its records must be kept elsewhere. Raises `OSError`, and may then be repeated."""
        self._write_at(_VOLUME * WORD, bytes(WORD))
        end = (self._room if self._torn else self._position) * WORD
        for start in range(FIRST * WORD, end, len(_ZEROS)):
            self._write_at(start, _ZEROS[: end - start])
        self._torn = False
        self.error = None

    def release_pages(self) -> None:
        """Do nothing, since no page of the extent is in the process's memory."""

    def close(self) -> None:
        """Do nothing, since the tail owns the file."""


type Volume = MappedVolume | WrittenVolume


def volume_at(file: int, offset: int, size: int) -> Volume:
    """Return the volume for an extent that is written full of zeros. Raises `OSError`."""
    return (MappedVolume if overwrites_in_place(file) else WrittenVolume)(file, offset, size)


def overwrites_in_place(file: int) -> bool:
    """Return whether a file is known to need no new space when a block of it is written again."""
    if sys.platform != "linux":
        return False
    status = (ctypes.c_long * 32)()  # `struct statfs`, which begins with the type. `os.fstatvfs` leaves that out.
    return ctypes.CDLL(None).fstatfs(file, status) == 0 and status[0] in _IN_PLACE_FILE_SYSTEMS


def piece_bytes(size: int) -> int:
    """Return the size of the writes to an extent of `size` bytes. One for a single large record is written whole.

    A quiet member stays in the smallest extents, and syncs each record alone. Units of one page spare its disk.
    """
    if size <= TAIL_BYTES:
        return min(size, mmap.PAGESIZE)
    return min(size, _PIECE_BYTES) if size <= MAX_GROWTH * TAIL_BYTES else size


def checksum_seed(incarnation: int, volume: int) -> int:
    """Return the checksum from which that of the first record of a volume goes on."""
    return crc32(struct.pack("=QQ", incarnation, volume))


def volume_word(incarnation: int, volume: int) -> int:
    """Return the word of the header that has the number of a volume, and the checksum of that number."""
    return volume | checksum_seed(incarnation, volume) << CHECKED
