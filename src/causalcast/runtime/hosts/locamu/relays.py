"""`TreeRelays` connects neighbours that cannot dial each other, through the nodes between them.

A node keeps each message until all its neighbours have reported it. Say that a firewall lets a sensor reach its gateway
but not the hub. Sensor and hub would keep everything for each other. So the sensor asks the gateway for a `tunnel` to
the hub, and their link runs through that. The protocol sees an ordinary link, which happens to fail together with the
gateway. All its guarantees therefore hold, also when the gateway is replaced, or when the firewall opens.

A tunnel is dialled upwards only, from child to parent. Two nodes on different branches both dial up to their lowest
common ancestor (the fork), which joins the halves. They do so only if they have met before, or if a new root needs it.
Otherwise the protocol's rule *vouch* applies, which spares a root a tunnel for each pair of its children.

Cost: two connections at each node in between. They carry the link's reports, and no messages while those nodes keep up.
Both ends try to dial each other about once a minute, and then close the tunnel.

If nodes can never dial past their parent, a fault tolerance of f = 0 saves these connections, but the descendants of a
replaced node must then join again.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable
from typing import Final

from causalcast.model import ProcessId
from causalcast.model.roster import member_name
from causalcast.protocols.locamu.neighbourhood import Neighbourhood
from causalcast.protocols.locamu.shape import fork, is_within, on_way
from causalcast.runtime.hosts.durable.host import DurableHost
from causalcast.runtime.hosts.locamu.mesh import TreeMesh
from causalcast.runtime.hosts.locamu.questions import Locate, TunnelEnds
from causalcast.runtime.hosts.locamu.tunnel import CHUNK, Chunk, TunnelConnection
from causalcast.runtime.limits import RESTING_S
from causalcast.runtime.links.rpc import Rpc
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import EARLY, LinkError
from causalcast.support.waiting import Backoff

DIRECT_S: Final = 2.0
"""How long a direct dial may take to reach a node that is known to run, before a tunnel is opened instead."""
MEETING_S: Final = 30.0
"""How long half a tunnel waits at the common ancestor for the other half; more than the other end's longest pause."""


class TreeRelays:
    """The tunnels that begin at one node, end there, or pass through it; see the module."""

    def __init__(self, host: DurableHost, mesh: TreeMesh, tree: Callable[[], Neighbourhood]) -> None:
        """`tree` returns the node's current membership layer, which is a new object after a recovery."""
        self._host = host
        self._mesh = mesh
        self._tree = tree
        self._opening: set[ProcessId] = set()
        self._halves: dict[tuple[ProcessId, ProcessId], Rpc] = {}
        """By origin and target, the tunnels that wait here for their other half."""

    def open(self, peer: ProcessId, path: str, through: Address, *, after_s: float = 0) -> None:
        """Request a tunnel to `peer` at `path` from the ancestor at `through`, unless a direct dial succeeds first."""
        if peer not in self._opening:
            self._opening.add(peer)
            ends = TunnelEnds(self._host.name, self._tree().view.path, peer, path)
            task = self._mesh.spawn(self._open(ends, through, after_s))
            task.add_done_callback(lambda _: self._opening.discard(peer))

    def waiting_for(self, peer: ProcessId) -> tuple[ProcessId, ...]:
        """Return the nodes that have opened half a tunnel to this node, and wait for `peer` to open the other half."""
        return tuple(origin for origin, target in self._halves if target == peer)

    async def _open(self, ends: TunnelEnds, through: Address, after_s: float) -> None:
        await asyncio.sleep(after_s)
        peer = ends.target
        if self._mesh.is_connected(peer):
            return
        # Errors can be ignored: the search retries, and the link reports why the peer cannot be reached.
        with contextlib.suppress(LinkError, TimeoutError):
            async with self._extended(ends, through) as rpc:
                if rpc.peer == peer:
                    # The peer is a new root, which asks to join through the tunnel as if it had dialled.
                    self._watch(self._mesh.accept_through(rpc, peer, through.host))
                else:
                    is_below = is_within(ends.origin_path, ends.target_path)
                    self._connect(rpc, peer, dials=is_below or ends.origin < peer)

    @contextlib.asynccontextmanager
    async def _extended(self, ends: TunnelEnds, through: Address) -> AsyncIterator[Rpc]:
        """Yield an RPC that is relayed to the tunnel's target node. Raises `LinkError` and `TimeoutError`."""
        rpc = await self._mesh.open_rpc(through)
        try:
            async with asyncio.timeout(MEETING_S):
                await rpc.write(Locate((), tunnel=ends))
                await rpc.read(CHUNK)
            yield rpc
        finally:
            self._mesh.end_rpc(rpc)

    def _connect(self, rpc: Rpc, peer: ProcessId, *, dials: bool) -> None:
        mesh = self._mesh
        address = mesh.address_of(peer)
        if address is None or peer not in self._tree().view.near:
            return
        if not dials:
            self._watch(mesh.accept_through(rpc, peer, address.host))
        elif peer in mesh.links and not mesh.is_connected(peer):
            self._host.log(logging.INFO, f"cannot dial {peer}, and has no detour around {rpc.peer}")
            self._watch(mesh.dial_through(rpc, peer, address.host))

    async def serve(self, rpc: Rpc, ends: TunnelEnds, upward: Address | None) -> None:
        """Terminate the caller's tunnel here, join it with its other half, or extend it to the ancestor at `upward`.

        Raises `LinkError` and `TimeoutError`.
        """
        view = self._tree().view
        here = member_name(view.path)
        top = fork(ends.origin_path, ends.target_path)
        if not (self._may_speak_for(rpc.peer, ends) and on_way(ends.origin_path, here, top)):
            raise LinkError(f"{rpc.peer} and {here} are not on the way from {ends.origin} to {ends.target}")
        if ends.target == self._host.name:
            rpc.send(Chunk())
            self._connect(rpc, ends.origin, dials=False)
        elif here != top and upward is not None:
            async with self._extended(ends, upward) as onward:
                rpc.send(Chunk())
                self._mesh.splice(rpc, onward)
        elif here == top != ends.target_path:
            await self._meet(rpc, ends)

    def _may_speak_for(self, caller: ProcessId, ends: TunnelEnds) -> bool:
        """Return whether `caller` is the node that requested the tunnel, or an ancestor of that node."""
        near = self._tree().view.near
        origin_path = near[ends.origin].path if ends.origin in near else ends.origin_path
        caller_path = near[caller].path if caller in near else member_name(caller)
        return caller == ends.origin or is_within(origin_path, caller_path)

    async def _meet(self, rpc: Rpc, ends: TunnelEnds) -> None:
        """Splice the tunnel half `rpc` with the half from its target node, or wait for that half to arrive."""
        if (other := self._halves.pop((ends.target, ends.origin), None)) is not None:
            rpc.send(Chunk())
            other.send(Chunk())
            self._mesh.splice(rpc, other)
            other.changed.set()
            return
        key = (ends.origin, ends.target)
        self._halves[key] = rpc
        try:
            async with asyncio.timeout(MEETING_S):
                await rpc.until(lambda: self._halves.get(key) is not rpc)
        finally:
            if self._halves.get(key) is rpc:
                del self._halves[key]

    def _watch(self, connection: TunnelConnection) -> None:
        """For as long as the tunnelled `connection` lasts, try to replace it by a direct connection."""
        task = self._mesh.spawn(self._await_direct_way(connection))
        connection.closed.add_done_callback(lambda _: task.cancel())

    async def _await_direct_way(self, connection: TunnelConnection) -> None:
        mesh = self._mesh
        peer = connection.peer
        backoff = Backoff(DIRECT_S, RESTING_S)
        while True:
            await backoff.pause()
            if (address := mesh.address_of(peer)) is None:
                continue
            with contextlib.suppress(LinkError, TimeoutError):
                hello, _ = await mesh.locate(address, Locate((), path=""))
                if (hello.sender, hello.incarnation) == (peer, mesh.book.incarnation(peer)):
                    connection.end(LinkError(f"{self._host.name} can dial {peer} now", EARLY))
                    mesh.found_at(peer, hello.incarnation, address)
                    mesh.dial(peer)
                    return
