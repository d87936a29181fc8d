"""TCB's membership follows one incarnation from its bootstrap or join to its leave or eviction.

It owns the `Lifecycle` that the journal keeps, and the timers that end the links to former members. The host calls it
at the start, for each membership event of the protocol, and for the inputs that change the lifecycle. The exchanges
with other members are in `bootstrap`, `admission`, `fork_detector` and `rejoin`. Invariants:

* `stage` is derived from recorded facts, so a replay reaches the same stage.
* Only the input `Revived` moves a stage back: an evicted member continues alone, since no member has the state.
* The link to a former member stays for `DROP_LINK_S`, so that this member can still tell it of its removal.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, override

import msgspec

from causalcast.model import EvictedError, MembershipChanged, NotAMemberError, ProcessId
from causalcast.runtime.hosts.durable.membership import DurableMembership
from causalcast.runtime.hosts.state import State
from causalcast.runtime.hosts.tcb import lost
from causalcast.runtime.hosts.tcb.stage import ENDS, MemberStage, stage_of
from causalcast.runtime.journal import inputs
from causalcast.runtime.journal.lifecycle import HAS_LEFT, WAS_EVICTED, Lifecycle
from causalcast.runtime.limits import ASK_S, DROP_LINK_S
from causalcast.runtime.links.member_link import MemberLink
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import EVICTED, LEAVING

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.host import TCBHost


class TCBMembership(DurableMembership):
    """The membership of one incarnation of a TCB member."""

    _host: TCBHost

    def __init__(self, host: TCBHost) -> None:
        super().__init__(host)
        self.lifecycle = Lifecycle()
        self.violation = ""
        """The protocol violation in the last message from the member that admits this joiner, or empty."""
        self._is_stopped = False
        """Whether the host has failed, or has closed permanently."""
        self.ending_links: dict[ProcessId, tuple[int, asyncio.TimerHandle]] = {}
        """The former members whose links end after `DROP_LINK_S`, each with its close code and its timer."""

    @property
    @override
    def members(self) -> tuple[ProcessId, ...]:
        """The members that this process knows, including itself unless it has left, failed or been evicted."""
        host = self._host
        own = () if self.has_ended else (host.name,)
        return tuple(sorted((*own, *host.protocol.present())))

    @property
    def is_member(self) -> bool:
        """Whether this process has joined its group and has the state, and is neither leaving nor evicted."""
        return self.stage is MemberStage.MEMBER

    @property
    @override
    def is_leaving(self) -> bool:
        return self.left or self.stage is MemberStage.LEAVING

    @property
    def stage(self) -> MemberStage:
        """This member's stage in its lifecycle, such as joining, member, leaving or evicted."""
        return stage_of(self.lifecycle, self._host.protocol, is_stopped=self._is_stopped)

    @property
    def has_ended(self) -> bool:
        """Whether the member has left, was evicted, has failed or has closed permanently."""
        return self.stage in ENDS

    @property
    def seeds(self) -> list[Address]:
        """The addresses at which to look for the group: those in the settings, or else those of former members."""
        host = self._host
        given = (*host.settings.peers.values(), *host.join_list.addresses)
        return list(dict.fromkeys(given or (Address(*each) for each in self.lifecycle.rejoin_state.contacts)))

    @property
    def state_rank(self) -> int:
        """How complete the state of this evicted member is, see `PeerAnswer.state_rank`."""
        host = self._host
        former = host.is_atomic and self.lifecycle.entered and self.lifecycle.ended_as == WAS_EVICTED
        return 1 + sum(host.protocol.counts().values()) if former else 0

    def former_members(self) -> dict[ProcessId, int]:
        """Return the identities that can never be members again, each with the close code that tells it why."""
        host = self._host
        ending_links = {name: code for name, (code, _) in self.ending_links.items()}
        return {**dict.fromkeys(host.protocol.gone, EVICTED), **ending_links, **host.mesh.gone}

    def decided(self) -> dict[ProcessId, int]:
        """Return, by origin, the counter of the last quorum-acknowledged message, from the store's `decided_row`."""
        host = self._host
        key = host.settings.store.decided_row
        row = None if key is None else State(host.table).get(key)
        return msgspec.msgpack.decode(row, type=dict[str, int]) if row else {}

    @property
    def has_stored_writes(self) -> bool:
        """Whether a member that has always been alone has stored any message or row, which a resync would lose."""
        host = self._host
        # Check the state's rows too, since an import can add rows without any message.
        return not host.settings.is_stateless and bool(host.protocol.delivered(host.name) or len(State(host.table)))

    async def enter(self) -> None:
        """Bootstrap or join a group, or return to the group of the journal. Raises `JoinError`."""
        host = self._host
        if not self.lifecycle.entered:
            await host.bootstrap.enter()
            if self.lifecycle.rejoin_state.unconfirmed:
                host.perform(inputs.Inherited(lost.narrowed(self.lifecycle.rejoin_state, host.protocol)))
        elif not self.is_evicted:
            host.mesh.closed_because = None
            for name in host.protocol.present():
                # This member dials, because it may have a new address at which the others would not find it.
                host.mesh.link_to(name)
            # Compare histories first, so that the application does not start on a member that must rejoin at once.
            others = sorted(name for name in host.protocol.present() if name != host.name)
            host.bootstrap.show_wait(f"{', '.join(others)} to compare their histories with its own")
            with suppress(TimeoutError):
                async with asyncio.timeout(ASK_S):
                    if searches := host.forks.check_all():
                        await asyncio.wait(searches)
                    while not self.is_evicted and not all(map(host.forks.is_settled, host.protocol.present())):
                        await host.change()
            host.bootstrap.end_wait()

    def revive(self) -> None:
        """Undo the eviction of this member, which continues alone because no other process has the group's state."""
        host = self._host
        self.lifecycle.revive()
        self.ending = ""
        self.is_evicted = False
        host.departure.expect_return()
        if host.inbox.queue and host.inbox.queue[-1] == MembershipChanged(evicted=(host.name,)):
            host.inbox.queue.pop()
        host.protocol.revive()

    @override
    def _remove(self, identity: ProcessId) -> None:
        self._host.perform(inputs.Suspected(identity))

    @override
    def force_bootstrap(self) -> None:
        self._host.bootstrap.force()

    async def resync(self, name: str) -> None:
        host = self._host
        if self.is_member:
            await host.forks.resync(name)
        elif self.state_rank and host.is_live:
            await host.rejoin.choose(name)
        else:
            raise NotAMemberError(f"{host.name} is joining or leaving, and has no state to replace")

    @property
    @override
    def has_duplicate_name(self) -> bool:
        return self._host.forks.split_brain.has_duplicate_name

    @override
    def eviction(self) -> EvictedError:
        host = self._host
        # A member that has lost state and has no journal lists every sender's unconfirmed messages in the error, since
        # no journal carries the list to a next incarnation.
        is_last = host.storage.recorder is None and self.lifecycle.outdated
        return EvictedError(
            f"{host.name!r} is out of group {host.group!r}: {self.ending or 'it was evicted'}; close it and open it "
            "again, and it joins with the group's state",
            lost.unconfirmed(host.protocol, dict.fromkeys(host.protocol.counts() if is_last else (host.name,), 0)),
        )

    @property
    @override
    def counted(self) -> Collection[ProcessId]:
        return self._host.protocol.present()

    @property
    @override
    def split_off(self) -> Mapping[ProcessId, Address]:
        return self._host.forks.split_brain.related_members()

    @override
    def address_of(self, peer: ProcessId) -> Address | None:
        return self._host.mesh.address_of(peer)

    @override
    def first_event(self) -> MembershipChanged | None:
        event = super().first_event()
        if event is not None:
            self.lifecycle.enter()
            self._host.between_events()
        return event

    def note_change(self, event: MembershipChanged) -> None:
        """Update the lifecycle for a membership event, end the links of former members, and log the change."""
        host = self._host
        if host.name in event.evicted:
            self.is_evicted = True
            self.lifecycle.end(WAS_EVICTED)
        if host.name in event.left:
            self.left = True
            self.lifecycle.end(HAS_LEFT)
        self._end_links(event)
        host.acknowledgements.waiters.wake_all()
        if host.is_live and self.lifecycle.entered:
            for name in event.evicted:
                if self.ending or name == host.name:
                    host.log(logging.WARNING, self.ending or f"{name} was evicted")
                else:
                    host.log_news(f"{name} was evicted")
            for name in (*event.joined, *event.left):
                host.log(logging.INFO, f"{name} has {'joined' if name in event.joined else 'left'}")

    def _end_links(self, event: MembershipChanged) -> None:
        """Schedule the end of the links to the members that `event` removes."""
        host = self._host
        for code, names in ((LEAVING, event.left), (EVICTED, event.evicted)):
            for name in names:
                self.drop_link_later(name, code)
        if host.name in event.joined:
            # No event tells a joiner of the members that were removed just before its join, and the protocol may still
            # send to them.
            for name in sorted(host.protocol.gone - host.mesh.gone.keys()):
                self.drop_link_later(name, LEAVING if host.protocol.has_left(name) else EVICTED)

    def drop_link_later(self, name: ProcessId, code: int) -> None:
        """End the link to a former member after `DROP_LINK_S`, during which it can still be told of its removal."""
        host = self._host
        if name != host.name and name not in self.ending_links:
            handle = asyncio.get_running_loop().call_later(DROP_LINK_S, host.perform, inputs.LinkDropped(name, code))
            self.ending_links[name] = (code, handle)

    def note_shutdown(self, peer: ProcessId) -> None:
        """Tell the protocol that `peer` has shut down permanently, and so will send nothing more."""
        host = self._host
        host.grants.end()
        # Remember the close code, such as an eviction, with which this member meant to end the link. If this member
        # later sent `LEAVING` instead, a clone of the evicted peer would conclude that this member had shut down, and
        # evict this member.
        if peer in self.ending_links:
            host.mesh.gone[peer] = self.ending_links[peer][0]
        if not self.has_ended:
            host.protocol.note_shutdown(peer)

    def expelled(self, link: MemberLink) -> None:
        """React to a peer that says that this member is evicted. A member first compares histories with that peer."""
        host = self._host
        if self.is_member and host.protocol.accepts(link.peer):
            host.forks.expelled(link.peer)
        elif not self.has_ended:
            host.perform(inputs.Expelled(link.peer))

    @override
    def outdated(self, peer: ProcessId, reason: str) -> None:
        host = self._host
        if self.is_member and host.protocol.accepts(peer):
            host.forks.outdated(peer, reason)

    def is_wanted(self, name: ProcessId) -> bool:
        """Return whether the link to `name` is kept while it has no connection."""
        return self._host.protocol.needs_link(name)

    def step_down(self, entry: inputs.RemovalNoticed) -> None:
        """Apply the journal input `RemovalNoticed`: end this member, which has lost a split brain or some state."""
        self.ending = entry.outdated
        self.lifecycle.note_resync(entry.donor, entry.address, outdated=bool(entry.outdated), forced=entry.forced)
        self._host.protocol.end_as_evicted()

    def drop_link(self, peer: ProcessId, code: int) -> None:
        """End the link to a former member now."""
        self.ending_links.pop(peer)[1].cancel()
        self._host.mesh.drop_link(peer, code)

    def cancel_link_timers(self) -> None:
        """Cancel the timers that end the links to former members. A snapshot still lists these links."""
        for _, handle in self.ending_links.values():
            handle.cancel()

    def note_violation(self, peer: ProcessId, why: str) -> None:
        """Remember a protocol violation if `peer` is this joiner's contact, so that the join can fail with it."""
        if peer == self._host.protocol.contact:
            self.violation = why

    def stop(self) -> None:
        """End this incarnation without a membership event, because the host has failed or closes permanently."""
        self._is_stopped = True

    def restore_lifecycle(self, lifecycle: Lifecycle) -> None:
        """Restore the record of this member's join, leave and eviction from a snapshot."""
        self.lifecycle = lifecycle

    def resume_stage(self) -> None:
        """After a replay, mark this member as evicted if the journal has recorded its eviction."""
        self.is_evicted = self.stage is MemberStage.EVICTED
