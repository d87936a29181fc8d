"""Eviction by majority: members tell each other whom they want evicted.

Two sides of a partition may disagree about who is a member, so "more than half of those I know" can hold on both. Let
S be the members whose join is stable here, and V the voters against x. Then x is evicted when

    2 |V & S| > |S| + |members outside S and V|

Only members that everybody knows count in favour, and everybody whom the other side might count is counted against.
So a leaver counts until its leave is stable. It votes against those that it could not reach, if all of them are on the
other side: without that, one deploy during an absence would leave no majority for good.

A leaver that could reach everybody on this side gives the other side no vote, so it is never counted against. For
example, z of a, b and z dies, and a job leaves before it misses z. That leave cannot become stable while z is a member.
If the job counted against the eviction, the votes would stay at two to two.

One case can still end in a split brain. Two or more members leave while they miss x, x returns, and the group splits
in the moment when these leaves are stable at x but not on the other side. Only that side then counts the leavers.

Cost: one message to each member when a vote changes. Source: ours.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from causalcast.protocols.tcb.wire.messages import JoinDot, LeaveDot, Vote

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from causalcast.model import ProcessId
    from causalcast.protocols.port import Port
    from causalcast.protocols.tcb.state.ledger import DotLedger
    from causalcast.protocols.tcb.state.members import MemberTable


class Votes:
    """The latest vote of each member, as one process knows it. A process evicts only whom it votes against itself."""

    __slots__ = ("_ledger", "_members", "_port", "is_due", "latest")

    def __init__(self, port: Port, members: MemberTable, ledger: DotLedger) -> None:
        self._port = port
        self._members = members
        self._ledger = ledger
        self.latest: dict[ProcessId, Vote] = {}
        """By member, this one included, the vote with the highest number."""
        self.is_due = False
        """Whether the votes or the members have changed since `outvoted` has counted."""

    @property
    def own(self) -> frozenset[ProcessId]:
        """The members that this process has last voted against."""
        vote = self.latest.get(self._members.name)
        return frozenset(() if vote is None else vote.against)

    def cast(self, names: Iterable[ProcessId]) -> bool:
        """Replace the own vote by one against exactly `names`; return whether a new vote was sent.

        Only a full member votes.
        """
        members = self._members
        against = frozenset(names)
        if against == self.own or not members.is_member:
            return False
        last = self.latest.get(members.name)
        vote = Vote(1 if last is None else last.number + 1, tuple(sorted(against)))
        self._port.send(sorted(name for name, other in members.others.items() if other.open), vote)
        self.receive(members.name, vote)
        return True

    def repeat_to(self, name: ProcessId) -> None:
        """Tell the new member `name` of this process's vote."""
        if self.own:
            self._port.send([name], self.latest[self._members.name])

    def receive(self, voter: ProcessId, vote: Vote) -> None:
        """Record a vote, unless a later one has overtaken it."""
        if voter not in self.latest or self.latest[voter].number < vote.number:
            self.latest[voter] = vote
            self.count_again()

    def against(self, name: ProcessId) -> set[ProcessId]:
        """The voters against `name`, without those that this process votes against: their votes may be stale."""
        return {voter for voter, vote in self.latest.items() if name in vote.against} - self.own

    def count_again(self) -> None:
        """Have the membership count at its next step, because the votes or the members have changed."""
        if self.latest and self.own:
            self.is_due = True
            self._members.is_steady = False

    def withdraw(self) -> None:
        """Withdraw the own vote, because a step has completed in which all members took part, the accused included.

        Such a step is a decided eviction, or a change of members that has become stable. For example, a and b vote
        against c and d during a split, while d evicts c. After the split, d's report decides that eviction at a. The
        old votes would now be two of three against d, although the report shows that d is alive. A member that is
        really dead takes part in no further step, so the host's next vote against it stands.
        """
        if any(map(self._members.listens_to, self.own)):
            self.cast(())
        self.count_again()

    def outvoted(self) -> Iterator[ProcessId]:
        """Yield the members that this process and a majority vote against. The caller evicts each before the next."""
        while self.is_due and self._members.is_member:
            self.is_due = False
            for name in sorted(self.own):
                if self._members.listens_to(name) and self._is_majority(self.against(name), name, self.own):
                    yield name

    def could_outvote(self, name: ProcessId, silent: frozenset[ProcessId]) -> bool:
        """Whether the members that are not `silent` would be a majority against `name`."""
        return self._is_majority({self._members.name, *self._members.present()} - silent, name, silent)

    def _is_majority(self, voters: set[ProcessId], name: ProcessId, accused: frozenset[ProcessId]) -> bool:
        """The rule in the module's docstring. `voters` is V, `known_to_all` is S, and the `accused` are not heard."""
        unstable = self._ledger.unstable_changes()
        leaves = [dot for dot in unstable if isinstance(dot, LeaveDot)]
        present = {self._members.name, *self._members.present()}
        this_side = present - accused
        voters.update(dot.origin for dot in leaves if name in dot.absent and this_side.isdisjoint(dot.absent))
        members = present.union(dot.origin for dot in leaves)
        members -= self._left_this_side(leaves, members - accused) - voters
        known_to_all = members - {dot.member for dot in unstable if isinstance(dot, JoinDot)}
        return 2 * len(voters & known_to_all) > len(known_to_all) + len(members - known_to_all - voters)

    def _left_this_side(self, leaves: list[LeaveDot], not_accused: set[ProcessId]) -> set[ProcessId]:
        """Return the leavers that could reach all of `not_accused` when they left."""
        return {dot.origin for dot in leaves if not_accused.isdisjoint(dot.absent)}
