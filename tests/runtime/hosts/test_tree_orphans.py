"""A node of `locamu` whose ancestors have left never loses a message in silence, and a whole tree leaves quietly."""

import asyncio
import itertools
import random
from contextlib import nullcontext
from functools import partial

import pytest

import causalcast
from tests.runtime.plant import TOPIC, host, play

STACKS = ["locamu(f=0)", "locamu(f=0, routed=true)"]
LINE = ("r", "r.a", "r.a.b", "r.a.b.c")
FORK = ("r", "r.a", "r.a.b", "r.z")


async def settle(plant, names, **options):
    await plant.start(*names, **options)
    await asyncio.sleep(5)


async def leave(plant, *names):
    for name in names:
        await plant.nodes.pop(name).leave()


def in_folder(tmp_path, number):
    (tmp_path / str(number)).mkdir()
    return tmp_path / str(number)


@pytest.mark.sampled(6)
@pytest.mark.parametrize("stack", STACKS)
@pytest.mark.parametrize(
    ("names", "leavers", "sender", "missed"),
    [
        (LINE[:3], ["r.a"], "r.a.b", "r"),
        (LINE, ["r.a"], "r.a.b", "r"),
        (LINE, ["r.a"], "r.a.b.c", "r"),
        (LINE, ["r.a", "r.a.b"], "r.a.b.c", "r"),
        (LINE, ["r.a.b", "r.a"], "r.a.b.c", "r"),
        (LINE, ["r.a.b", "r"], "r.a.b.c", "r.a"),
        (FORK, ["r"], "r.a", "r.z"),
        (FORK, ["r", "r.a"], "r.a.b", "r.z"),
    ],
)
def test_a_leave_fails_if_a_later_message_cannot_reach_a_node_that_stays(
    names, leavers, sender, missed, stack, tmp_path
):
    async def scene(plant):
        await settle(plant, names)
        await leave(plant, *leavers)
        await asyncio.sleep(1)
        await plant.nodes[sender].broadcast(b"lost", TOPIC)
        await asyncio.sleep(10)
        with pytest.raises(causalcast.LastHolderError, match=f"have not reached {missed}, because"):
            await leave(plant, sender)
        assert not plant.got[missed]

    play(scene, stack, tmp_path)


@pytest.mark.parametrize("order", [["r.a", "r.a.b"], ["r.a.b", "r.a"]])
@pytest.mark.parametrize("stack", ["locamu", "locamu(routed=true)"])
def test_with_detours_the_same_holds_when_two_nodes_in_a_row_have_left(stack, order, tmp_path):
    async def scene(plant):
        await settle(plant, LINE)
        await leave(plant, *order)
        await plant.nodes["r.a.b.c"].broadcast(b"lost", TOPIC)
        with pytest.raises(causalcast.LastHolderError, match="have not reached r,"):
            await leave(plant, "r.a.b.c")

    play(scene, stack, tmp_path)


@pytest.mark.parametrize("stack", STACKS)
@pytest.mark.parametrize("way", ["close", "restart", "kill", "evict"])
def test_the_loss_is_also_reported_by_a_close_after_a_restart_and_after_an_eviction(way, stack, tmp_path):
    async def scene(plant):
        await settle(plant, LINE[:3], **{"journal": None} if way == "close" else {})
        if way == "evict":
            await plant.kill("r.a")
            plant.nodes["r.a.b"].evict("r.a")
        else:
            await leave(plant, "r.a")
        await plant.nodes["r.a.b"].broadcast(b"lost", TOPIC)
        await asyncio.sleep(10)
        if way in ("restart", "kill"):
            await (plant.kill("r.a.b") if way == "kill" else plant.nodes["r.a.b"].close())
            await plant.start("r.a.b")
        node = plant.nodes.pop("r.a.b")
        with pytest.raises(causalcast.LastHolderError, match="have not reached r,"):
            await (node.close() if way == "close" else node.leave())

    play(scene, stack, tmp_path)


@pytest.mark.parametrize("stack", STACKS)
@pytest.mark.parametrize("ends", ["leave", "close"])
def test_a_message_that_crosses_the_leave_of_the_parent_arrives_or_is_reported(ends, stack, tmp_path):
    outcomes = set()

    async def scene(plant, after_s):
        await settle(plant, LINE[:3], journal=None)
        parent = asyncio.create_task(leave(plant, "r.a"))
        await asyncio.sleep(after_s)
        node = plant.nodes.pop("r.a.b")
        await node.broadcast(b"last", TOPIC)
        [error, other] = await asyncio.gather(getattr(node, ends)(), parent, return_exceptions=True)
        await asyncio.sleep(5)
        assert bool(error or other) != bool(plant.got["r"]), (after_s, error, other)
        outcomes.add(type(error))

    for number, after_s in enumerate((0, 0.0002, 0.0005, 0.001, 0.002, 0.003, 0.005, 0.01, 0.3, 1, 2)):
        play(partial(scene, after_s=after_s), stack, in_folder(tmp_path, number))
    assert outcomes == {type(None), causalcast.LastHolderError}


@pytest.mark.parametrize("stack", STACKS)
@pytest.mark.parametrize("names", [LINE, FORK], ids=["a line", "a fork"])
def test_nodes_whose_messages_have_arrived_leave_in_turn_in_any_order(names, stack, tmp_path):
    async def scene(plant, order):
        await settle(plant, names, journal=None)
        said = await plant.all_publish()
        await asyncio.sleep(0.05)  # less than a report takes
        await leave(plant, *order)
        plant.assert_got_once(said)

    for number, order in enumerate(itertools.permutations(names)):
        play(partial(scene, order=order), stack, in_folder(tmp_path, number))


@pytest.mark.sampled(2)
@pytest.mark.parametrize("ends", ["leave", "close"])
@pytest.mark.parametrize("stack", STACKS)
def test_nodes_that_publish_and_leave_at_about_the_same_time_succeed(stack, ends, tmp_path):
    async def publish_and_end(node, after_s):
        await asyncio.sleep(after_s)
        await node.broadcast(b"last", TOPIC)
        await getattr(node, ends)()

    async def scene(plant, chance):
        await settle(plant, (*LINE, "r.z", "r.z.y"), journal=None)
        span_s = chance.choice((0, 0.002, 0.02, 2))
        await asyncio.gather(*(publish_and_end(node, chance.uniform(0, span_s)) for node in plant.nodes.values()))

    for seed in range(1, 21):
        play(partial(scene, chance=random.Random(seed)), stack, in_folder(tmp_path, seed), seed)


@pytest.mark.parametrize("stack", STACKS)
@pytest.mark.parametrize("excuse", ["force", "the rest has left", "a new root"])
def test_a_leave_succeeds_if_it_is_forced_or_the_rest_has_left_or_a_new_root_has_come(excuse, stack, tmp_path):
    async def scene(plant):
        await settle(plant, FORK)
        await leave(plant, "r")
        if excuse == "a new root":
            del plant.disks["r"]
            await plant.start("r", join=["r-a:7400"])
        await plant.nodes["r.a"].broadcast(b"last", TOPIC)
        if excuse == "the rest has left":
            await leave(plant, "r.z")
        await plant.nodes.pop("r.a").leave(force=excuse == "force")
        assert plant.got["r.a.b"] == [b"last"]

    play(scene, stack, tmp_path)


def test_a_message_whose_scope_lies_below_the_orphan_is_no_loss(tmp_path):
    async def scene(plant):
        await settle(plant, LINE)
        await leave(plant, "r.a")
        await plant.nodes["r.a.b"].broadcast(b"local", "doors@r.a.b")
        await leave(plant, "r.a.b", "r.a.b.c")

    play(scene, STACKS[0], tmp_path)


@pytest.mark.parametrize("stack", STACKS)
def test_a_report_that_crosses_the_close_of_an_orphan_is_no_loss(stack, tmp_path):
    async def scene(plant, after_s):
        plant.network.dial_only.add("r-z")  # so no probe shows that this node has ended
        await settle(plant, FORK, journal=None)
        for link in itertools.permutations(map(host, FORK), 2):
            plant.network.latency_s[link] = 0.1
        said = await plant.all_publish()
        await asyncio.sleep(after_s)
        await asyncio.gather(*(node.close() for node in plant.nodes.values()))
        plant.assert_got_once(said)

    for number, after_s in enumerate((1.05, 1.15, 1.25)):
        play(partial(scene, after_s=after_s), stack, in_folder(tmp_path, number))


@pytest.mark.parametrize("stack", ["locamu", *STACKS])
@pytest.mark.parametrize("has_arrived", [True, False])
def test_a_close_raises_only_if_a_child_behind_nat_has_stopped_without_the_message(has_arrived, stack, tmp_path):
    async def scene(plant):
        plant.network.dial_only.add("r-a")
        await plant.start("r", journal=None)
        await settle(plant, ["r.a"])
        if has_arrived:
            await plant.nodes["r"].broadcast(b"last", TOPIC)
            await asyncio.sleep(0.3)  # less than a report takes
        await plant.nodes.pop("r.a").close()
        if not has_arrived:
            await plant.nodes["r"].broadcast(b"last", TOPIC)
        with nullcontext() if has_arrived else pytest.raises(causalcast.LastHolderError):
            await plant.nodes.pop("r").close()
        assert bool(plant.got["r.a"]) == has_arrived

    play(scene, stack, tmp_path)
