"""The printed graph, which finds stability by bits, decides as `tcb` does, which finds it by vectors."""

import random
from pathlib import Path

import pytest

from causalcast.model import Delivered, ProtocolViolationError, Stable
from causalcast.protocols import stack
from causalcast.protocols.ordering.fixed_tcb_graph import Phantom, TaggedMessage
from causalcast.simulation.world.world import Receive, Take, World

NAMES = ("ann", "bob", "cat", "dan")
FIGURE_24 = Path(__file__).parents[1] / "transcripts" / "younes2023_figure_24_stability.txt"


def take_all(world):
    for name in world.roster:
        while world.ports[name].queue:
            world.do(Take(name))


def seen(world, name):
    """The graph, the context of each delivery, and the stable dots. Concurrent events may come in either order."""
    log = world.logs[name]
    contexts = {entry.tag.dot: set(entry.tag.context) for entry in log if entry.kind != "stable"}
    stable = {entry.tag.dot for entry in log if entry.kind == "stable"}
    return contexts, stable, world.processes[name].ordering.printed_words()


@pytest.mark.parametrize(("printed", "ours"), [("tcb-printed", "tcb"), ("tcb-printed-delivery", "tcb-delivery")])
@pytest.mark.parametrize("seed", range(4))
def test_after_each_step_it_has_the_deliveries_tags_and_stable_dots_of_tcb(printed, ours, seed):
    draw = random.Random(seed)
    names = NAMES[: 1 + seed]
    worlds = [World(stack(name), names) for name in (printed, ours)]
    broadcasts = 25
    while (steps := worlds[0].enabled(fifo=False)) or broadcasts:
        speaker = draw.choice(names) if broadcasts and (not steps or draw.random() < 0.2) else None
        step = None if speaker else draw.choice(steps)
        broadcasts -= bool(speaker)
        for world in worlds:
            if speaker:
                world.broadcast(speaker)
            else:
                world.do(step)
            take_all(world)
        for name in names:
            # `tcb` also makes a slot for an origin's previous message, which the context need not name.
            is_waiting = any(map(worlds[1].processes[name].pending, names))
            compared = slice(2 if is_waiting else 3)
            assert seen(worlds[0], name)[compared] == seen(worlds[1], name)[compared]
    assert all(size == 0 for process in worlds[0].processes.values() for size in process.tables().values())


def test_it_has_the_bits_of_figure_24():
    world = World(stack("tcb-printed"), "ABCD")
    graphs = []
    for line in FIGURE_24.read_text().splitlines():
        match line.split():
            case [">", "broadcast", name, _]:
                world.broadcast(name)
            case [">", "receive", sender, receiver, *place]:
                world.do(Receive(sender, receiver, *map(int, place)))
            case [">", "take", name, *times]:
                for _ in range(int(*times) or 1):
                    world.do(Take(name))
            case [">", "graph", name]:
                graphs.append("\n".join([line, *world.processes[name].ordering.describe()]))
    blocks = FIGURE_24.read_text().strip().split("\n\n")
    assert graphs == [block[block.index("> graph") :] for block in blocks if "> graph" in block]


def test_an_operation_is_a_look_at_an_edge():
    world = World(stack("tcb-printed"), NAMES[:3])
    bob = world.processes["bob"]
    bob.receive("ann", TaggedMessage("ann", 1, (), b""))
    bob.receive("ann", TaggedMessage("ann", 2, (("ann", 1),), b""))
    # The one edge is made, and ann's bit is looked for along it.
    assert bob.ordering.operations == 2


def test_a_long_chain_in_reverse_order_meets_no_recursion_limit():
    count = 5_000
    world = World(stack("tcb-printed"), NAMES[:3])
    bob = world.processes["bob"]
    for counter in range(count, 0, -1):
        context = (("ann", counter - 1),) if counter > 1 else ()
        bob.receive("ann", TaggedMessage("ann", counter, context, b""))
    bob.receive("cat", Phantom("cat", 1, 1, (("ann", count),)))
    events = list(world.ports["bob"].queue)
    assert [event.message.tag.counter for event in events if isinstance(event, Delivered)] == [*range(1, count + 1)]
    assert [event.tag.counter for event in events if isinstance(event, Stable)] == [*range(1, count + 1)]


@pytest.mark.parametrize(
    ("counter", "context"),
    [(0, ()), (1, (("eve", 1),)), (1, (("bob", 1),)), (1, (("ann", 1),)), (1, (("cat", 0),)), (1, (("cat", 1),) * 2)],
)
def test_a_message_that_no_member_sends_is_refused_and_leaves_nothing(counter, context):
    bob = World(stack("tcb-printed"), NAMES).processes["bob"]
    with pytest.raises(ProtocolViolationError):
        bob.receive("ann", TaggedMessage("ann", counter, context, b""))
    assert bob.ordering.describe() == []


def test_with_two_members_a_dot_of_the_other_is_stable_at_delivery():
    world = World(stack("tcb-printed"), NAMES[:2])
    world.broadcast("ann")
    world.do(Receive("ann", "bob"))
    take_all(world)
    assert [entry.tag.dot for entry in world.logs["bob"] if entry.kind == "stable"] == [("ann", 1)]
