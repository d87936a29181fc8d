"""A reader that is slow holds up the senders of TCB, in bytes too. One that is away holds up nobody for long."""

import asyncio

import pytest

import causalcast
from causalcast.protocols.tcb.state import backlog
from causalcast.runtime.limits import ABSENT_S
from causalcast.testing import Cluster

PAYLOAD = bytes(10_000)
LINK_MESSAGES = 100


@pytest.fixture(autouse=True)
def small_bounds(limits):
    size = LINK_MESSAGES * len(PAYLOAD)
    limits(RESEND_BYTES=size, QUEUED_BYTES=size, SUPPLY_WEIGHT=size // 16)
    limits(backlog, PAGE_WEIGHT=size // 32)


class Pipeline:
    """A sender that runs flat out, and a reader that takes five messages a second."""

    def __init__(self, network):
        self.network = network
        self.sent = 0
        self.taken = 0
        self.limit = 20 * LINK_MESSAGES

    async def send(self, group):
        while self.sent < self.limit:
            await group.broadcast(PAYLOAD)
            self.sent += 1
            await asyncio.sleep(0.01)

    async def read(self, group):
        async for event in group:
            if isinstance(event, causalcast.Delivered):
                self.taken += 1
                await asyncio.sleep(0.2)

    def hang(self, seconds):
        self.network.stall("sender", "reader", seconds)
        self.network.stall("reader", "sender", seconds)


def play(story):
    async def main():
        pipeline = Pipeline(cluster.network)
        options = {"compression": "never"}
        async with (
            causalcast.open("sender", listen="sender:7400", send_only=True, **options) as sender,
            causalcast.open("reader", listen="reader:7400", join="sender:7400", **options) as reader,
        ):
            tasks = [asyncio.create_task(pipeline.send(sender)), asyncio.create_task(pipeline.read(reader))]
            await story(pipeline, sender)
            for task in tasks:
                task.cancel()

    with Cluster(1) as cluster:
        cluster.run(main(), 1000)


async def obstacles(sender, seconds):
    seen = set()
    for _ in range(seconds):
        await asyncio.sleep(1)
        seen.add(sender.status().obstacle)
    return seen


def test_a_sender_stays_within_the_buffers_of_a_slow_reader_and_names_it():
    async def story(pipeline, sender):
        assert "reader to acknowledge" in await obstacles(sender, 40)
        assert pipeline.sent - pipeline.taken < 4 * LINK_MESSAGES

    play(story)


def test_a_reader_that_hangs_delays_a_sender_once_and_then_bounds_its_lead_again():
    async def story(pipeline, sender):
        await asyncio.sleep(5)
        pipeline.hang(8)
        await asyncio.sleep(ABSENT_S + 1)
        before = pipeline.sent
        await asyncio.sleep(2)
        assert pipeline.sent - before > 190
        await asyncio.sleep(3)
        lead = pipeline.sent - pipeline.taken
        assert "reader to catch up" in await obstacles(sender, 40)
        assert pipeline.sent - pipeline.taken < lead + 2 * LINK_MESSAGES
        assert lead + 2 * LINK_MESSAGES < pipeline.limit - pipeline.taken

    play(story)
