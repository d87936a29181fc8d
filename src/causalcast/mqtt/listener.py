"""`MqttListener` has the ports of the broker, leads connections through their handshakes, and limits their number."""

from __future__ import annotations

import asyncio
import contextlib
import resource
from functools import partial
from typing import TYPE_CHECKING, Final

from causalcast import CausalcastError
from causalcast.mqtt.connection import PENDING, MqttConnection
from causalcast.mqtt.limits import CONNECTIONS, HANDSHAKE_S, HANDSHAKES
from causalcast.mqtt.packets import PacketError, Reason

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable

    from causalcast.mqtt.access import MqttAccess
    from causalcast.mqtt.broker import MqttBroker
    from causalcast.mqtt.packets import ConnectRequest
    from causalcast.mqtt.websocket import WebSocketLayer

RESERVED_FILES: Final = 256
"""So many of the files that the process may open are left to the node's links and journal."""


class MqttListenError(CausalcastError):
    """The broker cannot listen at an address."""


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
        self.waiting: dict[MqttConnection, str] = {}
        """The connections that wait for room, each with the reach that it needs."""
        self._access = access
        self._wake = wake
        self._strangers: dict[MqttConnection, asyncio.Task[None] | None] = {}
        """The connections that are not admitted, oldest first, each with the task of its TLS or password."""
        self._servers: list[asyncio.Server] = []
        files = _spare_files()
        self._most_strangers = max(min(HANDSHAKES, files // 8), 1)
        self._most_clients = min(CONNECTIONS, files - self._most_strangers)

    async def start(self) -> None:
        """Listen. Raises `MqttListenError`."""
        loop = asyncio.get_running_loop()
        for each in self.broker.settings.ports:
            accept = partial(MqttConnection, self, each)
            try:
                self._servers.append(await loop.create_server(accept, each.host or None, each.port))
            except OSError as error:
                self.stop()
                why = error.strerror or error
                raise MqttListenError(f"cannot serve MQTT on {each.host}:{each.port}: {why}") from error

    async def refresh(self) -> None:
        """Take up changed passwords and a changed ACL."""
        await self._access.refresh(lambda revoked: self.broker.enforce(self._access.acl, revoked))

    def stop(self) -> None:
        """Accept no more connections, and have the present ones end in the next round."""
        for server in self._servers:
            server.close()
        for connection in [*self._strangers]:
            connection.transport.abort()
            self.closed(connection)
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
        layer: MqttConnection | WebSocketLayer = connection
        if connection.port.is_websocket:
            from causalcast.mqtt import websocket  # noqa: PLC0415 - needs the extra

            layer = websocket.WebSocketLayer(connection)
            connection.transport.set_protocol(layer)
        if connection.port.tls is None:
            self._strangers[connection] = None
            layer.begin(connection.transport)
        else:
            # The server's own TLS would hide a connection until its handshake is over, so no limit would count it.
            connection.transport.pause_reading()
            self._strangers[connection] = asyncio.create_task(self._secure(connection, layer, connection.port.tls))

    async def _secure(
        self, connection: MqttConnection, layer: MqttConnection | WebSocketLayer, tls: ssl.SSLContext
    ) -> None:
        plain = connection.transport
        try:
            loop = asyncio.get_running_loop()
            secured = await loop.start_tls(plain, layer, tls, server_side=True, ssl_handshake_timeout=HANDSHAKE_S)
        except OSError as error:
            self.broker.tree.report("refusals", f"a TLS handshake has failed: {error or type(error).__name__}")
            secured = None
        if connection not in self._strangers:
            return
        self._strangers[connection] = None
        if secured is None:
            self.closed(connection)
        else:
            layer.begin(secured)

    def admit(self, connection: MqttConnection, request: ConnectRequest) -> None:
        """Accept the client or raise `PacketError`, or leave the decision to a task [3.1.4-2]."""
        if self._access.is_slow():
            self._strangers[connection] = asyncio.create_task(self._verify(connection, request))
        else:
            self._decide(connection, request, is_verified=False)

    async def _verify(self, connection: MqttConnection, request: ConnectRequest) -> None:
        await self.refresh()
        is_verified = await self._access.verify(request)
        try:
            if connection.state is PENDING:
                self._decide(connection, request, is_verified=is_verified)
        except PacketError as error:
            connection.fail(error)
        connection.go_on()

    def _decide(self, connection: MqttConnection, request: ConnectRequest, *, is_verified: bool) -> None:
        user = self._access.user_of(request, is_verified=is_verified)
        former = self.broker.sessions.find(user, request.client)
        # A client must be able to replace its own dead connection.
        if len(self.clients) >= self._most_clients + (former is not None and former.client is not None):
            raise PacketError(Reason.BUSY, f"the node has {self._most_clients:,} clients, which is its limit")
        connection.accept(request, user)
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

    def wait_for_room(self, connection: MqttConnection, reach: str) -> None:
        """Have `connection` go on when the node takes publications of this reach again."""
        self.waiting[connection] = reach
        self._wake()

    def resume(self, *, everybody: bool) -> None:
        """Let the connections go on that have room again, or let `everybody` try."""
        for connection, reach in [*self.waiting.items()]:
            if everybody or self.broker.tree.has_room(reach):
                self.waiting.pop(connection, None)
                connection.go_on()
