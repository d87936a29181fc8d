"""An event loop without sockets, whose clock jumps to the next timer."""

from __future__ import annotations

import asyncio
import random
import socket
import threading
import time
from typing import Any, Final

from causalcast.testing.network import Network

TURN_S: Final = 1e-6
"""The clock moves this far in each turn, so that a loop which never rests still reaches its time limits."""


class Socket:
    """This is what the runtime gets in place of a socket when it dials."""

    place = "", 0

    def setblocking(self, flag: bool) -> None:
        """It never blocks."""

    def close(self) -> None:
        """It holds nothing."""


class VirtualLoop(asyncio.BaseEventLoop):
    """The loop of a cluster. While a job of the application runs in an executor, the clock stands still."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self.chance = random.Random(f"members {seed}")
        """What the members draw from in place of `random` and `secrets`."""
        self.network = Network(self, random.Random(f"network {seed}"))
        self.began_ns = time.time_ns()
        self._now = 0.0
        self._jobs = 0
        self._woken = threading.Event()
        self._selector = self  # the base class waits in its `select`

    def time(self) -> float:
        return self._now

    def select(self, timeout: float | None) -> list[object]:
        """Move the clock in place of waiting."""
        if timeout is None or (timeout and self._jobs):
            self._woken.wait()
            timeout = 0
        self._woken.clear()
        self._now += max(timeout, TURN_S)
        return []

    def _process_events(self, events: list[object]) -> None:
        """There are none."""

    def _write_to_self(self) -> None:
        self._woken.set()

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> Any:  # type: ignore[override]
        if not str(getattr(func, "__module__", "")).startswith("causalcast."):
            running = super().run_in_executor(executor, func, *args)
            self._jobs += 1
            running.add_done_callback(self._end_job)
            return running
        done = self.create_future()
        try:
            done.set_result(func(*args))
        except Exception as error:
            done.set_exception(error)
        return done

    def _end_job(self, _: object) -> None:
        self._jobs -= 1

    async def create_server(self, protocol_factory: Any, host: Any = None, port: Any = None, **_: Any) -> Any:
        return self.network.listen(host, port, protocol_factory)

    async def getaddrinfo(self, host: Any, port: Any, **_: Any) -> Any:
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port))]

    async def sock_connect(self, sock: Any, address: Any) -> None:
        if not isinstance(sock, Socket):
            raise OSError(f"{address} cannot be reached from Cluster.run, which has no sockets; use a stand-in for it")
        await asyncio.sleep(self.network.delay())
        sock.place = address

    async def create_connection(self, protocol_factory: Any, *where: Any, sock: Any = None, **_: Any) -> Any:
        if not isinstance(sock, Socket):
            raise OSError(f"{where} cannot be reached from Cluster.run, which has no sockets; use a stand-in for it")
        protocol = protocol_factory()
        return self.network.connect(protocol, sock.place), protocol
