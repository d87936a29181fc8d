"""LoCaMu's departure waits until neighbours have this node's messages, and can pass on what it has relayed.

`Group` and `Bus` call it to flush, leave and close. The evidence is the reports of neighbours. The host calls
`keep_receipts` before it forgets a neighbour, so that a message which was acknowledged once stays acknowledged. Two
nodes that leave during the same partition never confirm each other's leave.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, cast, override

from causalcast.model import Lost, MembershipChanged, ProcessId
from causalcast.model.roster import member_name
from causalcast.protocols.locamu.leaving import able_to_take_over, is_handed_over, owed_counts
from causalcast.protocols.locamu.locamu import UNKNOWN
from causalcast.protocols.locamu.messages import Children, Copy, Refresh, Row
from causalcast.protocols.locamu.process import LoCaMuProcess
from causalcast.protocols.locamu.shape import LABELLED
from causalcast.runtime.hosts.base import BaseHost
from causalcast.runtime.hosts.roles.departure import Departure
from causalcast.runtime.journal import inputs
from causalcast.runtime.links.mesh import PROBED_PEERS
from causalcast.runtime.transport.address import Address, InvalidAddressError
from causalcast.runtime.transport.endpoint import LinkState
from causalcast.support.waiting import SLOW_POLL_S

if TYPE_CHECKING:
    from causalcast.runtime.hosts.locamu.host import LoCaMuHost


class LoCaMuDeparture(Departure):
    """The flush, graceful leave and shutdown of one LoCaMu node."""

    _host: LoCaMuHost

    def __init__(self, host: LoCaMuHost) -> None:
        super().__init__(host)
        self._receipts: dict[Row, int] = {}
        """By buffered stream of this node's messages, the highest sequence number that a departed node acknowledged."""
        self._acknowledged = 0
        """How many of this node's messages were known to be acknowledged when a neighbour last departed."""
        self._confirmers: set[ProcessId] = set()
        """The neighbours that are known to have received this node's leave notice."""

    def losses(self) -> tuple[Lost, ...]:
        """Return a `Lost` event for each retained message of this node, since a neighbour may still lack it."""
        host = self._host
        return tuple(map(cast("LoCaMuProcess", host.process).ordering.as_lost, host.dissemination.own_copies()))

    @override
    def last_event(self) -> MembershipChanged | None:
        host = self._host
        return MembershipChanged(left=(host.name,)) if host.membership.left and host.inbox.queue else None

    @override
    async def wait_until_safe_to_leave(self) -> None:
        """Wait until a leave is safe: neighbours have answered since the call, and acknowledged all messages so far.

        An open connection is no answer, since a network link can die without a reset.

        A message that no ancestor has must be at a node that can still forward it upwards, see
        `protocols.locamu.leaving`. If an ancestor leaves during the wait, more messages may need such a node than at
        the start.
        """
        host = self._host
        host.grants.end()
        host.mesh.hurry()
        counts = host.dissemination.own_counts()
        so_far = dict(host.dissemination.log.seen)
        asked: dict[ProcessId, int] = {}
        while near := host.tree.view.near:
            links = {
                peer: host.links[peer]
                for peer in near
                if host.liveness.is_connected(peer) and host.liveness.has_reported(peer)
            }
            for peer in sorted(links.keys() - asked.keys()):
                host.say((peer,), Children(()))
                asked[peer] = links[peer].next_number
            answered = [peer for peer, link in links.items() if link.next_number - link.unacknowledged >= asked[peer]]
            if answered and host.dissemination.have_reported(answered, counts) and self._can_pass_up(answered, so_far):
                return
            await host.change()

    def _can_pass_up(self, peers: Collection[ProcessId], counts: Mapping[Row, int]) -> bool:
        """Return whether the messages that must still travel up the tree, up to `counts`, no longer need this node.

        An ancestor must have acknowledged them, or one of `peers` that has a path upwards.
        """
        host = self._host
        owed = {row: counts[row] for row in owed_counts(host.tree) if row in counts}
        heirs = able_to_take_over(host.tree, peers) if owed else []
        return host.dissemination.have_reported((*host.tree.ancestors, *heirs), owed)

    def _lacks_acknowledgement(self, counts: Mapping[Row, int]) -> bool:
        """Return whether no current or former neighbour has acknowledged this node's messages up to `counts`."""
        host = self._host
        dissemination = host.dissemination
        if host.membership.is_rootless_bus:
            # Without its root, a routed tree also retains messages that have no subscribers. These messages need no
            # acknowledgement.
            lacked = dissemination.lacked_own_counts()
            counts = {row: count for row, count in counts.items() if row in lacked}
        counts = {row: count for row, count in counts.items() if self._receipts.get(row, 0) < count}
        return not dissemination.have_reported(host.tree.view.near, counts)

    @property
    def sent_count(self) -> int:
        """How many messages this node has sent, in all topics."""
        return sum(cast("LoCaMuProcess", self._host.process).ordering.sent.values())

    @property
    @override
    def has_unacknowledged(self) -> bool:
        host = self._host
        host.grants.end()
        if not host.tree.view.near:  # a node without neighbours retains nothing, so compare the totals instead
            return self.sent_count > self._acknowledged
        counts = host.dissemination.own_counts()
        if not host.settings.policy.flushes_before_close:
            received = {row for peer in host.tree.view.near for row in self._rows_received_by(peer)}
            counts = {row: count for row, count in counts.items() if row not in received}
        return self._lacks_acknowledgement(counts)

    def _rows_received_by(self, peer: ProcessId) -> list[Row]:
        """Return the streams (rows) of this node's messages that `peer` has fully acknowledged at the link level.

        The peer may close before it reports them in the protocol.

        A node that has left acknowledges messages without processing them.
        """
        host = self._host
        link = host.links.get(peer)
        if link is None or link.departed or peer in host.tree.concurrent_leavers:
            return []
        waiting = {each.row for each in map(host.decode, link.unacknowledged_bodies()) if isinstance(each, Copy)}
        return [row for row in host.dissemination.own_rows_sent_to(peer) if row not in waiting]

    @override
    async def wait_until_acknowledged(self, is_futile: Callable[[], bool]) -> bool:
        host = self._host
        host.grants.end()
        dissemination = host.dissemination
        counts = dissemination.own_counts()
        sent = self.sent_count
        if counts and host.tree.view.is_lean:
            # Ask the neighbours for progress reports now, or they would acknowledge only when their next timer fires.
            host.say(dissemination.served_at_once[:PROBED_PEERS], Refresh())

        def is_acknowledged() -> bool:
            return not self._lacks_acknowledgement(counts) if host.tree.view.near else sent <= self._acknowledged

        while host.membership.is_member and not is_acknowledged():
            if is_futile():
                return False
            await host.until(lambda: not host.membership.is_member or is_acknowledged(), SLOW_POLL_S)
        return host.membership.is_member

    @override
    def is_known_to_leave(self, peer: ProcessId) -> bool:
        host = self._host
        return peer in host.tree.concurrent_leavers or peer not in host.tree.view.near

    @override
    def kept_messages(self) -> dict[tuple[ProcessId, str], int]:
        # Leave out messages that have a label (routing key) or are limited to a subtree. Only programs that are not
        # buses can publish them.
        plain = (
            each for each in self._host.dissemination.latest() if LABELLED not in each.origin and "@" not in each.topic
        )
        # Every node delivers the messages without a topic.
        return {(each.origin, each.topic): each.counter for each in plain if each.topic}

    @override
    def loss_test(self, successor: BaseHost) -> Callable[[ProcessId, str, int], bool]:
        host = self._host
        heir = cast("LoCaMuHost", successor)
        if not any(map(heir.membership.runs_beside, host.mesh.book.entries(host.tree.view.near))):
            return super().loss_test(successor)  # the replacement node may have joined another tree
        # This node's replacement is in the same tree, and that tree has every message that this node no longer retains.
        # The bus passes an empty topic to ask about all topics of an origin.
        doubtful = [each for each in host.dissemination.latest() if not heir.dissemination.is_in_past(each)]
        rows = {(each.origin, topic) for each in doubtful for topic in (each.topic, "")}
        return lambda origin, topic, _: (origin, topic) in rows

    @override
    def is_leave_heard(self, *, has_finished: bool) -> bool:
        host = self._host
        return host.membership.left and self._is_leave_confirmed() and is_handed_over(host.tree, self._confirmers)

    @override
    def permanently_unreachable(self, *, only_own: bool) -> dict[ProcessId, Address]:
        host = self._host
        tree = host.tree
        isolation = tree.view.isolation
        if isolation is None or host.settings.policy.resolves_split_brain:
            return {}
        if not (isolation.has_own_undelivered if only_own else isolation.has_undelivered):
            return {}
        found = {}
        for name, where in tree.staying_above:
            with suppress(InvalidAddressError):
                found[name] = Address.parse(where.partition("@")[2])
        return found

    def _is_leave_confirmed(self) -> bool:
        """Return whether a neighbour has acknowledged this node's leave notice, or no neighbour needs to get it."""
        host = self._host
        reported = [peer for peer in host.links if host.liveness.has_reported(peer)]
        self._confirmers.update(peer for peer in reported if not host.links[peer].unacknowledged)
        # Two leaving nodes in one partition must not confirm each other's leave. The node with the smaller name, which
        # is the ancestor if one of them is, needs a third node's confirmation.
        dependants = {peer for peer in host.tree.concurrent_leavers if member_name(peer) > member_name(host.name)}
        return bool(self._confirmers - dependants) or dependants.issuperset(reported)

    @override
    async def finish(self) -> None:
        """Leave unless this node will restart from its journal, and wait until the live nodes have all it has sent."""
        host = self._host
        host.mesh.hurry()
        while self.leaves and not host.membership.is_evicted and self._is_isolated():
            await host.change()
        if self.leaves and host.tree.view.phase == "member":
            host.perform(inputs.Left())
        while host.membership.left and self._awaits_acknowledgement():
            await host.change()

    def _awaits_acknowledgement(self) -> bool:
        """Return whether this node, which has left, must keep waiting. A closed connection acknowledges nothing."""
        host = self._host
        behind = [peer for peer, link in host.links.items() if link.unacknowledged and link.connected]
        if self._is_leave_confirmed():
            return any(peer not in host.liveness.silent for peer in behind)
        dissemination = host.dissemination
        return bool(behind) or not dissemination.have_reported(host.tree.view.near, dissemination.own_counts())

    def _is_isolated(self) -> bool:
        """Whether leaving now would lose messages of this node: no neighbour is known to have them or can get them."""
        host = self._host
        near = host.tree.view.near
        is_owed = not host.membership.is_rootless_bus or host.dissemination.laggards()
        if near and is_owed and not host.dissemination.may_leave():
            return True
        return not any(map(host.mesh.is_connected, near)) and 0 < len(host.dissemination.laggards()) == len(near)

    @override
    def unfinished(self, links: Sequence[LinkState]) -> str:
        return "no near node has acknowledged its last messages" if self._is_isolated() else super().unfinished(links)

    def keep_receipts(self, peer: ProcessId) -> None:
        """Remember what `peer` has acknowledged, before the protocol forgets that node."""
        host = self._host
        if not self._lacks_acknowledgement(host.dissemination.own_counts()):
            self._acknowledged = self.sent_count
        told = host.dissemination.log.links[peer].told or {}
        own = host.dissemination.own_counts()
        self._receipts = {row: max(self._receipts.get(row, 0), told.get(row, UNKNOWN)[0]) for row in own}

    def note_confirmer(self, peer: ProcessId) -> None:
        """Note that `peer` knows of this node's leave."""
        self._confirmers.add(peer)
