"""Partial replication in `tcb-dynamic`: random schedules of the real protocol, with members that come, go and crash."""

import contextlib
from collections import Counter

import pytest

from causalcast.protocols.tcb_dynamic import backlog, payloads
from causalcast.protocols.tcb_dynamic.holders import COMING
from causalcast.simulation.world.steps import Broadcast, Restart, Subscribe, Suspect, Unsubscribe
from causalcast.simulation.world.world import ImpossibleStepError, World
from tests.protocols.tcb_dynamic.holders import STACK
from tests.protocols.tcb_dynamic.worlds import SEEDS, Drawn, judged, state

MOST_STEPS = 8_000
TOPICS = ("eu", "us")
KINDS = {
    "joins and leaves": {"leaves": 2},
    "crashes": {"crashes": 3, "leaves": 0},
    "all of it": {"crashes": 1, "wrong": 1, "leaves": 1, "repeats": 0.05},
}


class Holding(Drawn):
    """Members also hold, drop, multicast and restart. The payloads of one that will crash are slow."""

    def __init__(self, seed, **kind):
        super().__init__(seed, **kind)
        self.run = World(STACK, self.run.members, self.run.absent)
        self.todo += ["broadcast"] * 12 + ["hold"] * 8 + ["drop"] * 4 + ["restart"] * 3 + ["evict"] * 3
        self.draw.shuffle(self.todo)
        self.todo += ["hold"] * 3
        self.look = self.check_end

    @staticmethod
    def check_end(run):
        assert len(run.schedule) < MOST_STEPS, "they never come to rest"

    def act(self):
        draw, run, kind = self.draw, self.run, self.todo[-1]
        if kind in ("join", "leave", "crash", "suspect"):
            if kind == "crash":
                self.last_words()
            else:
                super().act()
            return
        self.todo.pop()
        name, topic = draw.choice(self.alive()), draw.choice(TOPICS)
        with contextlib.suppress(ImpossibleStepError):
            if kind == "broadcast":
                self.publish(name, draw.choice((*TOPICS, *TOPICS, "", "@p0,p1", "@p1,p2")))
            elif kind == "evict" and run.crashed:
                run.do(Suspect(name, draw.choice(sorted(run.crashed))))
            elif kind != "evict":
                run.do({"hold": Subscribe(name, topic), "drop": Unsubscribe(name, topic)}.get(kind, Restart(name)))

    def publish(self, name, topic):
        self.run.do(Broadcast(name, f"{name}/{self.run.processes[name].sent + 1}".encode(), topic))

    def last_words(self):
        """A member multicasts and crashes; each other one gets any part of what was on its way, in order if it must."""
        draw, run = self.draw, self.run
        self.todo.pop()
        if len(self.alive()) < 3:
            return
        name, topic = draw.choice(self.alive()), draw.choice((*TOPICS, "@p0,p1"))
        for _ in range(3):
            with contextlib.suppress(ImpossibleStepError):
                self.publish(name, topic)
        run.crash(name)
        for (sender, _), items in run.in_flight.items():
            if sender == name and self.fifo:
                del items[draw.randrange(len(items) + 1) :]
            elif sender == name:
                items[:] = [item for item in items if draw.random() < 0.7]


def run_and_judge(seed, kind):
    """Returns what the run has covered."""
    drawn = Holding(seed, **KINDS[kind])
    run, seen = drawn.all(), Counter()
    judged(run)
    members = [run.processes[name] for name in drawn.alive() if state(run, name) == "member"]
    for member in members:
        others = [each for each in members if each.name in member.membership.present()]
        for topic in (*TOPICS, "@p0,p1", "@p1,p2"):
            assert member.multicast.holders.role(topic) != COMING, "a hold never completes"
            for other in others:
                assert member.multicast.holders.roles == other.multicast.holders.roles
                if topic in member.applied and topic in other.applied:
                    assert member.applied[topic] == other.applied[topic], "holders differ"
        alive = {member.name, *(each.name for each in others)}
        assert not [name for name in member.verdicts if name.partition("/")[0] in alive], "a member's message is void"
        seen.update(void=len(member.verdicts), copies=member.attempt, applied=sum(map(len, member.applied.values())))
    return seen


@pytest.mark.parametrize("kind", KINDS)
def test_holders_agree_and_nobody_else_gets_a_payload(kind):
    seen = sum((run_and_judge(seed, kind) for seed in SEEDS), Counter())
    assert seen["copies"]
    assert seen["void"] or kind != "crashes"


def test_the_same_with_dots_and_payloads_in_pages(limits):
    limits(backlog, PAGE_WEIGHT=2_000, MARKS=1, MARKS_WHILE_ABSENT=1)
    limits(payloads, PAYLOAD_PAGES=0.2)
    for seed in SEEDS:
        run_and_judge(seed, "all of it")
