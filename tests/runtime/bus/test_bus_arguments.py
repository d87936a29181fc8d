"""What a bus makes of its arguments, and of calls before it is entered and after it is closed."""

import asyncio

import pytest

import causalcast
from causalcast import Bus, GroupClosedError
from causalcast.runtime.bus.internals import BusInternals
from tests.runtime.bus.chosen_stacks import on
from tests.runtime.contract.buses import bus_of, now, start
from tests.runtime.contract.readers import publish, rest


@on(None, "tcb", "TCB")
async def test_tcb_means_the_variant_whose_members_come_and_go(scene):
    (a,) = await start(scene, "a")
    assert a.status().stack == "tcb-dynamic"


@pytest.mark.parametrize("stack", ["srpt-s", "flood"], ids=["cannot leave", "cannot unsubscribe"])
def test_a_stack_that_lacks_either_capability_is_refused(stack):
    with pytest.raises(causalcast.UnsupportedByStackError, match="a bus"):
        Bus("a", listen="a:7400", stack=stack)


@pytest.mark.parametrize("stack", ["tcb-dynamic", "locamu"])
@pytest.mark.parametrize("wrong", [{"name": 7}, {"peers": ["b:7400"]}], ids=str)
def test_an_argument_of_a_wrong_type_is_named(stack, wrong):
    with pytest.raises(TypeError, match=f"^{next(iter(wrong))} is "):
        Bus(**{"name": "a"} | wrong, listen="a:7400", stack=stack)


@on("locamu")
async def test_names_with_dots_are_plain_text_in_the_peers_and_in_the_status(scene):
    peers = {"a.example": "a:7400", "b.example": "b:7400"}
    scene.groups |= {name: Bus(name, listen=at, peers=peers, stack=scene.stack) for name, at in peers.items()}
    a, b = scene.groups.values()
    entering = scene.spawn(b.__aenter__())
    await asyncio.sleep(15)
    assert not entering.done()  # it waits for the smallest name
    await asyncio.gather(a.__aenter__(), entering)
    await asyncio.sleep(3)
    assert (a.status().name, [*a.status().peers]) == ("a.example", ["b.example"])


@on("tcb-dynamic")
async def test_a_seed_listens_for_a_former_group_before_it_bootstraps(scene):
    began = now()
    await start(scene, "a", way="join")
    assert now() - began >= 1


@on("tcb-dynamic")
async def test_on_gap_gets_the_gap_in_place_of_the_iteration(scene):
    scene.limits(SUBSCRIPTION_MESSAGES=3)
    (a,) = await start(scene, "a")
    gaps = []
    async with a.subscribe("t", on_gap=gaps.append) as messages:
        await publish(a, range(4), "t")
        assert await rest(messages, 1) == [3]
    assert len(gaps) == a.status().gaps == 1


@on("tcb-dynamic")
async def test_a_bus_is_entered_once_and_flushes_only_while_it_is_open(scene):
    bus = bus_of(scene, "a", "a")
    with pytest.raises(RuntimeError, match="enter the bus first"):
        await bus.flush()
    async with bus:
        assert BusInternals(bus).has_room
        with pytest.raises(RuntimeError, match="a bus can be entered once"):
            await bus.__aenter__()
        await bus.flush()
    with pytest.raises(GroupClosedError, match="the bus a is closed"):
        await bus.flush()
