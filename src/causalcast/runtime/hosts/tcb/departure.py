"""TCB's departure waits until another member has this member's messages, their causal predecessors and payloads.

`Group` and `Bus` call it to flush, leave and close. The host calls `judge_losses` periodically after a rejoin, to
report which messages of the evicted incarnation the group lacks. The count of acknowledged messages never decreases,
even if the member that acknowledged them is evicted. `handover` has the rule for causal predecessors, and `lost` has
the rule for losses.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, cast, override

from causalcast.model import Lost, MembershipChanged, ProcessId
from causalcast.protocols.tcb.protocol import TCBProtocol
from causalcast.protocols.tcb.wire.digests import suffix_of
from causalcast.runtime.hosts.base import BaseHost
from causalcast.runtime.hosts.roles.departure import Departure
from causalcast.runtime.hosts.tcb import lost
from causalcast.runtime.hosts.tcb.handover import wait_for_handover
from causalcast.runtime.hosts.tcb.stage import MemberStage
from causalcast.runtime.journal import inputs
from causalcast.runtime.journal.lifecycle import RejoinState
from causalcast.runtime.limits import HANDOVER_S, LEAVE_LINGER_S, RECEIPT_S
from causalcast.runtime.links.link import DurableLink
from causalcast.support.waiting import poll_until

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.host import TCBHost


class TCBDeparture(Departure):
    """Flushes, leaves and closes a TCB member without losing messages, and reports the losses of an eviction."""

    _host: TCBHost

    def __init__(self, host: TCBHost) -> None:
        super().__init__(host)
        self._shared = 0
        """How many of this member's messages some other member, current or former, is known to have received."""

    def _report(self, losses: tuple[Lost, ...]) -> None:
        """Log the messages that an earlier incarnation has lost, and queue them for the application."""
        host = self._host
        for certain, fate in ((True, "are lost"), (False, "may be lost")):
            if origins := [each.dot.origin for each in losses if each.certain == certain]:
                senders = ", ".join(sorted(set(origins)))
                host.log(logging.WARNING, f"{len(origins):,} messages that {senders} had sent {fate}")
        host.perform(inputs.Noticed(None, losses))

    @override
    async def wait_until_safe_to_leave(self) -> None:
        host = self._host
        await host.reachability.wait_for_listener()
        await wait_for_handover(host, host.forks, host.flow.absent)

    def count_acknowledged(self) -> int:
        """Return how many of this member's messages another member has acknowledged, on its link or in its tags."""
        host = self._host
        host.grants.end()
        host.outgoing.push()
        protocol = host.protocol
        if not host.membership.is_member:
            return self._shared
        links = (host.links.get(name) for name in protocol.present() if protocol.listens_to(name))
        if any(link is not None and link.incarnation and not (link.departed or self._lacks(link)) for link in links):
            self._shared = protocol.delivered(host.name)
        self._shared = max(self._shared, protocol.count_shared())
        return self._shared

    @property
    @override
    def has_unacknowledged(self) -> bool:
        host = self._host
        acknowledged = self.count_acknowledged()
        is_leave_heard = host.membership.stage is MemberStage.LEAVING and self.is_leave_heard(has_finished=False)
        return not (host.membership.left or is_leave_heard) and host.protocol.delivered(host.name) > acknowledged

    @override
    async def wait_until_acknowledged(self, is_futile: Callable[[], bool]) -> bool:
        host = self._host
        acknowledged = self.count_acknowledged()
        sent = host.protocol.delivered(host.name)
        if acknowledged >= sent:
            return True

        def is_acknowledged() -> bool:
            return max(self._shared, host.protocol.count_shared()) >= sent

        def is_over() -> bool:
            return not host.membership.is_member or is_acknowledged() or is_futile()

        # Ask only one member for an acknowledgement at first, since each answer wakes a process and one is enough.
        if not (is_over() or (host.acknowledgements.requests.ask_one(sent) and await host.until(is_over, RECEIPT_S))):
            host.acknowledgements.requests.ask(host.name, sent)
            if await host.reachability.wait_for_listener(unless=is_over):
                self._shared = max(self._shared, sent)
            await poll_until(lambda: self.count_acknowledged() >= sent or is_over())
        return self.count_acknowledged() >= sent

    @override
    def delivers_to_late_peer(self, *, was_running: bool) -> bool:
        # The first process to run under a name listed in `peers` receives all messages, even if it starts late.
        return bool(self._host.settings.peers)

    @override
    def is_known_to_leave(self, peer: ProcessId) -> bool:
        host = self._host
        return host.protocol.has_left(peer) or peer not in host.protocol.known

    @override
    def loss_test(self, successor: BaseHost) -> Callable[[ProcessId, str, int], bool]:
        group = cast("TCBHost", successor).protocol
        return lambda origin, _, counter: self._may_lack(group, origin, counter)

    def _may_lack(self, group: TCBProtocol, origin: ProcessId, counter: int) -> bool:
        had = self._host.protocol.column(origin)
        has = group.column(origin)
        if had is None or has is None:
            # The group that this member has left, or the group that it has rejoined, has no record of the message's
            # sender. If the old group has forgotten the sender, the message predates any partition and is not lost. If
            # only the new group has no record, the new group lacks the message.
            return had is not None
        if has.runs and suffix_of(has.runs) == suffix_of(had.runs):
            # A message that the rejoined group lacks may only be late. It still counts as lost, since this member's new
            # messages do not depend on it and would overtake it.
            return counter > has.count
        # If the rejoined group knows the sender's name only under another incarnation, such as one of its own initial
        # members, it lacks the message. If it knows no incarnation, as happens long after an eviction, compare the
        # message counts.
        return bool(has.runs) or counter > has.count

    @override
    def is_leave_heard(self, *, has_finished: bool) -> bool:
        host = self._host
        others = host.protocol.present()
        if host.membership.stage is MemberStage.LEAVING and others:
            links = host.mesh.links
            return any(name in links and links[name].incarnation and not self._lacks(links[name]) for name in others)
        return host.membership.stage is not MemberStage.MEMBER

    @override
    async def finish(self) -> None:
        """Leave the group if closing is permanent, and wait until the other members have this member's messages."""
        host = self._host
        # Send the deferred acknowledgement (phantom) now, since while this member is down, the others cannot free
        # messages that it has not acknowledged.
        host.deferral.send_now()
        host.deferral.interrupt()
        if host.membership.is_evicted or not self.leaves or not host.membership.lifecycle.entered:
            return
        host.mesh.hurry()
        if host.membership.stage in (MemberStage.JOINING, MemberStage.MEMBER):
            await self._leave_payloads()
            await self._leave_causes()
            if not host.membership.has_ended:
                host.perform(inputs.Left(host.flow.absent()))
        links = host.mesh.links.values()
        await host.until(
            lambda: host.membership.has_ended or not any(link.incarnation for link in links), LEAVE_LINGER_S
        )
        while any(self._lacks(link) and (link.connected or self._is_owed(link)) for link in links):
            await host.change()

    async def _leave_payloads(self) -> None:
        """Wait until the recipients have this member's multicasts, since nobody can fetch a payload from a leaver."""
        host = self._host
        if host.protocol.present():
            for topic in host.holding.held_alone():
                host.log(logging.WARNING, f"leaves as the last holder of {topic!r}, whose state is lost")
        unshared = host.protocol.multicast.unshared
        links = host.mesh.links
        await host.until(lambda: not unshared(), LEAVE_LINGER_S)
        # A recipient whose application consumes nothing still has the payloads that its link has acknowledged.
        while not host.membership.has_ended and any(self._lacks(links[name]) for name in links.keys() & unshared()):
            await host.change()

    async def _leave_causes(self) -> None:
        """Give the reachable members time to fetch the messages that only this member has, see `handover`."""
        host = self._host
        if len(host.flow.absent()) < len(host.protocol.present()):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(HANDOVER_S):
                    await wait_for_handover(host, host.forks, host.flow.absent)

    def _lacks(self, link: DurableLink) -> bool:
        """Return whether the peer of `link` has yet to get something that this member has sent."""
        host = self._host
        return bool(link.unacknowledged) or (link.peer in host.protocol.parked and not host.membership.has_ended)

    def _is_owed(self, link: DurableLink) -> bool:
        """Return whether this member must wait for a disconnected peer before it finishes leaving.

        A peer that was connected before is not waited for while another member is connected, since it can fetch the
        remaining messages from that member.
        """
        host = self._host
        if host.settings.policy.flushes_before_close:
            # A bus has already waited for acknowledgements, in `wait_until_acknowledged`.
            return False
        if host.membership.has_ended or not host.process.unstable or not host.protocol.listens_to(link.peer):
            return False
        return not (link.incarnation and any(other.connected for other in host.links.values()))

    @override
    def last_event(self) -> MembershipChanged | None:
        """Return the event of this member's own leave if it was not consumed, even if the leave is incomplete."""
        host = self._host
        if host.protocol.is_leaving:
            return MembershipChanged(left=(host.name,))
        event = host.inbox.queue[-1] if host.inbox.queue else None
        return event if isinstance(event, MembershipChanged) and host.membership.has_ended else None

    def judge_losses(self) -> None:
        """Report the messages lost in this member's eviction, once the group has decided which messages it keeps."""
        host = self._host
        rejoin_state = host.membership.lifecycle.rejoin_state
        has_losses_to_judge = rejoin_state != RejoinState() and not host.holding.preparing
        if has_losses_to_judge and lost.is_decided(rejoin_state, host.protocol):
            self._report(lost.losses(rejoin_state, host.protocol))
            host.perform(inputs.Inherited(RejoinState()))

    def resume_leave(self) -> None:
        """Continue a leave that the journal has recorded."""
        self.leaves = self._host.protocol.is_leaving

    def record_end(self) -> None:
        """Journal whether this member leaves permanently. The host calls this before it closes its links."""
        host = self._host
        if host.storage.recorder is not None and host.is_live:
            if host.failure is None and (host.membership.is_evicted or host.membership.lifecycle.is_half_joined):
                # An evicted member, or one whose join was interrupted, will not return, so close permanently.
                self.leaves = True
            if self.leaves:
                host.storage.record(inputs.Ended())
                # Also mark the leave in memory, since a snapshot may still replace the journal's log while the links
                # close.
                host.membership.lifecycle.mark_as_left()
            if host.is_atomic and not host.storage.commit() and host.failure is None:
                path = host.storage.recorder.journal.path
                host.log(logging.ERROR, f"closes although {path} cannot be written: any send since it failed is lost")
