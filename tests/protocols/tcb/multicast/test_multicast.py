"""Partial replication in `tcb-dynamic`: random schedules of the real protocol, with members that come, go and crash."""

import contextlib
from collections import Counter

import msgspec
import pytest

from causalcast.protocols.tcb.multicast import payloads
from causalcast.protocols.tcb.multicast.holders import COMING
from causalcast.protocols.tcb.multicast.wants import Wants
from causalcast.protocols.tcb.snapshots.snapshot import TCBOrderingState
from causalcast.protocols.tcb.state import backlog
from causalcast.protocols.tcb.wire.messages import Have, Payload, Transfer
from causalcast.simulation.world.steps import (
    Broadcast,
    JoinStep,
    Lose,
    Receive,
    Restart,
    Subscribe,
    Suspect,
    Take,
    Unsubscribe,
)
from causalcast.simulation.world.world import ImpossibleStepError, World
from tests.protocols import internals
from tests.protocols.tcb.holders import STACK, BrokenError, stack_with
from tests.protocols.tcb.worlds import SEEDS, Drawn, judged, state, world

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
        others = [each for each in members if each.name in member.membership.members.present()]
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
    # Here a joiner gets payloads of messages in pages, of whose stability it is never told.
    run_and_judge(312, "crashes")


def carry(run, unless):
    """All arrives and is taken, but for the messages that are held back."""
    while steps := [
        step
        for step in run.enabled(fifo=False)
        if type(step) is Take
        or (type(step) is Receive and not unless(*step[:2], run.in_flight[step[:2]][step.position]))
    ]:
        run.do(steps[0])


def is_denied_by_all_at_any_time(wants, wanted):
    asker, members = internals.asker_and_members(wants)
    return bool(members) and set(members) <= {asker, *wants.state.denials.get(wanted, ())}


@pytest.mark.parametrize("counts_older_denials", [False, True])
def test_a_denial_from_before_a_second_crash_does_not_make_a_payload_void(counts_older_denials, monkeypatch):
    if counts_older_denials:
        monkeypatch.setattr(Wants, "is_void", is_denied_by_all_at_any_time)
    run = World(stack_with(eu="p0 p1 p2 p3"), ["p0", "p1", "p2", "p3"])
    run.do(Broadcast("p0", b"p0/1", "eu"))
    run.crash("p0")
    for name in ("p1", "p2"):
        assert type(run.in_flight["p0", name].pop(0)) is Payload
    carry(run, unless=lambda sender, _, message: sender == "p3" and type(message) is Have)
    run.do(Suspect("p1", "p0"))
    carry(run, unless=lambda sender, _, message: sender == "p3" and type(message) is Have)

    def is_for_p1(_, receiver, message):
        return receiver == "p1" and type(message) is Have

    # Now p2 has denied it. It gets it from p3, which crashes, and what it says next is overtaken.
    carry(run, unless=is_for_p1)
    run.crash("p3")
    run.do(Lose("p3", "p1"))
    run.do(Suspect("p1", "p3"))
    with pytest.raises(BrokenError, match="void elsewhere") if counts_older_denials else contextlib.nullcontext():
        carry(run, unless=is_for_p1)
        judged(run)
        assert run.processes["p1"].applied == run.processes["p2"].applied == {"eu": ("p0/1",)}


def test_a_group_that_does_not_multicast_sends_and_stores_nothing_for_it():
    run = world("p0", "p1")
    run.do(JoinStep("p1", "p0"))
    run.do(Receive("p1", "p0"))
    assert list(map(type, run.in_flight["p0", "p1"])) == [Transfer]
    run.settle()
    stored = msgspec.msgpack.decode(run.processes["p1"].ordering.snapshot())
    assert TCBOrderingState.__struct_fields__[len(stored) :] == ("multicast",)
