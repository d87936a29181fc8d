"""The rules of `tcb-dynamic` before 0.12.0. Each docstring says how the earlier releases differ from today's."""

from collections.abc import Iterable
from typing import Final, override

from msgspec.structs import replace

from causalcast.model import ProcessId
from causalcast.protocols.earlier.subclasses import Earlier, follow
from causalcast.protocols.port import WireMessage
from causalcast.protocols.releases import Release
from causalcast.protocols.stacks import StackProcess
from causalcast.protocols.tcb.delivery.paging import Paging
from causalcast.protocols.tcb.delivery.repair import DotRepair, batch_of
from causalcast.protocols.tcb.evictions import Evictions
from causalcast.protocols.tcb.joins import Joins
from causalcast.protocols.tcb.membership import DotMembership
from causalcast.protocols.tcb.multicast.layer import Multicast
from causalcast.protocols.tcb.multicast.wants import Wants
from causalcast.protocols.tcb.ordering import TCBOrdering
from causalcast.protocols.tcb.state.ledger import DotLedger
from causalcast.protocols.tcb.votes import DepartedVoter, Votes
from causalcast.protocols.tcb.wire.messages import Dotted, Have, Lacking, LeaveDot, PayloadId

_UNKNOWN: Final = DepartedVoter(None, may_vote=False)


class EarlierMembership(DotMembership, Earlier):
    """The membership layer before 0.10.0, which does not delay its eviction report for a member that has shut down.

    Before 0.6.0, it also ignores repair requests from unknown members.
    """

    __slots__ = ()
    before = (0, 10)

    @override
    def note_shutdown(self, peer: ProcessId) -> None:
        self.suspect(peer)

    @override
    def _receive_of_member(self, sender: ProcessId, message: WireMessage) -> None:
        if self.rules >= (0, 6) or not isinstance(message, Lacking) or self.members.listens_to(sender):
            super()._receive_of_member(sender, message)


class EarlierEvictions(Evictions, Earlier):
    """Evictions before 0.9.0: no report is delayed, and a report with few dots carries them all.

    In 0.1.0, a report with many dots carries them all too. Before 0.6.0, dots count as carried even if the report comes
    from a member that not all members know.
    """

    __slots__ = ()
    before = (0, 9)

    @override
    def begin(self, name: ProcessId, *, may_wait: bool = False) -> None:
        super().begin(name)

    @override
    def _worth_carrying(self, dots: tuple[Dotted, ...]) -> tuple[Dotted, ...]:
        _, are_too_many = batch_of(dots)
        return super()._worth_carrying(dots) if are_too_many and self.rules >= (0, 1, 1) else dots

    @override
    def _has_taken_join_of(self, name: ProcessId) -> bool:
        return self.rules < (0, 6) or super()._has_taken_join_of(name)


class EarlierLedger(DotLedger, Earlier):
    """The record of known messages (ledger) before 0.8.0, when message ids had no suffix to tell incarnations apart."""

    __slots__ = ()
    before = (0, 8)

    @override
    def learn_suffix(self, name: ProcessId) -> None:
        """Do nothing, since before 0.8.0 message ids have no suffix to tell incarnations apart."""


class EarlierOrdering(TCBOrdering, Earlier):
    """The ordering before 0.8.0, in which a restart before a member's first message discards its message id suffix."""

    __slots__ = ()
    before = (0, 8)

    @override
    def begin_run(self, number: int) -> None:
        self._history.begin_run(self._me, number, keeps_suffix=False)


class EarlierVotes(Votes, Earlier):
    """Eviction votes before 0.12.0: a leaving member stops voting and counting at once, when its leave is stable.

    Before 0.7.0, a vote is never withdrawn. Before 0.6.0, every such leaver counts towards the size of the group.
    """

    __slots__ = ()
    before = (0, 12)

    @override
    def withdraw(self) -> None:
        if self.rules >= (0, 7):
            super().withdraw()
        else:
            self.count_again()

    @override
    def _departures(self, unstable: list[Dotted]) -> dict[ProcessId, DepartedVoter]:
        return {dot.origin: DepartedVoter(dot.absent, may_vote=True) for dot in unstable if isinstance(dot, LeaveDot)}

    @override
    def _is_majority(self, voters: set[ProcessId], name: ProcessId, accused: frozenset[ProcessId]) -> bool:
        if self.rules >= (0, 6):
            return super()._is_majority(voters, name, accused)
        electorate = self._electorate()
        this_side = electorate.present - accused
        # Before 0.6.0, a departed member's last vote counts only if it names the member to be evicted and no
        # unsuspected member. Otherwise treat that vote as unknown, so that the departed member only enlarges the
        # electorate.
        departures = {
            leaver: each if name in (absent := each.absent or ()) and this_side.isdisjoint(absent) else _UNKNOWN
            for leaver, each in electorate.departures.items()
        }
        return electorate._replace(departures=departures).is_majority(voters, name, accused)


class EarlierRepair(DotRepair, Earlier):
    """Repair before 0.6.0, which refuses the messages of a member under eviction if an unknown member supplies them.

    Such a member is also refused without waiting for an eviction report.
    """

    __slots__ = ()
    before = (0, 6)

    @override
    def causes_from(self, supplier: ProcessId) -> dict[str, int]:
        return {}

    @override
    def _may_learn_of_joins(self) -> bool:
        return False


class EarlierMulticast(Multicast, Earlier):
    """Multicast before 0.6.0: a member waits for all answers about a missing payload, even if one declares it lost."""

    __slots__ = ()
    before = (0, 6)

    @override
    def _answered(self, sender: ProcessId, have: Have) -> None:
        super()._answered(sender, replace(have, void=()))


class EarlierWants(Wants, Earlier):
    """Payload requests before 0.6.0: members that await a payload are not told when it is found to be lost."""

    __slots__ = ()
    before = (0, 6)

    @override
    def voided(self, wanted: PayloadId) -> None:
        """Do nothing, since releases before 0.6.0 do not announce a lost payload."""


class EarlierJoins(Joins, Earlier):
    """Joins before 0.1.1: every member must acknowledge a join, and sends along all dots that the joiner lacks."""

    __slots__ = ()
    before = (0, 1, 1)

    @property
    @override
    def is_welcome(self) -> bool:
        return not self.awaited

    @override
    def _first_batch(self, lacking: Iterable[Dotted]) -> tuple[tuple[Dotted, ...], bool]:
        return tuple(lacking), False


class EarlierPaging(Paging, Earlier):
    """The behaviour before 0.1.1, which never pages unstable messages out to disk."""

    __slots__ = ()
    before = (0, 1, 1)

    @override
    def mark(self) -> None:
        """Page nothing out: releases before 0.1.1 keep all unstable messages in memory."""


def change_rules(process: StackProcess, old: Release, new: Release) -> None:
    """Switch a `tcb-dynamic` process from the protocol rules of the release `old` to those of the release `new`."""
    if not isinstance(membership := process.membership, DotMembership):
        return
    follow(membership, EarlierMembership, new)
    follow(membership.evictions, EarlierEvictions, new)
    follow(membership.ledger, EarlierLedger, new)
    follow(membership.ordering, EarlierOrdering, new)
    follow(membership.votes, EarlierVotes, new)
    follow(membership.repair, EarlierRepair, new)
    follow(membership.multicast, EarlierMulticast, new)
    follow(membership.multicast.wants, EarlierWants, new)
    follow(membership.joins, EarlierJoins, new)
    follow(membership.ordering.paging, EarlierPaging, new)
    if old < EarlierLedger.before <= new:
        membership.ledger.learn_suffixes()
