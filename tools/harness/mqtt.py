"""MQTT brokers as child processes, and paho's client on an event loop. Everything listens and dials on loopback."""

import asyncio
import base64
import hashlib
import os
import shutil
import socket
import sys
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, override

from paho.mqtt.client import Client, MQTTMessage
from paho.mqtt.enums import CallbackAPIVersion

from causalcast.support.waiting import poll_until
from harness.ports import HOST, free_port
from harness.processes import Child, RunError

START_S: Final = 90
PAUSE_S: Final = 0.01
"""The pause of a client that has nothing to read."""
MOSQUITTO: Final = shutil.which("mosquitto") or shutil.which("mosquitto", path="/usr/sbin")


class BrokerChild(Child):
    """A broker whose `start` returns once it accepts clients at `port`."""

    def __init__(self, name: str, line: list[str], folder: Path, port: int) -> None:
        super().__init__(name, line, folder)
        self.port = port

    def add_options(self, *options: str) -> None:
        """Give further options to the next start."""
        self._line = [*self._line, *options]

    @override
    async def start(self) -> None:
        await super().start()
        deadline = time.monotonic() + START_S
        await poll_until(lambda: self._listens() or not self.is_alive, deadline=deadline)
        if not self._listens():
            await self.kill()
            raise self.failure()

    def _listens(self) -> bool:
        with socket.socket() as probe:
            return not probe.connect_ex((HOST, self.port))


def mqtt_node(name: str, folder: Path, listen: str, *options: str) -> BrokerChild:
    """Return `causalcast node --mqtt` with a journal in `folder`."""
    port = free_port()
    line = [sys.executable, "-m", "causalcast", "node", name, "--stack", "locamu", "--listen", listen]
    line += ["--mqtt", f"{HOST}:{port}", "--journal", str(folder / f"{name}.journal"), *options]
    return BrokerChild(name, line, folder, port)


def mosquitto(name: str, folder: Path, *settings: str) -> BrokerChild:
    """Return Mosquitto with persistence in `folder`, and with these further lines in its configuration."""
    if MOSQUITTO is None:
        raise RunError("there is no mosquitto: install Debian's packages mosquitto and mosquitto-clients")
    port = free_port()
    lines = ["user root", "allow_anonymous true", "persistence true", f"persistence_location {folder}/"]
    lines += [f"persistence_file {name}.db", f"listener {port} {HOST}", *settings]
    (folder / f"{name}.conf").write_text("\n".join(lines) + "\n")
    return BrokerChild(name, [MOSQUITTO, "-c", str(folder / f"{name}.conf")], folder, port)


def password_line(user: str, password: str | None = None, iterations: int = 101) -> str:
    """Return a line as `mosquitto_passwd` writes it, with a new salt. By default the password is the user's name."""
    salt = os.urandom(12)
    digest = hashlib.pbkdf2_hmac("sha512", (password or user).encode(), salt, iterations)
    return f"{user}:$7${iterations}${base64.b64encode(salt).decode()}${base64.b64encode(digest).decode()}\n"


class PahoClient:
    """A client with a persistent session, which reconnects. It has no thread, so it publishes in the order of calls."""

    def __init__(self, name: str, port: int, pattern: str, on_message: Callable[[MQTTMessage], None]) -> None:
        self.sessions_begun = 0
        """How many connections have found no session."""
        self.is_subscribed = False
        self.unacknowledged = 0
        self._pattern = pattern
        self._outbox: deque[tuple[str, bytes, int]] = deque()
        self._client = Client(CallbackAPIVersion.VERSION2, name, clean_session=False)
        self._client.on_connect = self._connected
        self._client.on_subscribe = self._subscribed
        self._client.on_publish = self._published
        self._client.on_message = lambda _, __, message: on_message(message)
        self._client.connect_async(HOST, port)

    def publish(self, topic: str, payload: bytes, qos: int = 1) -> None:
        """Publish as soon as there is a connection."""
        self.unacknowledged += 1
        self._outbox.append((topic, payload, qos))

    async def run(self) -> None:
        """Read, write and reconnect until cancelled."""
        client = self._client
        try:
            while True:
                self._step()
                await asyncio.sleep(PAUSE_S)
        finally:
            client.disconnect()

    def _step(self) -> None:
        client = self._client
        if client.socket() is None:
            try:
                client.reconnect()
            except OSError:
                return
        for _ in range(50):
            # Before CONNACK, paho would send a new publication ahead of those that it has to repeat.
            while self._outbox and client.is_connected() and client.socket() is not None:
                client.publish(*self._outbox.popleft())
            if client.loop_read() or client.loop_write() or client.loop_misc():
                return

    def _connected(self, client: Client, _: object, flags: Any, *__: object) -> None:
        if not flags.session_present:
            self.sessions_begun += 1
            client.subscribe(self._pattern, 2)

    def _subscribed(self, *_: object) -> None:
        self.is_subscribed = True

    def _published(self, *_: object) -> None:
        self.unacknowledged -= 1
