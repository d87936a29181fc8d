"""This module keeps forked child processes from inheriting a member's file locks and sockets.

A child of `fork` has a copy of every descriptor. A process pool that outlived its parent would thus keep the parent's
slot locked and its port bound, and the peers would not see their connections end. Right after a fork, the child's
copies are therefore replaced by `/dev/null`. They are not closed, since the child still has objects that will close
these descriptor numbers. Programs started with `exec` inherit none of the descriptors anyway.
"""

import contextlib
import os
import threading
from pathlib import Path
from typing import Final, Protocol

from causalcast.runtime.platforms import BINARY, IS_WINDOWS, lock, register_at_fork, unlock


class HasDescriptor(Protocol):
    """A socket, or an event loop's wrapper of a socket."""

    def fileno(self) -> int:
        """Return the socket's file descriptor, or -1 once the socket is closed."""


_locks: Final[set[int]] = set()
_sockets: Final[dict[int, tuple[HasDescriptor, int]]] = {}
"""For each file descriptor, the last socket that used it and that socket's inode. Stale entries do no harm."""
_no_fork: Final = threading.RLock()
"""A mutex that delays a fork, so that no child inherits a lock file's descriptor before it is listed in `_locks`."""


def open_lock(path: Path) -> int:
    """Open or create a file for a lock, and return a descriptor that no forked child keeps. Raises `OSError`."""
    with _no_fork:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | BINARY, 0o600)
        _locks.add(descriptor)
    return descriptor


def close_lock(descriptor: int) -> None:
    """Release the lock on a descriptor of `open_lock`, and close it."""
    with _no_fork:
        _locks.discard(descriptor)
        with contextlib.suppress(OSError):  # unlock explicitly, since a forked child may still have the descriptor
            unlock(descriptor)
        os.close(descriptor)


def try_lock(path: Path) -> int | None:
    """Lock the file at `path` and return its descriptor, or `None` if it is locked already. Raises `OSError`."""
    descriptor = open_lock(path)
    try:
        if lock(descriptor):
            return descriptor
    except OSError:
        close_lock(descriptor)
        raise
    close_lock(descriptor)
    return None


def keep_from_children(socket: HasDescriptor | None) -> None:
    """Make forked children drop their copy of a socket. A simulated socket without a descriptor is ignored."""
    with contextlib.suppress(AttributeError, OSError):
        if socket is not None and not IS_WINDOWS:  # on Windows, a socket's number is not a file descriptor
            _sockets[socket.fileno()] = socket, os.fstat(socket.fileno()).st_ino


def _is_open(descriptor: int) -> bool:
    """Whether a descriptor still belongs to its registered socket. Closed sockets of uvloop keep their number."""
    socket, inode = _sockets[descriptor]
    try:
        return socket.fileno() == descriptor and os.fstat(descriptor).st_ino == inode
    except OSError:
        return False


def _drop_copies() -> None:
    try:
        if inherited := [*_locks, *filter(_is_open, _sockets)]:
            nothing = os.open(os.devnull, os.O_RDWR)
            for descriptor in inherited:
                os.dup2(nothing, descriptor, inheritable=False)
            os.close(nothing)
    finally:
        _locks.clear()
        _sockets.clear()
        _no_fork.release()


register_at_fork(before=_no_fork.acquire, after_in_parent=_no_fork.release, after_in_child=_drop_copies)
