"""This module decides whether a `leave`, or the `close` of a member without a journal, reports a loss as an error."""

import asyncio
from contextlib import suppress

from causalcast.model import LastHolderError
from causalcast.runtime.hosts.base import BaseHost
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.port_probes import PROBE_PAUSE_S, PortProbes
from causalcast.support.waiting import poll_until


async def undeliverable_error(host: BaseHost, seconds: float, *, only_own: bool) -> LastHolderError | None:
    """Return an error if the last messages can never reach some former members, unless these have terminated.

    A member has terminated if its port refuses connections within `seconds`.

    Call this after the host has closed. Otherwise two members that leave together would wait for each other.
    """
    addresses = host.departure.permanently_unreachable(only_own=only_own)
    if not addresses:
        return None
    probes = PortProbes(host.mesh, host.mesh.names)

    def running() -> list[str]:
        return sorted(name for name, address in addresses.items() if not probes.refuses(address))

    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(max(seconds, PROBE_PAUSE_S)):
                await poll_until(lambda: not running())
        names = running()
    finally:
        await probes.wait_stopped()
    if not names:
        return None
    return LastHolderError(
        f"{host.name} has closed, and its last messages have not reached {', '.join(names):.200}, because the nodes "
        "between them are gone; start those nodes and this one afresh, and send the messages again"
    )


class LastMessages:
    """Probes the peers' ports during a close, to decide whether unacknowledged messages are an error.

    Create it before the member begins to leave, and `stop` it afterwards.
    """

    def __init__(self, host: BaseHost) -> None:
        self._host = host
        self._addresses = {peer: host.membership.address_of(peer) for peer in host.membership.counted}
        self._probes = PortProbes(host.mesh, host.mesh.names)
        self._timer: asyncio.Handle = asyncio.get_running_loop().call_soon(self._probe)

    async def wait_for_list(self) -> None:
        """If the member has never reached a peer, wait until all addresses of its `join` list refuse connections."""
        await poll_until(lambda: not (self._host.membership.has_reached_nobody and self.error()))

    def error(self) -> LastHolderError | None:
        """Return the error for messages that no member has acknowledged, unless all peers seem to have terminated."""
        host = self._host
        if not host.departure.has_unacknowledged:
            return None
        if not (running := sorted(name for name, at in self._missing().items() if not self._probes.refuses(at))):
            return None
        return LastHolderError(
            f"{host.name} has closed, and no other member has acknowledged its last messages, so "
            f"{', '.join(running):.200} may lack them; check the network, or give this member a journal, which keeps "
            "the messages until its next start"
        )

    def stop(self) -> None:
        """Stop probing the peers' ports."""
        self._timer.cancel()
        self._probes.stop()

    async def wait_stopped(self) -> None:
        """Wait until all tasks that probe the peers' ports have ended."""
        await self._probes.wait_stopped()

    def _missing(self) -> dict[str, Address | None]:
        host = self._host
        if host.membership.counted or not host.membership.has_reached_nobody:
            return {peer: self._addresses.get(peer) for peer in host.membership.counted}
        return {str(each): each for each in host.settings.contacts if each != host.settings.own_address}

    def _probe(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(PROBE_PAUSE_S, self._probe)
        for peer, address in self._addresses.items():
            if not self._host.liveness.is_connected(peer):
                self._probes.refuses(address)
