"""Single rulings on founders, claims and censuses, at their boundaries."""

import pytest

from causalcast.protocols.vcube.recovery import claim
from causalcast.protocols.vcube.recovery.admission import Admission, Greeting, Ruling
from causalcast.protocols.vcube.recovery.founders import Founders


def test_only_marked_founders_have_a_suffix_however_the_table_has_travelled():
    table = Founders.of([11, 22, 0, 44]).with_mark(1).with_mark(2)
    news = table.news_since(Founders.of([0] * 4))
    for each in (table, Founders.decode(table.encode(), 4), Founders.from_news(news, 4)):
        assert (each, each.suffixes) == (table, {1: table.at(1)})


@pytest.mark.parametrize(("hears", "ruling"), [(1, Ruling.BEHIND), (2, Ruling.BEHIND), (3, Ruling.AHEAD)])
def test_only_a_majority_ignores_a_strangers_claim_that_it_is_evicted(hears, ruling):
    admission = Admission(4, Founders.of([1, 2, 3, 4]))
    admission.note_contender("x")
    assert admission.judge_refusal("x", hears) is ruling
    assert bool(admission.census_round) == (ruling is Ruling.BEHIND)


def test_a_census_ends_when_its_rival_has_fallen_behind_and_not_when_another_peer_has():
    def greeting(name, incarnation, hears):
        return Greeting(name, 0, incarnation, 0, 0, Founders.of([incarnation, 0, 0]), hears, 0)

    admission = Admission(3, Founders.of([1, 0, 0]))
    rulings = []
    for name, hears in (("b", 3), ("c", 1), ("b", 1)):
        ruling = admission.judge(greeting("a", 1, 2), greeting(name, 2, hears), has_ended=False)
        rulings.append((ruling, admission.contender))
    assert rulings == [(Ruling.BEHIND, "b"), (Ruling.AHEAD, "b"), (Ruling.AHEAD, None)]


def test_a_claim_is_answered_only_once_a_member_was_reached():
    answers = claim.Claim()
    answers.answered("a", claim.ClaimAnswer(claim.Testimony.ABSENT))
    assert (answers.is_answered, answers.absent) == (False, ["a"])
    answers.answered("b", claim.ClaimAnswer(claim.Testimony.NOTHING))
    assert answers.is_answered
