"""A status can be read from any thread, and reading it changes nothing."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import causalcast
from causalcast import Delivered
from causalcast.testing import Cluster
from harness.ports import free_address
from tests.runtime.contract.scene import SYSTEMS, promise, way_in

BURST = 200


@pytest.mark.parametrize("stack", SYSTEMS)
def test_any_thread_reads_the_status_of_a_busy_blocked_or_ended_loop(stack):
    addresses = {name: free_address() for name in ("r", "r.a")}
    writer, reader = (
        causalcast.Bus(name, listen=address, stack=stack, **way_in(stack, name, addresses))
        for name, address in addresses.items()
    )
    counts = []
    is_done = threading.Event()

    def watch():
        while not is_done.is_set():
            counts.append(writer.status().broadcasts)

    async def main():
        async with writer, reader, reader.subscribe("t") as messages:
            watching = asyncio.create_task(asyncio.to_thread(watch))
            try:
                while len(counts) < 20 and not watching.done():
                    for _ in range(BURST):
                        await writer.publish("t", b"")
                    for _ in range(BURST):
                        await anext(messages)
            finally:
                is_done.set()
                await watching
            assert counts == sorted(counts)
            sent = writer.status().broadcasts
            for _ in range(BURST):
                await writer.publish("t", b"")
            with ThreadPoolExecutor(1) as pool:
                assert pool.submit(writer.status).result().broadcasts == sent + BURST

    asyncio.run(main())
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(writer.status).result().phase == "closed"


def day_with_a_partition(stack, *, reads_status):
    """Return all that a subscriber gets, and the final status of both buses."""
    got = []

    async def read(messages):
        async for message in messages:
            got.append((message.tag.counter, message.payload, asyncio.get_running_loop().time()))

    async def main():
        writer = cluster["a"]
        async with cluster["b"].subscribe("t") as messages:
            reading = asyncio.create_task(read(messages))
            for second in range(30):
                cluster.network.divide({"b": 1} if 10 <= second < 18 else {})
                for number in range(20):
                    await writer.publish("t", b"%d" % number)
                    assert not reads_status or writer.status().broadcasts == 20 * second + number + 1
                await asyncio.sleep(1)
            reading.cancel()
        return [cluster[name].status() for name in "ab"]

    with Cluster(1) as cluster:
        for name in "ab":
            cluster.bus(name, stack=stack)
        cluster.advance(3)
        return got, [(each.broadcasts, each.deliveries, each.sent_bytes) for each in cluster.run(main(), 100)]


@pytest.mark.parametrize("stack", [each for each in SYSTEMS if "routed" not in each])
def test_a_bus_whose_status_is_read_sends_the_same_batches_at_the_same_times(stack):
    watched = day_with_a_partition(stack, reads_status=True)
    assert len(watched[0]) == 600
    assert watched == day_with_a_partition(stack, reads_status=False)


@promise()
async def test_a_status_amid_a_burst_counts_each_message(scene):
    writer, reader, _ = await scene.start_all()
    for number in range(BURST):
        await writer.broadcast(b"", scene.topic)
        assert writer.status().broadcasts == number + 1
    await asyncio.sleep(2)
    for number in range(BURST):
        while not isinstance(await anext(reader), Delivered):
            pass
        assert reader.status().deliveries == number + 1


@pytest.mark.parametrize("journal", [False, True])
def test_the_lag_of_a_peer_amid_a_burst_counts_each_message(journal):
    async def main():
        for sent in range(1, BURST + 1):
            await writer.broadcast(b"")
            assert [(link.lag, link.lacks) for link in writer.status().links] == [(sent, sent)]

    with Cluster(1) as cluster:
        writer = cluster.group("writer", journal=journal)
        cluster.group("idle", journal=journal)
        cluster.advance(3)
        cluster.run(main())


@pytest.mark.parametrize("stack", [each for each in SYSTEMS if "routed" not in each])
@pytest.mark.parametrize("count", [2, BURST])
def test_a_publisher_that_exits_once_nothing_is_unacknowledged_loses_no_message(stack, count):
    async def main():
        async with reader.subscribe("t") as messages:
            await asyncio.sleep(3)
            for _ in range(count):
                await writer.publish("t", b"x")
            while any(link.unacknowledged for link in writer.status().links):
                await asyncio.sleep(0.1)
            cluster.kill("a")
            for _ in range(count):
                await anext(messages)

    with Cluster(1) as cluster:
        writer, reader = (cluster.bus(name, stack=stack) for name in "ab")
        cluster.run(main())


@pytest.mark.parametrize("stack", ["tcb-dynamic", "pc", "cptcast", "locamu"])
def test_the_unacknowledged_frames_of_a_link_amid_a_burst_count_each_message(stack):
    async def main():
        async with (
            causalcast.open("r", listen="r:7400", stack=stack) as writer,
            causalcast.open("r.a", listen="a:7400", join="r:7400", stack=stack, send_only=True),
        ):
            await asyncio.sleep(3)
            for sent in range(1, 40):
                await writer.broadcast(bytes(100))
                (link,) = writer.status().links
                assert link.unacknowledged - sent in (0, 1)  # an overlay adds a frame of its own
                assert link.resend_bytes >= 100 * sent

    with Cluster(1) as cluster:
        cluster.run(main())


def test_a_bus_counts_its_open_batch_as_one_unstable_message():
    async def main():
        for _ in range(3):
            await writer.publish("t", b"")
        status = writer.status()
        assert [(link.lag, link.lacks, link.unacknowledged) for link in status.links] == [(2, 2, 2)]
        assert status.unstable == 2

    with Cluster(1) as cluster:
        writer, _ = (cluster.bus(name) for name in "ab")
        cluster.advance(3)
        cluster.run(main())
