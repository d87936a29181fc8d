"""Evictions: members agree on what a crashed member has sent, and go on without it.

Each member *reports* once, by an `EvictDot`: it accepts nothing more from the evicted member x, and carries what it has
of x. The carried dots count as received when the report arrives. The report itself counts when it is delivered, since
then all that its sender knew, joins included, is known here. The eviction is *decided* when all have reported.

All members decide on one set of x's dots. Whatever a member delivers of x, it either had when it reported or got by
another report, and all those reports are delivered wherever x is decided. A member that is being evicted itself must
report too, unless it is decided together with x. Its own dots are then carried like those of x, as far as anybody got
them.

A report leaves out what an earlier report has carried, but only if it follows the join of that report's sender. For
example, x admits j during a partition, and j evicts x. After the partition heals, a gets j's report first, and reports
in turn. If a left out the join, b would decide on x without ever learning of j, and would drop all that a has
delivered.

Cost: evicting k members at once among n takes k * n reports, which every member keeps until they are stable. Two rules
keep them small, as a restart of all members without journals needs:

1. A report carries no report that is in its own past. A member that lacks the earlier report fetches it. Otherwise the
   reports of a member that dies next would travel inside the reports on it, and their size would multiply with each
   death.
2. While several evictions are open, a member answers graceful shutdowns and the reports of others only every
   `REPORT_NS`, one after another. Only the first of such a series has a context of up to n dots. A single eviction is
   answered at once.

Rule 1 alone is not enough. A report that still waits for a cause is not in that past, so it is carried, with all that
it carries. When a group resolves a split brain by closing, its members shut down about one message delay apart. If each
shutdown were reported at once, many reports would wait, and their size would multiply with each such delay. By rule 2
most members have ended before they report anything.

Source: ours; `protocols/tcb/README.md` is the specification. Younes 2023 has no evictions, so there nothing
becomes stable once a member has crashed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Final

from causalcast.model import MembershipChanged, ProcessId, RawDot
from causalcast.protocols.tcb.delivery.repair import batch_of
from causalcast.protocols.tcb.state.members import EVICTED, PRESENT, OpenEviction
from causalcast.protocols.tcb.state.membership_snapshot import EvictionsState
from causalcast.protocols.tcb.wire.messages import (
    Carried,
    Dotted,
    EvictDot,
    JoinDot,
    Transfer,
    TransferredEviction,
    column_of,
    member_of,
)

if TYPE_CHECKING:
    from causalcast.protocols.tcb.membership import DotMembership

REPORT_TIMER: Final = "tcb-dynamic.report"
REPORT_NS: Final = 1_000_000_000
"""The least interval between this process's eviction reports, while several evictions are under way.

It applies to the reports that answer a member's shutdown or another member's report.
"""

FINAL_COUNTS: Final = 1024
"""The number of evicted members whose final message count is remembered."""


class Evictions:
    """The evictions under way, as one process sees them. It writes `MemberTable.evicting` and
    `MemberTable.final_counts`.

    Invariant: this process has reported on each member in `evicting` or will do so at `REPORT_TIMER`, unless it is
    leaving and makes no more dots, or took the eviction over from its contact.
    """

    __slots__ = ("_carried", "_ledger", "_members", "_membership", "_unreported", "began_while_leaving")

    def __init__(self, membership: DotMembership) -> None:
        self._membership = membership
        self._members = membership.members
        self._ledger = membership.ledger
        self._carried: set[RawDot] = set()
        """The dots that a known eviction report already carries. This process's later reports omit them."""
        self._unreported: list[ProcessId] = []
        """The members under eviction on which this process will broadcast its report when `REPORT_TIMER` fires."""
        self.began_while_leaving = False
        """Whether an eviction has begun here while this process was leaving."""

    def begin(self, name: ProcessId, *, may_wait: bool = False) -> None:
        """Start to evict `name`: accept no more of its messages, and broadcast a report with its dots. Idempotent.

        `may_wait` says that the other members learn of this eviction anyway, from another report or from the leave
        notice of `name`. While several evictions are open, the own report then waits for `REPORT_TIMER`.
        """
        membership = self._membership
        members = self._members
        if name in members.evicting:
            return
        members.evicting[name] = OpenEviction(set(), set())
        members.is_steady = False
        membership.joins.awaited.discard(name)
        membership.stop_listening(name)
        membership.joins.introduce()
        if members.is_leaving:
            self.began_while_leaving = True
            self.carry(members.neighbours)
        elif may_wait and len(members.evicting) > 1:
            if not self._unreported:
                membership.port.set_timer(REPORT_NS, REPORT_TIMER)
            self._unreported.append(name)
        else:
            self.report_all()
            self._report(name)
        if name in members.others:
            members.close(name)

    def report_all(self) -> None:
        """Broadcast all delayed eviction reports. They must precede any join, leave or decision by this process."""
        if self._unreported:
            self._membership.port.cancel_timer(REPORT_TIMER)
        while self._unreported and not self._members.is_out:
            self._report(self._unreported.pop(0))

    def _worth_carrying(self, dots: tuple[Dotted, ...]) -> tuple[Dotted, ...]:
        """Select the `dots` of evicted members that an eviction report must include."""
        taken = self._ledger.taken
        _, are_too_many = batch_of(dots)
        if are_too_many:
            # Omit consumed dots: they precede the eviction report causally, so a member that lacks them fetches them.
            return tuple(dot for dot in dots if dot.counter > taken.get(column_of(dot), 0))
        # Omit consumed eviction reports, since even a few can be large. A member that lacks them fetches them.
        return tuple(dot for dot in dots if type(dot) is not EvictDot or dot.counter > taken.get(column_of(dot), 0))

    def _report(self, name: ProcessId) -> None:
        """Broadcast the `EvictDot` for `name`, with the dots of all evicted members that no report has carried."""
        members = self._members
        dots = self._worth_carrying(
            self._ledger.graph.dots_of(members.evicting.keys() | members.evicted(), self._carried)
        )
        self._record_carried(dots)
        node = self._membership.ordering.emit(
            lambda counter, context: EvictDot(members.name, counter, context, name, dots)
        )
        leavers = [other for other in members.left_and_taken() if other != name]
        if leavers and node.message is not None:
            # Send the eviction report to leaving members too. They still deliver the dots that precede each
            # acknowledgement of their leave (`Farewell`), which may depend on the evicted member's dots in the report.
            self._membership.port.send(leavers, node.message)

    def carry(self, names: Sequence[ProcessId]) -> None:
        """Send `names` the dots of members under eviction that precede this process's leave.

        A leaving member cannot send eviction reports, but the other members must be able to deliver its leave.
        """
        ledger = self._ledger
        leave = ledger.graph.nodes.get(ledger.last_own_change)
        if leave is None:
            return  # this process's leave is stable, so every member has the dots that precede it
        known = ledger.graph.dots_of(self._members.evicting.keys(), ())
        dots = tuple(dot for dot in known if ledger.is_in(leave.past, (column_of(dot), dot.counter)))
        if dots:
            self._membership.port.send(names, Carried(dots))

    def hear(self, message: EvictDot) -> None:
        """Handle an eviction report on arrival, before its delivery: start the eviction and accept the carried dots."""
        members = self._members
        name = message.member
        if name == members.name:
            if members.accepts(message.origin):
                self._membership.end_as_evicted()
            return
        if self._has_taken_join_of(message.origin):
            self._record_carried(message.carried)
        if not members.is_evicted(name):
            # Start the eviction before accepting the dots that its report carries, because they may make the report
            # itself deliverable.
            self.begin(name, may_wait=True)
        for dot in message.carried:
            if dot.origin != members.name:
                self._membership.ordering.accept(dot)

    def _has_taken_join_of(self, name: ProcessId) -> bool:
        """Whether the join of `name` causally precedes this process's next eviction report.

        Every member that delivers the report then knows `name`, and awaits its report too.
        """
        untaken = (node.message for node in self._ledger.untaken_changes)
        return name in self._members.others and not any(type(dot) is JoinDot and dot.member == name for dot in untaken)

    def _record_carried(self, dots: Iterable[Dotted]) -> None:
        self._carried.update((column_of(dot), dot.counter) for dot in dots)

    def delivered(self, message: EvictDot) -> None:
        """Count a delivered eviction report. Its delivery implies that this process has every dot of the reporter."""
        eviction = self._members.evicting.get(message.member)
        if eviction is not None:
            eviction.reporters.add(message.origin)

    def joined(self, name: ProcessId, contact: ProcessId) -> None:
        """Exempt the joiner `name` from reporting on the evictions on which its admitting `contact` had reported.

        The joiner's state already reflects the contact's reports.
        """
        for eviction in self._members.evicting.values():
            if contact in eviction.reporters or contact in eviction.excused:
                eviction.excused.add(name)

    def advance(self) -> None:
        """Complete every eviction for which all required reports have been delivered."""
        while self._members.evicting and self._decide_next():
            pass

    def _decide_next(self) -> bool:
        """Complete the first decidable eviction and the evictions that it depends on. Return whether there was any.

        This runs for every report, and the loss of a zone causes thousands. So the surviving members are listed only
        once.
        """
        evicting = self._members.evicting
        present = self._members.present()
        staying = set(present) - evicting.keys()
        going = [name for name in present if name in evicting]
        reported = {name for name, each in evicting.items() if each.awaits_none_of(staying)}
        if not reported.isdisjoint(self._unreported):
            self.report_all()
        return any(self._decide(self._together(name, going)) for name in self._unblocked(reported, set(going)))

    def _unblocked(self, reported: set[ProcessId], going: set[ProcessId]) -> list[ProcessId]:
        """Return the evictions in `reported` that await reports, even transitively, only from members in `reported`.

        `going` has the present members under eviction. `reported` has the evictions that await no other member.
        Each pair of evictions is compared at most once.
        """
        evicting = self._members.evicting
        candidates = [name for name in evicting if name in reported]
        blocked = going - reported
        while blocked and candidates:
            rest = [name for name in candidates if evicting[name].awaits_none_of(blocked)]
            blocked = going.intersection(candidates).difference(rest)
            candidates = rest
        return candidates

    def _together(self, name: ProcessId, going: list[ProcessId]) -> list[ProcessId]:
        """Return `name` and the members of `going` whose evictions must be decided together with its eviction.

        The result is empty if an eviction report is still missing.
        """
        members = self._members
        found = [name]
        rest = [other for other in going if other != name]
        for each in found:
            eviction = members.evicting[each]
            further = [other for other in rest if other not in eviction.reporters and other not in eviction.excused]
            if not further:
                continue
            # If a member is being evicted before its join is delivered here, only eviction reports from all members can
            # prove that its join is lost.
            if each not in members.others:
                return []
            found += further
            rest = [other for other in rest if other in eviction.reporters or other in eviction.excused]
        return found

    def _decide(self, names: list[ProcessId]) -> bool:
        """Complete the evictions of `names`, unless one of their dots may still be delivered.

        Return whether they were completed.
        """
        members = self._members
        graph = self._ledger.graph
        if not names or names[0] not in members.evicting:
            return False
        undeliverable = graph.undeliverable(names, members.evicting)
        lost = set(map(id, undeliverable))
        if any(id(node) not in lost for node in graph.waiting(names)):
            return False
        graph.drop(undeliverable)
        evicted = []
        for name in names:
            del members.evicting[name]
            if name not in members.others:
                self.forget([name])
            elif members.others[name].status == PRESENT:
                members.depart(name, EVICTED)
                evicted.append(name)
                self._record_final_count(name)
        if evicted:
            self._membership.outbox.announce(MembershipChanged(evicted=tuple(sorted(evicted))))
        self._membership.recount()
        self._membership.votes.withdraw()
        return True

    def _record_final_count(self, name: ProcessId) -> None:
        final_counts = self._members.final_counts
        final_counts[name] = self._ledger.delivered[name]
        if len(final_counts) > FINAL_COUNTS:
            del final_counts[next(iter(final_counts))]

    def forget(self, names: Collection[ProcessId]) -> None:
        """Drop the former members `names` from the set of dots that eviction reports have included.

        No causal context names their dots any more.
        """
        self._carried = {dot for dot in self._carried if member_of(dot[0]) not in names}

    # ------------------------------------------------------------------ joins and recovery

    def transfer(self) -> tuple[tuple[TransferredEviction, ...], tuple[RawDot, ...]]:
        """Return the open evictions and the dots that their reports carry, for the state transfer to a joiner."""
        evictions = tuple(
            TransferredEviction(name, tuple(sorted(each.reporters)), tuple(sorted(each.excused)))
            for name, each in self._members.evicting.items()
        )
        return evictions, tuple(sorted(self._carried))

    def install(self, state: Transfer) -> None:
        """Install the open evictions from the state that this joiner has received from its contact."""
        self._load(state.evictions, state.carried)
        self._members.final_counts = dict(state.final_counts)

    def _load(self, evictions: Iterable[TransferredEviction], carried: Iterable[RawDot]) -> None:
        self._members.evicting = {
            each.member: OpenEviction(set(each.reporters), set(each.excused)) for each in evictions
        }
        self._carried = set(carried)

    def snapshot(self) -> EvictionsState:
        """Return the state of the evictions for a snapshot."""
        unreported = tuple(self._unreported)
        return EvictionsState(*self.transfer(), self.began_while_leaving, self._members.final_counts, unreported)

    def restore(self, state: EvictionsState) -> None:
        """Restore the state of the evictions from a snapshot."""
        self._load(state.evictions, state.carried)
        self.began_while_leaving = state.began_while_leaving
        self._members.final_counts = state.final_counts
        self._unreported = list(state.unreported)
        if self._unreported:
            self._membership.port.set_timer(REPORT_NS, REPORT_TIMER)

    def tables(self) -> dict[str, int]:
        """Return the sizes of the eviction tables; see `Membership.tables`."""
        return {"evictions": len(self._members.evicting), "carried": len(self._carried)}
