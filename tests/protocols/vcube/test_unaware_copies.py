"""Members that may not know of a subscriber are each sent a publication, and no link carries it twice."""

import copy
from collections import Counter

import pytest

from causalcast.protocols import stack
from causalcast.protocols.vcube.messages import Publication
from causalcast.protocols.vcube.topic import PubSubTopic
from causalcast.simulation.world.world import CrashStep, Subscribe, Suspect, Trust, World


class Scene:
    """p01 has subscribed while it suspected the upper half of the cube, whose answers have not reached it yet."""

    def __init__(self, members, subscribers):
        self.world = World(stack("vcube-ps"), [f"p{slot:02}" for slot in range(members)])
        self.upper = [f"p{slot:02}" for slot in range(members // 2, members)]
        self.subscribers = [*subscribers, "p01"]
        self.held = {(name, "p01") for name in self.upper}
        self.copies = Counter()
        for name in subscribers:
            self.world.do(Subscribe(name, "t"))
            self.world.settle()
        for name in self.upper:
            self.world.do(Suspect("p01", name))
        self.world.do(Subscribe("p01", "t"))
        self.settle()

    def steps(self):
        return [step for step in self.world.enabled(fifo=True) if step[:2] not in self.held]

    def brings_a_copy(self, step):
        return step[:2] in self.world.in_flight and isinstance(self.world.in_flight[step[:2]][0], Publication)

    def do(self, step):
        self.copies[step[:2]] += self.brings_a_copy(step)
        self.world.do(step)

    def settle(self, *, but_copies=False):
        while steps := [step for step in self.steps() if not (but_copies and self.brings_a_copy(step))]:
            self.do(steps[0])

    def heal(self):
        for name, _ in sorted(self.held):
            if name not in self.world.crashed:
                self.world.do(Trust("p01", name))
        self.held = set()

    def crash(self, name):
        self.world.do(CrashStep(name))
        self.subscribers.remove(name)
        for (sender, _), messages in self.world.in_flight.items():
            if sender == name:
                messages.clear()
        for other in self.subscribers:
            self.world.do(Suspect(other, name))

    def deliveries(self):
        receivers = (name for name in self.subscribers if name != "p00")
        return {name: sum(entry.kind == "deliver" for entry in self.world.logs[name]) for name in receivers}


EVENTS = {
    "nothing": lambda _: None,
    "the answers arrive": Scene.heal,
    "a forwarder crashes": lambda scene: scene.crash("p06"),
    "the publisher crashes": lambda scene: scene.crash("p00"),
}


def ends(event):
    """Yield the end of each order in which the copies can arrive, with `event` after any of them."""
    first = Scene(8, ["p00", "p04", "p06", "p07"])
    first.world.broadcast("p00", b"x", "t")
    unfinished = [first]
    seen = set()
    while unfinished:
        scene = unfinished.pop()
        scene.settle(but_copies=True)
        # Each copy leaves the same state at its receiver, in whatever order the copies have come.
        if (arrived := frozenset((+scene.copies).items())) in seen:
            continue
        seen.add(arrived)
        for step in scene.steps():
            unfinished.append(following := copy.deepcopy(scene))
            following.do(step)
        if arrived:
            event(scene)
            scene.settle()
            scene.heal()
            scene.settle()
            yield scene


@pytest.mark.sampled(2)
@pytest.mark.parametrize("event", EVENTS)
def test_every_subscriber_delivers_once_in_any_order_of_the_copies(event):
    deliveries = [scene.deliveries() for scene in ends(EVENTS[event])]
    assert len(deliveries) > 100
    assert all(set(each.values()) == {1} for each in deliveries)


def test_the_check_finds_a_member_that_is_sent_no_copy(monkeypatch):
    monkeypatch.setattr(PubSubTopic, "note_copies", lambda _, __, members: members & 1 << 7)
    assert any(not scene.deliveries()["p07"] for scene in ends(EVENTS["nothing"]))


@pytest.mark.parametrize("members", [8, 16, 32])
def test_no_link_carries_one_of_several_publications_twice(members):
    scene = Scene(members, ["p00", *(f"p{slot:02}" for slot in range(members // 2, members))])
    for _ in range(3):
        scene.world.broadcast("p00", b"x", "t")
    scene.settle()
    assert set(scene.deliveries().values()) == {3}
    assert max(scene.copies.values()) == 3
    assert scene.copies[scene.upper[0], scene.upper[-1]] == 3


def test_the_replay_of_a_journal_of_0_11_0_repeats_the_copies_that_it_has_sent():
    scene = Scene(8, ["p00", "p04", "p05", "p06", "p07"])
    for process in scene.world.processes.values():
        process.follow_rules_of((0, 11, 0))
    scene.world.broadcast("p00", b"x", "t")
    scene.settle()
    assert scene.copies["p06", "p07"] == 3


def test_the_record_of_copies_ends_with_its_period():
    scene = Scene(8, ["p00", "p04", "p06", "p07"])
    pubsub = scene.world.processes["p00"].dissemination
    scene.world.broadcast("p00", b"x", "t")
    assert pubsub.table.topics["t"].copied
    pubsub.retention.age(10**6)
    assert not pubsub.table.topics["t"].copied


def test_a_snapshot_keeps_the_record_of_copies():
    """A replay that lacked the record would send more frames than the journal's writer did."""
    scene = Scene(8, ["p00", "p04", "p06", "p07"])
    scene.world.broadcast("p00", b"x", "t")
    written = scene.world.processes["p00"]
    restored = World(stack("vcube-ps"), list(scene.world.processes)).processes["p00"]
    restored.restore(written.snapshot())
    assert restored.dissemination.table.topics["t"].copied == written.dissemination.table.topics["t"].copied != {}
