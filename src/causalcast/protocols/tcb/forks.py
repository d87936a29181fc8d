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

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

import msgspec

from causalcast.model import Gap
from causalcast.protocols.tcb.wire.digests import Fate, parting, run_at
from causalcast.protocols.tcb.wire.messages import CONTROL, Runs, member_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from causalcast.model import ProcessId
    from causalcast.protocols.tcb.state.ledger import DotLedger
    from causalcast.protocols.tcb.state.members import MemberTable


class ColumnSummary(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a member has of one column: how many dots are delivered and stable, and the digests of the last ones."""

    count: int
    digest: int
    """The digest of the last delivered dot; 0 if it is unknown."""
    stable: int
    stable_digest: int
    runs: Runs
    """For each remembered run of the column's member, the counter of the run's first dot and the run's number."""
    final: bool
    """Whether the column's member has left or is evicted there, so that no more dots will be delivered."""
    heard: int = 0
    """How many dots of the column the reader of the summary has acknowledged."""


class HistorySummary(msgspec.Struct, frozen=True):
    """What a member shows another of its history. The names of the fields are sent."""

    name: str
    columns: dict[str, ColumnSummary]
    evicts: bool = False
    """Whether the reader has gone, or is being evicted, at the author of the summary."""
    refused: tuple[tuple[str, int, int], ...] = ()
    """Column, counter and digest of dots that took back their origin's word."""
    decided: dict[str, int] = {}
    """By column, a dot that is not stable yet, and that the author must not discard because it is evicted."""


class Findings(msgspec.Struct, frozen=True):
    """The evidence against one member, given the summary of another. The names of the fields are sent."""

    evicted: bool = False
    """The other member has evicted this one, or has begun to."""
    lacks: tuple[str, ...] = ()
    """The columns in which the other member has a stable dot that this one lacks."""
    discarded: bool = False
    """This member has a dot of an origin that has gone without that dot at the other member."""
    newer: bool = False
    """This member has the newer run where the histories part, or a dot that takes back its origin's word."""
    behind: bool = False
    """This member has less than the other one knows it to have had."""
    differs: bool = False
    """The two have different dots under one number."""
    has_all_of: tuple[str, ...] = msgspec.field(default=(), name="holds")
    """The origins of which this member has, for certain, every message that the other has."""
    covers: bool = True
    """This member lacks no message of the other, as far as it can tell."""
    undoes: bool = False
    """This member evicts the other, and lacks one of the other's decided dots."""

    @property
    def is_forked(self) -> bool:
        """Whether the findings show more than an eviction explains."""
        return self.newer or self.behind or self.differs


class ForkVerdict(Enum):
    """What a member does after a comparison."""

    AGREE = "agree"
    GIVE_WAY = "give way"
    PREVAIL = "prevail"
    CONFLICT = "conflict"
    """Both go on apart, until an operator decides."""


def column_summary(members: MemberTable, ledger: DotLedger, column: str) -> ColumnSummary | None:
    """What this process has or remembers of `column`; `None` if it knows nothing of it."""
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
    """Whether this process has delivered the dot that has `digest` and was made in `run`, each 0 if unknown."""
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
    """Whether `name` has gone, or is being evicted, at this process."""
    return (
        name in members.gone or name in members.evicting or name in members.final_counts or name in ledger.history.ends
    )


def summary(members: MemberTable, ledger: DotLedger, reader: ProcessId, also: Iterable[str] = ()) -> HistorySummary:
    """The summary for `reader`: the columns of known and forgotten members, and the remembered ones of `also`."""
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
    """What the summary `other` shows against this process."""
    lacks = []
    has_all_of = []
    discarded = False
    newer = False
    behind = False
    differs = False
    covers = True
    is_stranger = column_summary(members, ledger, other.name) is None
    for name, theirs in other.columns.items():
        mine = column_summary(members, ledger, name)
        is_message = not name.endswith(CONTROL)
        if mine is None:
            covers &= not (is_message and theirs.count)
            if is_stranger and theirs.stable and member_of(name) == other.name:
                # Not a joiner whose join is on its way: its dots could not be stable without this process.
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
        if parted := parting(mine.runs, theirs.runs, min(mine.count, theirs.count)):
            differs = True
            newer |= run_at(mine.runs, parted) > run_at(theirs.runs, parted)
    newer |= any(fate(members, ledger, *dot, 0) is Fate.KEPT for dot in other.refused)
    counts = {name: mine.count if (mine := column_summary(members, ledger, name)) else 0 for name in other.decided}
    undoes = _evicts(members, ledger, other.name) and any(counts[name] < other.decided[name] for name in counts)
    return Findings(other.evicts, tuple(lacks), discarded, newer, behind, differs, tuple(has_all_of), covers, undoes)


def _failed_tests(findings: Findings) -> tuple[bool, bool, bool]:
    """Return for each of the three tests whether the member with these findings fails it."""
    fails_first = bool(findings.evicted or findings.lacks or findings.discarded or findings.undoes)
    return fails_first, findings.newer, findings.behind


def verdict(me: ProcessId, mine: Findings, other: ProcessId, theirs: Findings) -> ForkVerdict:
    """What the member `me` does. The member `other` comes to the matching verdict from the same findings."""
    outcomes = zip(_failed_tests(mine), _failed_tests(theirs), strict=True)
    for test, (i_fail, other_fails) in enumerate(outcomes, 1):
        if i_fail != other_fails:
            return ForkVerdict.GIVE_WAY if i_fail else ForkVerdict.PREVAIL
        if i_fail and test == 1:
            return ForkVerdict.CONFLICT
        if i_fail:
            break
    else:
        if not (mine.differs or theirs.differs):
            return ForkVerdict.AGREE
    if not (mine.covers or theirs.covers):
        return ForkVerdict.CONFLICT
    # The member that lacks messages yields. If neither lacks any, the one with the higher name does.
    return ForkVerdict.GIVE_WAY if (mine.covers, other) < (theirs.covers, me) else ForkVerdict.PREVAIL


def given_up(members: MemberTable, ledger: DotLedger, donor: tuple[HistorySummary, Findings] | None) -> tuple[Gap, ...]:
    """The stable messages here that `donor` lacks or may lack, by its summary and findings; all, without a donor."""
    gaps = []
    columns, lacks = ({}, ()) if donor is None else (donor[0].columns, donor[1].lacks)
    for name in (*ledger.delivered, *ledger.history.ends):
        mine = column_summary(members, ledger, name)
        other = columns.get(name)
        donor_has_all = other is not None and name not in lacks
        if name.endswith(CONTROL) or mine is None or not mine.stable or donor_has_all:
            continue
        first = 1 if other is None else parting(mine.runs, other.runs, min(mine.stable, other.count))
        if not first and other is not None:
            first = other.count + 1 if other.count < mine.stable else 1
        gaps.append(Gap(name, first, mine.stable))
    return tuple(gaps)
