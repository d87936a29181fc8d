"""The members that list each other in `peers`: their membership events, and their wait for each other's restart."""

import asyncio

import pytest

import causalcast
from causalcast import Delivered, MembershipChanged, Stable
from causalcast.audit import assert_causal
from tests.clock import until
from tests.runtime.cluster import run
from tests.runtime.crowd import configuration


@pytest.mark.parametrize("stack", [None, "tcb-dynamic"])
def test_the_leave_of_a_listed_member_is_an_event(tmp_path, stack):
    async def scene():
        settings = await configuration("peers", "ab")
        async with causalcast.open("a", **settings["a"], stack=stack, trace=tmp_path) as a:
            async with causalcast.open("b", **settings["b"], trace=tmp_path) as b:
                await b.broadcast(b"bye")
                events = [await anext(a)]
            await until(lambda: a.status().members == ("a",))
            events += [await anext(a) for _ in range(a.untaken)]
            await a.broadcast(b"alone")
            while not (isinstance(events[-1], Stable) and events[-1].tag.origin == "a"):
                events.append(await anext(a))
            assert a.untaken == 0
            others = [event for event in events if not isinstance(event, Delivered | Stable)]
            assert others == [MembershipChanged(left=("b",))]
            assert a.members.names == ("a",)

    run(scene())
    assert_causal(tmp_path, grace=0)


@pytest.mark.parametrize("redeliver", [False, True])
def test_a_membership_event_that_waits_in_the_journal_comes_once_after_a_restart(tmp_path, limits, redeliver):
    limits(SILENCE_S=0.6, HEARTBEAT_S=0.05, WELCOME_S=0.1)

    async def scene():
        settings = await configuration("peers", "ab")
        async with causalcast.open("a", **settings["a"], journal=tmp_path / "a") as a:
            async with causalcast.open("b", **settings["b"], journal=tmp_path / "b"):
                await until(lambda: a.status().connected)
            await until(lambda: "b" in a.status().silent)
            untaken = a.untaken
        limits(SILENCE_S=60)
        async with causalcast.open("a", **settings["a"], journal=tmp_path / "a", redeliver=redeliver) as a:
            assert a.untaken == untaken > 0
            events = [await anext(a) for _ in range(untaken)]
            assert events[-1].silent == ("b",)
            if redeliver:
                a.done()
        async with causalcast.open("a", **settings["a"], journal=tmp_path / "a", redeliver=redeliver) as a:
            assert a.untaken == 0

    run(scene())


@pytest.mark.parametrize(
    ("options", "waits"),
    [({}, True), ({"stable": False}, True), ({"stack": "tcb-dynamic"}, False), ({"grace_period": 30}, False)],
    ids=str,
)
def test_a_restarted_member_gets_its_own_join_first_and_waits_only_with_default_options(limits, options, waits):
    limits(RESTART_S=1.5)

    async def scene():
        settings = await configuration("peers", "ab")
        async with causalcast.open("a", **settings["a"], send_only=True) as a:
            async with causalcast.open("b", **settings["b"]):
                await until(lambda: a.status().connected)
            await until(lambda: a.members.names == ("a",))
            clock = asyncio.get_running_loop().time
            began = clock()
            async with causalcast.open("b", **settings["b"], **options) as b:
                assert (clock() - began >= 1.5) == waits
                assert await anext(b) == MembershipChanged(joined=(b.identity,))
                assert set(b.members) == {"a", b.identity}

    run(scene())


def test_members_that_restart_almost_together_bootstrap_a_new_group(limits):
    limits(RESTART_S=60)

    async def scene():
        settings, all_heard = await configuration("peers"), asyncio.Barrier(3)

        async def program(name, delay):
            for _ in range(2):
                async with causalcast.open(name, **settings[name]) as group:
                    heard = {(await group.broadcast(b"hello")).dot}
                    while len(heard) < 3:
                        if isinstance(event := await anext(group), Delivered):
                            heard.add(event.message.tag.dot)
                    assert heard == {("a", 1), ("b", 1), ("c", 1)}
                    await all_heard.wait()
                    await asyncio.sleep(delay)

        await asyncio.gather(program("a", 0), program("b", 0.3), program("c", 0.6))

    run(scene())
