"""Lean trees: their links, gaps in place of evictions, nodes that cannot reach each other, and the upgrade."""

from dataclasses import replace

import pytest

from causalcast.protocols import stack
from causalcast.protocols.locamu import locamu
from causalcast.protocols.locamu.locamu import LoCaMu
from causalcast.protocols.locamu.messages import Copy, Join, Shed
from causalcast.protocols.locamu.neighbourhood import Neighbourhood
from causalcast.protocols.locamu.process import LOCAMU
from causalcast.protocols.locamu.routing import RoutedLoCaMu
from causalcast.simulation.explorer import Case, explore
from causalcast.simulation.explorer.local import Promptness
from causalcast.simulation.world import world as w
from causalcast.simulation.world.steps import Broadcast, Suspect, Trust
from tests.effort import examples
from tests.protocols.locamu.routed_runs import ROUTED, Run, faults_of, path

STACKS = {"flooded": LOCAMU, "routed": ROUTED}
both = pytest.mark.parametrize("entry", STACKS.values(), ids=STACKS)
MOVES = ("", "leaves", "inner", "root")


@pytest.fixture
def tiny(limits, monkeypatch):
    """Three messages are a full backlog, and two a long one."""
    limits(locamu, KEPT_BYTES=1000, SLOW_LINE_BYTES=300)
    monkeypatch.setattr(Run, "sheds", True)


@pytest.mark.parametrize("f", [0, 1, 2])
def test_a_sensor_among_forty_has_links_only_to_its_ancestors(f):
    above = ["r", "r.s", "r.s.g"]
    sensors = [f"r.s.g.{number}" for number in range(40)]
    world = w.World(stack(LOCAMU, f=f), above + sensors[:-1], sensors[-1:])
    world.do(w.JoinStep(sensors[-1], "r.s.g"))
    world.settle()
    for name in sensors:
        assert sorted(world.processes[name].membership.view.near) == above[-f - 1 :]


class Old(Neighbourhood):
    first_stage = ""

    def evict(self, peer):
        """Only the operator evicts. The rule of 0.4.0 would take every suspect at a tiny limit."""
        if peer in self._port.run.gone:
            super().evict(peer)


class Upgrading(Run):
    """A tree of release 0.4.0, whose nodes are upgraded at random moments. Joiners are upgraded from the start."""

    def __init__(self, entry, seed=0, names=None):
        super().__init__(replace(entry, membership=Old), seed, names)
        self.old = [*self.names]
        self.pace = self.random.choice((1, 0.2, 0.05))

    def upgrade(self, name):
        self.old.remove(name)
        if name not in self.gone:
            self.nodes[name].membership.upgrade()
            self.nodes[name].membership.changed()

    def join(self, contact, name=""):
        super().join(contact, name)
        joiner = self.names[-1]
        self.nodes[joiner].membership.upgrade()
        self.links[joiner, contact][0] = Join("waiting")

    def arrive(self):
        if self.old and self.random.random() < self.pace:
            self.upgrade(self.random.choice(self.old))
        return super().arrive()

    def rest(self):
        while self.old:
            self.upgrade(self.old[0])
        # A sideways link stays while a node that is down delays the change.
        for name in sorted(set(self.names) - self.down):
            for peer in sorted(self.down):
                self.nodes[name].suspect(peer)
        faults = super().rest()
        near = {(name, peer) for name in self.names for peer in self.view(name).near}
        return faults if self.down or near == set(self.pairs) else {*faults, "not lean"}


class BehindNat(Run):
    """Two of the root's children cannot reach each other while they are `apart`."""

    def __init__(self, entry, seed=0):
        super().__init__(entry, seed, ["r"])
        self.apart = {("r.a", "r.b"), ("r.b", "r.a")}
        for name in ("r.a", "r.b", "r.c", "r.a.a", "r.b.b"):
            self.join(name.rpartition(".")[0], name)
            self.rest()

    def arrive(self):
        for one, other in self.apart:
            if one in self.names and one not in self.down:
                self.nodes[one].suspect(other)
        self.stalled |= self.apart
        return super().arrive()


def lean_trial(entry, seed):
    run = (Upgrading if seed % 3 == 0 else Run)(entry, seed)
    return faults_of(run, MOVES[seed % 4]), run


@both
def test_a_subscriber_gets_each_message_or_a_gap_ahead_of_its_effects_also_during_an_upgrade(tiny, entry):
    gaps = 0
    for seed in range(examples(gate=8, full=600)):
        faults, run = lean_trial(entry, seed)
        assert faults == set(), seed
        gaps += sum(kind == "gap" for kind, *_ in run.history)
    assert gaps


@both
def test_a_tree_without_detours_keeps_the_promise(tiny, entry):
    for seed in range(examples(gate=2, full=100)):
        assert faults_of(Run(entry, seed, f=0), MOVES[seed % 2]) == set(), seed


class Unmarked(LoCaMu):
    def _send(self, peers, copy):
        super()._send([] if type(copy) is Shed else peers, copy)


class MarkedLate(LoCaMu):
    def _due(self, peer):
        return sorted(super()._due(peer), key=lambda position: type(self.log.kept[position]) is Shed)


@pytest.mark.parametrize(("dissemination", "broken"), [(LoCaMu, None), (Unmarked, "P3"), (MarkedLate, "P3")])
def test_every_schedule_of_a_backlog_on_a_line_of_three(limits, dissemination, broken):
    limits(locamu, KEPT_BYTES=300)
    scripts = {"b": (Suspect("b", "c"), Broadcast("b"), Broadcast("b"), Broadcast("b"), Trust("b", "c"))}
    line = replace(stack(LOCAMU, children=1), dissemination=dissemination)
    case = Case(line, tuple("abc"), 0, fifo=True, prompt=Promptness.ALL, scripts=scripts, timers=1)
    outcome = explore(replace(case, properties=frozenset({"P1", "P3"})), limit=200_000)
    assert outcome.exhausted or broken
    assert (outcome.found and outcome.found.violation.property) == broken


@both
def test_a_flood_does_not_displace_a_quiet_topic(limits, entry):
    limits(locamu, KEPT_BYTES=5000)
    run = Run(entry, names=["r", "r.a", "r.a.b"])
    run.toggle("r.a.b", "alarm")
    run.toggle("r.a.b", "video")
    run.rest()
    run.down.add("r.a.b")
    run.rest()
    for topic in ["alarm"] * 2 + ["video"] * 100:
        run.publish("r", topic)
    run.rest()
    assert all(0 < run.nodes[name].tables()["kept"] < 20 for name in ("r", "r.a"))
    run.restart("r.a.b")
    assert run.faults() == set()
    assert {topic for kind, _, topic, _ in run.history if kind == "gap"} == {"video"}


def test_a_message_that_no_other_node_has_is_not_shed(tiny):
    run = Run(LOCAMU, names=["r", "r.a"])
    run.down.add("r")
    run.rest()
    for _ in range(10):
        run.publish("r.a", "")
    run.rest()
    run.restart("r")
    run.rest()
    assert [kind for kind, name, *_ in run.history if name == "r"] == ["complete", *["deliver"] * 10]


class NoVacancy(RoutedLoCaMu):
    _is_root_vacant = False


@pytest.mark.parametrize(("entry", "count"), [(ROUTED, 1), (replace(ROUTED, dissemination=NoVacancy), 0)])
def test_a_site_that_has_not_heard_of_the_new_root_keeps_its_publications(entry, count):
    run = Run(entry, names=["r", "r.a", "r.b"])
    run.remove("r", "evicted")
    run.nodes["r.a"].membership.evict("r")
    run.rest()
    run.stalled |= {("r.a", "r.b"), ("r+", "r.b")}
    run.join("r.a", "r+")
    run.flow()
    run.nodes["r+"].suspect("r.b")
    run.toggle("r+", "t")
    run.publish("r.b", "t")
    run.calm()
    run.rest()
    assert sum(kind == "deliver" and path(name) == "r" for kind, name, *_ in run.history) == count


def test_what_was_kept_for_a_new_root_is_not_delivered_again_in_a_second_subscription():
    run = Run(ROUTED, names=["r", "r.a", "r.b"])
    run.toggle("r.a", "t")
    run.rest()
    run.remove("r", "evicted")
    run.nodes["r.a"].membership.evict("r")
    run.publish("r.b", "t")
    run.rest()
    run.toggle("r.a", "t")
    run.rest()
    run.stalled |= {("r.a", "r.b"), ("r+", "r.b")}
    run.join("r.a", "r+")
    run.flow()
    run.nodes["r+"].suspect("r.b")
    run.toggle("r.a", "t")
    run.calm()
    assert run.faults() == set()


@both
def test_nodes_that_cannot_reach_each_other_keep_nothing_and_may_meet_at_any_time(entry):
    for seed in range(examples(gate=4, full=200)):
        run = BehindNat(entry, seed)
        run.topics = ["t", "u", ""]
        run.play(600)
        if seed % 2:
            for name in sorted(run.down):
                run.restart(name)
            assert run.faults() == set(), seed
            assert not run.has_entries("near", "routes"), seed
        run.apart.clear()
        assert faults_of(run) == set(), seed


class NeverStale(LoCaMu):
    def _kept_rows(self, vouchers):
        for link in self.log.links.values():
            link.is_stale = False
        return super()._kept_rows(vouchers)


@pytest.mark.parametrize(("dissemination", "faults"), [(LoCaMu, set()), (NeverStale, {"twice"})])
def test_an_old_first_report_does_not_make_a_node_forget_what_the_other_keeps(dissemination, faults):
    run = BehindNat(replace(LOCAMU, dissemination=dissemination))
    run.apart.clear()
    run.stalled = {("r.a", "r.b")}
    run.flow()
    run.publish("r", "")
    run.calm()
    run.nodes["r.b"].trust("r.a")
    run.stalled.clear()
    run.flow()
    run.nodes["r.b"].timer(run.timers.pop("r.b"))
    run.flow()
    assert run.faults() == faults


@both
def test_nodes_that_cannot_reach_each_other_keep_little_under_steady_traffic(entry):
    run = BehindNat(entry)
    run.toggle("r.b", "t")
    run.rest()
    for _ in range(40):
        run.publish("r.a", "t")
        run.flow()
        run.fire_timers()
    assert run.nodes["r.a"].tables()["kept"] < 10
    run.toggle("r.b", "t")
    run.rest()
    assert not run.has_entries("near")


def test_a_node_of_the_old_release_delays_the_change_and_cannot_join_afterwards():
    run = Upgrading(LOCAMU, names=["r", "r.g", "r.g.a", "r.g.b"])
    run.pace = 0
    for name in ("r.g.a", "r", "r.g"):
        run.upgrade(name)
        run.flow()
    assert [run.view(name).stage for name in run.names] == ["waiting", "waiting", "ready", ""]
    assert run.faults() == set()
    run.nodes["r.g"].receive("r.g.c", Join())
    assert "r.g.c" not in run.view("r.g").near


@both
def test_a_node_follows_a_new_parent_whose_introduction_was_lost_with_the_grandparent(tiny, entry):
    for seed in range(examples(gate=4, full=200)):
        run = Run(entry, seed, ["r", "r.g", "r.h", "r.g.s", "r.g.t", "r.g.s.c"])
        run.topics = ["t", "u", ""]
        run.play(300, faults=False)
        run.down.add("r.g.s")
        run.has_replaced = True
        for lost, contact in (("r.g", "r"), ("r", run.random.choice(["r.g+", "r.h"]))):
            run.remove(lost, "evicted")
            run.links = {key: frames for key, frames in run.links.items() if key[0] != lost}
            run.nodes[contact].membership.evict(lost)
            run.join(contact, f"{lost}+")
            for name in sorted(set(run.names) - run.down):
                run.calm(stalls=False)
                run.nodes[name].suspect("r.g.s")
            run.play(200, faults=False)
            run.calm(stalls=False)
        run.restart("r.g.s")
        run.play(200, faults=False)
        run.nodes["r.g.s"].membership.follow("r.g+", "", ["r"])
        assert faults_of(run) == set(), seed


class Impatient(LoCaMu):
    def returned(self, peer):
        pass


@pytest.mark.parametrize("dissemination", [LoCaMu, Impatient])
@pytest.mark.parametrize("publisher", ["r", "r.g.s"])
def test_a_backlog_crosses_a_slow_line_once(limits, dissemination, publisher):
    """The sensor's line carries a frame of each link between two timers, and its root is connected first."""
    limits(locamu, SLOW_LINE_BYTES=1000)
    run = Run(replace(LOCAMU, dissemination=dissemination), names=["r", "r.g", "r.g.s"])
    line = {("r", "r.g.s"), ("r.g.s", "r"), ("r.g", "r.g.s"), ("r.g.s", "r.g")}
    for one, other in line:
        run.nodes[one].suspect(other)
    for _ in range(30):
        run.publish(publisher, "")
    crossed = 0
    for second in range(100):
        for one, other in line:
            if second == (4 if "r" in {one, other} else 6):
                run.nodes[one].trust(other)
            if frames := run.links.get((one, other)):
                crossed += type(frames[0]) is Copy
                run.stalled = set(run.links) - {(one, other)}
                run.arrive()
        run.stalled = line
        run.flow()
        run.fire_timers()
    assert run.faults() == set()
    assert crossed == 30 if dissemination is LoCaMu else crossed >= 60
