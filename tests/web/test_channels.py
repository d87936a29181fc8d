"""The channel layer. Two layers with one folder stand for two workers."""

import asyncio
import subprocess
import sys

import pytest
from asgiref.sync import async_to_sync

from causalcast.web.channels import BusChannelLayer
from harness.ports import HOST, free_range
from tests.waiting import wait_until
from tests.web.internals import channels_of


@pytest.fixture
def config(tmp_path):
    return {"folder": str(tmp_path), "listen": f"{HOST}:{free_range(3)[0]}"}


@pytest.fixture
def layer(config):
    made = []

    def layer(**options):
        made.append(BusChannelLayer(**config, **options))
        return made[-1]

    yield layer
    for each in made:
        asyncio.run(each.close())


async def receive(layer, channel):
    return (await asyncio.wait_for(layer.receive(channel), 60))["n"]


def test_messages_to_a_channel_and_its_groups_come_in_one_order_from_any_event_loop(layer):
    one, two = layer(), layer()
    channel = async_to_sync(one.new_channel)()
    async_to_sync(one.group_add)("here", channel)
    async_to_sync(two.group_add)("there", channel)
    async_to_sync(two.group_send)("here", {"n": 0})
    async_to_sync(two.send)(channel, {"n": b"\x01"})
    async_to_sync(two.group_send)("there", {"n": 2})
    async_to_sync(two.group_discard)("there", channel)
    async_to_sync(two.group_send)("there", {"n": "discarded"})
    async_to_sync(two.group_send)("here", {"n": [3]})
    assert [async_to_sync(receive)(one, channel) for _ in range(4)] == [0, b"\x01", 2, [3]]
    assert len(one.status().members) == 2


def test_a_cancelled_receive_loses_neither_messages_nor_groups_and_each_consumer_has_its_own_copy(layer):
    async def main(one):
        first, second = await one.new_channel(), await one.new_channel()
        for channel in (first, second):
            await one.group_add("room", channel)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(one.receive(first), 0.01)
        await one.group_send("room", {"n": [1]})
        await one.group_discard("room", second)
        (await receive(one, first)).clear()
        assert await receive(one, second) == [1]

    asyncio.run(main(layer()))


def test_the_check_of_channels_tutorial_works(layer):
    one = layer()
    async_to_sync(one.send)("test_channel", {"type": "hello"})
    assert async_to_sync(one.receive)("test_channel") == {"type": "hello"}


def test_a_full_channel_drops_with_one_warning_and_holds_up_no_other(layer, caplog):
    async def main(one):
        slow, quick = await one.new_channel(), await one.new_channel()
        for channel in (slow, quick):
            await one.group_add("room", channel)
        for number in range(6):
            await one.group_send("room", {"n": number})
            assert await receive(one, quick) == number
        assert [await receive(one, slow) for _ in range(2)] == [0, 1]
        await one.send(slow, {"n": 6})
        assert await receive(one, slow) == 6

    asyncio.run(main(layer(capacity=2)))
    assert caplog.text.count("has 2 unread messages") == 1


def test_the_channel_of_a_consumer_that_has_ended_is_deleted_and_a_waiting_one_stays(layer):
    async def main(one):
        ended, waiting = await one.new_channel(), await one.new_channel()
        await one.group_add("room", ended)
        await one.group_send("room", {"n": 0})
        receiving = asyncio.create_task(receive(one, waiting))
        await asyncio.sleep(0)
        await one.group_add("room", waiting)
        await asyncio.to_thread(wait_until, lambda: channels_of(one) == {waiting})
        await one.group_send("room", {"n": 1})
        assert await receiving == 1

    asyncio.run(main(layer(expiry=0.2)))


def test_a_script_that_sends_and_exits_reaches_the_workers(layer, config):
    one = layer()
    channel = async_to_sync(one.new_channel)()
    async_to_sync(one.group_add)("room", channel)
    script = (
        "from asgiref.sync import async_to_sync; from causalcast.web.channels import BusChannelLayer\n"
        f"layer = BusChannelLayer(**{config!r})\n"
        "for n in range(50): async_to_sync(layer.group_send)('room', {'n': n})"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, timeout=120, check=True)
    assert done.stderr == b""
    assert [async_to_sync(receive)(one, channel) for _ in range(50)] == [*range(50)]


def test_a_wrong_setting_is_refused_when_the_layer_is_made(config):
    with pytest.raises(TypeError, match="not hosts"):
        BusChannelLayer(**config, hosts=["redis://localhost"])
