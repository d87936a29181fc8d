"""A broadcast tree settles whoever sends, and payloads keep to it at any rate. Times are virtual."""

import random
from typing import Any, NamedTuple

import pytest

from causalcast.lab.metrics import probe
from causalcast.lab.model.spec import RunSpec
from causalcast.lab.sweeps.observe import prepare
from causalcast.model import Roster
from causalcast.protocols import stack
from causalcast.protocols.overlay.cptcast import BACKLOG
from causalcast.protocols.overlay.membership.hyparview import HyParView
from causalcast.protocols.overlay.pruning import PRUNING_TIMER, rank
from causalcast.simulation import NS_PER_MS, Broadcasts, Network, Uniform
from causalcast.simulation.model.faults import Turnover
from causalcast.simulation.simulator.topology import RandomGraph
from causalcast.simulation.world.process import WorldPort
from causalcast.simulation.world.steps import Fire, Receive
from causalcast.simulation.world.world import World
from tests.protocols import internals
from tests.protocols.overlay.drawn import Edges, drawn

TREES = ("plumtree", "cptcast")
NAMES = ("a", "b", "c", "d", "e")
RING: Edges = tuple(zip(NAMES, (*NAMES[1:], NAMES[0]), strict=True))


class Cost(NamedTuple):
    milliseconds: float
    copies: float


def cost(name: str, nodes: int, senders: int, messages: int, every_ms: int, **more: Any) -> Cost:
    workload = Broadcasts(messages, senders=senders, interval=Uniform(0, 2 * every_ms * NS_PER_MS))
    network = Network(Uniform(10 * NS_PER_MS, 30 * NS_PER_MS), tick_ns=NS_PER_MS)
    overlay = RandomGraph(5) if stack(name).session_links else None
    probes = [probe("latency", {}), probe("redundancy", {})]
    prepare(RunSpec(name, nodes, workload, network, overlay=overlay, **more), 1, probes).run()
    latency, redundancy = (dict(each.result()) for each in probes)
    assert redundancy["reliability"] == 100
    return Cost(latency["latency_ns"].statistic("mean") / NS_PER_MS, 1 + redundancy["rmr"])


def pieces(world: World) -> int:
    """Into how many parts the links fall over which at least one side takes payloads at once."""
    part = {name: {name} for name in NAMES}
    for name in NAMES:
        process: Any = world.processes[name]
        for peer in filter(process.dissemination.is_eager, NAMES):
            part.update(dict.fromkeys(whole := part[name] | part[peer], whole))
    return len(set(map(frozenset, part.values())))


def arrive_at_random(world: World, draw: random.Random) -> None:
    while steps := [step for step in world.enabled(fifo=True) if isinstance(step, Receive)]:
        world.do(draw.choice(steps))


@pytest.mark.parametrize("name", TREES)
def test_two_messages_at_once_cut_the_printed_tree(name: str) -> None:
    """The erratum. Each message meets itself on the far link of a triangle, and so the two cut off `c`."""
    layer: Any = stack(name).dissemination

    def linked_to_c(**options: Any) -> bool:
        variant = type("Variant", (layer,), {"__init__": lambda *given: layer.__init__(*given, **options)})
        world = World(drawn(name, (("a", "b"), ("b", "c"), ("a", "c")), dissemination=variant), NAMES[:3])
        world.broadcast("a")
        world.broadcast("b")
        for link in ("ac", "bc", "ab", "ba"):
            world.do(Receive(*link))
        world.settle()
        process: Any = world.processes["c"]
        return any(map(process.dissemination.is_eager, "ab"))

    assert not linked_to_c(printed=True)
    assert linked_to_c()


@pytest.mark.parametrize("name", TREES)
def test_no_order_of_arrivals_cuts_the_tree_or_needs_a_timer(name: str) -> None:
    for seed in range(40):
        draw = random.Random(seed)
        world = World(drawn(name, (*RING, ("a", "c"), ("b", "e"))), NAMES)
        senders = draw.choices(NAMES, k=6)
        for sender in senders:
            world.broadcast(sender)
        arrive_at_random(world, draw)
        assert pieces(world) == 1, seed
        assert all(len(world.ports[each].queue) == len(senders) - senders.count(each) for each in NAMES), seed


@pytest.mark.parametrize("name", TREES)
def test_a_leader_whose_origin_falls_silent_has_a_successor(name: str) -> None:
    first, second = sorted(NAMES, key=lambda origin: rank((origin, 1)))[:2]
    world = World(drawn(name, RING, periods=9), NAMES)
    layers: list[Any] = [world.processes[each].dissemination for each in NAMES]  # type: ignore[attr-defined]
    world.broadcast(first)
    arrive_at_random(world, random.Random(1))
    assert {internals.leading_message(layer) for layer in layers} == {(first, 1)}
    for each in NAMES * 2:
        world.do(Fire(each, PRUNING_TIMER))
    assert not any(world.ports[each].timers for each in NAMES)
    world.broadcast(second)
    arrive_at_random(world, random.Random(1))
    assert {internals.leading_message(layer) for layer in layers} == {(second, 1)}


@pytest.mark.sampled(1)
@pytest.mark.parametrize("name", TREES)
def test_ten_senders_among_a_hundred_wait_at_most_twice_as_long_as_for_a_flood(name: str) -> None:
    tree = cost(name, 100, 10, 6, 1000)
    assert tree.milliseconds <= 2 * cost("prc", 100, 10, 1, 1000).milliseconds
    assert tree.copies <= 1.1


def test_a_tree_under_tags_settles_too() -> None:
    ours, printed = (cost(name, 10, 6, 30, 60) for name in ("tcb-plumtree", "tcb-plumtree(printed=true)"))
    assert ours.milliseconds < printed.milliseconds / 3
    assert ours.copies < printed.copies


@pytest.mark.parametrize("name", TREES)
def test_the_tree_settles_again_after_crashes(name: str) -> None:
    crashes = Turnover(1000 * NS_PER_MS, 2000 * NS_PER_MS, leave_every_ns=500 * NS_PER_MS, departure="crash")
    after = cost(name, 16, 16, 10, 800, faults=(crashes,), warmup_ns=6000 * NS_PER_MS)
    assert after.milliseconds < 100
    assert after.copies <= 1.1


def test_lazy_links_keep_up_with_more_than_a_message_a_round_trip() -> None:
    assert cost("cptcast", 7, 3, BACKLOG // 2, 4).copies <= 1.1


@pytest.mark.parametrize("size", [1, 8, 1000])
def test_views_do_not_depend_on_the_roster_which_only_the_simulator_has(size: int) -> None:
    views = HyParView(WorldPort("p0", 0, lambda *_: None), Roster(f"p{number}" for number in range(size))).parameters
    assert (views.active, views.passive) == (5, 30)
