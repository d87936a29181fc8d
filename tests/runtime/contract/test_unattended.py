"""A bus needs no operator, and claims only what it has established. Each promise holds on all five systems."""

import asyncio
import itertools
import re
import time

import pytest

import causalcast
from causalcast import LastHolderError, SyncBus
from causalcast.protocols.locamu import locamu
from causalcast.runtime.bus.missing_members import LONG_EVICTED_S
from causalcast.runtime.limits import GRACE_S
from harness.ports import free_ports
from tests.runtime.contract.buses import SMALL_BOUNDS, bus_of, end_all, kill, now, start, warnings, ways_in
from tests.runtime.contract.readers import GAP, ROOM, publish, rest
from tests.runtime.contract.scene import SYSTEMS, promise, until


def assert_no_advice_for_an_operator(scene):
    assert not re.search(r"evict it|causalcast evict|resync|backlog_limit|force=", scene.log.text)


@promise()
async def test_the_survivor_of_two_goes_on_within_a_bound_and_the_other_gets_a_gap_at_its_return(scene):
    scene.limits(**SMALL_BOUNDS)
    scene.limits(locamu, KEPT_BYTES=2**20)
    # The 32 MiB that an overlay keeps are a parameter of its stack.
    padding = b" " * (200_000 if scene.stack in ("pc", "cptcast") else 50_000)
    for way in ways_in(scene):
        a, b = await start(scene, "ab", way=way)
        async with a.subscribe(ROOM) as at_a, b.subscribe(ROOM) as at_b:
            await asyncio.sleep(5)
            scene.network.divide({"b": 1})
            for number in range(200):
                await asyncio.wait_for(a.publish(ROOM, b"%d" % number + padding), 15)
                assert int((await anext(at_a)).payload) == number
                await asyncio.sleep(0.2)
            assert a.status().backlog_bytes + a.status().resend_bytes < 2**22
            await asyncio.sleep(20)
            scene.network.divide({})
            await asyncio.sleep(40)
            await publish(a, [1000])
            got = await rest(at_b)
            assert GAP in got, way
            assert got[-1] == 1000, way
            assert len(got) < 180
            await publish(b, [1001])
            assert [each for each in await rest(at_a) if each != GAP] == [1000, 1001]
        await end_all(scene)
    assert_no_advice_for_an_operator(scene)


@promise("join")
async def test_a_member_that_came_by_join_is_given_up_after_the_grace_period_without_a_majority(scene):
    scene.limits(OUTNUMBERED_S=3 * GRACE_S)
    (a,) = await start(scene, "a", way="join")
    b, _ = await start(scene, "bc", "a", way="join")
    await b.subscribe(ROOM).__aenter__()
    await asyncio.sleep(5)
    await kill(scene, "b", "c")
    await publish(a, [1])
    await asyncio.sleep(GRACE_S / 2)
    with pytest.raises(LastHolderError):
        await a.flush()
    await asyncio.sleep(GRACE_S)
    if scene.stack.startswith("locamu"):  # a lone root may be the one that is cut off, and waits much longer
        assert a.status().members == ("a", "b", "c")
        await asyncio.sleep(3 * GRACE_S)
    assert a.status().members == ("a",)
    await asyncio.sleep(LONG_EVICTED_S)
    with pytest.raises(LastHolderError):
        await a.flush(1)  # nothing shows that they have ended
    scene.log.clear()
    await publish(a, [2])
    await a.close()
    (warning,) = warnings(scene)
    assert "no other member has acknowledged the last messages of a" in warning


@pytest.mark.sampled(2)
@promise("join")
async def test_two_sides_that_have_given_each_other_up_reunite_and_only_readers_that_lack_something_get_gaps(scene):
    for cut_off in ("e", "de", "ab"):
        buses = dict(zip("abcde", await start(scene, "abcde", way="join"), strict=True))
        inside, outside = buses[cut_off[0]], buses["c"]
        async with inside.subscribe(ROOM) as at_inside, outside.subscribe(ROOM) as at_outside:
            await asyncio.sleep(5)
            scene.network.divide(dict.fromkeys(cut_off, 1))
            await asyncio.sleep(2 * GRACE_S)
            await publish(inside, [1])
            await publish(outside, [2])
            await asyncio.sleep(20)
            scene.network.divide({})
            await asyncio.sleep(60)
            await publish(inside, [3])
            await asyncio.sleep(5)
            await publish(outside, [4])
            assert await rest(at_inside) in ([1, GAP, 3, 4], [1, 2, 3, 4])
            assert await rest(at_outside) in ([2, GAP, 3, 4], [2, 1, 3, 4])
        assert not any(bus.status().conflict for bus in buses.values())
        await end_all(scene)
    assert_no_advice_for_an_operator(scene)


@pytest.mark.sampled(2)
@promise("join")
async def test_a_majority_stays_in_its_group_if_the_first_name_restarts_on_the_other_side(scene):
    for way, restarted in itertools.product(ways_in(scene), ("a", "ea", "ae")):
        _, *majority, _ = await start(scene, "abcde", way=way)
        async with majority[0].subscribe(ROOM) as at_b:
            await asyncio.sleep(5)
            scene.network.divide({"a": 1, "e": 1})
            await publish(majority[1], [1])
            for name in restarted:
                await asyncio.sleep(10)
                await scene.groups[name].close()
                await start(scene, name, "abcde", way)
            scene.network.divide({})
            await asyncio.sleep(60)
            await publish(scene.groups["a"], [2])
            await publish(scene.groups["e"], [3])
            assert sorted(await rest(at_b), key=str) == [1, 2, 3], (way, restarted)
        assert [bus.status().rejoins for bus in majority] == [0, 0, 0], (way, restarted)
        await end_all(scene)


@pytest.mark.sampled(3)
@promise()
async def test_a_side_that_starts_afresh_during_a_cut_meets_the_other_whichever_is_larger(scene):
    for way, restarted in itertools.product(ways_in(scene), ("c", "ab", "bc")):
        await start(scene, "abc", way=way)
        await asyncio.sleep(5)
        scene.network.divide(dict.fromkeys(restarted, 1))
        await asyncio.sleep(20)
        for name in restarted:
            await scene.groups[name].close()
        await start(scene, restarted, "abc", way)
        scene.network.divide({})
        await asyncio.sleep(60)
        async with scene.groups["a"].subscribe(ROOM) as at_a:
            await publish(scene.groups["b"], [1])
            await publish(scene.groups["c"], [2])
            assert sorted(await rest(at_a), key=str) == [1, 2], (way, restarted)
        await end_all(scene)


@promise("auto-evict")
async def test_two_sides_reunite_although_their_only_seed_is_gone(scene):
    await start(scene, "a", way="join")
    b, c = await start(scene, "bc", "a", way="join")
    await scene.groups.pop("a").close()
    await asyncio.sleep(5)
    scene.network.divide({"c": 1})
    await asyncio.sleep(10 * GRACE_S)
    scene.network.divide({})
    await until(lambda: len(b.status().members) == len(c.status().members) == 2)


@promise("auto-evict")
async def test_a_bus_beside_a_journal_evicts_nobody_without_a_majority(scene):
    journal = scene.disks["r"]
    scene.groups["r"] = await causalcast.open("r", listen="r:7400", journal=journal, send_only=True).__aenter__()
    a, _ = await start(scene, "ab", "r", way="join")
    await asyncio.sleep(5)
    scene.network.divide({"a": 1})
    await asyncio.sleep(3 * GRACE_S)
    assert a.status().members == ("a", "b", "r")


@promise("auto-evict")
async def test_short_jobs_beside_a_dead_peer_do_not_pile_up(scene):
    scene.limits(BUS_FORMER_MEMBERS=5)
    a, _ = await start(scene, "ab", "abc")
    await kill(scene, "b")
    for number in range(12):
        async with bus_of(scene, "c", "abc") as job:
            await publish(job, [number])
        await asyncio.sleep(3)
    await asyncio.sleep(20)
    assert a.status().members == ("a",)


@promise()
async def test_a_listed_bus_starts_without_the_addresses_that_do_not_answer_and_meets_them_later(scene):
    for way in ways_in(scene):
        for is_silent, limit_s in ((False, 3), (True, 10)):
            if is_silent:
                scene.network.divide({"c": 1})
            began = now()
            a, b = await start(scene, "ab", "abc", way)
            assert now() - began <= limit_s, (way, is_silent)
            await asyncio.sleep(10)
            await b.close()
            began = now()
            (b,) = await start(scene, "b", "abc", way)
            assert now() - began <= limit_s, (way, is_silent, "again")
            starting = scene.spawn(start(scene, "c", "abc", way))
            await asyncio.sleep(30)
            scene.network.divide({})
            (c,) = await starting
            await asyncio.sleep(40)
            async with a.subscribe(ROOM) as at_a, c.subscribe(ROOM) as at_c:
                await publish(c, [1])
                await asyncio.sleep(2)
                await publish(b, [2])
                assert await rest(at_a) == await rest(at_c) == [1, 2], (way, is_silent)
            await end_all(scene)


@promise("join")
async def test_what_a_second_group_has_published_is_delivered_or_announced(scene):
    for cut_off in ("c", "a"):
        scene.network.divide({cut_off: 1})
        buses = dict(zip("abc", await start(scene, "abc", way="join"), strict=True))
        async with buses["b"].subscribe(ROOM) as messages:
            await publish(buses[cut_off], [1])
            await asyncio.sleep(20)
            scene.network.divide({})
            await asyncio.sleep(40)
            await publish(buses[cut_off], [2])
            assert await rest(messages) in ([GAP, 2], [1, 2])
        await end_all(scene)


@promise("join")
async def test_a_bus_that_is_not_on_its_own_list_does_not_found_a_group(scene):
    with pytest.raises(causalcast.JoinError):
        await start(scene, "c", "ab", "join")


@promise("subscribers", "join")
async def test_a_trees_node_logs_the_name_of_the_root_that_it_waits_for(scene):
    starting = scene.spawn(start(scene, ["web"], ["admin", "web"]))
    await asyncio.sleep(30)
    assert not starting.done()
    assert len([each for each in warnings(scene) if "waits for admin" in each]) == 1


@pytest.mark.sampled(3)
@promise()
async def test_a_short_job_delivers_whoever_is_down_or_has_just_died(scene):
    for dead in ("", "b", "c", "d"):
        buses = dict(zip("abcd", await start(scene, "abcd", "abcdez"), strict=True))
        readers = [await bus.subscribe(ROOM).__aenter__() for name, bus in buses.items() if name != dead]
        await asyncio.sleep(20)
        async with bus_of(scene, "z", "abcdez") as job:
            await kill(scene, *dead)
            await publish(job, [1, 2])
        assert [await rest(each, 20) for each in readers] == [[1, 2]] * len(readers), dead
        await end_all(scene)


@promise()
async def test_publications_that_have_reached_nobody_make_flush_and_close_raise(scene):
    for way in ways_in(scene):
        a, _, c = await start(scene, "abc", way=way)
        async with a.subscribe(ROOM) as messages:
            await publish(c, [0])
            await c.flush()
            scene.network.divide({"c": 1})
            await c.flush(0.1)
            await publish(c, [1])
            with pytest.raises(LastHolderError, match="last messages of c"):
                await c.flush(2)
            scene.network.divide({})
            await c.flush(30)
            assert await rest(messages) == [0, 1]
            scene.network.divide({"c": 1})
            await publish(c, [2])
            with pytest.raises(LastHolderError):
                await c.close()
        assert c.status().phase == "closed"
        await c.close()
        await end_all(scene)
    assert_no_advice_for_an_operator(scene)


@promise()
async def test_a_bus_that_has_never_reached_anybody_on_its_list_raises_only_if_it_has_published(scene):
    for way in ways_in(scene):
        async with bus_of(scene, "a", "ab", way):
            pass
        with pytest.raises(LastHolderError, match="never reached a member"):
            async with bus_of(scene, "a", "ab", way) as bus:
                await publish(bus, [1])
        async with bus_of(scene, "a", "a", way) as alone:
            await publish(alone, [1])


@promise()
async def test_a_close_hides_no_exception_and_logs_the_loss_instead(scene):
    async def fail():
        async with bus_of(scene, "a", "ab") as bus:
            await publish(bus, [1])
            raise KeyError

    with pytest.raises(KeyError):
        await fail()
    assert "last messages of a" in scene.log.text


@promise()
async def test_a_close_is_quiet_when_all_close_in_turn_or_together_or_long_after_the_last_publication(scene):
    for names, how in (("abc", "together"), ("abcd", "upwards"), ("abcd", "downwards"), ("abc", "cut off")):
        buses = await start(scene, "abc", names)
        for bus in buses:
            await bus.subscribe(ROOM).__aenter__()
        await asyncio.sleep(20)
        for bus in buses:
            await publish(bus, [1])
        if how == "cut off":
            await asyncio.sleep(20)
            scene.network.divide({"b": 1, "c": 2})
        elif how != "together":
            await asyncio.sleep(1)
        scene.log.clear()
        if how in ("together", "cut off"):
            await asyncio.gather(*(bus.close() for bus in buses))
        else:
            for bus in buses if how == "upwards" else reversed(buses):
                await bus.close()
        if how != "cut off":
            assert warnings(scene) == [], how
        await end_all(scene)


@promise("join")
async def test_the_return_of_a_member_gives_gaps_only_in_the_topics_that_it_has_lost(scene):
    a, b, c, dashboard = await start(scene, "abcd", way="join")
    async with a.subscribe(ROOM) as room, a.subscribe("totals") as totals, dashboard.subscribe(ROOM):
        await publish(dashboard, [0])
        await asyncio.sleep(5)
        for number in range(20):
            await publish((b, c)[number % 2], [number])
            await asyncio.sleep(0.1)
        scene.network.divide({"d": 1})
        await publish(dashboard, [7], "totals")
        await asyncio.sleep(80)
        scene.network.divide({})
        await asyncio.sleep(30)
        assert sorted(await rest(room)) == [0, *range(20)]
        assert await rest(totals) in ([GAP], [7])


@promise("auto-evict")
async def test_a_member_with_more_topics_than_it_remembers_gives_all_readers_a_gap(scene):
    scene.limits(ENTRIES=8)
    a, _, c = await start(scene, "abc", way="join")
    async with a.subscribe("0") as messages:
        scene.network.divide({"c": 1})
        for topic in range(20):
            await publish(c, [1], str(topic))
        await asyncio.sleep(80)
        scene.network.divide({})
        assert await rest(messages, 30) == [GAP]


@promise()
async def test_a_topic_that_looks_like_a_filter_warns_once(scene):
    a, _ = await start(scene, "ab")
    for _ in range(2):
        async with a.subscribe("orders.*", "orders"):
            pass
    assert len([each for each in warnings(scene) if "looks like a filter" in each]) == 1


@pytest.mark.parametrize("stack", SYSTEMS[:5])
def test_a_loop_that_blocks_between_its_publications_gets_them_out(stack):
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("ab", free_ports(2), strict=True)}

    async def sensor(reader, messages):
        async with causalcast.Bus("b", listen=peers["b"], peers=peers, stack=stack) as bus:
            await publish(bus, [0])
            assert (await asyncio.to_thread(messages.receive, 30)).payload == b"0"
            await bus.flush()
            for number in range(1, 6):
                # VCube-PS sends a message only once the last one is acknowledged, and a blocking reader can get that
                # before its bus has written the acknowledgement. Each call waits for an iteration of that bus's loop.
                for _ in range(3):
                    reader.status()
                time.sleep(0.05)
                await publish(bus, [number])
                assert int(messages.receive(10).payload) == number

    bus = causalcast.Bus("a", listen=peers["a"], peers=peers, stack=stack)
    with SyncBus(bus) as reader, reader.subscribe(ROOM) as messages:
        asyncio.run(sensor(reader, messages))
