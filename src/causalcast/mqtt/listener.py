"""The port of the broker: who may connect, and how many."""

from __future__ import annotations

import asyncio
import contextlib
import hmac
import ipaddress
import logging
import resource
from typing import TYPE_CHECKING, Final

from causalcast import CausalcastError, SecretError
from causalcast.mqtt.connection import MqttConnection
from causalcast.mqtt.limits import CONNECTIONS, HANDSHAKE_S, HANDSHAKES
from causalcast.mqtt.packets import PacketError, Reason
from causalcast.secret_files import Watch, read_private

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable
    from pathlib import Path

    from causalcast.mqtt.broker import MqttBroker
    from causalcast.mqtt.packets import ConnectRequest

logger = logging.getLogger("causalcast")

RESERVED_FILES: Final = 256
"""So many of the files that the process may open are left to the node's links and journal."""


class MqttListenError(CausalcastError):
    """The broker cannot or must not listen at its address."""


class MqttAccess:
    """Where the broker listens, and what a client must show."""

    def __init__(
        self,
        host: str,
        port: int,
        *,
        password_file: Path | None = None,
        tls: ssl.SSLContext | None = None,
        allow_anonymous: bool = False,
    ) -> None:
        """Raises `SecretError`, and `MqttListenError` if strangers would be let in without `allow_anonymous`."""
        self.host = host
        self.port = port
        self.tls = tls
        self._file = password_file
        self._watch = Watch(*filter(None, [password_file]))
        self._password = None if password_file is None else _read_password(password_file)
        demands_certificate = tls is not None and tls.verify_mode
        if not (password_file or demands_certificate or allow_anonymous or _is_loopback(host)):
            raise MqttListenError(
                f"MQTT at {host or 'every address'} would be open to everybody who reaches it: give "
                "--mqtt-password-file or --client-tls-authority, or else --mqtt-allow-anonymous"
            )

    def accepts(self, password: bytes | None) -> bool:
        """Return whether a client with this password may connect. A file that has changed is read again."""
        if self._file is not None and self._watch.changed():
            try:
                self._password = _read_password(self._file)
            except SecretError as error:
                logger.warning("keeps its earlier password for MQTT: %s", error)
        return self._password is None or hmac.compare_digest(self._password, password or b"")


def _read_password(path: Path) -> bytes:
    if not (password := read_private(path).rstrip(b"\r\n")):
        raise SecretError(f"{path} is empty: write the password into it")
    return password


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _spare_files() -> int:
    """Raise the process's limit of open files as far as the clients need, and return how many they may have."""
    wanted = CONNECTIONS + HANDSHAKES + RESERVED_FILES
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < wanted:
        with contextlib.suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted if hard < 0 else min(wanted, hard), hard))
        wanted = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return max(wanted - RESERVED_FILES, wanted // 2)


class MqttListener:
    """The `ConnectionHome` of all connections. Those that have shown no password cannot displace those that have."""

    def __init__(self, access: MqttAccess, broker: MqttBroker, wake: Callable[[], None]) -> None:
        """`wake` is called when a connection has output, or waits for room."""
        self.broker = broker
        self.clients: dict[MqttConnection, None] = {}
        self.scheduled: list[MqttConnection] = []
        self.waiting: dict[MqttConnection, None] = {}
        """The connections that wait for room."""
        self._access = access
        self._wake = wake
        self._strangers: dict[MqttConnection, asyncio.Task[None] | None] = {}
        """The connections that are not admitted, oldest first, each with the task of its TLS handshake."""
        self._server: asyncio.Server | None = None
        files = _spare_files()
        self._most_strangers = max(min(HANDSHAKES, files // 8), 1)
        self._most_clients = min(CONNECTIONS, files - self._most_strangers)

    async def start(self) -> None:
        """Listen. Raises `MqttListenError`."""
        host = self._access.host
        port = self._access.port
        try:
            loop = asyncio.get_running_loop()
            self._server = await loop.create_server(lambda: MqttConnection(self), host or None, port)
        except OSError as error:
            raise MqttListenError(f"cannot serve MQTT on {host}:{port}: {error.strerror or error}") from error

    def stop(self) -> None:
        """Accept no more connections, and have the present ones end in the next round."""
        if self._server is not None:
            self._server.close()
        for connection in [*self._strangers]:
            connection.transport.abort()
        for connection in [*self.clients]:
            connection.refuse(PacketError(Reason.SHUTTING_DOWN, "the node is shutting down"))

    def tick(self) -> None:
        """End the connections that have been silent for too long. Call this once a second."""
        for connection in [*self._strangers, *self.clients]:
            connection.tick()

    def opened(self, connection: MqttConnection) -> None:
        """Take a new connection."""
        if len(self._strangers) >= self._most_strangers:
            oldest = next(iter(self._strangers))
            self.broker.tree.report("refusals", f"ends the oldest of {self._most_strangers:,} unfinished handshakes")
            oldest.transport.abort()
            self.closed(oldest)
        if self._access.tls is None:
            self._strangers[connection] = None
            connection.begin(connection.transport)
        else:
            # The server's own TLS would hide a connection until its handshake is over, so no limit would count it.
            connection.transport.pause_reading()
            self._strangers[connection] = asyncio.create_task(self._secure(connection, self._access.tls))

    async def _secure(self, connection: MqttConnection, tls: ssl.SSLContext) -> None:
        plain = connection.transport
        try:
            loop = asyncio.get_running_loop()
            secured = await loop.start_tls(plain, connection, tls, server_side=True, ssl_handshake_timeout=HANDSHAKE_S)
        except OSError as error:
            self.broker.tree.report("refusals", f"a TLS handshake has failed: {error or type(error).__name__}")
            secured = None
        if connection not in self._strangers:
            return
        self._strangers[connection] = None
        if secured is None:
            self.closed(connection)
        else:
            connection.begin(secured)

    def admit(self, connection: MqttConnection, request: ConnectRequest) -> None:
        """Raise `PacketError` if the client may not connect."""
        if not self._access.accepts(request.password):
            raise PacketError(Reason.BAD_PASSWORD, "the password is wrong")
        former = self.broker.sessions.get(request.client)
        # A client must be able to replace its own dead connection.
        if len(self.clients) >= self._most_clients + (former is not None and former.client is not None):
            raise PacketError(Reason.BUSY, f"the node has {self._most_clients:,} clients, which is its limit")
        self._strangers.pop(connection, None)
        self.clients[connection] = None

    def closed(self, connection: MqttConnection) -> None:
        """Forget a connection."""
        self.clients.pop(connection, None)
        self.waiting.pop(connection, None)
        if (handshake := self._strangers.pop(connection, None)) is not None:
            handshake.cancel()

    def schedule(self, connection: MqttConnection) -> None:
        """Have the output of `connection` made in the next round."""
        self.scheduled.append(connection)
        self._wake()

    def go_on_soon(self, connection: MqttConnection) -> None:
        """Have `connection` go on when the others have had their turn."""
        asyncio.get_running_loop().call_soon(connection.go_on)

    def wait_for_room(self, connection: MqttConnection) -> None:
        """Have `connection` go on when the node takes publications again."""
        self.waiting[connection] = None
        self._wake()
