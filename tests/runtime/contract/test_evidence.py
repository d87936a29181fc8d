"""`flush` and `close` report success only on evidence, and buses that have started apart find each other."""

import asyncio

import pytest

import causalcast
from causalcast import LastHolderError
from causalcast.daemon.health import why_not_ready
from tests.runtime.contract.buses import end_all, now, start, warnings, ways_in
from tests.runtime.contract.readers import GAP, ROOM, publish, rest
from tests.runtime.contract.scene import NAMES, promise, until
from tests.runtime.internals import crash_bus


@promise()
async def test_closing_all_buses_is_quiet_and_quick(scene):
    for way in ways_in(scene):
        for is_together in (True, False):
            buses = await start(scene, "abc", way=way)
            for bus in buses:
                await bus.subscribe(ROOM).__aenter__()
            await asyncio.sleep(5)
            scene.log.clear()

            async def end(bus):
                await publish(bus, range(20))
                await bus.close()

            began = now()
            if is_together:
                await asyncio.gather(*map(end, buses))
            else:
                for bus in buses:
                    await end(bus)
            assert now() - began < 3
            assert not [each for each in warnings(scene) if "last messages" in each]
            await end_all(scene)


@promise("join")
async def test_flush_returns_once_a_killed_member_is_evicted_and_its_port_refuses(scene):
    (a,) = await start(scene, "a", way="join")
    (b,) = await start(scene, "b", "a", way="join")
    await b.subscribe(ROOM).__aenter__()
    await asyncio.sleep(5)
    await crash_bus(b, scene.network)
    await asyncio.sleep(1)
    await publish(a, [1])
    with pytest.raises(LastHolderError):
        await a.flush()
    await asyncio.sleep(90)
    await publish(a, [2])
    await a.flush()


@promise()
async def test_a_group_that_is_cut_off_raises_at_its_close_unless_nobody_could_act_on_the_error(scene):
    first, second, third = await scene.start_all()
    scene.network.divide({name: side for side, name in enumerate(NAMES)})
    for group in (first, second, third):
        await scene.send(group, [1])
    with pytest.raises(LastHolderError, match="no other member has acknowledged its last messages"):
        await first.__aexit__(None, None, None)
    await second.__aexit__(KeyError, KeyError(), None)
    await third.close(0)
    assert {each.status().phase for each in (first, second, third)} == {"closed"}


@pytest.mark.sampled(2)
@promise("join")
async def test_a_seed_that_restarts_publishes_to_the_buses_that_have_outlived_it(scene):
    for is_behind_nat in (False, True):
        may_run_apart = is_behind_nat and scene.stack != "tcb-dynamic"
        for own_list in ((), "a:7400"):

            def seed(own_list=own_list):
                scene.groups["a"] = causalcast.Bus("a", listen="a:7400", join=own_list, stack=scene.stack)
                return scene.groups["a"].__aenter__()

            scene.network.dial_only = {"b"} if is_behind_nat else set()
            first = await seed()
            (subscriber,) = await start(scene, "b", "a", way="join")
            messages = await subscriber.subscribe(ROOM).__aenter__()
            await first.close()
            for number, pause_s in enumerate((0.1, 3.3, 31.9, 700)):
                await asyncio.sleep(pause_s)
                job = await seed()
                await publish(job, [number])
                try:
                    await job.close()
                except LastHolderError:
                    assert may_run_apart
                else:
                    got = await rest(messages, 3)
                    assert number in got or (may_run_apart and GAP in got), (is_behind_nat, own_list, pause_s, got)
            await end_all(scene)


@promise("join")
async def test_buses_that_have_started_apart_merge_whichever_of_them_is_behind_nat(scene):
    for way in ways_in(scene):
        for hidden in "ab":
            scene.network.dial_only = set()
            scene.network.divide({"a": 1})
            buses = await start(scene, "ab", way=way)
            scene.network.dial_only = {hidden}
            await asyncio.sleep(30)
            scene.network.divide({})
            await asyncio.sleep(90)
            readers = [await bus.subscribe(ROOM).__aenter__() for bus in buses]
            for number, bus in enumerate(buses):
                await publish(bus, [number])
                await asyncio.sleep(5)
            assert [await rest(each) for each in readers] == [[0, 1]] * 2, (way, hidden)
            await end_all(scene)


@promise("subscribers", "join")
async def test_a_silent_root_is_not_replaced_within_a_minute(scene):
    for way in ways_in(scene):
        (a,) = await start(scene, "a", "abc", way)
        b, c = await start(scene, "bc", "abc", way)
        readers = [await bus.subscribe(ROOM).__aenter__() for bus in (a, b)]
        await asyncio.sleep(5)
        scene.network.divide({"a": 1})
        await c.close()
        restarting = scene.spawn(start(scene, "c", "abc", way))
        await publish(b, [1])
        await asyncio.sleep(45)
        scene.network.divide({})
        await restarting
        assert [await rest(each, 30) for each in readers] == [[1]] * 2, way
        await end_all(scene)


@promise("subscribers", "join")
async def test_two_trees_with_journals_report_a_conflict(scene):
    scene.network.divide({"b": 1, "y": 1})
    roots = await start(scene, "ab", way="join")
    for name, root in zip("xy", "ab", strict=True):
        options = {"join": f"{root}:7400", "stack": scene.stack, "journal": scene.disks["r"].with_name(name)}
        scene.groups[name] = await causalcast.open(name, listen=f"{name}:7400", **options).__aenter__()
    scene.network.divide({})
    await until(lambda: all("another tree" in each.status().conflict for each in roots))
    assert not any(each.status().rejoins for each in roots)
    await scene.groups.pop("y").leave()
    await until(lambda: roots[1].status().rejoins and not any(each.status().conflict for each in roots))


@promise("auto-evict")
async def test_a_member_that_finds_its_name_running_elsewhere_is_not_ready_and_its_namesake_is(scene):
    async def open_member(name, host, disk, join):
        journal = scene.disks["r"].with_name(disk)
        group = causalcast.open(name, listen=f"{host}:7400", join=join, stack=scene.stack, journal=journal)
        scene.groups[disk] = await group.__aenter__()
        scene.read(group)
        return group

    root = await open_member("r", "r", "old root", "r:7400")
    old = await open_member("r.a", "old", "old member", "r:7400")
    await asyncio.sleep(5)
    scene.network.divide({"old": 1})
    await root.close(0)
    root = await open_member("r", "r", "new root", "r:7400")
    new = await open_member("r.a", "new", "new member", "r:7400")
    scene.network.divide({})
    await asyncio.sleep(300)
    assert "another process runs as r.a" in old.status().conflict
    assert "has this member's name" in why_not_ready(old.status())
    assert not why_not_ready(new.status())


@promise("subscribers", "join")
async def test_nodes_without_detours_that_all_leave_together_succeed(scene):
    async def leave(group, after_s):
        await asyncio.sleep(after_s)
        await group.topic("t").publish(b"1")
        await group.leave()

    for pause_s in (0, 0.001, 0.002, 0.003, 0.005, 0.008) * 2:
        groups = []
        for name in ("r", "r.a", "r.a.x", "r.b", "r.b.y"):
            join = [f"{name.rpartition('.')[0]}:7400"] * ("." in name)
            group = scene.groups[name] = causalcast.open(name, listen=f"{name}:7400", join=join, stack="locamu(f=0)")
            groups.append(await group.__aenter__())
            scene.read(group)
            await group.topic("t").subscribe()
        await asyncio.sleep(2)
        await asyncio.gather(*(leave(group, number * pause_s) for number, group in enumerate(groups)))
        assert {each.status().phase for each in groups} == {"closed"}
        await asyncio.sleep(20)
