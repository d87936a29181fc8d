"""What two members find in each other's summaries, and that their verdicts match."""

import itertools

import pytest
from msgspec.structs import replace

from causalcast.model import Gap
from causalcast.protocols.tcb.forks import (
    ColumnSummary,
    Findings,
    ForkVerdict,
    HistorySummary,
    examine,
    given_up,
    summary,
    verdict,
)
from tests.protocols.tcb.worlds import world

MATCHING = {
    (ForkVerdict.AGREE, ForkVerdict.AGREE),
    (ForkVerdict.CONFLICT, ForkVerdict.CONFLICT),
    (ForkVerdict.YIELD, ForkVerdict.PREVAIL),
    (ForkVerdict.PREVAIL, ForkVerdict.YIELD),
}


def test_any_findings_give_both_members_matching_verdicts_and_the_one_with_all_messages_prevails():
    fields = ("evicted", "newer", "behind", "differs", "covers")
    values = itertools.product((False, True), repeat=len(fields))
    findings = [Findings(**dict(zip(fields, each, strict=True))) for each in values]
    for a, b in itertools.product(findings, repeat=2):
        at_a = verdict("a", a, "b", b)
        assert (at_a, verdict("b", b, "a", a)) in MATCHING
        is_clean = not (a.evicted or b.evicted or a.is_forked or b.is_forked)
        assert (at_a is ForkVerdict.AGREE) == is_clean
        fail_alike = (a.evicted, a.newer, a.behind) == (False, b.newer, b.behind) and not b.evicted
        if fail_alike and not is_clean:
            assert (at_a is ForkVerdict.PREVAIL) == a.covers


@pytest.fixture
def ann():
    """The tables of a member at which three messages of `bob` are stable. `bob` has made the third in a later run."""
    run = world("ann bob")
    for _ in range(3):
        run.broadcast("bob")
    run.settle()
    membership = run.processes["ann"].membership
    membership.ledger.history.runs["bob"] = ((1, 5), (3, 7))
    return membership.members, membership.ledger


def with_column(tables, **changes):
    """Return the summary of a third member, whose column of `bob` differs from that in `tables` by `changes`."""
    return HistorySummary("cat", {"bob": replace(summary(*tables, "cat").columns["bob"], **changes)})


def of_length(count):
    return {"count": count, "stable": count, "digest": 0, "stable_digest": 0}


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, Findings(has_all_of=("bob",))),
        ({"final": True}, Findings(has_all_of=("bob",))),
        (of_length(2), Findings()),
        (of_length(2) | {"final": True}, Findings(discarded=True)),
        (of_length(4), Findings(lacks=("bob",), covers=False)),
        (of_length(3) | {"runs": ((1, 5),)}, Findings(lacks=("bob",), newer=True, differs=True, covers=False)),
        (of_length(3) | {"runs": ((1, 5), (3, 9))}, Findings(lacks=("bob",), differs=True, covers=False)),
    ],
)
def test_the_findings_name_what_a_summary_shows(ann, changes, expected):
    assert examine(*ann, with_column(ann, **changes)) == expected


@pytest.mark.parametrize(
    ("changes", "first"),
    [(of_length(1), 2), (of_length(4) | {"runs": ((1, 5),)}, 3), (of_length(3), 1), (of_length(4), 1)],
    ids=["shorter", "another run", "another digest", "longer with another digest"],
)
def test_a_member_gives_up_its_stable_messages_from_the_first_that_the_donor_may_lack(ann, changes, first):
    assert given_up(*ann, (with_column(ann, **changes), Findings(lacks=("bob",)))) == (Gap("bob", first, 3),)


def test_all_messages_of_a_member_of_which_only_the_count_is_remembered_are_stable(ann):
    members, ledger = ann
    members.final_counts["old"] = 5
    assert summary(members, ledger, "bob", ["old"]).columns["old"] == ColumnSummary(5, 0, 5, 0, (), final=True)
