"""This module opens the sockets at which clients reach a site: the TCP port, a Unix socket and Sentinel's port.

The Unix socket has the same users as the port, and no TLS. A site replaces a socket that a killed process has left
behind, and refuses to start if another server listens there.
"""

import asyncio
import contextlib
import errno
import os
import socket
import ssl
import stat
from collections.abc import Callable
from typing import Final

from causalcast.store.config import Config
from causalcast.store.errors import StoreError
from causalcast.support.servers import close_servers, open_server

EVERY_INTERFACE: Final = "*"
"""Stands for the empty host, since an empty variable or value in a file is no setting. Both have IPv4 and IPv6."""
LISTEN_BACKLOG: Final = 1024
KEEPALIVE_PROBES: Final = 3
"""A client is closed when it has not answered so many probes, which are spread over one more `tcp-keepalive`."""
_MAX_KEEPALIVE_S: Final = 32_767
"""The most that Linux takes."""


class Listeners:
    """The listening sockets of one site. `Config.fixed` names those beside the TCP port, and learns the port."""

    def __init__(self, config: Config, new_client: Callable[[], asyncio.Protocol]) -> None:
        self._fixed = config.fixed
        self._new_client = new_client
        self._servers: list[asyncio.Server] = []
        self._opened = contextlib.ExitStack()

    async def open(self, host: str, port: int | None, tls: ssl.SSLContext | None) -> None:
        """Listen at all sockets; without a `port`, only at the Unix socket. Raises `StoreError`.

        Call `aclose` after an error too.
        """
        fixed = self._fixed
        host = host or EVERY_INTERFACE
        if fixed["unixsocket"]:
            await self._open_unix_socket(fixed["unixsocket"], int(fixed["unixsocketperm"], 8))
        bound_port = 0 if port is None else await self._open_port(host, port, tls, "--port")
        fixed.update(bind=host, port=str(bound_port))
        if sentinel_port := int(fixed["sentinel-port"]):
            await self._open_port(host, sentinel_port, tls, "--sentinel-port")

    async def aclose(self) -> None:
        """Take no more clients, and remove the Unix socket's file. Connected clients stay."""
        with self._opened:
            await close_servers(*self._servers)

    def describe(self) -> str:
        """Return where clients connect, for the log."""
        fixed = self._fixed
        port = f"{fixed['bind']}:{fixed['port']}" if fixed["port"] != "0" else ""
        return " and ".join(filter(None, (port, fixed["unixsocket"])))

    async def _open_port(self, host: str, port: int, tls: ssl.SSLContext | None, option: str) -> int:
        address = None if host == EVERY_INTERFACE else host
        try:
            server = await open_server(self._new_client, address, port, ssl=tls, backlog=LISTEN_BACKLOG)
        except OSError as error:
            advice = f"change {option} or --bind"
            raise StoreError(f"cannot listen for clients on {host}:{port}: {_reason(error)}; {advice}") from None
        self._servers.append(server)
        # With the port 0, each family gets a port of its own. That of IPv4 is the one that the site names.
        return int(min(server.sockets, key=lambda each: each.family).getsockname()[1])

    async def _open_unix_socket(self, path: str, mode: int) -> None:
        listener = socket.socket(socket.AF_UNIX)
        self._opened.callback(listener.close)
        try:
            _remove_if_abandoned(path)
            listener.bind(path)
            self._opened.callback(_remove, path)
            if mode:  # nobody can connect before `listen`
                os.chmod(path, mode)
        except OSError as error:
            raise StoreError(f"cannot listen for clients on {path}: {_reason(error)}; change --unixsocket") from None
        loop = asyncio.get_running_loop()
        self._servers.append(await loop.create_unix_server(self._new_client, sock=listener, backlog=LISTEN_BACKLOG))


def _reason(error: OSError) -> str:
    return os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror or str(error)


def _remove_if_abandoned(path: str) -> None:
    """Remove the socket that a killed server has left. A running server's socket, and any other file, stays."""
    if not (os.path.exists(path) and stat.S_ISSOCK(os.lstat(path).st_mode)):
        return
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        if probe.connect_ex(path) == errno.ECONNREFUSED:
            os.unlink(path)


def _remove(path: str) -> None:
    with contextlib.suppress(OSError):
        os.unlink(path)


def addresses_of(transport: asyncio.BaseTransport) -> tuple[str, str]:
    """Return a client's `HOST:PORT` and the site's. At a Unix socket both are `PATH:0`, as in Redis."""
    local = transport.get_extra_info("sockname") or ("?", 0)
    if isinstance(local, str):
        return f"{local}:0", f"{local}:0"
    peer = transport.get_extra_info("peername") or ("?", 0)
    return f"{peer[0]}:{peer[1]}", f"{local[0]}:{local[1]}"


def keep_alive(transport: asyncio.BaseTransport, seconds: int) -> None:
    """Have the system probe a client that has been silent for so many seconds; with 0, never."""
    if not seconds:
        return
    seconds = min(seconds, _MAX_KEEPALIVE_S)
    options = {
        "TCP_KEEPIDLE": seconds,
        "TCP_KEEPALIVE": seconds,  # the name on macOS
        "TCP_KEEPINTVL": max(seconds // KEEPALIVE_PROBES, 1),
        "TCP_KEEPCNT": KEEPALIVE_PROBES,
    }
    connection = transport.get_extra_info("socket")
    with contextlib.suppress(OSError):  # a Unix socket, or a client that has gone already
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in options.items():
            if hasattr(socket, name):
                connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
