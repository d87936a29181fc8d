"""A routed tree keeps its order when nodes go, and others take their positions, while a near node is cut off."""

from dataclasses import fields, replace

import pytest

from causalcast.protocols.earlier.locamu import EarlierRouting
from causalcast.protocols.locamu.process import RoutedProcess, TreeStack
from causalcast.simulation.explorer import Case, explore
from causalcast.simulation.explorer.local import Promptness
from causalcast.simulation.world.steps import Trust
from tests.effort import examples
from tests.protocols.locamu.routed_runs import ROUTED, Run, is_below, path

TREES = (
    ("r", "r.a", "r.b"),
    ("r", "r.a", "r.a.1"),
    ("r", "r.a", "r.b", "r.a.1"),
    ("r", "r.a", "r.a.1", "r.a.2"),
    ("r", "r.a", "r.b", "r.a.1", "r.a.1.x"),
)
ENDS = ("evicted", "leaves", "closes", "with its branch", "behind a new parent", "above its children")
"""The ways in which the identity of a node ends."""


class AsReleased(EarlierRouting):
    """The rules of release 0.5.0."""


class Outage(Run):
    def __init__(self, entry, seed):
        super().__init__(entry, seed, TREES[seed % len(TREES)], f=1 + (seed % 7 == 0))

    def pause(self):
        self.random.choice((self.flow, self.flow, self.lull, self.calm, self.arrive))()

    def cut_off(self, name):
        for pair in [pair for pair in self.pairs if name in pair]:
            self.stalled.add(pair)
            self.nodes[pair[0]].suspect(pair[1])

    def converse(self):
        for name in self.random.choices(self.names, k=8):
            if self.is_member(name):
                self.publish(name, "t")
                self.flow()

    def end(self, name, how):
        above = self.parent(name)
        if how == "leaves":
            self.nodes[name].membership.leave_now()
            self.pause()
            self.history.append(("evicted", name, "", None))  # it has not waited to be heard
        else:
            self.remove(name, "evicted")
        self.links = {key: frames for key, frames in self.links.items() if key[0] != name}
        if name in self.view(above).near:
            getattr(self.nodes[above].membership, "departed" if how == "closes" else "evict")(name)

    def heal(self):
        for pair in self.random.sample(sorted(self.stalled), len(self.stalled)):
            self.pause()
            self.stalled.remove(pair)
            if pair[0] in self.names:
                self.nodes[pair[0]].trust(pair[1])

    def run(self, how):
        source = self.random
        for name in self.names:
            if source.random() < 0.75:
                self.toggle(name, "t")
        self.rest()
        name = self.names[-1]
        if how == "above its children" and self.parent(name) != "r":
            name = self.parent(name)
        if how == "behind a new parent" and self.parent(name) != "r":
            heir = f"{self.parent(name)}+"
            self.stalled |= {(name, heir), (heir, name)}
            self.replace(self.parent(name))
            self.calm()
        self.cut_off(source.choice((self.parent(name), source.choice(self.names))))
        self.converse()
        self.pause()
        above = self.parent(name)
        self.end(name, how)
        if how == "with its branch" and above != "r" and not any(is_below(each, above) for each in self.names):
            self.pause()
            name = above
            above = self.parent(name)
            self.end(name, how)
        for _ in range(source.choice((1,) if how == "above its children" else (0, 1, 1, 1, 2))):
            if name in self.names:
                self.end(name, "evicted")
            self.pause()
            name += "+"
            self.join(above, name)
            self.flow()
        self.heal()
        faults = self.faults()
        self.converse()
        faults |= self.faults()
        for each in sorted(self.wanted):
            self.toggle(*each)
        faults |= self.rest()
        return faults | ({"tables"} if self.has_entries("near") else set())


@pytest.mark.parametrize("how", ENDS)
def test_order_holds_however_an_identity_ends(how):
    for seed in range(examples(gate=25, full=3000)):
        assert Outage(ROUTED, seed).run(how) == set(), seed
    released = replace(ROUTED, dissemination=AsReleased)
    assert any("order" in Outage(released, seed).run(how) for seed in range(300))


def test_a_new_leaf_does_not_take_its_parents_word_for_a_sibling_that_the_parent_has_not_heard():
    run = Outage(ROUTED, 5)
    for name in run.names:
        run.toggle(name, "t")
    run.rest()
    run.cut_off("r")
    for name in ("r.a", "r.b"):
        run.publish(name, "t")
        run.flow()
    run.end("r.b", "evicted")
    run.join("r", "r.b+")
    run.calm()
    run.stalled.remove(("r", "r.a"))
    run.calm()
    assert run.faults() == set()


class Resumed(RoutedProcess):
    """A node of the explorer that goes on from a `Run`, with the frames that it had in flight there."""

    def start(self):
        for receiver, frames in self.in_flight:
            for frame in frames:
                self.port.send((receiver,), frame)

    def receive(self, sender, message):
        super().receive(sender, message)
        seen = self.dissemination.log.seen
        if self.port.name == "r.a" and ("r.a.1", "t") in seen:
            assert ("r", "t") in seen, "the answer came before its question"


def explore_healing(entry):
    """The root and a leaf speak around the hub, and the leaf is replaced. Follow every schedule of the hub's return."""
    run = Outage(entry, 1)
    for name in run.names:
        run.toggle(name, "t")
    run.rest()
    run.cut_off("r.a")
    for name in ("r", "r.a.1"):
        run.publish(name, "t")
        run.flow()
    run.end("r.a.1", "evicted")
    run.nodes["r"].receive("r.a", run.links["r.a", "r"].popleft())  # the explorer knows no node that has gone
    run.join("r.a", "r.a.1+")
    run.flow()

    class Healing(TreeStack):
        def of_topic(self, port, roster):
            new = super().of_topic(port, roster)
            node = Resumed(new.membership, new.dissemination, new.ordering)
            node.membership.name_of = path
            node.restore(run.nodes[port.name].snapshot())
            node.port = port
            node.in_flight = [(each, tuple(run.links.get((port.name, each), ()))) for each in run.names]
            return node

    healing = Healing(**{each.name: getattr(entry, each.name) for each in fields(entry) if each.init})
    scripts = {"r": (Trust("r", "r.a"),), "r.a": (Trust("r.a", "r"),)}
    case = Case(healing, tuple(run.names), 0, fifo=True, prompt=Promptness.ALL, scripts=scripts, timers=0)
    return explore(replace(case, properties=frozenset()), limit=30_000)


def test_every_schedule_of_a_hubs_return_after_its_child_was_replaced():
    outcome = explore_healing(ROUTED)
    assert outcome.found is None
    assert outcome.exhausted
    found = explore_healing(replace(ROUTED, dissemination=AsReleased)).found
    assert "the answer came before its question" in found.violation.detail
