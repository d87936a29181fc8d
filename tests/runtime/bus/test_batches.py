"""When a batch ends, and the messages into which it is divided."""

from types import SimpleNamespace

import pytest

from causalcast.runtime.bus.batches import Batch
from causalcast.runtime.limits import COALESCE_S


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=100.0, monotonic=lambda: clock.now)
    monkeypatch.setattr("causalcast.runtime.bus.batches.time", clock)
    return clock


def gather(batch, keys):
    for key in keys:
        batch.keys.append(key)
        batch.payloads.append(key.encode())


@pytest.mark.parametrize(
    ("added", "iterations"),
    [([5], 1), ([0, 0], 2), ([0, 1, 0], 3), ([0, 1, 2, 1, 0], 5)],
    ids=["a burst", "a single message", "two messages with a yield", "a publisher that yields"],
)
def test_a_batch_ends_in_the_first_iteration_that_shows_its_publisher_to_be_done(added, iterations, clock):
    batch = Batch(lambda *_: None, mixes_topics=True)
    for _ in range(2):  # nothing of the first batch affects the second
        clock.now += 1
        batch.open(1000)
        verdicts = []
        for count in added:
            gather(batch, "t" * count)
            verdicts.append(batch.goes_on())
        assert verdicts == [True] * (iterations - 1) + [False]
        batch.end()


def test_a_publisher_that_never_pauses_delays_no_message_for_long(clock):
    batch = Batch(lambda *_: None, mixes_topics=True)
    batch.open(1000)
    verdicts = []
    for _ in range(4):
        verdicts.append(batch.goes_on())
        gather(batch, "t")
        clock.now += 0.4 * COALESCE_S
    assert verdicts == [True, True, True, False]


@pytest.mark.parametrize(
    ("mixes_topics", "keys", "expected"),
    [
        (True, "", []),
        (True, "tt", [([b"t", b"t"], "t", ())]),
        (True, "tut", [([b"t", b"u", b"t"], "", [*"tut"])]),
        (False, "tut", [([b"t", b"t"], "t", ()), ([b"u"], "u", ())]),
    ],
)
def test_topics_share_a_message_only_where_they_share_an_order(mixes_topics, keys, expected):
    sent = []
    batch = Batch(lambda *message: sent.append(message), mixes_topics=mixes_topics)
    batch.open(1000)
    gather(batch, keys)
    for _ in range(2):
        batch.end()
    assert (sent, batch.room) == (expected, 0)
