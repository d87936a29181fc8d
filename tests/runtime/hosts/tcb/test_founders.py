"""A program that opens its group as in 0.1.0, with `peers` and no stack, sees a fixed roster."""

from __future__ import annotations

import asyncio

import pytest

import causalcast
from causalcast import Delivered, MembershipChanged, Stable
from causalcast.audit import assert_causal
from tests.clock import until
from tests.runtime.cluster import run
from tests.runtime.crowd import configuration


@pytest.mark.parametrize("stack", [None, "tcb-dynamic"])
def test_a_founder_that_closes_is_an_event_only_if_the_stack_is_named(tmp_path, stack):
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
            assert others == ([MembershipChanged(left=("b",))] if stack else [])
            assert a.members.names == (("a",) if stack else ("a", "b"))

    run(scene())
    assert_causal(tmp_path, grace=0)


def test_a_silent_founder_is_only_in_the_status_and_a_newcomer_is_an_event(tmp_path, limits):
    limits(SILENCE_S=0.6, HEARTBEAT_S=0.05, WELCOME_S=0.1)

    async def scene():
        settings = await configuration("peers", "ab")
        async with causalcast.open("a", **settings["a"], journal=tmp_path / "a") as a:
            async with causalcast.open("b", **settings["b"], journal=tmp_path / "b"):
                await until(lambda: a.status().connected)
            await until(lambda: "b" in a.status().silent)
            assert a.untaken == 0
        limits(SILENCE_S=60)
        async with causalcast.open("a", **settings["a"], journal=tmp_path / "a") as a:
            assert a.untaken == 0
            async with causalcast.open("c", listen="127.0.0.1:0", join=a.address, journal=tmp_path / "c"):
                assert await anext(a) == MembershipChanged(joined=("c",))

    run(scene())


def test_founders_that_restart_almost_together_found_anew(limits):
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
