"""The bounds of the outbox, its errors, and what it says at its end."""

import asyncio

import pytest

from causalcast import NoRoomError, TopicError
from causalcast.runtime.bus.outbox import OUTBOX_BYTES, OUTBOX_MESSAGES, Outbox
from tests.clock import until
from tests.datatypes.replicas import on_a_loop


class StalledBus:
    name = "stalled"

    async def publish(self, *_):
        await asyncio.Future()


async def end_outbox():
    """Cancel its task, as the end of the bus's thread does."""
    await asyncio.sleep(0)
    (task,) = (each for each in asyncio.all_tasks() if "outbox" in each.get_name())
    task.cancel()
    await asyncio.wait([task])


@pytest.mark.parametrize(("count", "size"), [(OUTBOX_MESSAGES, 1), (2, OUTBOX_BYTES // 2)])
@on_a_loop
async def test_it_is_full_at_either_bound_and_not_before(count, size):
    outbox = Outbox(StalledBus())
    for _ in range(count):
        assert not outbox.is_full
        outbox.put("t", bytes(size))
    assert outbox.is_full
    await end_outbox()


@pytest.mark.parametrize(("count", "lines"), [(0, []), (2, ["stalled could not send its last 2 messages"])])
@on_a_loop
async def test_its_end_logs_an_error_only_if_messages_are_lost(count, lines, caplog):
    outbox = Outbox(StalledBus())
    for _ in range(count):
        outbox.put("t", b"")
    await end_outbox()
    assert [each.partition(":")[0] for each in caplog.messages] == lines


class RefusingBus:
    """It refuses the payload `refused` with `error`, until that is `None`."""

    name = "refusing"

    def __init__(self, error):
        self.error = error
        self.sent = []

    @property
    def has_room(self):
        return self.error is None

    def check_not_ended(self):
        pass

    async def publish(self, _topic, payload):
        if payload == b"refused" and self.error is not None:
            raise self.error
        self.sent.append(payload)


@on_a_loop
async def test_without_room_each_caller_gets_the_error_and_nothing_is_lost_or_overtaken():
    bus = RefusingBus(NoRoomError("an operator must act"))
    outbox = Outbox(bus)
    for payload in (b"first", b"refused", b"third"):
        outbox.put("t", payload)
    with pytest.raises(NoRoomError):
        await outbox.emptied()
    with pytest.raises(NoRoomError):
        outbox.put("t", b"not accepted")
    bus.error = None
    await until(lambda: not outbox)
    outbox.put("t", b"last")
    await outbox.emptied()
    assert bus.sent == [b"first", b"refused", b"third", b"last"]
    await end_outbox()


@on_a_loop
async def test_the_refusal_of_one_message_reaches_one_caller_and_the_outbox_goes_on():
    bus = RefusingBus(TopicError("too many topics"))
    outbox = Outbox(bus)
    for payload in (b"refused", b"second"):
        outbox.put("t", payload)
    with pytest.raises(TopicError):
        await outbox.emptied()
    outbox.put("t", b"last")
    await outbox.emptied()
    assert bus.sent == [b"second", b"last"]
    await end_outbox()
