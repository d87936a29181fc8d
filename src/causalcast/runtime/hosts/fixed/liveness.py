"""The liveness of a fixed group owns the failure detector, and tells the process and the application of its verdicts.

The host calls `prepare` before it listens, `start` after, and `stop` when it closes. If the stack tolerates failures,
nothing waits for a member that has connected before and is now silent. A member that never started is routed around
too, but its messages wait for it, so a full resend buffer then blocks the senders.
"""

import logging
from collections.abc import Collection
from typing import override

from causalcast.model import ProcessId
from causalcast.model.roster import member_name
from causalcast.protocols.vcube.state import CubeStack
from causalcast.protocols.vcube.topology.hypercube import everyone
from causalcast.protocols.vcube.topology.waves import members_of
from causalcast.runtime.hosts.durable.host import DurableHost
from causalcast.runtime.hosts.durable.liveness import DurableLiveness
from causalcast.runtime.hosts.fixed.liveness_gossip import LivenessGossip, cube_of
from causalcast.runtime.hosts.fixed.sparse_mesh import SparseMesh
from causalcast.runtime.hosts.fixed.suspicion import Detector
from causalcast.runtime.journal.inputs import Suspected, Trusted
from causalcast.runtime.limits import RESEND_FRAMES
from causalcast.runtime.links.link import DurableLink
from causalcast.runtime.links.mesh import Mesh


class FixedLiveness(DurableLiveness):
    """The liveness of the peers in a fixed group."""

    def __init__(self, host: DurableHost, mesh: Mesh) -> None:
        super().__init__(host)
        self._mesh = mesh
        self.detector = Detector(mesh.heard, mesh.timers)
        self.gossip = LivenessGossip(host, mesh, self.detector) if isinstance(mesh, SparseMesh) else None
        """Floods membership news in a large hypercube, where most peers have no connection. Otherwise `None`."""
        self._unstarted: set[ProcessId] = set()
        """The suspected members that had never connected when they became suspected."""

    @override
    def prepare(self) -> None:
        host = self._host
        silent = self.detector.silent
        if self.gossip is not None:
            self.gossip.start()
        if isinstance(host.stack, CubeStack):
            # A protocol restored from its journal still suspects the peers that it suspected before, and only the
            # failure detector can withdraw a suspicion.
            names = host.roster.names
            now = host.loop.time()
            suspects = (names[slot] for slot in members_of(everyone(len(names)) & ~cube_of(host).correct))
            silent.update((peer, now) for peer in suspects if not host.links[peer].departed)
        self._unstarted = {peer for peer in silent if not host.links[peer].incarnation}
        self.peers.announced.update(self.suspects)

    @override
    async def start(self) -> None:
        stack = self._host.stack
        self.detector.start(self._suspicion_changed)
        if stack.suspects or not stack.recovers:
            await self._mesh.probe_peers()

    @override
    def stop(self) -> None:
        if self.gossip is not None:
            self.gossip.stop()
        self.detector.stop()

    @property
    @override
    def suspects(self) -> dict[ProcessId, float]:
        return self.detector.silence()

    @property
    @override
    def watched(self) -> Collection[ProcessId]:
        if self.gossip is None:
            return super().watched
        # A peer that was announced as silent must be announced as back, even if its new connection has ended again.
        return {*self.gossip.peers_in_use(), *map(member_name, self.peers.announced)}

    def is_bypassed(self, link: DurableLink) -> bool:
        """Return whether the peer of `link` is no longer waited for, because it was connected and is now silent."""
        return self._host.stack.suspects and link.peer in self.detector.silent and link.peer not in self._unstarted

    def bypass_unstarted(self) -> None:
        """Stop waiting for the members that have never started."""
        self._unstarted.clear()

    def knows_who_is_there(self) -> bool:
        """Return whether this member knows if it is in a minority partition. If not, start probing all members."""
        return self.gossip is None or self.gossip.has_called_all()

    def evict(self, peer: ProcessId) -> None:
        """End the link to a silent peer permanently. If the two reconnect, the member in the minority is evicted."""
        self._mesh.evict(peer, in_minority=self._is_in_minority())

    def _is_in_minority(self) -> bool:
        """Whether more members are silent than reachable. In a tie, the half with the smallest name is the majority."""
        host = self._host
        silent = self.detector.silent
        if self.gossip is None:
            present = [peer for peer, _ in self._mesh.heard()]
        else:
            present = [peer for peer, link in host.links.items() if link.connected]
        heard = [host.name, *(peer for peer in present if peer not in silent)]
        return len(heard) < len(silent) or (len(heard) == len(silent) and min(silent) < min(heard))

    def _suspicion_changed(self, peer: ProcessId) -> None:
        """Tell the log, the application and the process that `peer` has become silent, or is heard again."""
        host = self._host
        stack = host.stack
        seconds = self.detector.silence().get(peer)
        if seconds is None:
            host.log(logging.WARNING, f"{peer} is back")
            self._unstarted.discard(peer)
        elif not host.links[peer].incarnation:
            self._unstarted.add(peer)
            host.log(
                logging.WARNING, f"nothing was received from {peer} for {seconds:.1f} s: it seems not to have started"
            )
        else:
            host.log(logging.WARNING, f"nothing was received from {peer} for {seconds:.1f} s: it seems to have crashed")
        # Announce suspicions only on stacks that tolerate failures. Programs for the other stacks expect no such event.
        if stack.suspects:
            self.announce_suspicions()
        # A crashed member's messages are relayed over other members' links, where they queue behind buffered frames. So
        # allow more messages to wait for their causal predecessors.
        host.inbox.allow_more_pending(2 * RESEND_FRAMES if stack.relays and self.detector.silent else 0)
        if stack.suspects or stack.relays:
            host.perform(Trusted(peer) if seconds is None else Suspected(peer))
        if self.gossip is not None:
            self.gossip.suspicion_changed(peer)
