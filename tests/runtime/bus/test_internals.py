"""What a bus tells the outbox of its blocking wrapper, and how it decodes the names in its status."""

import asyncio

import pytest

from causalcast import GroupClosedError, TopicError
from causalcast.runtime.bus.internals import BusInternals
from causalcast.runtime.bus.status import with_plain_names
from tests.runtime.bus.chosen_stacks import on
from tests.runtime.contract.buses import start
from tests.runtime.contract.readers import publish


@on("tcb-dynamic")
async def test_a_bus_that_is_closing_takes_nothing_more(scene):
    a, _ = await start(scene, "ab")
    internals = BusInternals(a)
    await publish(a, [1])
    assert internals.has_room
    closing = scene.spawn(a.close())
    await asyncio.sleep(0)
    assert not internals.has_room
    assert not internals.publish_without_room("t", b"")
    with pytest.raises(GroupClosedError):
        internals.check_not_ended()
    with pytest.raises(GroupClosedError):
        await internals.flush_if_connected(1)
    await closing


@on("tcb-dynamic", "vcube-ps")
async def test_only_a_publication_that_cannot_be_refused_may_wait_in_the_outbox(scene):
    (a,) = await start(scene, "a")
    internals = BusInternals(a)
    await a.publish("t", b"")
    assert internals.accepts("t", bytes(a.payload_limit))
    assert not internals.accepts("t", bytes(a.payload_limit + 1))
    assert not internals.accepts(["t"], b"")
    assert internals.accepts("new", b"") == (scene.stack == "tcb-dynamic")  # VCube-PS limits its topics
    if scene.stack == "tcb-dynamic":
        with pytest.raises(TopicError):
            internals.accepts("", b"")


@on("tcb-dynamic")
async def test_a_message_that_is_written_now_waits_for_no_later_one(scene):
    (a,) = await start(scene, "a")
    async with a.subscribe("t") as messages:
        await publish(a, [1, 2], "t")
        BusInternals(a).write_now()
        await publish(a, [3], "t")
        assert len({(await anext(messages)).tag for _ in range(3)}) == 3


def test_names_are_decoded_in_every_part_of_a_status():
    assert with_plain_names({"a": ("b", 1), "c": "d"}, str.upper) == {"A": ("B", 1), "C": "D"}
