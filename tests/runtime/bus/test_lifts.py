"""When a bus broadcasts the empty envelope that lifts the timestamps of the others."""

import asyncio

import causalcast
from causalcast.runtime.api.internals import GroupInternals
from causalcast.runtime.envelope import LIFT
from tests.runtime.bus.chosen_stacks import on
from tests.runtime.contract.buses import start
from tests.runtime.contract.readers import GAP, ROOM, publish, rest
from tests.runtime.contract.scene import until
from tests.runtime.internals import group_of, lift


def watch_lifts(scene):
    """Return a list that gets the sender's name for each empty envelope."""
    senders = []
    send = GroupInternals.send_envelope

    def watched(member, envelope, topic):
        if envelope.startswith(LIFT):
            senders.append(causalcast.member_name(member.host.name))
        return send(member, envelope, topic)

    scene.patch.setattr(GroupInternals, "send_envelope", watched)
    return senders


@on("tcb-dynamic", "vcube-ps")
async def test_an_eviction_causes_one_lift_and_a_start_none(scene):
    lifts = watch_lifts(scene)
    a, _, c = await start(scene, "abc")
    await publish(c, [1])
    await c.flush()
    assert lifts == []
    group_of(a).evict(group_of(c).identity)
    await until(lambda: c.status().rejoins)
    assert lifts == ["c"]
    for number in range(3):
        await publish(a, [number])
        await asyncio.sleep(1)
    assert lifts == ["c"]


@on("vcube-ps")
async def test_a_bus_that_drops_an_old_message_lifts_its_sender(scene):
    lifts = watch_lifts(scene)
    (a,) = await start(scene, "a", "ab")
    await publish(a, [1])
    await asyncio.sleep(15)
    scene.network.divide({"a": 1})
    (b,) = await start(scene, "b", "ab")
    messages = await b.subscribe(ROOM).__aenter__()
    scene.network.divide({})
    assert await rest(messages) == [GAP]
    assert lifts == ["b"]


@on("tcb-dynamic")
async def test_a_lift_waits_for_room_and_gives_a_flush_nothing_to_wait_for(scene):
    lifts = watch_lifts(scene)
    a, b = await start(scene, "ab")
    await publish(a, [1])
    await a.flush()
    with scene.patch.context() as patch:
        patch.setattr(causalcast.Group, "has_room", False)
        lift(a)
    assert lifts == []
    scene.network.cut("a", "b")
    await publish(b, [2])
    await until(lambda: lifts == ["a"], 1)
    await a.flush(1)
