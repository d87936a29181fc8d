"""What becomes of the calls and the subscriptions of a bus while it replaces an evicted member, or fails."""

import asyncio

import pytest

import causalcast
from causalcast import GroupClosedError
from causalcast.runtime.api.internals import GroupInternals
from causalcast.runtime.bus.traffic import Traffic
from causalcast.runtime.hosts.tcb.host import TCBHost
from tests.runtime.bus.chosen_stacks import on
from tests.runtime.contract.buses import start, warnings
from tests.runtime.contract.readers import GAP, ROOM, publish, rest
from tests.runtime.contract.scene import until
from tests.runtime.internals import group_of


async def trio(scene):
    """Return `a`, `c`, and their subscriptions. `c` has published the number 0."""
    a, _, c = await start(scene, "abc", way="join")
    at_a, at_c = [await bus.subscribe(ROOM).__aenter__() for bus in (a, c)]
    await publish(c, [0])
    assert await rest(at_a, 1) == await rest(at_c, 1) == [0]
    return a, c, at_a, at_c


async def evict(evictor, bus):
    """Return in the first turn of the event loop in which the member of `bus` knows of its eviction."""
    member = group_of(bus)
    group_of(evictor).evict(member.identity)
    while not member.evicted:
        await asyncio.sleep(0)


def hold_next_publication(scene):
    """Let the next publication wait for room until the returned event is set."""
    has_room = asyncio.Event()
    must_wait = GroupInternals.must_wait_to_send
    wait_to_send = GroupInternals.wait_to_send

    async def wait_once(*_):
        scene.patch.setattr(GroupInternals, "must_wait_to_send", must_wait)
        scene.patch.setattr(GroupInternals, "wait_to_send", wait_to_send)
        await has_room.wait()

    scene.patch.setattr(GroupInternals, "must_wait_to_send", lambda _: True)
    scene.patch.setattr(GroupInternals, "wait_to_send", wait_once)
    return has_room


def fail_to_enter(scene, errors):
    """Let the next members raise these `errors` instead of joining, as long as the list has any."""
    start_host = TCBHost.start

    async def fail_first(host, *arguments):
        if errors:
            raise errors.pop()
        return await start_host(host, *arguments)

    scene.patch.setattr(TCBHost, "start", fail_first)


async def evict_behind_partition(scene, *buses):
    """Let `a` evict `buses`, end the partition, and return when they have rejoined."""
    for bus in buses:
        group_of(scene.groups["a"]).evict(group_of(bus).identity)
    await asyncio.sleep(2)
    scene.heal()
    await until(lambda: all(bus.status().rejoins for bus in buses))


@on("tcb-dynamic")
async def test_a_publication_that_meets_the_eviction_before_the_bus_does_waits_for_the_next_member(scene):
    a, c, at_a, _ = await trio(scene)
    evicted = GroupInternals(group_of(c)).host
    send = GroupInternals.send_envelope
    refusals = []

    def refuse_at_evicted(member, *arguments):
        if member.host is evicted:
            refusals.append(arguments)
            assert len(refusals) == 1, "a publisher that retries at once would block the event loop"
            raise causalcast.EvictedError("c was evicted")
        return send(member, *arguments)

    scene.patch.setattr(GroupInternals, "send_envelope", refuse_at_evicted)
    group_of(a).evict(group_of(c).identity)
    await publish(c, [1])
    assert c.status().rejoins == 1
    await c.flush()
    assert await rest(at_a, 1) == [1]


@on("tcb-dynamic")
async def test_a_publication_that_wakes_only_after_the_rejoin_does_not_stop_the_next_member(scene):
    a, c, at_a, _ = await trio(scene)
    has_room = hold_next_publication(scene)
    publishing = scene.spawn(publish(c, [1]))
    await evict(a, c)
    await until(lambda: c.status().rejoins)
    has_room.set()
    await asyncio.wait_for(publishing, 1)
    assert await rest(at_a, 1) == [1]


@on("tcb-dynamic")
async def test_a_publication_that_wakes_only_after_the_close_is_refused(scene):
    _, c, at_a, _ = await trio(scene)
    has_room = hold_next_publication(scene)
    publishing = scene.spawn(publish(c, [1]))
    await asyncio.sleep(0.1)
    await c.close()
    has_room.set()
    with pytest.raises(GroupClosedError, match="the bus c is closed"):
        await publishing
    assert await rest(at_a, 1) == []


@on("tcb-dynamic")
async def test_a_bus_retries_a_failed_rejoin_after_growing_pauses(scene):
    a, c, at_a, at_c = await trio(scene)
    errors = [causalcast.JoinError("refused"), OSError("no port")] * 1000
    fail_to_enter(scene, errors)
    await evict(a, c)
    await asyncio.sleep(10)
    attempts = [each for each in warnings(scene) if each.startswith("c cannot join again, and keeps retrying")]
    assert 5 <= len(attempts) <= 25
    errors.clear()
    await publish(c, [1])
    assert await rest(at_a, 1) == [1]
    assert (await rest(at_c, 1))[0] == GAP
    assert c.status().rejoins == 1


@on("tcb-dynamic")
async def test_a_close_during_a_rejoin_ends_the_waiting_calls_and_all_tasks(scene):
    a, c, _, _ = await trio(scene)
    await evict(a, c)
    fail_to_enter(scene, [causalcast.JoinError("refused")] * 1000)
    publishing = scene.spawn(publish(c, [1]))
    await asyncio.sleep(1)
    async with asyncio.timeout(6):
        await c.close(0)
        assert "causalcast runs the bus c" not in [task.get_name() for task in asyncio.all_tasks()]
    with pytest.raises(GroupClosedError, match="the bus c is closed"):
        await publishing


@on("tcb-dynamic")
async def test_an_unexpected_error_reaches_readers_and_publishers_and_the_bus_still_closes(scene):
    a, c, _, at_c = await trio(scene)
    receive = Traffic.receive

    def fail_at_c(traffic, events):
        if traffic.group is group_of(c):
            raise ZeroDivisionError
        return receive(traffic, events)

    scene.patch.setattr(Traffic, "receive", fail_at_c)
    await publish(a, [1])
    for call in anext(at_c), publish(c, [2]), c.flush():
        with pytest.raises(ZeroDivisionError):
            await asyncio.wait_for(call, 5)
    assert "the bus c has stopped" in warnings(scene)
    await c.close()
    await until(lambda: len(group_of(a).members) == 2, 5)


@on("tcb-dynamic")
async def test_a_loss_is_announced_once_and_not_again_at_the_next_eviction(scene):
    a, c, at_a, _ = await trio(scene)
    scene.network.divide({"c": 1})
    await publish(c, [1])
    await evict_behind_partition(scene, c)
    assert await rest(at_a, 1) == [GAP]
    await evict(a, c)
    await publish(c, [2])
    assert await rest(at_a, 1) == [2]


@on("tcb-dynamic")
async def test_a_flush_succeeds_after_an_eviction_if_only_the_acknowledgement_was_lost(scene):
    _, c, at_a, _ = await trio(scene)
    for other in "ab":
        scene.network.cut(other, "c")
    await publish(c, [1])
    assert await rest(at_a, 1) == [1]
    scene.network.divide({"c": 1})
    await evict_behind_partition(scene, c)
    await c.flush()
    assert await rest(at_a, 1) == []


@on("tcb-dynamic")
async def test_a_flush_that_has_succeeded_does_not_fail_after_an_eviction(scene):
    a, *_, d, e = await start(scene, "abcde", way="join")
    messages = await a.subscribe(ROOM).__aenter__()
    scene.network.divide({"d": 1, "e": 1})
    await publish(d, [1])
    await d.flush()
    await evict_behind_partition(scene, d, e)
    await d.flush()
    assert set(await rest(messages, 1)) == {GAP}


@on("tcb-dynamic")
async def test_a_bus_that_rejoins_during_its_close_gives_its_ended_subscriptions_nothing(scene):
    a, c, _, at_c = await trio(scene)
    await evict(a, c)
    await c.close()
    assert c.status().rejoins == 1
    assert await rest(at_c, 1) == []
    assert c.status().gaps == 0


@on("locamu(routed=true)")
async def test_a_node_announces_the_loss_of_what_it_has_only_kept_for_others(scene):
    (a,) = await start(scene, "a", way="join")
    (c,) = await start(scene, "c", "a", way="join")
    await start(scene, "b", "a", way="join")
    (d,) = await start(scene, "d", "c", way="join")
    messages = await a.subscribe(ROOM).__aenter__()
    await asyncio.sleep(2)
    scene.network.divide({"c": 1, "d": 1})
    await publish(d, [1])
    await asyncio.sleep(1)
    await d.close(0)
    await evict_behind_partition(scene, c)
    assert await rest(messages, 5) == [GAP]


@on("tcb-dynamic")
async def test_a_bus_whose_secret_is_gone_at_its_rejoin_has_a_status_and_closes(scene):
    secret = scene.disks["r"].with_name("secret")
    secret.write_text("s" * 40)
    secret.chmod(0o600)
    a, _, c = await start(scene, "abc", way="join", secret_file=secret)
    secret.unlink()
    await evict(a, c)
    await until(lambda: any("c cannot join again" in each for each in warnings(scene)))
    assert c.status().rejoins == 0
    await c.flush()
    await c.close()


@on("tcb-dynamic")
async def test_a_bus_that_has_failed_raises_no_second_error_at_its_close(scene):
    _, c, _, at_c = await trio(scene)
    scene.network.divide({"c": 1})
    await publish(c, [1])
    await anext(at_c)
    scene.patch.setattr(Traffic, "receive", lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        await anext(at_c)
    await c.close()
