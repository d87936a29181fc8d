"""What all five systems promise of a start: who founds, what a waiting process says, and how restarts end."""

import asyncio

import causalcast
from tests.runtime.contract.scene import got, promise, until


async def start_together(scene, lists):
    """Start a member for each name in `lists`, which has the names on its `join` list."""
    for name, listed in lists.items():
        join = [f"{each}:7400" for each in listed]
        scene.groups[name] = causalcast.open(name, listen=f"{name}:7400", join=join, stack=scene.stack)
    return await asyncio.gather(*(scene.groups[name].__aenter__() for name in lists))


async def assert_one_healthy_group(scene, groups):
    """Every member gets a message of every other, and none reports any trouble."""
    for group in groups if scene.topic else ():
        await group.topic(scene.topic).subscribe()
    lists = scene.read(*groups)
    await asyncio.sleep(5)
    for number, group in enumerate(groups):
        await scene.send(group, [number])
    await until(lambda: all({*got(events), own} == {*range(len(groups))} for own, events in enumerate(lists)))
    for status in (group.status() for group in groups):
        assert (status.phase, status.waiting, status.conflict, status.silent) == ("member", "", "", {})


@promise("join")
async def test_members_that_start_together_with_one_join_list_form_one_group(scene):
    names = ["web-2", "web-0", "web-1"]
    await assert_one_healthy_group(scene, await start_together(scene, dict.fromkeys(names, names)))


@promise("join")
async def test_a_joiner_passes_over_addresses_that_hang(scene):
    await scene.start("r")
    scene.read(scene.groups["r"])
    async with causalcast.open("x", listen="x:7400"), causalcast.open("y", listen="y:7400"):
        scene.network.cut("r.a", "x")
        scene.network.cut("r.a", "y")
        async with asyncio.timeout(3):
            joiner = await scene.start("r.a", join=["x:7400", "y:7400", "r:7400"])
    assert joiner.status().phase == "member"
