"""`PeerWatch` passes the results of handshakes, suspicions and port probes to a bus's `Fence` and `Suspects`."""

import asyncio
import math
import time
from itertools import islice
from typing import Final

from causalcast.model import MembershipChanged, ProcessId
from causalcast.model.roster import member_name
from causalcast.runtime.bus.fence import Fence
from causalcast.runtime.bus.suspects import RETURN_S, Suspects
from causalcast.runtime.bus.topics import TopicTable
from causalcast.runtime.hosts.base import BaseHost
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import BusClocks
from causalcast.runtime.transport.port_probes import PROBED_PORTS, PortProbes

PRESUMED_MEMBERS: Final = 8
"""The most known members that a bus suspects of having failed when it loses its last neighbour in an overlay."""


class PeerWatch:
    """Exchanges clock values in a bus's handshakes, and tracks its suspected peers. It outlives evictions."""

    def __init__(self, fence: Fence, table: TopicTable) -> None:
        self.first_peer_start = math.inf
        """The earliest monotonic time at which any peer started, or minus infinity if a peer is a plain `Group`."""
        self._fence = fence
        self._table = table
        self._suspects = Suspects()
        self._probing: set[asyncio.Task[None]] = set()
        self._verdicts: dict[str, asyncio.TimerHandle] = {}
        """For each restarted peer, the timer that decides whether its previous process's last messages may be lost."""

    def readings(self) -> BusClocks:
        """Return this bus's clock values for a handshake."""
        return self._fence.readings()

    def learn(self, sender: ProcessId, readings: BusClocks | None) -> None:
        """Process the clock values in the handshake of `sender`. `readings` is `None` if the sender is not a bus."""
        name = member_name(sender)
        if readings is None:
            self.first_peer_start = -math.inf
            self._suspects.acquit(name)
        elif readings.bus != self._fence.id:
            now = time.monotonic()
            started_at = now - readings.age / 1e9
            self.first_peer_start = min(self.first_peer_start, started_at)
            self._fence.learn(readings, has_subscription=self._table.has_subscription)
            if self._suspects.meet(name, readings.bus, started_at, now) and name not in self._verdicts:
                self._verdicts[name] = asyncio.get_running_loop().call_later(RETURN_S, self._judge, name)

    def _judge(self, name: str) -> None:
        del self._verdicts[name]
        if self._suspects.is_lost(name):
            reason = f"{name} has terminated while it was unreachable, so its last messages may be lost"
            self._table.announce_gap("", reason)

    def note(self, event: MembershipChanged, host: BaseHost) -> None:
        """Update the suspected peers from a membership event, and probe the ports of newly unreachable peers."""
        for identity in (*event.back, *event.left):
            self._suspects.acquit(member_name(identity))
        if not event.silent:
            return
        reached = set(map(member_name, host.liveness.peers.reachable()))
        presumed = islice(host.membership.known_members(), PRESUMED_MEMBERS) if event.alone else ()
        for identity in dict.fromkeys((*event.silent, *presumed)):
            name = member_name(identity)
            # A restarted peer can connect before its previous process is reported as unreachable.
            if name in reached or name == member_name(host.name):
                continue
            address = host.membership.address_of(identity)
            machine = name if address is None else address.host
            is_presumed = identity not in event.silent
            self._suspects.suspect(name, machine, 1 + len(reached), time.monotonic(), is_presumed=is_presumed)
            if address is not None and len(self._probing) < PROBED_PORTS:
                task = asyncio.create_task(self._probe(name, address, host), name=f"causalcast probes {address}")
                self._probing.add(task)
                task.add_done_callback(self._probing.discard)

    def member_was_evicted(self) -> None:
        """Note that this bus was evicted from its group, so that all its subscriptions get a gap (a loss report)."""
        self._fence.member_was_evicted()
        self._suspects.acquit_all()

    def stop(self) -> list[asyncio.Task[None]]:
        """Cancel all timers and probes, and return the tasks of the probes."""
        for timer in self._verdicts.values():
            timer.cancel()
        for task in self._probing:
            task.cancel()
        return [*self._probing]

    async def _probe(self, name: str, address: Address, host: BaseHost) -> None:
        if await PortProbes(host.mesh, host.mesh.names).is_refused(address):
            self._suspects.acquit(name)
