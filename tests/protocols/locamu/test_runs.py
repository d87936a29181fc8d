"""A node that takes runs in one step acts as one that takes each message singly, and may collect at any moment."""

from collections import Counter
from dataclasses import replace

import pytest

from causalcast.model import Roster
from causalcast.protocols import stack
from causalcast.protocols.locamu import locamu
from causalcast.protocols.locamu.locamu import LoCaMu
from causalcast.protocols.locamu.messages import Copy, Heard, PathCopy, Shed
from causalcast.protocols.locamu.process import takes_runs
from causalcast.protocols.locamu.runs import split_runs
from tests.effort import examples
from tests.protocols.locamu.routed_runs import ROUTED, Port, Run

FLOODED = stack("locamu")


class RunPort(Port):
    def send_run(self, destinations, copies):
        for copy in copies:
            self.send(destinations, copy)

    def deliver_run(self, messages):
        for message in messages:
            self.deliver(message)


class Bursts(Run):
    """Nodes publish bursts, links hand over many frames at once, and nodes collect between their timers.

    `steps` has all that can be seen of each such step.
    """

    def __init__(self, entry, seed, *, in_runs):
        self.in_runs = in_runs
        self.steps = []
        self.offers = Counter()
        super().__init__(entry, seed)

    def _adopt(self, name, node):
        node.membership.view.suffix = len(name)
        return super()._adopt(name, node)

    def publish(self, name, topic):
        super().publish(name, topic)
        node = self.nodes[name]
        payloads = []
        for _ in range(self.random.choice((0, 1, 5, 12))):
            number = len(self.history)
            self.history.append(("publish", name, topic, number))
            self.published[name, topic].append(number)
            payloads.append(b"%d" % number)
        if self.in_runs and payloads:
            tags = node.ordering.next_tags(topic, len(payloads))
            node.broadcast_run(payloads, topic, RunPort(self, name))
        else:
            tags = [node.broadcast(payload, topic) for payload in payloads]
        self._note(name, [tag.to_bytes() for tag in tags])

    def arrive(self):
        ready = [key for key in sorted(self.links) if key not in self.stalled and self.down.isdisjoint(key)]
        if not ready:
            return False
        sender, receiver = key = self.random.choice(ready)
        frames = self.links[key]
        messages = [frames.popleft() for _ in range(min(len(frames), self.random.choice((1, 5, 8, 50))))]
        if not frames:
            del self.links[key]
        if receiver in self.gone:
            return True
        node = self.nodes[receiver]
        for singles, run in split_runs(messages) if self.in_runs else [(messages, ())]:
            for message in singles:
                node.receive(sender, message)
            if run:
                is_taken = node.continue_run(sender, run, RunPort(self, receiver))
                self.offers[is_taken] += 1
                for message in () if is_taken else run:
                    node.receive(sender, message)
        if self.random.random() < 0.05 and receiver not in self.gone:
            node.timer("collect")
        self._note(receiver)
        return True

    def _note(self, name, *more):
        frames = {key: [*frames] for key, frames in self.links.items() if key[0] == name}
        self.steps.append((name, self.nodes[name].snapshot(), frames, len(self.history), name in self.timers, *more))


@pytest.mark.parametrize("moving", ["", "leaves", "inner"])
@pytest.mark.parametrize("entry", [FLOODED, ROUTED], ids=["flooded", "routed"])
def test_runs_give_the_same_deliveries_frames_and_state_as_single_messages(entry, moving, monkeypatch):
    monkeypatch.setattr(locamu, "SLOW_LINE_BYTES", 2_000)
    offers = Counter()
    for seed in range(examples(gate=4, full=200)):
        quick, slow = (Bursts(entry, seed, in_runs=in_runs) for in_runs in (True, False))
        for run in (quick, slow):
            run.play(500, moving=moving)
            for name in sorted(run.down):
                run.restart(name)
            assert run.faults() == set(), seed
        for one, other in zip(quick.steps, slow.steps, strict=True):
            assert one == other, seed
        assert quick.history == slow.history, seed
        offers += quick.offers
    assert offers[True] > 0 < offers[False]


def copies(*counters, origin="a", topic="t", suffix=None):
    return [Copy(origin, topic, counter, b"0", suffix=suffix) for counter in counters]


@pytest.mark.parametrize(
    "odd",
    [
        *copies(2, 4),
        *copies(3, origin="b"),
        *copies(3, topic="u"),
        *copies(3, suffix=1),
        PathCopy("a", "t", 3, b"", "r.a"),
        Shed("a", "t", 3, b"", 3, "a"),
        Heard(()),
    ],
)
def test_a_run_has_only_messages_that_are_alike_and_count_up(odd):
    messages = [*copies(1, 2), odd, *copies(4, 5), *copies(1, 2, 3, 4, origin="c")]
    assert [(*singles, [*run]) for singles, run in split_runs(messages)] == [(*messages[:6], messages[6:]), ([],)]


def test_a_run_is_declined_if_a_near_node_has_a_part_of_it():
    run = Run(FLOODED, names=["r", "r.a", "r.a.1"])
    node = run.nodes["r.a"]
    first, *rest = copies(1, 2, 3, 4, origin="r")
    node.receive("r.a.1", Heard((("r", "t", 2, True),)))
    node.receive("r", first)
    before = node.snapshot()
    assert not node.continue_run("r", rest, RunPort(run, "r.a"))
    assert node.snapshot() == before


def test_a_run_is_declined_behind_a_fence():
    run = Run(ROUTED, names=["r", "r.a", "r.a.1"])
    node = run.nodes["r.a"]
    run.toggle("r.a", "t")
    run.stalled = {("r.a.1", "r.a")}
    run.flow()
    first, *rest = copies(1, 2, 3, 4, origin="r")
    for sender in ("r", "r.a.1"):
        node.receive(sender, first)
    assert not node.continue_run("r.a.1", rest, RunPort(run, "r.a"))
    assert node.continue_run("r", rest, RunPort(run, "r.a"))


def test_a_subclass_of_a_layer_gets_each_message_by_itself():
    class Own(LoCaMu):
        pass

    def node_of(entry):
        return entry.process(Port(None, "r"), Roster(("r",)))

    assert takes_runs(node_of(FLOODED))
    assert takes_runs(node_of(ROUTED))
    assert not takes_runs(node_of(replace(FLOODED, dissemination=Own)))


def test_a_collection_makes_no_node_late():
    run = Run(FLOODED, names=["r", "r.a", "r.a.1"])
    run.publish("r", "")
    for _ in range(3):
        for _ in range(5):
            run.nodes["r"].timer("collect")
        assert not any(type(frame) is Copy for frame in run.links["r", "r.a.1"])
        run.nodes["r"].timer("report")
    assert any(type(frame) is Copy for frame in run.links["r", "r.a.1"])
