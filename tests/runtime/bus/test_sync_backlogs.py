"""A blocking service keeps its promises when it works off a backlog, where its calls take a quicker way."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from causalcast import Bus, CallError, GapError, ServiceError, SyncBus, SyncRequest
from causalcast.runtime.api import burst_calls
from causalcast.runtime.bus import sync_reader
from causalcast.runtime.bus.services import sync
from harness.ports import free_address
from tests.runtime.internals import waiting_items
from tests.waiting import PATIENCE_S, wait_until


@pytest.fixture
def pool():
    with ThreadPoolExecutor(8) as threads:
        yield threads


@pytest.fixture
def bus(pool, limits):
    """All calls of its services but the first count as rapid, however slow the machine is."""
    limits(sync, TURN_S=1000, alone=True)
    limits(burst_calls, WRITTEN_CALLS=1)
    limits(SEED_LISTENING_S=0)
    with SyncBus(Bus("a", listen=free_address())) as running:
        yield running


def backlog(bus, pool, service, count):
    """Return the futures of so many requests, which are in the queue of `service` in this order."""
    calls = []
    for number in range(count):
        waiting = waiting_items(service)
        calls.append(pool.submit(bus.request, "price", b"%d" % number, PATIENCE_S))
        wait_until(lambda waiting=waiting: waiting_items(service) > waiting)
    return calls


@pytest.mark.parametrize("is_declined", [False, True])
def test_each_request_of_a_backlog_is_read_once_and_gets_its_own_answer(is_declined, bus, pool, monkeypatch):
    if is_declined:  # as is a call that comes just when the bus's thread returns to its event loop
        monkeypatch.setattr(burst_calls.BurstCalls, "put", lambda _, call: call.decline())
    with bus.serve("price") as service:
        calls = backlog(bus, pool, service, 6)
        for number in range(5):
            request = service.receive(PATIENCE_S)
            assert (request.topic, request.sender, request.payload) == ("price", "a", b"%d" % number)
            request.reply(request.payload + b" euros")
        service.receive(PATIENCE_S).fail("sold out")
        assert [call.result() for call in calls[:5]] == [b"%d euros" % number for number in range(5)]
        with pytest.raises(ServiceError, match="sold out"):
            calls[5].result()
        with pytest.raises(TimeoutError):
            service.receive(0)


def test_a_reader_that_finds_only_an_expired_request_waits_for_the_next(bus, pool):
    with bus.serve("price") as service:
        backlog(bus, pool, service, 1)
        service.receive(PATIENCE_S).reply(b"")
        while not waiting_items(service):  # so short a request may also expire before it is sent
            with pytest.raises((TimeoutError, CallError)):
                bus.request("price", b"expired", 0.01)
        time.sleep(0.02)  # the responder counts the timeout from the request's arrival
        receiving = pool.submit(service.receive, PATIENCE_S)
        wait_until(lambda: not waiting_items(service))
        pool.submit(bus.request, "price", b"current", PATIENCE_S)
        assert receiving.result().payload == b"current"


def test_the_time_that_a_reader_has_slept_counts_towards_its_timeout(bus, pool, monkeypatch):
    monkeypatch.setattr(sync_reader, "time", SimpleNamespace(monotonic=itertools.count(1, 3600).__next__))
    with bus.serve("price") as service:
        assert type(pool.submit(service.receive, 3000).exception(PATIENCE_S)) is TimeoutError


def test_a_backlog_has_its_messages_and_gaps_in_one_order_with_its_requests(bus, pool, limits):
    limits(SUBSCRIPTION_MESSAGES=4)
    gaps = []
    with bus.serve("price", on_gap=gaps.append) as service:
        assert service.add("one", "two") is service
        for _ in range(2):
            for topic, waiting in (("one", 1), ("one", 2), ("one", 3), ("one", 4), ("two", 2)):
                bus.publish(topic, b"")
                wait_until(lambda waiting=waiting: waiting_items(service) == waiting)  # so that no two share a batch
            backlog(bus, pool, service, 1)
            message, request = (service.receive(PATIENCE_S) for _ in range(2))
            assert (message.topic, type(request)) == ("two", SyncRequest)
            request.reply(b"")
    assert [type(gap) for gap in gaps] == [GapError] * 2
