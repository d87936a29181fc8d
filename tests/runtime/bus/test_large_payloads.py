"""Large payloads share large batches, which harm neither a slow link nor the small messages among them."""

import random
from itertools import groupby

import pytest

from causalcast.runtime.bus.batches import BATCH_BYTES, BEHIND_SMALL_BYTES, SMALL_BYTES
from causalcast.testing import Cluster
from tests.runtime.contract.scene import SYSTEMS

LARGE = 10_000


def payloads_of(sizes):
    chance = random.Random(1)
    return [chance.randbytes(size) for size in sizes]


async def burst(publisher, subscriber, payloads):
    """Publish `payloads`, and return the sizes in each message of the group that has carried them."""
    async with subscriber.subscribe("t") as messages:
        for payload in payloads:
            await publisher.publish("t", payload)
        received = [await anext(messages) for _ in payloads]
    assert [each.payload for each in received] == payloads
    return [[len(each.payload) for each in batch] for _, batch in groupby(received, lambda each: each.tag)]


def test_only_the_first_payload_of_a_burst_travels_alone_and_the_others_fill_their_batches():
    full = BATCH_BYTES // LARGE
    with Cluster() as cluster:
        a, b = cluster.bus("a"), cluster.bus("b")
        batches = cluster.run(burst(a, b, payloads_of([LARGE] * (1 + 3 * full))))
    assert [*map(len, batches)] == [1, full, full, full]


@pytest.mark.parametrize("seed", range(3))
def test_few_bytes_follow_a_small_payload_in_its_batch(seed):
    sizes = random.Random(seed).choices([0, SMALL_BYTES - 1, LARGE, 100_000, 300_000], [2, 2, 60, 3, 1], k=300)
    with Cluster() as cluster:
        a, b = cluster.bus("a"), cluster.bus("b")
        batches = cluster.run(burst(a, b, payloads_of(sizes)))
    behind = [sum(batch[at:]) for batch in batches for at, size in enumerate(batch) if size < SMALL_BYTES]
    assert LARGE < max(behind) <= BEHIND_SMALL_BYTES
    assert max(sum(batch) for batch in batches if len(batch) > 1) <= BATCH_BYTES


@pytest.mark.parametrize("stack", SYSTEMS[:5])
def test_full_batches_do_not_make_a_link_of_256_kbit_look_dead(stack, caplog):
    with Cluster() as cluster:
        buses = [cluster.bus(name, stack=stack) for name in "abc"]
        cluster.advance(20)
        cluster.uplink("b", mbit=0.256, round_trip=0.1)
        with caplog.at_level("INFO", "causalcast"):
            caplog.clear()
            batches = cluster.run(burst(buses[0], buses[1], payloads_of([LARGE] * 60)), timeout=600)
            cluster.advance(20)
            complaints = [text for text in caplog.messages if "is down" in text or "evict" in text]
        assert max(map(sum, batches)) > BATCH_BYTES - 2 * LARGE
        assert complaints == []
        assert [(each.status().gaps, each.status().rejoins) for each in buses] == [(0, 0)] * 3
