"""The birth time of a file, which tells the file from a copy that has got the same inode number on another volume."""

import ctypes
import os
import struct
import sys
from typing import Final

_AT_FDCWD: Final = -100
_STATX_BTIME: Final = 0x800
_STATX: Final = struct.Struct("=I76x qI 164x")
"""`stx_mask` and `stx_btime` in `struct statx`."""


def birth_time_ns(path: str | os.PathLike[str]) -> int:
    """Return when a file was created, or 0 if the file is missing or the system does not record that."""
    if sys.platform != "linux":
        try:
            return max(0, int(os.stat(path).st_birthtime * 10**9))
        except OSError, AttributeError:
            return 0
    # Python has `os.statx` only from 3.15 on, and musl has the function only from 1.2.5 on.
    statx = getattr(ctypes.CDLL(None), "statx", None)
    result = ctypes.create_string_buffer(_STATX.size)
    if statx is None or statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, result):
        return 0
    mask, seconds, nanoseconds = _STATX.unpack(result)
    return int(seconds * 10**9 + nanoseconds) % 2**64 if mask & _STATX_BTIME else 0


def births_differ(recorded_ns: int, present_ns: int) -> bool:
    """Return whether two results of `birth_time_ns` prove that they belong to different files."""
    return bool(recorded_ns and present_ns) and recorded_ns != present_ns
