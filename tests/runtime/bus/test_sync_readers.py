"""A blocking reader is handed its items, and neither a timeout nor an end leaves an item or a reader behind."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from causalcast import Bus, GapError, GroupClosedError, SyncBus
from causalcast.runtime.api.jobs import Job
from causalcast.runtime.bus.services import sync
from harness.ports import free_address
from tests.runtime.internals import sleeping_threads, stop_thread_of, waiting_items
from tests.waiting import PATIENCE_S, wait_until


@pytest.fixture
def pool():
    with ThreadPoolExecutor(48) as threads:
        yield threads


@pytest.fixture
def bus(pool):
    """It closes before the pool, and so ends the threads of a test that has failed."""
    with SyncBus(Bus("a", listen=free_address())) as running:
        yield running


@pytest.fixture
def jobs(monkeypatch):
    """For each job that the bus's thread has run as a task, the thread that has asked for it."""
    askers = []
    make = Job.__init__
    monkeypatch.setattr(Job, "__init__", lambda *given: askers.append(threading.current_thread()) or make(*given))
    return askers


def asleep(pool, reader, timeout=None):
    """Return the future of a `receive` that has begun to wait."""
    before = sleeping_threads(reader)
    receiving = pool.submit(reader.receive, timeout)
    wait_until(lambda: sleeping_threads(reader) > before)
    return receiving


@pytest.mark.parametrize("timeout", [None, PATIENCE_S, float("inf")])
def test_a_waiting_subscriber_starts_no_task(bus, pool, jobs, timeout):
    with bus.subscribe("t") as messages:
        jobs.clear()
        for payload in (b"%d" % number for number in range(20)):
            receiving = asleep(pool, messages, timeout)
            bus.publish("t", payload)
            assert receiving.result(PATIENCE_S).payload == payload
        # A reader that is preempted just before it sleeps asks for its message, so a few tasks are no fault.
        assert sum(thread is not threading.current_thread() for thread in jobs) < 10


def test_each_waiting_responder_is_handed_one_request_and_starts_no_task(bus, pool, jobs):
    with bus.serve("echo") as requests:
        jobs.clear()
        readers = [asleep(pool, requests) for _ in range(3)]
        calls = [pool.submit(bus.request, "echo", b"%d" % number, PATIENCE_S) for number in range(3)]
        received = [each.result(PATIENCE_S) for each in readers]
        assert len(jobs) < 6, "only the calls need one"
        for request in received:
            request.reply(request.payload)
        assert [each.result() for each in calls] == [b"0", b"1", b"2"]


def test_timeouts_that_race_with_messages_lose_and_repeat_none(bus, pool):
    chance = random.Random(1)
    received = []

    def read():
        while len(received) < 300:
            with suppress(TimeoutError):
                received.append(int(messages.receive(chance.uniform(0, 0.0005)).payload))

    with bus.subscribe("t") as messages:
        reading = pool.submit(read)
        for number in range(300):
            bus.publish("t", b"%d" % number)
            bus.status()
        reading.result(PATIENCE_S)
        with pytest.raises(TimeoutError, match=r"a has waited 0\.01 s"):
            messages.receive(0.01)
        assert sleeping_threads(messages) == 0
    assert received == [*range(300)]


def test_a_reader_gets_the_gap_before_the_messages_behind_it(bus, pool, limits):
    limits(SUBSCRIPTION_BYTES=10)
    with bus.subscribe("t") as messages:
        receiving = asleep(pool, messages)
        for payload in (b"handed over", b"dropped later", b"kept"):
            bus.publish("t", payload)
            bus.status()
        assert receiving.result(PATIENCE_S).payload == b"handed over"
        with pytest.raises(GapError):
            messages.receive()
        assert messages.receive().payload == b"kept"


@pytest.mark.parametrize("kind", ["subscribe", "serve"])
@pytest.mark.parametrize("ending", ["stop", "exit", "close", "thread"])
def test_every_end_wakes_all_waiting_readers(bus, pool, kind, ending):
    reader = getattr(bus, kind)("t").__enter__()
    waiting = [asleep(pool, reader) for _ in range(2)]
    {"stop": reader.stop, "exit": reader.__exit__, "close": bus.close, "thread": lambda: stop_thread_of(bus)}[ending]()
    assert [type(each.exception(PATIENCE_S)) for each in waiting] == [GroupClosedError] * 2


def test_a_backlog_of_requests_takes_few_tasks_and_stop_still_hands_over_the_unread_ones(bus, pool, jobs, limits):
    limits(sync, TURN_S=PATIENCE_S, alone=True)  # on a busy machine, a pause would end the burst
    with bus.serve("echo") as first:
        calls = [pool.submit(bus.request, "echo", b"%d" % number, PATIENCE_S) for number in range(46)]
        wait_until(lambda: waiting_items(first) == len(calls))
        jobs.clear()
        for _ in range(40):
            request = first.receive()
            request.reply(b"first " + request.payload)
        assert len(jobs) < 60, "each of the 80 calls has started a task"
        with pytest.raises(TypeError):
            request.reply("text")
        with bus.serve("echo") as second:
            first.stop()
            assert [*first] == []
            for _ in range(6):
                request = second.receive(PATIENCE_S)
                request.reply(b"second " + request.payload)
            replies = [each.result().split() for each in calls]
    assert [int(number) for _, number in replies] == [*range(46)]
    assert [name for name, _ in replies].count(b"first") == 40
