"""`PortProbes` finds out whether the ports of unreachable members refuse connections, as after a process ends.

A refusal alone does not prove that a process has ended, since a proxy that restarts and a firewall that rejects packets
also refuse. The caller decides how far to trust it. A probe sends no byte, so a running member treats it as a health
check.
"""

import asyncio
from typing import Final

from causalcast.runtime.limits import HANDSHAKE_S
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.dialling import candidate_of, connect
from causalcast.runtime.transport.names import MemberNames

PROBE_PAUSE_S: Final = 0.5
"""The pause between two probes of one address."""
PROBED_PORTS: Final = 128
"""The most addresses to probe during one wait for unreachable members. Further addresses count as silent."""


class _Probe(asyncio.Protocol):
    def __init__(self, owner: object) -> None:
        # A simulated network finds the calling host through `_owner`, as it does for a `Connection`.
        self._owner = owner


class PortProbes:
    """Repeatedly tests whether some addresses refuse TCP connections, from the first query for each until `stop`."""

    def __init__(self, endpoint: object, names: MemberNames) -> None:
        self._endpoint = endpoint
        self._names = names
        self._probing: dict[Address, asyncio.Task[None]] = {}
        self._refusing: set[Address] = set()

    def refuses(self, address: Address | None) -> bool:
        """Return whether the latest probe of `address` was refused. The first call begins to probe it."""
        if address is not None and address not in self._probing and len(self._probing) < PROBED_PORTS:
            self._probing[address] = asyncio.create_task(self._probe(address), name=f"causalcast probes {address}")
        return address in self._refusing

    def stop(self) -> None:
        """Cancel all port probes. Their latest results stay available."""
        for task in self._probing.values():
            task.cancel()

    async def wait_stopped(self) -> None:
        """Cancel all port probes, and wait until their tasks have ended."""
        self.stop()
        await asyncio.gather(*self._probing.values(), return_exceptions=True)

    async def _probe(self, address: Address) -> None:
        while True:
            if await self.is_refused(address):
                self._refusing.add(address)
            else:
                self._refusing.discard(address)
            await asyncio.sleep(PROBE_PAUSE_S)

    async def is_refused(self, address: Address) -> bool:
        """Probe `address` once, and return whether its port has refused the connection."""
        try:
            hosts = await self._names.resolve(address)
            connected = await connect([candidate_of(host, address.port) for host in hosts], HANDSHAKE_S)
            loop = asyncio.get_running_loop()
            transport, _ = await loop.create_connection(lambda: _Probe(self._endpoint), sock=connected)
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
        transport.close()
        return False
