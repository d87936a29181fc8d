"""The stacks on trees under random schedules."""

import pytest

from causalcast.protocols.locamu.process import LOCAMU
from causalcast.protocols.tree.baselines import CAUSAL_BARRIERS, DELTA_NEIGHBOURHOOD, GROUP_VECTORS
from causalcast.protocols.tree.renaming import RENAMING
from causalcast.simulation.world import world as w
from causalcast.simulation.world.properties import judge_world, own_tables
from tests.effort import examples
from tests.protocols.locamu.schedules import ACROSS, Play, is_near

SEEDS = range(examples(gate=20, full=400))
ALL = {"P1", "P2", "P3", "P7", "P8"}


def test_false_suspicions_and_restarts_lose_nothing_and_leave_nothing():
    for seed in SEEDS:
        world = Play(LOCAMU, seed).run(300, step=85, say=5, suspect=6, trust=3, restart=1).heal()
        assert judge_world(world, ALL, own_tables) == [], seed


def test_survivors_of_several_crashes_agree_and_forget_once_the_dead_are_evicted():
    for seed in SEEDS:
        play = Play(LOCAMU, seed).run(300, step=85, say=6, suspect=5, trust=3, crash=1)
        world = play.heal()
        assert judge_world(world, {"P1", "P3"}) == [], seed
        survivors = [name for name in world.roster if name not in world.crashed]
        alive = {entry.message for name in survivors for entry in world.logs[name] if entry.tag is not None}
        assert [each for each in judge_world(world, {"P2"}) if each.message in alive] == [], seed
        for name in survivors:
            for dead in sorted(world.crashed.intersection(play.view(name).near)):
                world.processes[name].membership.evict(dead)
        assert judge_world(play.heal(), {"P1", "P3", "P7"}, own_tables) == [], seed


def test_leaves_join_and_leave_under_traffic_and_all_know_just_their_neighbourhood():
    for seed in SEEDS:
        play = Play(LOCAMU, seed, joiners=4)
        world = play.run(500, step=85, say=6, join=6, leave=0.7, suspect=3, trust=2, restart=1).heal()
        assert judge_world(world, ALL, own_tables) == [], seed
        present = [name for name in world.roster if play.view(name).phase != "gone"]
        for name in present:
            assert {*play.view(name).near} == {each for each in present if is_near(name, each, play.f)}, seed


def test_order_between_topics_holds_while_one_node_at_a_time_is_in_trouble():
    for seed in SEEDS:
        play = Play(LOCAMU, seed)
        for _ in range(2):
            ill = play.anyone()
            cut = [
                pair
                for peer in play.view(ill).near
                if play.random.random() < 0.6
                for pair in ((ill, peer), (peer, ill))
            ]
            for change in (w.Suspect, w.Trust):
                for pair in cut:
                    play.do(change(*pair))
                play.run(40, arrive=85, say=15)
                while play.arrive() or play.step():
                    pass
        assert judge_world(play.world, {*ALL, ACROSS}, own_tables) == [], seed


@pytest.mark.sampled(2)
@pytest.mark.parametrize("entry", [DELTA_NEIGHBOURHOOD, GROUP_VECTORS, CAUSAL_BARRIERS], ids=lambda entry: entry.name)
def test_the_baselines_keep_their_order_over_links_that_reorder(entry):
    promised = {"P2", *entry.promises, *([ACROSS] if "P3" in entry.promises else [])}
    for seed in SEEDS:
        assert judge_world(Play(entry, seed, fifo=False).run(150, step=85, say=15).heal(), promised) == [], seed


def test_the_printed_naming_survives_false_suspicions():
    for seed in SEEDS:
        world = Play(RENAMING, seed).run(200, step=80, say=8, suspect=8, trust=4).heal()
        assert judge_world(world, {"P1", "P2", "P3"}) == [], seed
