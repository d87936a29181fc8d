"""The rule by which two processes of VCube-PS get a link, or resolve a split brain. The thesis has none.

A process that starts without a state and reaches nobody who knows its name is an *initial member* (a founder in the
code). It publishes under its bare name, from number 1. So after a deploy that has missed one machine, there are two
publications called a:1, and two groups that must not exchange any. A *partition* is a set of running processes that
have links among themselves.

**The rule.**

1. Each process keeps a table of `Founders`, whose entries never change. It tells a peer each entry before any later
   frame, and reads a peer's frames only after it has adopted that peer's entries. Every name that its group has used
   gets an entry: a name that has a successor or has ended, and whose founder stays unknown, is *closed*.
2. Two processes are in *dispute* if their tables contradict each other, or if each takes the other for ended. They are
   too if one takes the other for ended, although their groups have no founder in common. They get no link.
3. Without a dispute, the later epoch has a name, and an incarnation that has ended is out. All others get a link, so
   that groups which never used the same name merge.
4. In a dispute, each says how many members it is connected to, itself included, and whether any of them has a journal.
   If only one of the two says so, the other is behind, as in `giving_way`. Otherwise the one with fewer is behind, and
   the tables break a tie. The one behind takes a *census*: it connects to all members for `CENSUS_ROUNDS`. If it is
   behind even then, it steps down: it is evicted in favour of the other group.
5. Nobody steps down in a dispute between different `deployments`: their lists and their tables have nothing in common.
   The host drops that guess after a minute. Lists alone refuse nobody, since each founder may reach each other one
   through a proxy of its own.

**No publications are confused.** Whatever a process knows of a bare name stems from the founder in its table. That
holds at its start. By rule 1 it holds after each frame, since sender and receiver then have the same entry. Successors
need no entry, since their identities differ. None of this depends on time or on counting.

**No stronger partition steps down.** A process is connected to at most its partition. After a census it is connected to
all of its partition that it can reach. So it steps down only to a partition that is at least as large, or that alone
has a journal. Dead members count for nothing, whatever an old journal says of them. A member that is unreachable for
its own partition throughout a census counts as a partition of its own.

**No news of another group ends a founder.** Say that the old group has given the spare name c to a successor, and the
new group has a founder c. Any member that learnt of the successor would take the founder for ended. But the old group
has closed c, and by rule 1 that entry travels ahead of the news, so the groups are in dispute wherever they touch. A
running process closes a name only after a whole period, since news of a successor can overtake its founder's entry.
Within that period the successor counts as a replacement that has just started, and rule 3 gives it the name.

**Disputes end.** Each greeting makes the one behind take a census or step down. A process that starts again has an
empty table, and enters no partition during a census, so it does not prolong the life of the partition that it has just
left.

For example, one old member meets eleven new ones, each of which is connected to four neighbours. It is behind by 1 to
5, finds nobody in its census, and steps down. The eleven do nothing. A census costs one connection for each member.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from causalcast.model import ProcessId
from causalcast.protocols.vcube.recovery.founders import Founders

CENSUS_ROUNDS: Final = 8
"""The rounds of a census, in which a member counts its partition before it concedes a split brain.

The result stays valid for an equal number of further rounds, in case the other group answers late.
"""


class Ruling(Enum):
    """The decision that a process makes about a peer's handshake."""

    LINK = auto()
    WAIT = auto()
    """One of the two processes is new, and the other is counting its partition to resolve a split brain. Both retry."""
    ENDED = auto()
    """A newer incarnation has replaced this process."""
    PEER_ENDED = auto()
    BEHIND = auto()
    """This process seems to lose a split brain, and must first count the members that it can reach."""
    AHEAD = auto()
    """The peer seems to lose a split brain, and must first count the members that it can reach."""
    LOST = auto()
    """This process has lost the split brain, and is evicted in favour of the other group."""
    WON = auto()
    FOREIGN = auto()
    """The two processes belong to different deployments, and both keep running."""


@dataclass(frozen=True, slots=True)
class Greeting:
    """The handshake that one process sends to another before they open a link."""

    sender: ProcessId
    epoch: int
    incarnation: int
    knows_epoch: int
    knows: int
    """With `knows_epoch`, the latest incarnation that the sender knows to have the addressee's name, or 0."""
    founders: Founders
    hears: int
    """How many members the sender reaches, itself included."""
    census_round: int
    """The round, from 1, in which the sender counts its reachable members to resolve a split brain; otherwise 0."""
    has_journal: bool = False
    """Whether the sender, or a member that it reaches, has a journal.

    The journal of an initial member that has never met another member does not count. Such a journal is mostly a new
    disk behind a partition, and must not cause the eviction of the running group.
    """

    def knows_twin_of(self, other: Greeting) -> bool:
        """Return whether this greeting's sender knows a second process with the name and epoch that `other` states."""
        return self.knows_epoch == other.epoch and self.knows not in (0, other.incarnation)


def journals_decide(own: Greeting, theirs: Greeting) -> bool:
    """Return whether exactly one of the two partitions in a split brain has a journal."""
    return own.has_journal != theirs.has_journal


@dataclass(slots=True)
class Admission:
    """One process's state for admitting peers and resolving split brains.

    Only `founders` must survive a restart. Each call costs O(names) at most.
    """

    names: int
    founders: Founders
    contender: ProcessId | None = None
    """While this process counts its partition, the peer that last seemed to win the split brain."""
    census_round: int = 0
    """The round, from 1, in which this process counts its reachable members to resolve a split brain; otherwise 0."""
    unexplained: frozenset[int] | None = None
    """The roster indexes of the names that were in use at the last periodic check, with an unknown first incarnation.

    It is `None` before the first check.
    """

    def adopt(self, founders: Founders) -> bool:
        """Merge a peer's table of initial members into the own table. On a conflict, add nothing and return false."""
        if self.founders.disputed_slot(founders) is not None:
            return False
        if (completed := self.founders.completed_by(founders)) != self.founders:
            self.founders = completed
        return True

    def close_names(self, used: Iterable[int]) -> None:
        """Mark used names whose initial members stay unknown as closed. `used` are the replaced or ended slots.

        The host calls this before its first greeting, and at the end of each period. The first call closes at once,
        because a journal may be of any age. A process with an empty table has met no group yet, and closes nothing.
        """
        unexplained = frozenset(slot for slot in used if not self.founders.at(slot))
        due = unexplained if self.unexplained is None else unexplained & self.unexplained
        self.unexplained = unexplained if self.founders.known else frozenset()
        if due and self.founders.known:
            self.adopt(self.founders.with_closed(due))

    def judge(self, own: Greeting, theirs: Greeting, *, has_ended: bool, has_other_list: bool = False) -> Ruling:
        """Decide on the peer's handshake `theirs`, given the handshake `own` that this process would send it now.

        `has_ended` says whether the incarnation in `own.knows` has left or was evicted. `has_other_list` says
        whether the two lists of peers have no address in common.
        """
        is_out = theirs.knows_epoch > own.epoch
        is_peer_out = own.knows_epoch > theirs.epoch or (own.knows_epoch == theirs.epoch and has_ended)
        has_twins = own.knows_twin_of(theirs) or theirs.knows_twin_of(own)
        is_disputed = has_twins or own.founders.disputed_slot(theirs.founders) is not None or (is_out and is_peer_out)
        if (is_disputed or is_out or is_peer_out) and own.founders.is_foreign_to(theirs.founders):
            return Ruling.FOREIGN if has_other_list else self._compare(own, theirs)
        if is_disputed:
            return self._compare(own, theirs)
        if is_out or is_peer_out:
            return Ruling.ENDED if is_out else Ruling.PEER_ENDED
        if (own.census_round and not theirs.founders.known) or (theirs.census_round and not own.founders.known):
            return Ruling.WAIT
        self.note_lead(theirs.sender)
        return Ruling.LINK

    def _compare(self, own: Greeting, theirs: Greeting) -> Ruling:
        is_smaller = (own.hears, own.founders.rank, own.sender) < (theirs.hears, theirs.founders.rank, theirs.sender)
        if theirs.has_journal if journals_decide(own, theirs) else is_smaller:
            return self._fall_behind(theirs.sender)
        self.note_lead(theirs.sender)
        return Ruling.WON if theirs.census_round > CENSUS_ROUNDS else Ruling.AHEAD

    def judge_refusal(self, refuser: ProcessId, hears: int) -> Ruling:
        """Decide on another group's claim that this process is evicted, without knowing that group's size."""
        if 2 * hears <= self.names:
            return self._fall_behind(refuser)
        self.note_lead(refuser)
        return Ruling.AHEAD

    def _fall_behind(self, peer: ProcessId) -> Ruling:
        self.note_contender(peer)
        return Ruling.LOST if self.census_round > CENSUS_ROUNDS else Ruling.BEHIND

    def note_contender(self, peer: ProcessId) -> None:
        """Start counting the reachable members, unless already doing so, because `peer` seems to win a split brain."""
        self.contender = peer
        self.census_round = self.census_round or 1

    def note_lead(self, peer: ProcessId) -> None:
        """Stop counting the reachable members if `peer` caused the count, since it no longer wins the split brain."""
        if peer == self.contender:
            self._end_census()

    def end_round(self) -> None:
        """End one round of counting the reachable members in a split brain.

        In each round, the host dials all members and sends the other group a handshake.
        """
        if self.census_round >= 2 * CENSUS_ROUNDS:
            self._end_census()
        elif self.census_round:
            self.census_round += 1

    def _end_census(self) -> None:
        self.contender = None
        self.census_round = 0
