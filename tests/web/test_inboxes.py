"""What expires in the inboxes of a process, on a clock that the test sets."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest

from causalcast.web import inboxes as module
from causalcast.web.inboxes import ADD, TO_CHANNEL, TO_GROUP, Inboxes
from tests.datatypes.replicas import on_a_loop

EXPIRY_S = 60
GROUP_EXPIRY_S = 1000


class Process:
    def __init__(self):
        self.now = 0
        self.inboxes = Inboxes(lambda _: 100, EXPIRY_S, GROUP_EXPIRY_S, "worker")

    def send(self, kind, name, number):
        self.inboxes.file([msgspec.msgpack.encode((kind, name, number))])

    def sweep_at(self, now):
        self.now = now
        self.inboxes.sweep()

    async def unread(self, channel):
        numbers = []
        while True:
            receiving = asyncio.create_task(self.inboxes.receive(channel))
            await asyncio.sleep(0)
            if receiving.cancel():
                await asyncio.wait([receiving])
                return numbers
            numbers.append(msgspec.msgpack.decode(receiving.result()))


@pytest.fixture
def process(monkeypatch):
    made = Process()
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: made.now))
    return made


@on_a_loop
async def test_a_consumer_that_waits_stays_in_its_group_beyond_all_expiries(process):
    channel = process.inboxes.new_channel("")
    process.inboxes.change(ADD, "room", channel)
    receiving = asyncio.create_task(process.inboxes.receive(channel))
    await asyncio.sleep(0)
    process.sweep_at(2 * GROUP_EXPIRY_S)
    process.send(TO_GROUP, "room", 1)
    await asyncio.sleep(0)
    assert msgspec.msgpack.decode(receiving.result()) == 1


@on_a_loop
async def test_only_old_messages_expire_and_only_their_channel_is_warned_of(process, caplog):
    busy, other = (process.inboxes.new_channel("") for _ in range(2))
    process.send(TO_CHANNEL, busy, 1)
    process.now = 50
    process.send(TO_CHANNEL, busy, 2)
    process.sweep_at(EXPIRY_S + 10)
    assert await process.unread(other) == []
    assert "has lost" not in caplog.text
    assert await process.unread(busy) == [2]
    assert caplog.text.count(f"{busy} has lost 1 messages") == 1
