"""`SparseMesh` serves a large group of fixed members. Its links have a connection only while one is needed.

Links are durable, so a connection can come and go at any time. Of two members, the one with the smaller name dials. The
other sends a `HelloProbe` to ask to be dialled. The dialler also closes a connection that it does not need, once that
has carried nothing for `UNUSED_S`. If the other side needs the connection, it probes again.
"""

import asyncio
import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import override

from causalcast.model import ProcessId
from causalcast.runtime.limits import ASK_S, REDIAL_FIRST_S, REDIAL_MOST_S, SUSPECT_S, UNUSED_S
from causalcast.runtime.links.mesh import FixedLink, Mesh, MeshHost
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.connection import Connection
from causalcast.runtime.transport.endpoint import LinkState
from causalcast.runtime.transport.frames import PARTED, POSTPONEMENTS, Hello, LinkError
from causalcast.runtime.transport.identity import Identity
from causalcast.runtime.transport.tls import Tls
from causalcast.support.waiting import Backoff


@dataclass(slots=True)
class _Demand:
    """The need for a connection to one peer, with the task that keeps dialling or probing it."""

    task: asyncio.Task[None]
    since: float
    """The peer's silence before this loop time does not count."""
    used: float
    """The loop time at which the connection was last wanted, or carried something."""
    progress: int


class SparseMesh(Mesh):
    """A mesh that connects to a peer only while the connection is needed."""

    _usual = (PARTED,)

    def __init__(
        self, host: MeshHost, me: Identity, listen: Address, peers: Mapping[ProcessId, Address], tls: Tls | None
    ) -> None:
        super().__init__(host, me, listen, peers, tls)
        self._demands: dict[ProcessId, _Demand] = {}
        self.neighbours: Sequence[ProcessId] = ()
        """The peers whose connections are always kept."""
        self.silent: Collection[ProcessId] = ()
        """The suspected peers. They are redialled until they answer, as are peers that have departed."""

    @override
    def _dial_all(self) -> None:
        for peer, link in self.links.items():
            if self._is_wanted(link):
                self.need(peer)

    def _is_wanted(self, link: FixedLink) -> bool:
        return link.unacknowledged > 0 or link.departed or link.peer in self.silent or link.peer in self.neighbours

    @override
    def _peers_to_probe(self) -> Sequence[ProcessId]:
        return self.neighbours

    @override
    def states(self) -> tuple[LinkState, ...]:
        """Return the state of every link that is connected or should be, in order of name."""
        needed = {*self._demands, *self.silent}
        return tuple(state for state in super().states() if state.connected or state.peer in needed)

    def need(self, peer: ProcessId) -> None:
        """Open a connection to `peer`, and keep it until a periodic `review` finds it unused."""
        if peer not in self._demands and self._server is not None and not self._closed:
            now = self._loop.time()
            self._demands[peer] = _Demand(self._connect(self.links[peer]), now, now, self.links[peer].progress)

    @override
    def needs(self, peer: ProcessId) -> bool:
        return peer in self._demands

    def check_on(self, peer: ProcessId) -> None:
        """Check whether `peer` is alive: unless it connects within `ASK_S`, it counts as silent."""
        self.need(peer)
        if (demand := self._demands.get(peer)) is not None:
            demand.used = self._loop.time()
            demand.since = min(demand.since, demand.used + ASK_S - SUSPECT_S)

    def review(self) -> None:
        """Connect to neighbours, and end the connections that have no use."""
        now = self._loop.time()
        for peer in self.neighbours:
            self.need(peer)
        for peer, demand in list(self._demands.items()):
            link = self.links[peer]
            if self._is_wanted(link) or link.progress != demand.progress:
                demand.used = now
                demand.progress = link.progress
            # Of a connection's two ends, the end that asks to be dialled stops wanting an unused connection first.
            # Otherwise it would ask for the connection again when the dialling end closes it.
            elif now - demand.used > (UNUSED_S if self._name < peer else UNUSED_S / 2):
                del self._demands[peer]
                demand.task.cancel()
                if self._name < peer and (connection := self._connections.get(link)) is not None:
                    connection.end(LinkError(f"{self._name} does not need the connection now", PARTED))

    @override
    def heard(self) -> Iterator[tuple[ProcessId, float]]:
        """Yield the peers for the failure detector to watch, each with the time when its last bytes arrived.

        These are the peers that have not left, and are either needed or have never been met.
        """
        # Watch all never-connected members simultaneously. If only neighbours were watched, each suspicion would make
        # the next absent member a neighbour, and the absent members would time out one by one.
        for peer, link in self.links.items():
            if not (link.incarnation or link.departed):
                yield peer, -math.inf
        for peer, demand in list(self._demands.items()):
            link = self.links[peer]
            if link.connected:
                yield peer, self._connections[link].heard
            elif link.incarnation and not link.departed:
                yield (
                    peer,
                    max(self._last_heard.get(link, -math.inf), -math.inf if peer in self.silent else demand.since),
                )

    def has_left(self, peer: ProcessId) -> None:
        """Accept another member's report that `peer` has left, unless `peer` is connected and can say so itself."""
        link = self.links[peer]
        if not link.connected and not link.departed:
            if (connection := self._connections.get(link)) is not None:
                connection.drop(LinkError(f"{peer} has left"))
            self._depart(link, "another member has reported it")

    @override
    def introduced(self, connection: Connection[FixedLink], hello: Hello) -> FixedLink:
        try:
            return super().introduced(connection, hello)
        except LinkError as answer:
            if answer.code in POSTPONEMENTS and self._name < hello.sender:
                self._called(self.links[hello.sender])
            raise

    def _called(self, link: FixedLink) -> None:
        """Dial the peer of `link` at once, because it has asked for that with a probe."""
        demand = self._demands.get(link.peer)
        if demand is None:
            self.need(link.peer)
        elif link not in self._connections:
            demand.task.cancel()
            demand.task = self._connect(link)
            demand.used = self._loop.time()

    def _connect(self, link: FixedLink) -> asyncio.Task[None]:
        work = self._dial(link) if self._name < link.peer else self._call(link)
        task = asyncio.create_task(work, name=f"causalcast dials {link.peer}")
        self._dialling.add(task)
        task.add_done_callback(self._dialling.discard)
        return task

    async def _call(self, link: FixedLink) -> None:
        """Probe the peer of `link` whenever there is no connection, so that the peer dials."""
        backoff = Backoff(REDIAL_FIRST_S, REDIAL_MOST_S)
        while True:
            if (connection := self._connections.get(link)) is None:
                await self._ask(link.peer)
            else:
                await asyncio.wait([connection.closed])
                backoff.reset()
            await backoff.pause()
