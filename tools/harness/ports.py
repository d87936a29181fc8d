"""This module finds ports on loopback that stay free until they are used, and while their server is down.

A port is claimed by a lock on one byte of a file that all processes of a user share. The kernel drops the lock when
the process ends. So no two living processes get the same port, and no process gets one twice. The ports lie outside
the kernel's ephemeral range, from which `bind` to port 0 and every outgoing connection take theirs.
"""

import contextlib
import fcntl
import functools
import os
import random
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

HOST: Final = "127.0.0.1"
POOL: Final = range(10_000, 24_000)
"""Examples use ports below these, and stored journals name ports above them."""
HIGH_POOL: Final = range(61_000, 65_536)
"""For a machine whose ephemeral range covers `POOL`."""


def free_port() -> int:
    """Claim a port for the life of this process. Raises `OSError` when none is left."""
    for port in _CANDIDATES:
        if port not in _IN_RANGES and _claim(port):
            _SINGLE.add(port)
            return port
    raise OSError("no free port is left outside the ephemeral range, net.ipv4.ip_local_port_range")


def free_ports(number: int) -> list[int]:
    """Claim several ports, as `free_port` does."""
    return [free_port() for _ in range(number)]


def free_range(number: int) -> range:
    """Claim consecutive ports, as `free_port` does."""
    while True:
        ports = range(first := free_port(), first + number)
        is_new = all(port not in _SINGLE and port not in _IN_RANGES for port in ports[1:])
        if is_new and (ports[-1] in POOL or ports[-1] in HIGH_POOL) and all(map(_claim, ports[1:])):
            _IN_RANGES.update(ports)
            return ports


def free_address() -> str:
    """Claim a port, as `free_port` does, and return it as `HOST:PORT`."""
    return f"{HOST}:{free_port()}"


@contextlib.contextmanager
def reserved(ports: range) -> Iterator[None]:
    """Hold fixed ports for a block, after waiting for any other process that holds one of them."""
    fcntl.lockf(_claims(), fcntl.LOCK_EX, len(ports), ports.start)
    try:
        yield
    finally:
        fcntl.lockf(_claims(), fcntl.LOCK_UN, len(ports), ports.start)


def ephemeral_ports() -> range:
    """The ports that the kernel hands out by itself."""
    try:
        first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    except OSError:
        # RFC 6335, which macOS follows
        first = 49_152
        last = 65_535
    return range(first, last + 1)


def _claim(port: int) -> bool:
    with contextlib.suppress(OSError), socket.socket() as probe:
        fcntl.lockf(_claims(), fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
        probe.bind((HOST, port))
        return True
    return False


@functools.cache
def _claims() -> int:
    # Not below TMPDIR, which may differ between processes. It is never closed: that would drop every lock.
    return os.open(f"/tmp/causalcast-ports-{os.getuid()}", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)


def _candidates() -> Iterator[int]:
    ephemeral = ephemeral_ports()
    ports = [port for port in (*POOL, *HIGH_POOL) if port not in ephemeral]
    # The order is random so that a new process seldom takes a port that the orphan of an ended one still dials.
    random.Random().shuffle(ports)
    return iter(ports)


_SINGLE: Final[set[int]] = set()
_IN_RANGES: Final[set[int]] = set()
"""The ports that this process has claimed; its own locks do not keep it from claiming them again."""
_CANDIDATES: Final = _candidates()
