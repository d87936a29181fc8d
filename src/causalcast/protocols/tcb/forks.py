"""The comparison of two members whose histories may have forked, and the verdict on which one resyncs.

Each member sends the other a `HistorySummary`, and `examine`s the summary that it gets for evidence against *itself*.
`verdict` takes both `Findings`, and applies three tests in order. A member A fails a test against a member B if:

1. B has evicted A, or A has a dot of an origin that has gone at B without that dot, or B has a stable dot that A lacks,
   or A evicts B and lacks a dot that B's application calls *decided*, such as a write that a quorum has acknowledged.
2. A has the newer run at the first dot where the histories differ, or a dot that *takes back its origin's word*: a dot
   whose past lacks something that the origin had acknowledged before. Both are signs of an origin that has gone back to
   an earlier state. Run numbers grow with each start (`digests`), so the newer run is the one that reused dot numbers.
3. A has fewer dots than B knows A to have had.

The first test that either member fails decides. If only one member fails that test, that member resyncs. If both fail
test 1, they are in conflict, and an operator decides. If both fail a later test, or neither fails any although the
histories differ, a member resyncs if the other has all its messages. If each lacks some, they are in conflict. If
neither lacks any, the member with the higher name resyncs.

A summary may be old when it is examined. That is safe, since everything that the summary is compared with only grows:
two members that never went back in time always agree, unless one has evicted the other. Source: ours.

Cost: O(members) for a summary and for examining it, counting the forgotten members whose last message is remembered.

Neither member could judge the other, since it knows the other's digests only at the ends of the other's columns.
"""

from collections.abc import Iterable
from enum import Enum

import msgspec

from causalcast.model import Gap, ProcessId
from causalcast.protocols.tcb.state.ledger import DotLedger
from causalcast.protocols.tcb.state.members import MemberTable
from causalcast.protocols.tcb.wire.digests import Fate, first_divergence, run_at
from causalcast.protocols.tcb.wire.messages import CONTROL, Runs, member_of


class ColumnSummary(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A summary of one origin's sequence (column): the counts of delivered and stable dots, and their last digests."""

    count: int
    digest: int
    """The digest of the last dot that was delivered from this origin's sequence; 0 if it is unknown."""
    stable: int
    stable_digest: int
    runs: Runs
    """The remembered incarnations (runs) of this origin: for each, the counter of its first dot and its number."""
    final: bool
    """Whether the reporting member has seen this origin leave or be evicted, so that the origin's count is final."""
    heard: int = 0
    """How many of this origin's dots the member that receives the history summary is known to have acknowledged."""


class HistorySummary(msgspec.Struct, frozen=True):
    """The summary of its history that a member sends to another to detect a fork. Field names are on the wire."""

    name: str
    columns: dict[str, ColumnSummary]
    evicts: bool = False
    """Whether the member that sends this history summary regards the receiver as departed, or is evicting it."""
    refused: tuple[tuple[str, int, int], ...] = ()
    """The dots that were rejected because their causal past lacked a dot that their origin had acknowledged earlier.

    Each is given by its column (per-origin sequence), counter and digest.
    """
    decided: dict[str, int] = {}
    """For each origin's sequence, the counter of a committed but unstable dot.

    That dot must survive an eviction of the member that sends this history summary.
    """


class Findings(msgspec.Struct, frozen=True):
    """The evidence that a member's history is invalid, given another member's summary. Field names are on the wire."""

    evicted: bool = False
    """In a comparison of two members' histories: whether the peer has evicted this member, or has begun to."""
    lacks: tuple[str, ...] = ()
    """In a comparison of two members' histories: the sequences in which this member lacks a stable dot of the peer."""
    discarded: bool = False
    """In a comparison of two members' histories: whether this member has a dot that the peer has discarded.

    The peer discarded the dot when the dot's origin left or was evicted.
    """
    newer: bool = False
    """In a comparison of two members' histories: whether this member is on the newer branch of a fork.

    It is if its dot at the fork comes from a later incarnation, or if it has a dot that retracts an acknowledgement.
    """
    behind: bool = False
    """In a comparison of two members' histories: whether this member has lost dots in a rollback of its state.

    It then has fewer dots than the peer knows it to have had.
    """
    differs: bool = False
    """Whether two members whose histories are compared have different dots with the same origin and counter."""
    has_all_of: tuple[str, ...] = msgspec.field(default=(), name="holds")
    """In a comparison of two histories: the origins from which this member surely has all the peer's messages."""
    covers: bool = True
    """In a comparison of two members' histories: whether this member seems to have every message that the peer has."""
    undoes: bool = False
    """In a comparison of two members' histories: whether this member is evicting the peer but lacks a committed dot.

    The peer has committed that dot, so the eviction would undo the commit.
    """

    @property
    def is_forked(self) -> bool:
        """Whether two members' message histories have diverged in a way that an eviction alone does not explain."""
        return self.newer or self.behind or self.differs


class ForkVerdict(Enum):
    """What a member must do after it has compared its history with another member's to detect a fork."""

    AGREE = "agree"
    YIELD = "give way"
    PREVAIL = "prevail"
    CONFLICT = "conflict"
    """Neither member of a forked group resyncs. Each keeps its own history until an operator resolves the fork."""


def column_summary(members: MemberTable, ledger: DotLedger, column: str) -> ColumnSummary | None:
    """Summarise this process's dots of `column` (one origin's sequence); return `None` if the column is unknown."""
    count = ledger.delivered.get(column)
    if count is not None:
        stable = ledger.stable_count(column)
        last_digest = ledger.digest((column, count))
        stable_digest = ledger.digest((column, stable))
        runs = ledger.history.runs.get(column, ())
        return ColumnSummary(count, last_digest, stable, stable_digest, runs, member_of(column) in members.gone)
    if (end := ledger.history.ends.get(column)) is not None:
        return ColumnSummary(end.count, end.digest, end.count, end.digest, end.runs, final=True)
    count = members.final_counts.get(column)
    return None if count is None else ColumnSummary(count, 0, count, 0, (), final=True)


def fate(members: MemberTable, ledger: DotLedger, column: str, counter: int, digest: int, run: int) -> Fate:
    """Return whether a dot was delivered here or lost. Its `digest` and `run` (incarnation) are 0 if unknown."""
    if column in ledger.delivered:
        count = ledger.delivered[column]
        runs = ledger.history.runs.get(column, ())
        own = ledger.digest((column, counter)) if digest else 0
    elif (end := column_summary(members, ledger, column)) is not None:
        count = end.count
        runs = end.runs
        own = end.digest if end.count == counter else 0
    else:
        return Fate.UNKNOWN
    if counter > count:
        return Fate.LOST
    if digest and own:
        return Fate.KEPT if digest == own else Fate.LOST
    return Fate.LOST if run and run_at(runs, counter) not in (0, run) else Fate.LIKELY_KEPT


def _evicts(members: MemberTable, ledger: DotLedger, name: ProcessId) -> bool:
    """Whether this process regards the member `name` as departed, or is evicting it."""
    return (
        name in members.gone or name in members.evicting or name in members.final_counts or name in ledger.history.ends
    )


def summary(members: MemberTable, ledger: DotLedger, reader: ProcessId, also: Iterable[str] = ()) -> HistorySummary:
    """Summarise this process's history, so that the member `reader` can detect a fork.

    The summary covers all known and removed members, and the members in `also` of which a record remains.
    """
    heard = dict(zip(ledger.delivered, ledger.heard(reader), strict=False))
    found = (
        (name, column_summary(members, ledger, name))
        for name in dict.fromkeys((*ledger.delivered, *ledger.history.ends, *also))
    )
    columns = {name: msgspec.structs.replace(each, heard=heard.get(name, 0)) for name, each in found if each}
    refused = tuple(
        (column, counter, digest)
        for column, (counter, digest, takes_back_word) in ledger.history.refused.items()
        if takes_back_word
    )
    return HistorySummary(members.name, columns, _evicts(members, ledger, reader), refused)


def examine(members: MemberTable, ledger: DotLedger, other: HistorySummary) -> Findings:
    """Return the signs that the local message history is invalid, given another member's history summary."""
    lacks = []
    has_all_of = []
    discarded = False
    newer = False
    behind = False
    differs = False
    covers = True
    is_unknown = column_summary(members, ledger, other.name) is None
    for name, theirs in other.columns.items():
        mine = column_summary(members, ledger, name)
        is_message = not name.endswith(CONTROL)
        if mine is None:
            covers &= not (is_message and theirs.count)
            if is_unknown and theirs.stable and member_of(name) == other.name:
                # The summary's sender is unknown here, yet has stable dots. It cannot be a joiner whose join is still
                # in flight, because a joiner's dots cannot become stable without this process's acknowledgement.
                lacks.append(name)
            continue
        last, stable = (
            fate(members, ledger, name, counter, digest, run_at(theirs.runs, counter)) if counter else Fate.KEPT
            for counter, digest in ((theirs.count, theirs.digest), (theirs.stable, theirs.stable_digest))
        )
        if stable is Fate.LOST:
            lacks.append(name)
        if is_message and last is Fate.KEPT:
            has_all_of.append(name)
        covers &= not (is_message and last is Fate.LOST)
        discarded |= theirs.final and mine.count > theirs.count
        known_to_have = theirs.count if member_of(name) == members.name else theirs.heard
        behind |= mine.count < known_to_have
        last_differs = last is Fate.LOST and theirs.count <= mine.count
        stable_differs = stable is Fate.LOST and theirs.stable <= mine.count
        differs |= last_differs or stable_differs
        if parted := first_divergence(mine.runs, theirs.runs, min(mine.count, theirs.count)):
            differs = True
            newer |= run_at(mine.runs, parted) > run_at(theirs.runs, parted)
    newer |= any(fate(members, ledger, *dot, 0) is Fate.KEPT for dot in other.refused)
    counts = {name: mine.count if (mine := column_summary(members, ledger, name)) else 0 for name in other.decided}
    undoes = _evicts(members, ledger, other.name) and any(counts[name] < other.decided[name] for name in counts)
    return Findings(other.evicts, tuple(lacks), discarded, newer, behind, differs, tuple(has_all_of), covers, undoes)


def _failed_tests(findings: Findings) -> tuple[bool, bool, bool]:
    """Return whether `findings` show each of three signs of an invalid history.

    The signs are an eviction or a lost dot, a later incarnation at the fork, and a rollback.
    """
    fails_first = bool(findings.evicted or findings.lacks or findings.discarded or findings.undoes)
    return fails_first, findings.newer, findings.behind


def verdict(me: ProcessId, mine: Findings, other: ProcessId, theirs: Findings) -> ForkVerdict:
    """Decide whether the member `me` resyncs after a history fork. Its peer `other` derives the matching verdict."""
    outcomes = zip(_failed_tests(mine), _failed_tests(theirs), strict=True)
    for test, (i_fail, other_fails) in enumerate(outcomes, 1):
        if i_fail != other_fails:
            return ForkVerdict.YIELD if i_fail else ForkVerdict.PREVAIL
        if i_fail and test == 1:
            return ForkVerdict.CONFLICT
        if i_fail:
            break
    else:
        if not (mine.differs or theirs.differs):
            return ForkVerdict.AGREE
    if not (mine.covers or theirs.covers):
        return ForkVerdict.CONFLICT
    # Of the two compared members, the one that lacks messages resyncs. If neither does, the higher name resyncs.
    return ForkVerdict.YIELD if (mine.covers, other) < (theirs.covers, me) else ForkVerdict.PREVAIL


def given_up(members: MemberTable, ledger: DotLedger, donor: tuple[HistorySummary, Findings] | None) -> tuple[Gap, ...]:
    """Return the stable messages that may be lost if this process replaces its state by another member's.

    `donor` has that member's history summary and the findings from it. If it is `None`, all may be lost.
    """
    gaps = []
    columns, lacks = ({}, ()) if donor is None else (donor[0].columns, donor[1].lacks)
    for name in (*ledger.delivered, *ledger.history.ends):
        mine = column_summary(members, ledger, name)
        other = columns.get(name)
        donor_has_all = other is not None and name not in lacks
        if name.endswith(CONTROL) or mine is None or not mine.stable or donor_has_all:
            continue
        first = 1 if other is None else first_divergence(mine.runs, other.runs, min(mine.stable, other.count))
        if not first and other is not None:
            first = other.count + 1 if other.count < mine.stable else 1
        gaps.append(Gap(name, first, mine.stable))
    return tuple(gaps)
