"""Inner nodes and roots of `locamu` that are replaced."""

import random
from dataclasses import replace

import pytest

from causalcast.protocols.locamu import messages
from causalcast.protocols.locamu.process import LOCAMU
from causalcast.protocols.locamu.shape import parent
from causalcast.simulation.explorer import Case, explore
from causalcast.simulation.explorer.local import Promptness
from causalcast.simulation.world import world as w
from causalcast.simulation.world.properties import judge_world, own_tables
from tests.effort import examples
from tests.protocols.locamu.schedules import Play, Replacing, is_near, line, name_of

SEEDS = range(examples(gate=3, full=50))


class ReleasesAtOnce(Replacing):
    def _release(self):
        self.above.serve, serve = lambda _: None, self.above.serve
        super()._release()
        self.above.serve = serve


class ReleasesWithoutRows(Replacing):
    def _learn(self, news):
        super()._learn(messages.Children(news.positions, news.awaited, news.released))


class AwaitsNobody(Replacing):
    def _learn(self, news):
        super()._learn(messages.Children(news.positions + news.awaited))


def replaced(membership, seed):
    """A random tree in which one node is replaced under traffic, while leaves join and nodes restart."""
    play = Play(replace(LOCAMU, membership=membership), seed, joiners=2, least=4, spare="+")
    world = play.world
    [heir] = [name for name in world.absent if name.endswith("+")]
    former = name_of(heir)
    contact = parent(former) or next(name for name in world.members if parent(name) == former)
    weights = {"step": 85, "say": 8, "suspect": 4, "trust": 3, "restart": 1}
    play.run(play.random.randrange(200), **weights)
    play.do(w.CrashStep(former))
    play.run(play.random.randrange(50), **weights)
    play.do(w.JoinStep(heir, contact))
    play.run(400, **weights)
    for name in sorted(world.absent):
        play.do(w.JoinStep(name, heir if parent(name) == former else parent(name)))
        play.run(60, **weights)
    return play


def broken(play):
    world = play.heal()
    alive = {
        entry.message for name in world.roster if name not in world.crashed for entry in world.logs[name] if entry.tag
    }
    found = judge_world(world, {"P1", "P2", "P3", "P7", "P8"}, own_tables)
    return [each for each in found if each.property != "P2" or each.message in alive]


def test_a_new_node_takes_any_position_and_nothing_is_lost_repeated_or_out_of_order():
    for seed in SEEDS:
        play = replaced(Replacing, seed)
        assert broken(play) == [], seed
        views = {name: play.view(name) for name in play.world.roster if name not in play.world.crashed}
        for name, view in views.items():
            assert (view.phase, view.path, view.unreleased) == ("member", name_of(name), []), seed
            assert {*view.near} == {each for each in views if is_near(view.path, name_of(each), play.f)}, seed


@pytest.mark.parametrize("speaker", "ad")
def test_every_schedule_of_a_replacement_beside_a_message_keeps_order(speaker):
    scripts = {"b+": (w.JoinStep("b+", "a"),), speaker: (w.Broadcast(speaker),)}
    case = Case(line(Replacing), ("a", "b+", "c", "d"), 0, fifo=True, prompt=Promptness.ALL, scripts=scripts, timers=0)
    outcome = explore(replace(case, properties=frozenset({"P1", "P3"})))
    assert outcome.found is None
    assert outcome.exhausted


def stalled(membership, seed):
    """What breaks if b is replaced while some links stall, so that nodes drop and forget at different times."""
    draw, world = random.Random(seed), w.World(line(membership), "acde", ["b+"])
    links = [("a", "c"), ("c", "a"), ("d", "e"), ("e", "d"), ("c", "b+"), ("b+", "c"), ("c", "d")]
    left = {link: draw.randrange(4) for link in draw.sample(links, 3)}
    speaker = draw.choice("ad")
    doubts = [w.Suspect(*pair) for pair in (("c", "b+"), ("c", "d"), ("d", "c"), ("b+", "c")) if draw.random() < 0.5]
    for steps in ([w.Broadcast(speaker)], [w.JoinStep("b+", "a")], [w.Broadcast(speaker)]):
        for step in steps:
            world.do(step)
        for _ in range(4):
            while ready := [
                each for each in world.enabled(fifo=True) if type(each) is not w.Fire and left.get(each[:2], 1)
            ]:
                world.do(step := draw.choice(ready))
                if step[:2] in left:
                    left[step[:2]] -= 1
                for doubt in doubts:
                    if doubt.process not in world.absent:
                        world.processes[doubt.process].suspect(doubt.peer)
            for step in world.enabled(fifo=True):
                if type(step) is w.Fire:
                    world.do(step)
    for doubt in doubts:
        world.do(w.Trust(*doubt))
    world.settle()
    return {each.property for each in judge_world(world, {"P1", "P2", "P3", "P7", "P8"}, own_tables)}


def test_stalled_links_break_nothing():
    for seed in range(8 * len(SEEDS)):
        assert not stalled(Replacing, seed), seed


@pytest.mark.parametrize(
    ("without", "seed", "breaks"),
    [(ReleasesAtOnce, 25, "P3"), (ReleasesWithoutRows, 45, "P1"), (AwaitsNobody, 17, "P1")],
)
def test_each_rule_is_needed(without, seed, breaks):
    assert breaks in stalled(without, seed)


def test_a_joiner_drops_nothing_before_it_knows_its_near_nodes():
    world = w.World(LOCAMU, ["r", "r.a"], ["r.a.b"])
    world.broadcast("r.a")
    for step in (
        w.JoinStep("r.a.b", "r.a"),
        w.Receive("r.a.b", "r.a"),
        w.Receive("r.a", "r.a.b"),
        w.Fire("r.a.b", "report"),
    ):
        world.do(step)
    assert world.processes["r.a.b"].tables()["kept"] == 1
