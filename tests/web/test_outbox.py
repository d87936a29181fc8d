"""The bounds of the outbox, and what it says at its end."""

import asyncio

import pytest

from causalcast.web.outbox import OUTBOX_BYTES, OUTBOX_MESSAGES, Outbox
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
