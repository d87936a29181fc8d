"""The hosts of the stacks with fixed members. They wire the roles of this package to a `DurableHost`.

A member returns only with its latest journal. When two members that have ended their link meet again, the one that was
in the minority gets `EvictedError`. A process that was itself paused does not suspect the others because of that pause.
"""

from collections.abc import Sequence
from typing import cast, override

from causalcast.model import ProcessId
from causalcast.protocols import Stack, WireMessage
from causalcast.runtime.hosts.durable.host import DurableHost
from causalcast.runtime.hosts.fixed.departure import FixedDeparture
from causalcast.runtime.hosts.fixed.flow import FixedFlow
from causalcast.runtime.hosts.fixed.liveness import FixedLiveness
from causalcast.runtime.hosts.fixed.liveness_gossip import with_liveness_gossip
from causalcast.runtime.hosts.fixed.membership import FixedMembership
from causalcast.runtime.hosts.fixed.sparse_mesh import SparseMesh
from causalcast.runtime.hosts.settings import Settings
from causalcast.runtime.journal.inputs import AnyInput, SuffixDrawn
from causalcast.runtime.journal.journal import Journal
from causalcast.runtime.links.link import DurableLink
from causalcast.runtime.links.mesh import Mesh
from causalcast.runtime.transport.identity import Identity, new_suffix


class FixedHost(DurableHost):
    """The host of any stack with fixed members, except `tcb` and `vcube-ps`."""

    liveness: FixedLiveness

    def __init__(
        self, me: Identity, stack: Stack, settings: Settings, journal: Journal | None = None, *, is_sparse: bool = False
    ) -> None:
        """With `is_sparse`, a member of a hypercube connects to few others, see `liveness_gossip`."""
        self._mesh_type = SparseMesh if is_sparse else Mesh
        super().__init__(me, with_liveness_gossip(stack) if is_sparse else stack, settings, journal)
        self.membership, self.liveness, self.flow, self.departure = _roles(self)
        self._liveness_gossip = self.liveness.gossip

    @override
    def _make_mesh(self, me: Identity) -> Mesh:
        return self._mesh_type(self, me, self.settings.listen, self.settings.peers, self.settings.tls)

    @override
    def _restore(self, snapshot: bytes) -> int:
        rows = super()._restore(snapshot)
        if self._liveness_gossip is not None:
            self._liveness_gossip.listen()
        return rows

    @override
    def send(self, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        super().send(destinations, message)
        if self._liveness_gossip is not None:
            self._liveness_gossip.connect_to(destinations)

    @override
    def met(self, link: DurableLink) -> None:
        super().met(link)
        if self._liveness_gossip is not None:
            self._liveness_gossip.met(link)

    @override
    def links_changed(self) -> None:
        super().links_changed()
        if self._liveness_gossip is not None:
            self._liveness_gossip.end_calm()

    @override
    def departed(self, link: DurableLink) -> None:
        super().departed(link)
        if self._liveness_gossip is not None:
            self._liveness_gossip.departed(link)


class FixedTCBHost(DurableHost):
    """The host of `tcb`, the variant of TCB with fixed members.

    Its message ids contain a random suffix for each sender, although the messages do not carry that suffix.

    A member draws its suffix when it starts without a journal file, and states it in each hello. A member that relays
    messages states the sender's suffix in its `Offer`. So whoever has a message knows its id. A journal of 0.8.0 or
    earlier keeps its plain ids.
    """

    _learns_suffixes = True

    def __init__(self, me: Identity, stack: Stack, settings: Settings, journal: Journal | None = None) -> None:
        super().__init__(me, stack, settings, journal)
        self.membership, self.liveness, self.flow, self.departure = _roles(self)

    @override
    def _make_mesh(self, me: Identity) -> Mesh:
        return Mesh(self, me, self.settings.listen, self.settings.peers, self.settings.tls)

    @override
    async def start(self) -> None:
        recorder = self.storage.recorder
        if recorder is None or recorder.journal.generation == 1:
            self.perform(SuffixDrawn(new_suffix()))
            self.storage.commit()
        for link in self.links.values():
            link.suffix = self.roster.suffixes.get(self.name)
        await super().start()

    @override
    def _act(self, entry: AnyInput) -> None:
        if isinstance(entry, SuffixDrawn):
            self.roster.learn_suffix(entry.peer or self.name, entry.suffix)
        else:
            super()._act(entry)

    @override
    def received(self, link: DurableLink, bodies: Sequence[bytes]) -> None:
        # Record the suffix that makes the peer's message ids unique here as well as in `met`, since the peer's first
        # frames may arrive with its handshake, before `met` is called.
        if link.peer_suffix is not None and link.peer not in self.roster.suffixes:
            self.perform(SuffixDrawn(link.peer_suffix, link.peer))
        super().received(link, bodies)


def _roles(host: DurableHost) -> tuple[FixedMembership, FixedLiveness, FixedFlow, FixedDeparture]:
    liveness = FixedLiveness(host, cast("Mesh", host.mesh))
    return FixedMembership(host), liveness, FixedFlow(host, liveness), FixedDeparture(host, liveness)
