"""A TCP proxy, such as a tunnel or a sidecar, that ends while it has bytes in its buffers.

It acknowledges bytes that it never passes on, and then closes both of its connections in order. So the kernel's queues
are empty at both ends, and each end sees what it would see if the other process had exited.
"""

import asyncio
import errno
import os
from collections.abc import Callable, Collection
from typing import Any, Final

from causalcast.virtual.network import VirtualNetwork, Wire
from causalcast.virtual.process import CURRENT

STALL_S: Final = 2.0
"""For so long before its end, a proxy takes bytes and passes none on."""


class Proxies:
    """The proxies that are failing. Each lies between the hosts of one member and all others."""

    def __init__(self, network: VirtualNetwork) -> None:
        self._network = network
        self._failing: list[tuple[Collection[str], int]] = []
        """For each, the hosts behind it, and the error number with which a new connection through it fails."""
        self._connect = network.connect
        network.connect = self._connect_unless_failing  # type: ignore[method-assign]

    def separates(self, one: str, other: str) -> bool:
        """Return whether a failing proxy lies between two hosts."""
        return bool(self._error(one, other))

    async def fail(self, hosts: Collection[str], seconds: float, changed: Callable[[], None], *, refuses: bool) -> None:
        """Stall the proxy of `hosts`, end it, and start it `seconds` later. Till then it `refuses` or is silent."""
        entry = hosts, errno.ECONNREFUSED if refuses else errno.EHOSTUNREACH
        self._failing.append(entry)
        changed()
        wires = [wire for wire in self._network.wires if (wire.host in hosts) != (wire.other.host in hosts)]
        for wire in wires:
            wire._put = lambda data: None  # type: ignore[method-assign]
        await asyncio.sleep(STALL_S)
        for wire in wires:
            Wire._put(wire, b"")
        await asyncio.sleep(seconds)
        self._failing.remove(entry)
        changed()

    def _error(self, one: str, other: str) -> int:
        return next((error for hosts, error in self._failing if (one in hosts) != (other in hosts)), 0)

    def _connect_unless_failing(self, dialling: Any, address: tuple[str, int]) -> Wire:
        process = CURRENT.get()
        if process is not None and (error := self._error(process.machine.host, address[0])):
            raise OSError(error, os.strerror(error))
        return self._connect(dialling, address)
