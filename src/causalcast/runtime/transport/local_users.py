"""This module asks Linux who owns a socket on loopback (see sock_diag(7)), and decides whether that user is trusted."""

from __future__ import annotations

import os
import socket
import stat
import struct
import sys
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from pathlib import Path

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_TCP_LISTEN: Final = 10
_ALL_STATES: Final = 0xFFFFFFFF
_NO_COOKIE: Final = b"\xff" * 8
_REQUEST: Final = struct.Struct("=IHH8x BBxxI 2s2s16s16s4x8s")
"""`nlmsghdr` and `inet_diag_req_v2`."""
_REPLY: Final = struct.Struct("=4xH10x xB2x 48x 12x II")
"""The type in `nlmsghdr`, and the state, user and inode in `inet_diag_msg`."""


def owner_of_socket(own: tuple[Any, ...], peer: tuple[Any, ...] | None = None) -> int | None:
    """Return the user of the socket at `own` that is connected to `peer`, or that listens there if `peer` is `None`.

    The result is `None` if no process has such a socket, or if the system does not tell.
    """
    if sys.platform != "linux":
        return None
    family = socket.AF_INET6 if ":" in own[0] else socket.AF_INET
    try:
        ports = [each[1].to_bytes(2) if each else b"" for each in (own, peer)]
        hosts = [socket.inet_pton(family, each[0]) if each else b"" for each in (own, peer)]
        header = _REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST
        request = _REQUEST.pack(*header, family, socket.IPPROTO_TCP, _ALL_STATES, *ports, *hosts, _NO_COOKIE)
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, _NETLINK_SOCK_DIAG) as kernel:
            os.write(kernel.fileno(), request)  # the kernel answers within this call
            kind, state, user, inode = _REPLY.unpack(os.read(kernel.fileno(), _REPLY.size).ljust(_REPLY.size))
    except OSError:
        return None
    # A socket that its process has closed, or has not accepted yet, has no inode and may seem to be root's.
    is_found = kind == _SOCK_DIAG_BY_FAMILY and inode and (state == _TCP_LISTEN) == (peer is None)
    return int(user) if is_found else None


def is_trusted(user: int, directory: Path | None) -> bool:
    """Return whether `user` is that of this process or root, or may write in `directory` by its mode."""
    if user in (0, os.geteuid()):
        return True
    if directory is None:
        return False
    import pwd  # noqa: PLC0415 - Windows lacks it

    try:
        found = directory.stat()
        if user == found.st_uid or found.st_mode & stat.S_IWOTH:
            return True
        entry = pwd.getpwuid(user)
    except OSError, KeyError:
        return False
    return bool(found.st_mode & stat.S_IWGRP) and found.st_gid in os.getgrouplist(entry.pw_name, entry.pw_gid)
