"""A thread's burst goes through the outbox of `SyncBus`, and no way to end loses more than the manual says."""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import count, islice

import pytest

import causalcast
from causalcast import Bus, SyncBus
from causalcast.runtime.api.burst_calls import WRITTEN_CALLS, Burst
from causalcast.runtime.bus.outbox import OUTBOX_MESSAGES, Outbox
from harness.ports import free_address

JOB = """
import multiprocessing, os, sys, threading
import causalcast

def job(seed, count, ending):
    bus = causalcast.SyncBus(causalcast.Bus("job", listen="127.0.0.1:0", join=seed)).start()

    def burst():
        for number in range(count):
            bus.publish("t", (b"%d" % number).ljust(30_000 if ending == "multiprocessing" else 0))

    if ending == "multiprocessing, in a thread":
        return threading.Timer(0.2, burst).start()
    burst()
    if ending in ("flush", "close"):
        getattr(bus, ending)()
    if ending not in ("exit", "multiprocessing"):
        os._exit(0)

arguments = sys.argv[1], int(sys.argv[2]), sys.argv[3]
if sys.argv[3].startswith("multiprocessing"):
    multiprocessing.get_context("fork").Process(target=job, args=arguments).start()
else:
    job(*arguments)
"""


def numbers(messages, how_many):
    return [int(messages.receive(timeout=30).payload) for _ in range(how_many)]


@pytest.mark.parametrize(
    ("ending", "how_many"),
    [
        ("kill", WRITTEN_CALLS),
        *((ending, 1000) for ending in ("flush", "close", "exit", "multiprocessing")),
        ("multiprocessing, in a thread", 200),
    ],
)
def test_a_job_loses_nothing_at_its_end(ending, how_many):
    seed = free_address()
    with SyncBus(Bus("server", listen=seed)) as server, server.subscribe("t") as messages:
        subprocess.run([sys.executable, "-c", JOB, seed, str(how_many), ending], check=True, timeout=60)
        assert numbers(messages, how_many) == [*range(how_many)]


def test_the_bursts_of_several_threads_keep_their_order_and_later_calls_see_them():
    def burst(topic):
        for number in range(2000):
            bus.publish(topic, b"%d" % number)

    with SyncBus(Bus("alone", listen="127.0.0.1:0")) as bus, bus.subscribe(*"abc") as messages:
        with ThreadPoolExecutor(3) as pool:
            [*pool.map(burst, "abc")]
        assert bus.status().broadcasts == 6000
        got = [*islice(messages, 6000)]
        for topic in "abc":
            assert [int(each.payload) for each in got if each.topic == topic] == [*range(2000)]


def test_a_wrong_call_in_a_burst_raises_at_once():
    with SyncBus(Bus("alone", listen="127.0.0.1:0")) as bus, bus.subscribe("t") as messages:
        wrong = [
            ("", b"", causalcast.TopicError),
            ("t", "", TypeError),
            ("t", bytes(2**26), causalcast.PayloadTooLargeError),
        ]
        for topic, payload, error in wrong:
            for number in range(50):
                bus.publish("t", b"%d" % number)
            with pytest.raises(error):
                bus.publish(topic, payload)
            assert numbers(messages, 50) == [*range(50)]


def test_under_backpressure_a_timeout_sends_nothing_and_all_earlier_calls_arrive(limits):
    limits(UNSTABLE_MESSAGES=8, QUEUED_EVENTS=8)
    peers = {name: free_address() for name in "ab"}
    slow = causalcast.SyncGroup(causalcast.open("a", listen=peers["a"], peers=peers, stack="tcb-dynamic"))
    with slow, SyncBus(Bus("b", listen=peers["b"], peers=peers)) as bus:
        for sent in count():
            try:
                bus.publish("t", b"%d" % sent, timeout=1)
            except TimeoutError:
                break
        delivered = (each.message for each in slow if isinstance(each, causalcast.Delivered))
        assert [int(each.payload) for each in islice(delivered, sent)] == [*range(sent)]
        bus.publish("t", b"-1", timeout=30)
        assert next(delivered).payload == b"-1"


@pytest.mark.parametrize("stack", ["tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu"])
def test_close_sends_what_backpressure_has_kept_in_the_outbox(stack, monkeypatch):
    peers = {name: free_address() for name in "ab"}
    buses = [SyncBus(Bus(name, listen=peers[name], peers=peers, stack=stack)) for name in peers]
    with ThreadPoolExecutor(2) as pool:
        reader, sender = pool.map(SyncBus.start, buses)
    with reader, sender, reader.subscribe("t") as messages:
        sender.publish("t", b"0")
        assert numbers(messages, 1) == [0]
        flow = sender._bus._traffic.member.host.flow  # noqa: SLF001 - no limit stalls all five systems at once
        has_room = type(flow).has_room
        monkeypatch.setattr(type(flow), "has_room", lambda self: self is not flow and has_room(self))
        monkeypatch.setattr(type(flow), "has_room_in", lambda self, _: self is not flow, raising=False)
        monkeypatch.setattr(Burst, "includes_next", lambda _: True)
        for number in range(100):
            sender.publish("t", b"%d" % number)
        sender.close()
        assert numbers(messages, 100) == [*range(100)]


INTERRUPTED = """
import faulthandler, itertools, sys
import causalcast
from causalcast.runtime.api.burst_calls import Burst

faulthandler.dump_traceback_later(60, exit=True)
for line in itertools.count():
    bus = causalcast.SyncBus(causalcast.Bus("a", listen="127.0.0.1:0")).start()
    bus.publish("t", b"a topic's first message is never queued")
    Burst.includes_next = lambda _: True
    lines = itertools.count()

    def interrupt(frame, event, _):  # like a signal handler, it runs between two lines
        if event == "line" and next(lines) == line:
            getattr(bus, sys.argv[1])()
        return interrupt if frame.f_code.co_name in ("publish", "put") else None

    sys.settrace(interrupt)
    try:
        bus.publish("t", b"x")
    except causalcast.GroupClosedError:
        is_accepted = False
    else:
        is_accepted = True
    sys.settrace(None)
    bus.close()
    assert bus._bus.status().broadcasts >= 1 + is_accepted, line
    if next(lines) <= line:
        break
assert line > 10
"""


@pytest.mark.parametrize("call", ["close", "flush", "status"])
def test_a_signal_handler_can_use_the_bus_at_any_line_of_a_burst(call):
    subprocess.run([sys.executable, "-c", INTERRUPTED, call], check=True)


def test_a_poll_does_not_overtake_the_outbox():
    timeouts = 0
    with SyncBus(Bus("alone", listen="127.0.0.1:0")) as bus, bus.subscribe("t") as messages:
        for _ in range(20):
            for number in range(100):
                bus.publish("t", b"%d" % number)
            try:
                messages.receive(timeout=0)
            except TimeoutError:
                timeouts += 1
                messages.receive(timeout=30)
            assert numbers(messages, 99) == [*range(1, 100)]
    assert timeouts < 10  # a switch of threads can still cause one


@pytest.mark.parametrize("timeout", [0, 1e-6])
def test_a_publisher_with_a_short_timeout_gives_a_full_outbox_its_turn(timeout):
    timeouts = 0
    with SyncBus(Bus("alone", listen="127.0.0.1:0")) as bus:
        for _ in range(40 * OUTBOX_MESSAGES):
            try:
                bus.publish("t", b"", timeout=timeout)
            except TimeoutError:
                timeouts += 1
    assert timeouts < 20  # a switch of threads can still cause one


def test_a_publication_that_comes_too_late_for_close_raises(monkeypatch):
    put = Outbox.put
    close = Bus.close
    is_closing, was_put = threading.Event(), threading.Event()

    async def slow_close(self, timeout):
        is_closing.set()
        was_put.wait(30)
        await close(self, timeout)

    def late_put(self, topic, payload):
        pool.submit(bus.close)
        is_closing.wait(30)
        put(self, topic, payload)
        was_put.set()

    monkeypatch.setattr(Burst, "includes_next", lambda _: True)
    monkeypatch.setattr(Bus, "close", slow_close)
    monkeypatch.setattr(Outbox, "put", late_put)
    bus = SyncBus(Bus("a", listen="127.0.0.1:0"))
    with bus, ThreadPoolExecutor(1) as pool:
        bus.publish("t", b"a topic's first message is never queued")
        with pytest.raises(causalcast.GroupClosedError):
            bus.publish("t", b"x")
