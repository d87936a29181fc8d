"""LoCaMu's failure detector watches the neighbours, and routes messages around any that are silent or congested.

The host calls `review` each time that the mesh polls. An idle link has no heartbeats, so only an unacknowledged frame
reveals a failure, and `probe` sends one when an answer is needed. Each detour begins and ends with a `Bypassed` input,
which a replay repeats. A false suspicion costs only a detour.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, override

from causalcast.model import ProcessId
from causalcast.protocols.locamu.messages import Children
from causalcast.runtime.hosts.durable.liveness import DurableLiveness
from causalcast.runtime.journal import inputs
from causalcast.runtime.limits import SUSPECT_S, UNCONNECTED_S
from causalcast.runtime.transport.endpoint import LinkState

if TYPE_CHECKING:
    from causalcast.runtime.hosts.locamu.host import LoCaMuHost


class LoCaMuLiveness(DurableLiveness):
    """Detects silent and stalled neighbours of one LoCaMu node."""

    _host: LoCaMuHost

    def __init__(self, host: LoCaMuHost) -> None:
        super().__init__(host)
        self.down_since: dict[ProcessId, float] = {}
        self._moved: dict[ProcessId, tuple[int, float]] = {}
        """For each neighbour, how many frames it has acknowledged, and when that number last grew."""
        self.silent: dict[ProcessId, float] = {}
        """The neighbours that are suspected, each with the seconds for which it has been silent."""
        self._healthy: set[ProcessId] | None = None
        """The neighbours at the last full poll, if all of them were healthy and connected then; otherwise `None`."""

    def not_answering(self, peers: Sequence[ProcessId]) -> list[ProcessId]:
        """Return the `peers` that have sent nothing lately, and probe them, since an idle link hides a failure."""
        heard = {peer: self.heard_s(peer) for peer in peers if self.is_connected(peer)}
        absent = [peer for peer in peers if (seconds := heard.get(peer)) is None or seconds > SUSPECT_S]
        for peer in absent:
            self.probe(peer)
        return absent

    def probe(self, peer: ProcessId) -> None:
        """Send a neighbour a frame to acknowledge, unless it owes an acknowledgement already."""
        host = self._host
        link = host.links.get(peer)
        is_idle = link is not None and link.connected and not link.unacknowledged
        if is_idle and self.has_reported(peer):
            host.say((peer,), Children(()))

    def has_reported(self, peer: ProcessId) -> bool:
        """Return whether `peer` has reported which messages it has. Until then its link counts as down."""
        link = self._host.dissemination.log.links.get(peer)
        return link is not None and link.told is not None

    def _is_still_healthy(self, now: float) -> bool:
        """Return whether all neighbours are still healthy, checking only the links used since the last poll."""
        host = self._host
        mesh = host.mesh
        view = host.tree.view
        if self._healthy != view.near.keys() or view.phase != "member" or view.suspects:
            return False
        links = host.links
        unused = mesh.unused
        used = [peer for peer in view.near if links.get(peer) not in unused]
        return all(
            mesh.is_connected(peer) and now - mesh.heard(peer) <= mesh.answer_timeout_s and not links[peer].full
            for peer in used
        )

    def _look_at_all(self, now: float) -> None:
        host = self._host
        mesh = host.mesh
        view = host.tree.view
        before = self.silent
        down = (peer for peer in view.near if not (mesh.is_connected(peer) and self.has_reported(peer)))
        # If a node was already silent when its connection ended, its silence keeps counting from the earlier time.
        self.down_since = {peer: self.down_since.get(peer, now - before.get(peer, 0)) for peer in down}
        self.silent = {}
        for peer in [*view.near]:
            silence = now - self.down_since.get(peer, mesh.heard(peer))
            if silence > (UNCONNECTED_S if peer in self.down_since else mesh.answer_timeout_s):
                self.silent[peer] = silence
            if (peer in self.silent) != (peer in before):
                host.log(
                    logging.INFO, f"{peer} is back" if peer in before else f"{peer} is silent and is routed around"
                )
                if peer in self.silent and self.has_reported(peer):
                    mesh.end_tunnels_through(peer)
            # A forwarding node cannot wait for a slow peer, so it routes around it. The messages that the peer lacks
            # stay in the protocol's bounded buffer.
            bypassed = peer in self.silent or (peer in mesh.links and mesh.links[peer].full)
            if bypassed != (peer in view.suspects):
                host.perform(inputs.Bypassed(peer, bypassed))
        if host.has_begun and host.membership.is_member:
            self.announce_suspicions()
        host.dissemination.sheds_own = host.unattended.applies
        if host.membership.lifecycle.begun:  # a joining node has no ancestors to search for
            host.search.poll()
        is_sound = (
            host.has_begun and host.membership.is_member and not (self.down_since or self.silent or host.search.waiting)
        )
        self._healthy = set(view.near) if is_sound else None

    def _note_progress(self, now: float) -> None:
        host = self._host
        before = self._moved
        unused = host.mesh.unused
        self._moved = {}
        for peer, link in host.links.items():
            if link in unused and peer in before:
                self._moved[peer] = (before[peer][0], now)
                continue
            acknowledged = link.next_number - link.unacknowledged
            count, since = before.get(peer, (-1, now))
            self._moved[peer] = (acknowledged, since if acknowledged == count and link.unacknowledged else now)

    def is_stuck(self, peer: ProcessId) -> bool:
        """Return whether `peer` is suspected, or has acknowledged no pending frame within the suspicion timeout."""
        host = self._host
        now = host.loop.time()
        return peer in self.silent or now - self._moved.get(peer, (0, now))[1] > host.mesh.answer_timeout_s

    @property
    @override
    def suspects(self) -> dict[ProcessId, float]:
        near = self._host.tree.view.near
        return {peer: seconds for peer, seconds in self.silent.items() if peer in near}

    @property
    @override
    def watched(self) -> Collection[ProcessId]:
        return self._host.tree.view.near

    @override
    def relay_of(self, name: ProcessId) -> ProcessId | None:
        return self._host.mesh.relay_of(name)

    @override
    def link_states(self) -> tuple[LinkState, ...]:
        self._host.grants.end()
        return super().link_states()

    def review(self) -> None:
        """Update which neighbours are suspected, and which are routed around."""
        now = asyncio.get_running_loop().time()
        if not self._is_still_healthy(now):
            self._look_at_all(now)
        self._note_progress(now)
