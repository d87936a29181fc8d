"""`tcb-dynamic` while members are absent: fetching, the backlog, majorities. Pages are tiny, so small runs use them."""

import random
from typing import Any

import pytest

from causalcast.model import Delivered, Stable, TopicError
from causalcast.protocols.releases import CURRENT
from causalcast.protocols.tcb.state import backlog
from causalcast.simulation.world.properties import Judge
from causalcast.simulation.world.steps import CrashStep, JoinStep, LeaveStep, Receive, Restart, Suspect, Take
from causalcast.simulation.world.world import World
from tests.effort import examples
from tests.protocols.tcb.partitions import member, settle_apart, vote_apart
from tests.protocols.tcb.worlds import (
    CHURN,
    SEEDS,
    Drawn,
    crash_having_told,
    judged,
    kinds,
    others,
    state,
    through,
    world,
)


@pytest.fixture(autouse=True)
def tiny_pages(limits) -> None:
    limits(backlog, PAGE_WEIGHT=2 * backlog.DOT_WEIGHT, MARKS=1, MARKS_WHILE_ABSENT=1)
    limits(SUPPLY_WEIGHT=2 * backlog.DOT_WEIGHT, PAGES_AT_ONCE=1)


def payloads(run: World, name: str) -> list[bytes]:
    return [entry.payload for entry in run.logs[name] if entry.kind == "deliver"]


def with_cat_away(messages: int, joiners: str = "") -> World:
    run = world("ann bob cat", joiners)
    for name in ("ann", "bob"):
        member(run, name).repair.park("cat")
    for number in range(messages):
        run.broadcast("ann" if number % 3 else "bob", b"%d" % number)
        settle_apart(run, ["cat"])
    return run


@pytest.mark.parametrize("answers", [0, 1])
def test_a_message_that_reached_one_member_reaches_all_without_an_eviction(answers: int) -> None:
    run = world("ann bob cat")
    run.broadcast("cat", b"question")
    crash_having_told(run, "cat", {"ann": 1})
    through(run, "cat", "ann")
    run.do(Take("ann"))
    for _ in range(answers):
        run.broadcast("ann", b"answer")
    run.settle()
    assert payloads(run, "bob") == [b"question", *[b"answer"] * answers]


def test_an_absent_member_costs_pages_instead_of_nodes_and_frames() -> None:
    run = with_cat_away(30)
    assert run.processes["ann"].tables()["graph"] <= 4
    assert len(run.in_flight["ann", "cat"]) == 1
    run.broadcast("cat", b"concurrent with all")
    judged(run)
    assert payloads(run, "cat") == [b"%d" % number for number in range(30)]
    assert member(run, "ann").ordering.ledger.backlog.store == {}


def test_the_backlog_outlives_the_members_that_made_it() -> None:
    run = with_cat_away(20, "dan")
    member(run, "ann").joins.give_state = bytes
    member(run, "dan").joins.take_state = len
    run.do(JoinStep("dan", "ann"))
    settle_apart(run, ["cat"])
    assert state(run, "dan") == "member"
    for name in ("ann", "bob"):
        run.do(LeaveStep(name))
        run.do(Suspect(name, "cat"))
        settle_apart(run, ["cat"])
        assert state(run, name) == "out"
    run.settle()
    assert len(payloads(run, "cat")) == 20
    assert others(run, "cat") == ["dan"]
    assert sum(kind.startswith("stable") for kind in kinds(run, "dan")) == 20


@pytest.mark.parametrize("seed", range(examples(gate=10, full=300)))
def test_nobody_stays_parked_after_a_joiner_has_parked_a_member_that_did_not_know_it(seed: int) -> None:
    run = with_cat_away(20, "dan")
    run.do(JoinStep("dan", "ann"))
    settle_apart(run, ["cat"])
    for name in run.processes:
        member(run, name).repair.is_paced = True
    for number in range(5):
        run.broadcast("dan", b"new %d" % number)
        settle_apart(run, ["cat"])
    member(run, "dan").joins.heard_from("cat")  # as after a phantom that a third member has relayed
    assert member(run, "dan").members.parked == {"cat"}
    chance = random.Random(seed)
    while steps := run.enabled(fifo=True):
        run.do(chance.choice(steps))
    assert [name for name in run.processes if member(run, name).members.parked] == []
    assert len(payloads(run, "cat")) == 25


def test_an_eviction_releases_the_backlog_page_by_page() -> None:
    run = with_cat_away(30)
    run.do(CrashStep("cat"))
    run.do(Suspect("ann", "cat"))
    through(run, "ann", "bob")
    assert 0 < sum(isinstance(event, Stable) for event in run.ports["bob"].queue) <= 2
    judged(run)


def test_a_new_life_learns_which_messages_of_the_old_one_are_lost() -> None:
    run = world("ann bob cat", "cat2")
    tags = [run.broadcast("cat", b"%d" % number) for number in range(9)]
    crash_having_told(run, "cat", {"bob": 3})
    run.settle()
    run.do(Suspect("ann", "cat"))
    run.settle()
    run.do(JoinStep("cat2", "ann"))
    run.settle()
    lost = member(run, "cat").ordering.ledger.unstable_messages(member(run, "cat2").members.final_counts)
    assert [(each.payload, each.counter) for each in lost] == [(b"%d" % n, tags[n].counter) for n in range(3, 9)]


def test_a_joiner_waits_for_a_majority_unless_told_to_go_ahead() -> None:
    run = world("ann bob", "cat")
    run.do(CrashStep("bob"))
    run.do(JoinStep("cat", "ann"))
    run.settle()
    assert state(run, "cat") == "installed"
    member(run, "cat").joins.join_without_majority()
    run.broadcast("cat", b"in")
    run.settle()
    assert payloads(run, "ann") == [b"in"]


def test_topics_share_one_order() -> None:
    run = world("ann bob cat")
    question = run.processes["ann"].broadcast(b"why?", "ask")
    through(run, "ann", "bob")
    run.do(Take("bob"))
    assert question < run.processes["bob"].broadcast(b"because", "answer")
    through(run, "bob", "cat")
    run.do(Restart("cat"))
    through(run, "ann", "cat")
    events = run.ports["cat"].queue
    assert [event.message.topic for event in events if isinstance(event, Delivered)] == ["ask", "answer"]
    assert Stable(question, "ask") in events
    with pytest.raises(TopicError):
        run.processes["ann"].broadcast(b"", "\udc80")


@pytest.mark.parametrize(
    ("names", "evicts"), [("a z", False), ("a b z", True), ("a b y z", False), ("a b c y z", True)]
)
def test_only_a_majority_evicts(names: str, evicts: bool) -> None:
    run = world(names)
    vote_apart(run, {"y", "z"})
    assert ("z" not in others(run, "a")) == evicts
    assert member(run, "z").members.listens_to("a")


def test_the_successors_of_a_deploy_evict_the_member_that_was_dead_throughout() -> None:
    run = world("a b z", "c d")
    run.do(CrashStep("z"))
    for old, new in ("ac", "bd"):
        run.do(JoinStep(new, old))
        run.settle()
        member(run, old).leave(["z"])
        run.settle()
    vote_apart(run, {"z"})
    assert others(run, "c") == ["d"]


@pytest.mark.parametrize("joins_late", [False, True])
@pytest.mark.parametrize(
    ("missed", "replays_0_5", "evicts"), [("", False, True), ("z", False, True), ("b", False, False), ("", True, False)]
)
def test_a_leaver_prevents_an_eviction_only_if_it_missed_a_voter(joins_late, missed, replays_0_5, evicts) -> None:
    run = world("a b z", "job") if joins_late else world("a b job z")
    run.do(CrashStep("z"))
    if joins_late:
        run.do(JoinStep("job", "a"))
        run.settle()
    member(run, "job").leave(missed.split())
    run.settle()
    for name in "ab":
        run.processes[name].follow_rules_of((0, 5, 0) if replays_0_5 else CURRENT)
    vote_apart(run, {"z"})
    assert ("z" not in others(run, "a")) == evicts


def test_a_vote_that_is_taken_back_does_not_count() -> None:
    run = world("ann bob cat")
    member(run, "bob").vote(["cat"])
    member(run, "bob").vote([])
    run.do(Receive("bob", "ann", 1))
    run.settle()
    member(run, "ann").vote(["cat"])
    run.settle()
    assert state(run, "cat") == "member"


def test_two_sides_never_evict_each_other_whoever_was_joining_or_leaving() -> None:
    for seed in range(5 * len(SEEDS)):
        draw = random.Random(seed)
        run = world(" ".join("abcde"[: draw.randint(2, 5)]), "x y z")
        for _ in range(draw.randint(1, 5)):
            inside = [name for name in run.roster if name not in run.absent and state(run, name) == "member"]
            if run.absent and draw.random() < 0.5:
                run.do(JoinStep(min(run.absent), draw.choice(inside)))
            elif len(inside) > 1:
                leaver = member(run, draw.choice(inside))
                leaver.leave([name for name in leaver.members.present() if draw.random() < 0.5])
            for _ in range(draw.randrange(50)):
                if steps := run.enabled(fifo=True):
                    run.do(draw.choice(steps))
        side = {name for name in run.roster if draw.random() < 0.5}
        vote_apart(run, side)
        evicting = {
            name in side
            for name in set(run.roster) - run.absent
            if member(run, name).members.evicting or member(run, name).members.final_counts
        }
        assert len(evicting) <= 1, seed


def disturbed(seed: int, **churn: Any) -> Drawn:
    """A drawn run in which members also park each other and restart."""
    drawn = Drawn(seed, **churn)
    draw = random.Random(seed)

    def disturb(run: World) -> None:
        if drawn.todo and drawn.alive() and draw.random() < 0.1:
            name = draw.choice(drawn.alive())
            member(run, name).repair.park(draw.choice(run.roster.names))
            if draw.random() < 0.3:
                run.do(Restart(name))

    drawn.look = disturb
    return drawn


@pytest.mark.parametrize("name", CHURN)
def test_drawn_churn_with_pages_and_parking_keeps_all_promises(name: str) -> None:
    for seed in SEEDS:
        judged(disturbed(seed, **CHURN[name]).all())


def test_survivors_agree_after_crashes_that_nobody_is_told_of(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Drawn, "find_out", lambda _: False)
    for seed in SEEDS:
        run = disturbed(seed, crashes=1, leaves=0).all()
        judge = Judge(run)
        judge.look()
        assert [*judge.violations, *(each for each in judge.at_rest() if each.property == "P2")] == [], seed
