"""Each publication in an outbox is sent once and in order, or its loss is reported, however a sender meets its end."""

import asyncio
import contextlib
import itertools

import pytest

from causalcast import GroupClosedError, NoRoomError
from causalcast.runtime.bus import outbox as module
from causalcast.runtime.bus.outbox import OUTBOX_BYTES, Outbox
from tests.datatypes.replicas import on_a_loop
from tests.runtime.bus.interleaving import SlowBus, at_line


@contextlib.asynccontextmanager
async def filled(bus, payloads=(b"1", b"2", b"3")):
    """Give an outbox whose task has begun to publish `payloads`. It must leave no task behind."""
    before = asyncio.all_tasks()
    outbox = Outbox(bus)
    for payload in payloads:
        outbox.put("t", payload)
    await asyncio.sleep(1)
    yield outbox
    outbox.stop("the test is over")
    await asyncio.sleep(1)
    assert asyncio.all_tasks() == before


@pytest.mark.parametrize("refuses", [False, True], ids=["backpressure", "a full backlog"])
@pytest.mark.parametrize("spare", [0, 1, 9])
@on_a_loop
async def test_the_last_draining_sends_each_message_once_and_in_order(refuses, spare, caplog):
    bus = SlowBus(refuses=refuses, spare=spare)
    async with filled(bus) as outbox:
        assert not outbox.is_clear
        outbox.hand_over()
        assert bus.sent == [b"1", b"2", b"3"][:spare]
        assert outbox.is_clear == (spare == 9)
        bus.has_room = True
        await asyncio.sleep(5)
        assert bus.sent == [b"1", b"2", b"3"]
        outbox.put("t", b"4")
        await asyncio.sleep(5)
        assert bus.sent == [b"1", b"2", b"3", b"4"]
    assert caplog.messages == []


@on_a_loop
async def test_a_stop_wakes_the_waiting_senders_and_reports_the_loss_once(caplog):
    bus = SlowBus()
    async with filled(bus, [bytes(OUTBOX_BYTES)]) as outbox:
        waiting = asyncio.create_task(outbox.emptied())
        await asyncio.sleep(1)
        assert outbox.stop("the disk has failed") == 1
        bus.has_room = True
        await outbox.settled()
        assert (len(outbox), outbox.is_full, outbox.is_clear) == (0, False, False)
        with pytest.raises(GroupClosedError, match="the disk has failed"):
            await asyncio.wait_for(waiting, 5)
        await asyncio.sleep(1)
        with pytest.raises(GroupClosedError, match="the disk has failed"):
            outbox.put("t", b"")
    assert (bus.sent, len(caplog.messages)) == ([], 1)


@on_a_loop
async def test_a_stop_ends_the_wait_of_a_call_for_which_there_was_room():
    async with filled(SlowBus(has_room=True), ()) as outbox:
        asyncio.get_running_loop().call_soon(outbox.stop, "it ends")
        outbox.put("t", b"1")
        await outbox.settled()
        assert not len(outbox)


@on_a_loop
async def test_a_bus_that_fails_without_room_ends_its_outbox(caplog):
    bus = SlowBus(refuses=True)
    async with filled(bus, ()) as outbox:
        outbox.put("t", b"1")
        with pytest.raises(NoRoomError):
            await asyncio.wait_for(outbox.emptied(), 5)
        bus.has_ended = True
        await asyncio.sleep(5)
        assert caplog.messages == ["slow could not send its last 1 messages: it has failed"]


@on_a_loop
async def test_a_call_comes_behind_the_publications_for_which_there_is_room():
    bus = SlowBus(has_room=True)
    async with filled(bus, ()) as outbox:
        outbox.put("t", bytes(OUTBOX_BYTES))
        await outbox.settled()
        assert (len(bus.sent), outbox.is_full) == (1, False)
        bus.has_room = False
        outbox.put("t", b"2")
        await outbox.settled()
        assert len(outbox) == 1
        outbox.hand_over()


@pytest.mark.parametrize("call", ["emptied", "settled"])
@on_a_loop
async def test_a_message_whose_sender_was_interrupted_leaves_with_the_next_call(call, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    bus = SlowBus(has_room=True)
    async with filled(bus, ()) as outbox:
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):  # noqa: PT012
            patch.setattr(asyncio.get_running_loop(), "call_soon_threadsafe", interrupt)
            outbox.put("t", b"1")
        await asyncio.wait_for(getattr(outbox, call)(), 5)
        assert bus.sent == [b"1"]


@on_a_loop
async def test_a_sender_needs_no_further_call_at_whichever_line_it_meets_the_task():
    for number in itertools.count():
        bus = SlowBus(has_room=True)
        async with filled(bus, ()) as outbox:
            with at_line(number, module, "_publish_waiting", lambda outbox=outbox: outbox.put("t", b"2")) as done:
                outbox.put("t", b"1")
                await asyncio.sleep(1)
            assert bus.sent == [b"1", b"2"][: 1 + len(done)], number
        if not done:
            break
    assert number > 8


@on_a_loop
async def test_a_publication_that_meets_the_stop_either_raises_or_is_counted_as_lost():
    for number in itertools.count():
        async with filled(bus := SlowBus(), ()) as outbox:
            has_raised = True
            with at_line(number, module, "put", lambda outbox=outbox: outbox.stop("it ends")) as lost:  # noqa: SIM117
                with contextlib.suppress(GroupClosedError):
                    outbox.put("t", b"1")
                    has_raised = False
            if not lost:
                break
            outbox.hand_over()
            assert (has_raised + lost[0], bus.sent) == (1, []), number
    assert number > 5
