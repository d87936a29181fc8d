"""`LivenessGossip` floods news of members' liveness, since a member of a large hypercube connects to few others.

A member keeps connections to its log2(n) neighbours, the first trusted member of each cluster. Any other connection is
made when it is needed and closed after 30 s without use, so each member must still be able to reach every other.
`vcube-ps` needs such connections between subscribers. After a suspicion, all members connect to the suspect, and on
`causal-aggregation` also to each other. `Group.links` lists the links in use.

`FixedLiveness` owns this part, and the host reports its sends and the changes of its links. A `Rumour` names no epoch,
so it concerns only the first holder of each name. A report of silence is never believed: its receiver checks that
member itself.
"""

import asyncio
import logging
import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Annotated, cast

import msgspec

from causalcast.model import ProcessId, ProtocolViolationError
from causalcast.protocols import Stack, WireMessage
from causalcast.protocols.parameters import deployed
from causalcast.protocols.stacks import StackProcess
from causalcast.protocols.vcube.broadcast.repaired_tree import Known
from causalcast.protocols.vcube.topology.membership import VCube
from causalcast.runtime.hosts.durable.host import DurableHost
from causalcast.runtime.hosts.fixed.sparse_mesh import SparseMesh
from causalcast.runtime.hosts.fixed.suspicion import Detector
from causalcast.runtime.limits import (
    ASK_S,
    DETECTIONS,
    NEXT_BEAT_S,
    SUSPECT_S,
    UNUSED_S,
)
from causalcast.runtime.links.link import DurableLink


class Rumour(WireMessage, frozen=True, array_like=True, gc=False, tag=62):
    """Gossip about other members: their incarnations, which of them seem silent, and which have left."""

    incarnations: dict[str, Annotated[int, msgspec.Meta(gt=0)]]
    """For each member that some member has connected to, the incarnation that was found under its name."""
    silent: list[str]
    left: list[str]
    """The members that have shut down permanently."""
    current: list[str] = msgspec.field(default_factory=list)
    """An unused field, which keeps the positions of the later fields in the encoding."""


def with_liveness_gossip(stack: Stack) -> Stack:
    """Return `stack` adapted to a large group, whose members keep few connections and gossip about liveness."""
    stack = deployed(stack, is_sparse=True) if Known in stack.wire_types else stack
    return replace(stack, wire_types=(*stack.wire_types, Rumour))


def cube_of(host: DurableHost) -> VCube:
    """Return the membership layer of the process of `host`."""
    return cast("VCube", cast("StackProcess", host.process).membership)


def report_two_incarnations(host: DurableHost, peer: ProcessId) -> None:
    """Log an error because two different processes were seen under one member name and epoch."""
    harm = f"members have met two incarnations of {peer}, and may differ"
    host.log(logging.ERROR, f"{harm}: start all members afresh")


class LivenessGossip:
    """Floods membership gossip in a large hypercube, and chooses which connections one member keeps."""

    def __init__(self, host: DurableHost, mesh: SparseMesh, detector: Detector) -> None:
        self._host = host
        self._mesh = mesh
        self._links = host.links
        self._loop = host.loop
        self._detector = detector
        mesh.silent = detector.silent
        self._incarnations: dict[ProcessId, int] = {}
        self._left: dict[ProcessId, None] = {}
        self._news = Rumour({}, [], [])
        """The gossip that has not been sent to the neighbours yet."""
        self._told: set[ProcessId] = set()
        """The neighbours that have been sent all gossip except the pending `_news`."""
        self._silence_told_at: dict[ProcessId, float] = {}
        """For each member, when a report of its silence was last forwarded."""
        self._census = -math.inf
        """When all members were last probed, to count the reachable ones."""
        self._ticking: asyncio.TimerHandle | None = None
        """The timer of the next poll. It is set from `start` until `stop`."""
        self._is_calm = False
        """Whether nothing has changed lately, so that the next poll is delayed until the next heartbeat."""
        self.listen()

    def listen(self) -> None:
        """Route the process's `Rumour` messages to this object. Call this again after the process is restored."""
        cast("StackProcess", self._host.process).route(Rumour, self._hear)

    def start(self) -> None:
        """Choose the neighbours, and begin to poll. Call this before the mesh starts."""
        self._incarnations = {
            peer: link.incarnation for peer, link in self._links.items() if link.incarnation and not link.epoch
        }
        self._mesh.neighbours = cube_of(self._host).neighbours
        self._ticking = self._loop.call_later(SUSPECT_S / DETECTIONS, self.poll)

    def stop(self) -> None:
        """Stop the periodic review of gossip and connections."""
        if self._ticking is not None:
            self._ticking.cancel()
            self._ticking = None

    def peers_in_use(self) -> list[ProcessId]:
        """Return the neighbours, and the other peers that are connected, have departed or have refused a connection."""
        # Omit peers that are still being dialled on demand, since their state is unknown. If the dial fails, the
        # failure detector suspects the peer.
        known = (peer for peer, link in self._links.items() if link.connected or link.departed or link.refusal)
        return [*self._mesh.neighbours, *known]

    def connect_to(self, destinations: Sequence[ProcessId]) -> None:
        """Make or keep the connections to the destinations of a message."""
        for peer in destinations:
            if peer in self._links and not self._links[peer].departed:
                self._mesh.need(peer)

    def forget_departure(self, peer: ProcessId) -> None:
        """Stop gossiping that `peer` has left, because its link has reopened."""
        self._left.pop(peer, None)

    # ------------------------------------------------------------------ gossip

    def met(self, link: DurableLink) -> None:
        """Record the incarnation of a peer that has connected, and plan to resend all gossip to it."""
        self._learn_incarnation(link.peer, link.incarnation)
        # The peer may have restarted before it could act on the gossip that it was sent earlier.
        self._told.discard(link.peer)
        self.end_calm()

    def departed(self, link: DurableLink) -> None:
        """Handle the permanent end of the link to a peer, and gossip it if the peer has left."""
        self.end_calm()
        self._mesh.need(link.peer)
        # Do not gossip the end of a silent peer, since each member decides for itself whether to evict it.
        if link.peer not in self._detector.silent:
            self._gone(link.peer)

    def suspicion_changed(self, peer: ProcessId) -> None:
        """Take note that `peer` has become silent, or is heard again."""
        self.end_calm()
        if peer in self._detector.silent:
            self._mesh.need(peer)
            self._pass_on_silence(peer)

    def _hear(self, sender: ProcessId, rumour: Rumour) -> None:
        if unknown := {*rumour.incarnations, *rumour.silent, *rumour.left} - self._host.roster.slots.keys():
            raise ProtocolViolationError(f"{sender!r} refers to {min(unknown)!r}, which is not a member")
        self.end_calm()
        for peer in rumour.incarnations.keys() - {self._host.name}:
            self._learn_incarnation(peer, rumour.incarnations[peer])
        for peer in rumour.left:
            if peer != self._host.name:
                self._gone(peer)
        for peer in rumour.silent:
            if peer != self._host.name:
                self._mesh.check_on(peer)
                self._pass_on_silence(peer)

    def _learn_incarnation(self, peer: ProcessId, incarnation: int) -> None:
        if self._links[peer].epoch:
            return
        self._mesh.links[peer].heard_of(incarnation)
        if peer not in self._incarnations:
            self._incarnations[peer] = incarnation
            self._news.incarnations[peer] = incarnation
        elif self._incarnations[peer] != incarnation:
            report_two_incarnations(self._host, peer)

    def _gone(self, peer: ProcessId) -> None:
        if peer not in self._left and not self._links[peer].epoch:
            self._left[peer] = None
            self._news.left.append(peer)
            self._look_in(0)

    def _pass_on_silence(self, peer: ProcessId) -> None:
        """Tell the neighbours that `peer` may be silent, unless it is connected or was reported within `SUSPECT_S`."""
        now = self._loop.time()
        may_be_true = peer in self._detector.silent or not self._links[peer].connected
        if may_be_true and now - self._silence_told_at.get(peer, -math.inf) > SUSPECT_S:
            self._silence_told_at[peer] = now
            self._news.silent.append(peer)
            self._look_in(0)

    def end_calm(self) -> None:
        """Review gossip and connections frequently again, because the idle period has ended."""
        if self._is_calm:
            self._look_in(SUSPECT_S / DETECTIONS)

    def _look_in(self, seconds: float) -> None:
        self._is_calm = False
        if self._ticking is not None:
            self._ticking.cancel()
            self._ticking = self._loop.call_later(seconds, self.poll)

    def poll(self) -> None:
        """Apply reported departures, open and close connections as needed, and send the neighbours new gossip."""
        mesh = self._mesh
        silent = self._detector.silent
        for peer in [*self._left]:
            mesh.has_left(peer)
        mesh.neighbours = cube_of(self._host).neighbours
        mesh.review()
        news = self._news
        self._news = Rumour({}, [], [])
        there = [peer for peer in mesh.neighbours if self._links[peer].connected]
        if fresh := [peer for peer in there if peer not in self._told]:
            self._host.say(fresh, Rumour(self._incarnations, [*silent, *news.silent], [*self._left]))
        has_news = news.incarnations or news.silent or news.left
        if has_news and (others := [peer for peer in there if peer in self._told]):
            self._host.say(others, news)
        self._told = set(there)
        if has_news or fresh or silent or self._host.flow.full or len(there) < len(mesh.neighbours):
            self._look_in(SUSPECT_S / DETECTIONS)
        elif self._ticking is not None:
            self._is_calm = True
            self._ticking.cancel()
            self._ticking = mesh.timers.call_within(NEXT_BEAT_S, self.poll)
        self._host.flow.on_no_room()

    def has_called_all(self) -> bool:
        """Probe all members, and return whether they have had time to answer.

        A partitioned member has so far lost only its neighbours, so without the probes it cannot know that it is in the
        minority.
        """
        now = self._loop.time()
        if now - self._census > UNUSED_S / 2:
            self._census = now
            for peer in self._links:
                self._mesh.check_on(peer)
        return now - self._census > ASK_S + 2 * SUSPECT_S / DETECTIONS
