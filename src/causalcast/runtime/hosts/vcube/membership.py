"""The membership of VCube-PS: the names are fixed, and the incarnations that hold them come and go.

Links and trees know a peer by its name. The application sees its identity, which adds the incarnation's epoch. A
process without a state first claims its name, and becomes either the name's first holder (an initial member) or a
successor, see `protocols.vcube.recovery.claim`.

The host calls this part at the start, and for the inputs that end or reopen a link. A link ends in one of two ways. A
silent peer whose resend buffer is full stays a member, and its link reopens when it returns. An incarnation that has
left, was evicted or has a successor is refused permanently. In both cases frames are lost, so `VCubePS.lapsed` begins a
repair. The members need no agreement for any of this: the larger epoch always wins.

A replacement starts in about a second after a crash, and otherwise waits until the previous process has been
unreachable for 5 s. It raises `JoinError` if a member is still connected to that process after 10 s.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Collection
from typing import TYPE_CHECKING, Final, Literal, cast, override

from causalcast.model import EvictedError, MembershipChanged, ProcessId
from causalcast.model.roster import SUFFIX_BITS, member_name
from causalcast.protocols.stacks import StackProcess
from causalcast.protocols.vcube.incarnations import column_of, origin_of
from causalcast.protocols.vcube.recovery.claim import Claim
from causalcast.runtime.hosts.fixed.membership import FixedMembership
from causalcast.runtime.hosts.vcube.messages import FramesLost
from causalcast.runtime.journal.inputs import EpochBegan, EpochEnded, Lapsed, Noticed, Reopened, Trusted
from causalcast.runtime.limits import JOIN_S, SUBSCRIBE_S, SUSPECT_S
from causalcast.runtime.transport.frames import OUTDATED, LinkError
from causalcast.runtime.transport.joining import JoinError

if TYPE_CHECKING:
    from causalcast.runtime.hosts.vcube.host import VCubeHost

_ASK_AGAIN_S: Final = 0.5
"""The pause before a starting process repeats the claim to its name."""


class VCubeMembership(FixedMembership):
    """The membership of one incarnation of a VCube-PS member."""

    _host: VCubeHost

    def __init__(self, host: VCubeHost) -> None:
        super().__init__(host)
        self.claim: Claim | None = None
        """This process's pending claim to its name, until it knows whether an earlier process has used the name."""
        self.is_running = False
        """Whether the host has started, and has not begun to close."""

    @property
    @override
    def must_rejoin(self) -> bool:
        """Whether the journal is that of an incarnation that has ended."""
        return self._host.pubsub.has_ended

    def prepare_start(self) -> None:
        """Find out whether this process must claim its name. The host calls this before it listens."""
        host = self._host
        links = host.links.values()
        has_met_nobody = host.pubsub.founders in (b"", host.succession.own_entry.encode())
        if host.pubsub.table.is_blank and has_met_nobody and not any(link.incarnation for link in links):
            # Store an empty table of initial members, since this process may turn out to be the successor of an earlier
            # process with the same name.
            host.succession.store_founders()
            self.claim = Claim()
        host.succession.close_names()
        host.liveness.detector.silent.update(
            (link.peer, host.loop.time()) for link in links if link.departed and not link.fate
        )
        self.is_running = True

    async def enter(self) -> None:
        """Claim this member's name if needed. If the name was used before, wait until the join is complete.

        Raises `JoinError`.
        """
        host = self._host
        if (claim := self.claim) is not None:
            await self._claim_name(claim)
            if host.settings.policy.skips_unreachable:
                await self._join_without(claim.absent)
            if claim.is_answered:
                # A member's answer to this process's claim to its name has no hello, so wait for a hello to learn
                # whether the member's release is too old.
                await self.first_hello()
        if not await host.until(lambda: self.is_evicted or not host.pubsub.is_joining, SUBSCRIBE_S):
            raise JoinError(f"{host.name} has waited {SUBSCRIBE_S:g} s for {host.subscribing()}: start it again")
        host.liveness.announce_suspicions()

    async def _claim_name(self, claim: Claim) -> None:
        """Claim this member's name, with a new epoch if an earlier process has used it. Raises `JoinError`."""
        host = self._host
        deadline = host.loop.time() + JOIN_S
        while claim.objection() and not self.is_evicted:
            if host.loop.time() > deadline:
                # A bus starts without the members that do not answer.
                goes_on_alone = host.settings.policy.skips_unreachable and not claim.awaited
                if (objection := claim.objection(is_time_up=True)) and not goes_on_alone:
                    raise JoinError(f"{host.name} cannot enter the group {host.group!r}: {objection}")
                break
            host.liveness.detector.reset_silence()
            await asyncio.sleep(_ASK_AGAIN_S)
            await host.mesh.probe_peers(claim.awaited)
        if self.is_evicted:
            return
        if not claim.is_answered:
            self.check_bootstrap()
        self.claim = None
        if claim.is_name_used:
            host.liveness.detector.reset_silence()
            host.perform(EpochBegan(claim.new_epoch(time.time(), secrets.randbits(SUFFIX_BITS))))
            # Announce this process's new epoch (incarnation number) by probes, since a peer must know it before it can
            # dial.
            for peer in host.links:
                host.mesh.probe(peer)
        else:
            host.succession.admission.adopt(host.succession.own_entry)
            host.succession.store_founders()
        host.succession.complete_founders()

    async def _join_without(self, absent: Collection[ProcessId]) -> None:
        """Suspect the members that did not answer this process's claim to its name, so that its join skips them."""
        host = self._host
        deadline = host.loop.time() + SUSPECT_S
        while absent and host.pubsub.is_joining and not self.is_evicted and host.loop.time() < deadline:
            for peer in absent:
                # Suspect the peer repeatedly, since gossip about a newer incarnation makes the peer trusted again, even
                # if that incarnation is the process that has died.
                if not (host.links[peer].connected or host.links[peer].departed):
                    host.mesh.expect_nothing(peer)
                    host.liveness.detector.suspect(peer)
            await host.until(lambda: not host.pubsub.is_joining, _ASK_AGAIN_S / 2)

    def known_peers(self) -> set[ProcessId]:
        """Return the other members, omitting names that no process has used. Before any peer connects, return all."""
        links = self._host.links.values()
        met = [link for link in links if link.incarnation]
        return {link.peer for link in met or links if not link.fate}

    @property
    @override
    def counted(self) -> Collection[ProcessId]:
        return self.known_peers()

    @override
    def evicted_s(self, peer: ProcessId) -> float | None:
        return 0.0 if self._host.links[peer].departed else None

    @override
    def outdated(self, peer: ProcessId, reason: str) -> None:
        host = self._host
        if self.is_evicted or not self.is_running:
            return
        if self.claim is None:
            losses = host.departure.unconfirmed(peer)
            if count := host.pubsub.inventory.publication_count(self.identity):
                reason += f"; the group may lack any of its {count:,} messages, and Lost events have {len(losses):,}"
            host.perform(EpochEnded())
            host.perform(Noticed(None, tuple(losses)))
            host.perform(Noticed(MembershipChanged(evicted=(self.identity,))))
        super().outdated(peer, reason)
        host.liveness.detector.stop()
        host.loop.call_soon(host.hang_up, "it is out of the group")

    @override
    def eviction(self) -> EvictedError:
        group = self._host.group
        return EvictedError(
            f"{self.identity!r} is out of the group {group!r}: {self.ending}; start it again for a new identity"
        )

    def identity_of(self, peer: ProcessId) -> ProcessId:
        """Return the identity of the present incarnation of the name `peer`."""
        host = self._host
        return origin_of(column_of(host.roster.slot(peer), host.links[peer].epoch), host.roster)

    def name_of(self, identity: ProcessId) -> ProcessId:
        """Return the roster name in `identity`, without the incarnation's suffix."""
        return identity if identity in self._host.links else member_name(identity)

    def identities(self, peers: Collection[ProcessId]) -> list[ProcessId]:
        """Return the identities of the `peers` that have neither left nor been evicted."""
        return [self.identity_of(peer) for peer in peers if not self._host.links[peer].fate]

    @property
    @override
    def identity(self) -> ProcessId:
        return self._host.pubsub.origin

    @property
    @override
    def members(self) -> tuple[ProcessId, ...]:
        return tuple(sorted((self.identity, *self.identities(self._host.links))))

    def follow(self, peer: ProcessId, epoch: int, incarnation: int) -> None:
        """Reassign the link for `peer` to a new incarnation, which is trusted until it is found silent."""
        host = self._host
        if host.links[peer].incarnation and not host.links[peer].epoch:
            # Store the incarnation of the first process with this name now, since the link is about to forget it.
            host.succession.complete_founders()
            host.succession.store_founders()
        host.mesh.disconnect(peer, LinkError(f"{host.name} knows another incarnation of {peer}", OUTDATED))
        host.liveness.forget_silence(peer)
        host.mesh.expect(peer)
        host.perform(Reopened(peer, epoch, incarnation, 1))
        host.perform(Trusted(peer))
        host.gossip.review_soon()

    def end(self, peer: ProcessId, fate: Literal["left", "evicted"]) -> None:
        """Permanently end the current incarnation of `peer`, which has left or was evicted."""
        host = self._host
        host.mesh.disconnect(peer, LinkError("it has left" if fate == "left" else "it was evicted", OUTDATED))
        host.liveness.forget_silence(peer)
        host.perform(Lapsed(peer, fate))
        host.gossip.review_soon()

    @override
    def _remove(self, identity: ProcessId) -> None:
        self.end(self.name_of(identity), "evicted")

    def _note_fate(self, peer: ProcessId, fate: Literal["left", "evicted"]) -> None:
        host = self._host
        host.links[peer].fate = fate
        gone = (self.identity_of(peer),)
        self._announce_members(MembershipChanged(left=gone) if fate == "left" else MembershipChanged(evicted=gone))
        host.departure.note_end_of(peer)

    def _announce_members(self, event: MembershipChanged) -> None:
        host = self._host
        if not host.pubsub.is_joining:
            host.inbox.queue.append(event)

    def lapse(self, peer: ProcessId, fate: Literal["", "left", "evicted"]) -> None:
        """Drop the queued frames for `peer` and suspect it. If `fate` is "left" or "evicted", end its incarnation."""
        host = self._host
        host.links[peer].depart()
        host.process.suspect(peer)
        host.pubsub.repairer.lapsed(host.roster.slot(peer), is_gone=True)
        if fate:
            self._note_fate(peer, fate)

    def reopen(self, peer: ProcessId, epoch: int, incarnation: int, expects: int) -> None:
        """Apply the journal input `Reopened`: give the link of `peer` to its returning process, or to a successor."""
        host = self._host
        link = host.mesh.link(peer)
        is_successor = epoch != link.epoch
        slot = host.roster.slot(peer)
        host.process.suspect(peer)
        if is_successor and not link.fate:
            self._note_fate(peer, "evicted" if link.incarnation else "left")
        was_used = link.departed or link.next_number > 1
        link.reopen(epoch, incarnation, expects)
        if is_successor:
            self._announce_members(MembershipChanged(joined=(self.identity_of(peer),)))
        if was_used or cast("StackProcess", host.process).rules < (0, 7):
            host.send((peer,), FramesLost())
        host.pubsub.repairer.lapsed(slot, epoch=epoch, is_replaced=is_successor)
        # Mark the peer's name as used only now, so that the first process to use a name triggers no repair of lost
        # frames.
        host.succession.set_spares(host.pubsub.spares.members & ~(1 << slot))

    def stop(self) -> None:
        """Note that the host is closing, so that its components start no new work."""
        self.is_running = False
