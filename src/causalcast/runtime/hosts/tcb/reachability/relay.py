"""While the link from a member is down or far behind, a third member relays its messages and its liveness.

The messages include its payload-free acknowledgements (phantoms).

The member that lacks them asks: it opens an RPC to the nearest other member, the *supplier*, which then sends what it
delivers of that *origin* as soon as it has it. So one bad link delays nobody else, stability advances, and nobody votes
against a member that others hear. The supplier keeps nothing but the connection, see `RelayCursor`.

A relay beside a slow link carries each message a second time. That helps only if the two routes do not share their
bottleneck, which only a trial can tell. A relay that falls behind too, and is not much faster, ends for `RELAY_REST_S`.

A supplier that cannot reach the origin is asked once. It remembers who has asked, and sends these members `HEARS` over
their links when it reaches the origin again. So a member that is down costs the others nothing. Only a new connection
to the supplier, which may have forgotten the request, leads to another request.

In a large group one member relays the phantoms and the liveness of all, see `collector`.

Calls, joins and votes are not relayed: they need the link itself. Two members that have moved at the same time dial
each other's old addresses in vain. So the supplier also says where it reaches the origin, see `Relays._look_for`.

The receiver treats what is relayed as if it came from the origin. That is safe because dots and phantoms are numbered
and wait for their context. A link counts as far behind when others' dots have waited for its dots for `LATE_S`, or
for `LATE_LONG_S` if the supplier is not much nearer.

A relay is a stream beside the links, and no part of the protocol's state. Relayed frames in a durable link would
outlive the fault, and hold up the supplier's own messages. A tunnel below the link would also carry calls, but would
move a slow link's whole queue with it.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import math
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.model import ProcessId
from causalcast.model.roster import member_name
from causalcast.protocols.tcb.delivery.relay import RelayCursor
from causalcast.protocols.tcb.wire.messages import member_of
from causalcast.runtime.hosts.tcb.reachability.last_heard import LastHeard
from causalcast.runtime.journal.inputs import Relayed
from causalcast.runtime.limits import (
    FAR_S,
    HANDSHAKE_S,
    LATE_LONG_S,
    LATE_S,
    RELAY_BEAT_S,
    RELAY_REST_S,
    RELAYS,
    RELAYS_BESIDE_LINKS,
    SEARCH_S,
    STATE_WINDOW_BYTES,
)
from causalcast.runtime.links.member_link import MemberLink
from causalcast.runtime.links.rpc import OpenRelay, PeerAnswer, Question, Rpc
from causalcast.runtime.transport.address import Address, InvalidAddressError
from causalcast.runtime.transport.connection import Connection
from causalcast.runtime.transport.frames import LinkError
from causalcast.support.waiting import SLOW_POLL_S, Backoff, poll_until

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.core import MemberCore


class RelayPart(msgspec.Struct, array_like=True, gc=False):
    """One message of a relay's stream, with relayed messages and liveness. It is a reply to `OpenRelay`."""

    batch: bytes
    """The relayed messages and acknowledgements, as an encoded `RelayedBatch`, or empty if there is nothing new."""
    quiet_s: dict[str, float]
    """For each origin that the relaying member reaches, the seconds since it last heard from that origin."""
    clock: float
    """The relaying member's monotonic clock. Only differences count: they show the stream's queueing delay."""
    echoing: tuple[str, ...] = ()
    """An unused field, which keeps the positions of the later fields in the encoding."""
    addresses: dict[str, str] = {}
    """The addresses of the reachable origins, sent only if they have changed since the previous message."""


RELAY_PART: Final = msgspec.msgpack.Decoder(RelayPart)


class _Route:
    """The state of the relay of one origin's messages, at the member that receives them."""

    def __init__(self, origin: ProcessId) -> None:
        self.origin = origin
        self.was_down = False
        """Whether the direct link to the sender of the relayed messages has been silent during this relay."""
        self.supplier: ProcessId = ""
        """The member that currently relays the origin and reports it reachable, or empty if none does."""
        self.asked: dict[ProcessId, Connection[MemberLink]] = {}
        """The members that will report when they reach the origin again, each with the connection on which it will."""
        self.may_ask = asyncio.Event()
        """Set when some member may be worth asking again to relay the origin."""
        self.rpc: Rpc | None = None
        self.made_at = 0.0
        """The loop time at which the relay's last message would have arrived without queueing delay."""
        self.received = 0
        """The total bytes of the batches that the relay has delivered."""
        self.search: asyncio.Task[None] | None = None
        """The task that looks for the origin at the address that a relaying member has last reported."""

    def end_search(self) -> None:
        if self.search is not None:
            self.search.cancel()


class Relays:
    """Requests relays for members whose link is bad, and relays messages for other members that ask."""

    def __init__(
        self,
        host: MemberCore,
        last_heard: LastHeard,
        takes_messages: Callable[[], bool],
        next_relayed: Callable[[RelayCursor], bytes],
    ) -> None:
        self._last_heard = last_heard
        self._takes_messages = takes_messages
        self._next_relayed = next_relayed
        self._host = host
        self._mesh = host.mesh
        self._loop = asyncio.get_running_loop()
        self._routes: dict[ProcessId, _Route] = {}
        self._down: dict[ProcessId, float] = {}
        """The members whose link was down at the last tick, and since when."""
        self._awaited: dict[str, tuple[int, float]] = {}
        """For each sender, the counter of its missing message that received messages depend on, and since when."""
        self._resting_until: dict[ProcessId, float] = {}
        self._askers: dict[ProcessId, set[ProcessId]] = {}
        """For each sender whose messages this member could not relay, the members that wait to be told when it can."""
        self._mesh.on_hears = self._supplier_hears

    @property
    def has_work(self) -> bool:
        """Whether a relay to this member is running, or a peer waits to learn when this member can relay an origin."""
        return bool(self._routes or self._askers)

    def supplier_of(self, origin: ProcessId) -> ProcessId:
        """Return the member that relays `origin` now; empty if none does."""
        return self._routes[origin].supplier if origin in self._routes else ""

    def is_due(self, origin: ProcessId) -> bool:
        """Return whether a member could relay `origin`, and none has answered yet."""
        route = self._routes.get(origin)
        has_answer = route is not None and route.made_at > 0
        return not has_answer and self._host.protocol.listens_to(origin) and bool(self._suppliers(origin))

    def is_bringing(self, origin: ProcessId) -> bool:
        """Return whether messages of `origin` seem to be in flight on a relay."""
        route = self._routes.get(origin)
        if route is None or route.rpc is None or not route.rpc.connected:
            return False
        return route.rpc.receiving or bool(route.rpc.inbox) or self._lags(route)

    # ------------------------------------------------------------------ when a relay is needed

    def tick(self, unheard: set[ProcessId]) -> None:
        """Start at most one needed relay, since the group may be overloaded.

        Only `unheard` and late members can need a relay. Finding the late members costs a pass over the graph while
        dots wait.
        """
        protocol = self._host.protocol
        others = protocol.active_members()
        self._tell_askers(others)
        for route in self._routes.values():
            if not route.may_ask.is_set() and self._unasked(route):
                route.may_ask.set()
        if len(others) <= 1:
            return
        now = self._loop.time()
        late_s = self._measure_lateness(now)
        troubled = [name for name in others if name in unheard or name in late_s]
        down = [name for name in troubled if self._is_down(name, is_awaited=name in late_s)]
        self._down = {name: self._down.get(name, now) for name in down}
        self._resting_until = {name: until for name, until in self._resting_until.items() if until > now}
        for name in troubled:
            if name in self._routes or name in self._mesh.barred or self._mesh.refusal(name):
                continue
            if name in self._down:
                # One poll is not enough to count a link as down, and a link that has never been up first gets
                # `HANDSHAKE_S` to connect.
                is_needed = now - self._down[name] > (0 if self._last_heard.was_ever_heard(name) else HANDSHAKE_S)
            else:
                is_needed = self._is_far_behind(name, late_s.get(name, 0.0))
            if is_needed and self._has_room_for(name) and self._suppliers(name):
                route = _Route(name)
                self._routes[name] = route
                self._mesh.spawn(self._keep(route))
                return

    def _measure_lateness(self, now: float) -> dict[ProcessId, float]:
        """Return, for each origin with a missing message, how long the messages that depend on it have waited."""
        protocol = self._host.protocol
        still_awaited = {column: mark for column, mark in self._awaited.items() if protocol.lacks(column, mark[0])}
        self._awaited = {column: still_awaited.get(column, (count, now)) for column, count in protocol.awaited_dots()}
        late_s: dict[ProcessId, float] = {}
        for column, (_, since) in self._awaited.items():
            late_s[member_of(column)] = max(late_s.get(member_of(column), 0.0), now - since)
        return late_s

    def _is_down(self, name: ProcessId, *, is_awaited: bool) -> bool:
        if not self._mesh.is_connected(name):
            return True
        # Checking the link's health costs a probe, so skip it for a link that works and that no message waits for.
        is_suspect = is_awaited or self._last_heard.has_missed_heartbeats(name)
        return is_suspect and self._mesh.health(name).is_silent

    def _is_far_behind(self, origin: ProcessId, late_s: float) -> bool:
        """Return whether to try a relay for a slow link. A much nearer member likely uses another network path."""
        if late_s < LATE_S or origin in self._resting_until:
            return False
        nearest = next(map(self._mesh.health, self._suppliers(origin)), None)
        if nearest is None or nearest.behind_s >= LATE_S:
            return False
        link = self._mesh.links[origin]
        is_catching_up = link.expected < link.backlog_end or self._host.protocol.fetches_from(origin)
        return (late_s >= LATE_LONG_S and not is_catching_up) or self._is_much_nearer(nearest.peer, origin)

    def _is_much_nearer(self, supplier: ProcessId, origin: ProcessId) -> bool:
        return bool(supplier) and 2 * self._distance(supplier) + FAR_S < self._distance(origin)

    def _has_room_for(self, origin: ProcessId) -> bool:
        """Return whether one more relay may begin. In an overloaded group all links seem bad, and relays add load."""
        is_connected = self._mesh.is_connected
        if is_connected(origin) and sum(map(is_connected, self._routes)) >= RELAYS_BESIDE_LINKS:
            return False
        return len(self._routes) < RELAYS

    def _suppliers(self, origin: ProcessId) -> list[ProcessId]:
        """Return the members that could relay `origin`, the nearest first."""
        links = self._mesh.links
        names = [name for name, link in links.items() if name != origin and link.connected]
        fit = [name for name in names if name not in self._down and self._host.protocol.listens_to(name)]
        return sorted(fit, key=self._distance)

    def _distance(self, name: ProcessId) -> float:
        link = self._mesh.links.get(name)
        round_trip_s = None if link is None else link.monitor.round_trip_s
        return math.inf if round_trip_s is None else round_trip_s

    async def _keep(self, route: _Route) -> None:
        """Keep a relay running for the origin of `route`, for as long as it is needed."""
        fetching = self._mesh.spawn(self._fetch_from_any(route))
        try:
            while await self._is_still_needed(route):
                pass
        finally:
            fetching.cancel()
            route.end_search()
            del self._routes[route.origin]
            self._last_heard.forget_relayed(route.origin)

    async def _is_still_needed(self, route: _Route) -> bool:
        """Wait until the direct link to the origin works, watch it briefly, and return whether to keep the relay."""
        mesh = self._mesh
        origin = route.origin

        def is_over() -> bool:
            is_unwanted = origin in mesh.barred or bool(mesh.refusal(origin))
            return is_unwanted or not (self._host.membership.is_member and self._host.protocol.listens_to(origin))

        def is_heard() -> bool:
            return mesh.is_connected(origin) and not mesh.health(origin).is_silent

        route.was_down |= not is_heard()
        await poll_until(lambda: is_over() or is_heard(), every_s=SLOW_POLL_S)
        if is_over():
            return False
        before = mesh.health(origin)
        relayed_before = route.received
        if route.was_down and not self._is_much_nearer(route.supplier, origin):
            # End the relay: the direct link to the sender is back, perhaps with a backlog, which a relay over a shared
            # network path would only slow down.
            self._resting_until[origin] = self._loop.time() + RELAY_REST_S
            return False
        with suppress(TimeoutError):
            async with asyncio.timeout(2 * before.patience_s):
                await mesh.drained(origin, with_replies=False)
                # A sender that has begun to keep its messages for this member in a backlog sends nothing until this
                # member asks for them.
                await poll_until(lambda: not self._host.protocol.fetches_from(origin), every_s=SLOW_POLL_S)
            return mesh.health(origin).is_silent
        is_much_faster = route.received - relayed_before > 2 * (
            mesh.health(origin).received_bytes - before.received_bytes
        )
        if is_much_faster or (route.supplier and not self._lags(route)):
            return True
        self._resting_until[origin] = self._loop.time() + RELAY_REST_S
        return False

    def _lags(self, route: _Route) -> bool:
        """Return whether the relay's stream is delayed by a queue. Its source sends at least every `RELAY_BEAT_S`."""
        return self._loop.time() - route.made_at > RELAY_BEAT_S + LATE_S

    # ------------------------------------------------------------------ the receiver

    async def _fetch_from_any(self, route: _Route) -> None:
        """Ask the other members round-robin to relay the origin, and stay with one while it reaches the origin."""
        backoff = Backoff(SLOW_POLL_S, SEARCH_S)
        for turn in itertools.count():
            while not (suppliers := self._unasked(route)):
                route.may_ask.clear()
                await route.may_ask.wait()
                backoff.reset()
            supplier = suppliers[turn % len(suppliers)]
            connection = self._mesh.connection(supplier)
            # Record the relay request before sending it, because the peer's notice that it can relay (a `HEARS` frame)
            # may overtake its refusal.
            if connection is not None:
                route.asked[supplier] = connection
            try:
                await self._fetch(route, supplier, backoff)
            except LinkError:
                route.asked.pop(supplier, None)
            await backoff.pause()

    def _unasked(self, route: _Route) -> list[ProcessId]:
        """Return the members that could relay the origin and have no pending request for it, the nearest first."""
        connection_to = self._mesh.connection
        route.asked = {
            name: connection for name, connection in route.asked.items() if connection_to(name) is connection
        }
        return [name for name in self._suppliers(route.origin) if name not in route.asked]

    def _supplier_hears(self, supplier: ProcessId, origin: ProcessId) -> None:
        if (route := self._routes.get(origin)) is not None:
            route.asked.pop(supplier, None)
            route.may_ask.set()

    async def _fetch(self, route: _Route, supplier: ProcessId, backoff: Backoff) -> None:
        """Receive what `supplier` relays, until it no longer reaches the origin. Raises `LinkError`."""
        host = self._host
        mesh = self._mesh
        if (address := mesh.address_of(supplier)) is None:
            raise LinkError(f"the address of {supplier} is not known")
        least_offset = math.inf
        try:
            async with mesh.rpc(address, OpenRelay((route.origin,), host.protocol.column_counts())) as rpc:
                route.rpc = rpc
                while True:
                    part = await rpc.read(RELAY_PART)
                    if rpc.peer != supplier or not mesh.is_linked(rpc):
                        raise LinkError(f"{rpc.peer} listens at the address of {supplier}")
                    now = self._loop.time()
                    least_offset = min(least_offset, now - part.clock)
                    route.made_at = part.clock + least_offset
                    await self._take(route, supplier, part)
                    if route.supplier:
                        backoff.reset()
                    elif not part.batch:
                        return
        finally:
            route.rpc = None
            route.supplier = ""

    async def _take(self, route: _Route, supplier: ProcessId, part: RelayPart) -> None:
        host = self._host
        hears_origin = route.origin in part.quiet_s
        if hears_origin:
            if not self._last_heard.was_relayed(route.origin):
                host.log(logging.INFO, f"receives the messages of {route.origin} through {supplier}")
            self._last_heard.note_relayed(route.origin, part.quiet_s[route.origin])
        route.supplier = supplier if hears_origin else ""
        route.received += len(part.batch)
        if route.origin in part.addresses and member_name(route.origin) not in self._mesh.listed:
            route.end_search()
            with suppress(InvalidAddressError):
                address = Address.parse(part.addresses[route.origin])
                route.search = self._mesh.spawn(self._look_for(route.origin, address))
        if part.batch:
            await poll_until(self._takes_messages)
            if host.membership.is_member:
                host.perform(Relayed(supplier, part.batch))
        self._mesh.update_reading()

    async def _look_for(self, origin: ProcessId, address: Address) -> None:
        """Ask at `address` every `SEARCH_S` while the link to `origin` is down, and dial there once `origin` answers.

        The known address stays until then, because the supplier's may be valid only in the supplier's own network.
        """
        mesh = self._mesh
        while not mesh.is_connected(origin) and mesh.address_of(origin) != address:
            answer = await mesh.ask(address, Question(self._host.name))
            if isinstance(answer, PeerAnswer) and answer.identity == origin:
                mesh.found_at(origin, answer.incarnation, address)
                return
            await asyncio.sleep(SEARCH_S)

    # ------------------------------------------------------------------ the supplier

    def _tell_askers(self, others: list[ProcessId]) -> None:
        """Notify the members whose request to relay a sender in `others` failed, once that sender is reachable."""
        for origin in list(self._askers):
            askers = self._askers[origin]
            if origin in others and self._last_heard.is_heard(origin):
                for asker in sorted(self._askers.pop(origin)):
                    self._mesh.tell_hears(asker, origin)
            else:
                askers.intersection_update(others)
                if not askers or origin in self._host.protocol.gone:
                    del self._askers[origin]

    async def serve(self, rpc: Rpc, request: OpenRelay) -> None:
        """Relay to another member until it ends the RPC, which raises `LinkError`."""
        host = self._host
        mesh = self._mesh
        cursor = host.protocol.relay_cursor(request.origins, request.delivered)
        told: dict[str, str] = {}
        while host.membership.is_member and mesh.is_linked(rpc) and host.protocol.listens_to(rpc.peer):
            if rpc.error is not None:
                raise rpc.error
            batch = self._next_relayed(cursor)
            quiet_s = self._last_heard.for_relay(filter(host.protocol.listens_to, request.origins))
            for name in {*request.origins[:RELAYS]} - quiet_s.keys():
                self._askers.setdefault(name, set()).add(rpc.peer)
            addresses = {name: str(where) for name in quiet_s if (where := mesh.links[name].where)}
            changed = {name: address for name, address in addresses.items() if told.get(name) != address}
            told = addresses
            # Do not wait for this member's disk sync, since each relayed message and acknowledgement is already on its
            # origin's disk.
            rpc.send(RelayPart(batch, quiet_s, self._loop.time(), addresses=changed), early=True)
            await rpc.until(lambda: rpc.resend_bytes < STATE_WINDOW_BYTES)
            await asyncio.sleep(0)
            await host.until(lambda: cursor.has_news, RELAY_BEAT_S)
        raise LinkError(f"{host.name} relays nothing to {rpc.peer} now")
