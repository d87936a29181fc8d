"""How the calls of a `SyncBus` end under backpressure, after an error, in a fork and with their `with` block."""

import asyncio
import contextlib
import gc
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

import causalcast
from causalcast import Bus, CallError, GroupClosedError, LastHolderError, SyncBus
from causalcast.runtime.api.burst_calls import WRITTEN_CALLS, Burst
from causalcast.runtime.bus.internals import BusInternals
from causalcast.runtime.bus.outbox import OUTBOX_MESSAGES, Outbox
from causalcast.runtime.bus.sync_reader import BusThread
from causalcast.runtime.limits import COALESCE_S
from harness.ports import HOST, free_address, free_range
from tests.runtime.internals import announce_gap_in_thread, sleeping_threads, stop_thread_of
from tests.waiting import PATIENCE_S, wait_until


def lone_bus(**options):
    return SyncBus(Bus("lone", listen="127.0.0.1:0", **options))


def has_thread():
    return any("lone" in each.name for each in threading.enumerate())


@pytest.fixture
def bus():
    with lone_bus() as running:
        running.publish("t", b"")  # the outbox takes only topics that are known to be valid
        yield running


@pytest.fixture
def in_burst(monkeypatch):
    monkeypatch.setattr(Burst, "includes_next", lambda _: True)


class Gate:
    """Holds back what goes through the outbox, as backpressure does or, `with_room`, as a busy thread does."""

    def __init__(self, monkeypatch):
        self.is_open = False
        self.with_room = False
        publish = Bus.publish

        async def publish_when_open(bus, topic, payload):
            while topic == "t" and payload and not self.is_open:
                await asyncio.sleep(0.001)
            await publish(bus, topic, payload)

        monkeypatch.setattr(Bus, "publish", publish_when_open)
        monkeypatch.setattr(BusInternals, "has_room", property(lambda _: self.is_open or self.with_room))
        monkeypatch.setattr(BusInternals, "publish_without_room", lambda *_: False)

    def open_soon(self):
        threading.Timer(0.05, setattr, (self, "is_open", True)).start()


@pytest.fixture
def gate(monkeypatch, in_burst):
    return Gate(monkeypatch)


def test_a_start_that_fails_raises_and_leaves_no_thread():
    with pytest.raises(TimeoutError):
        lone_bus(join=free_address()).start(0.05)
    assert not has_thread()


@pytest.mark.parametrize("error", [None, KeyError])
def test_the_end_of_the_block_closes_the_bus_and_hides_no_exception(error):
    with pytest.raises(error) if error else contextlib.nullcontext(), lone_bus():
        assert has_thread()
        if error:
            raise error
    assert not has_thread()


def test_a_flush_without_an_acknowledgement_raises():
    address = free_address()
    bus = SyncBus(Bus("lone", listen=address, join=[address, free_address()])).start()
    bus.publish("t", b"1")
    with pytest.raises(LastHolderError, match=r"within 0\.0"):
        bus.flush(0.05)
    bus.close(0)


def test_under_backpressure_the_outbox_is_bounded_and_no_call_overtakes_it(gate, bus):
    with bus.serve("echo"), bus.subscribe("t") as messages:
        for number in range(OUTBOX_MESSAGES):
            bus.publish("t", b"%d" % number, timeout=0.05)
        with pytest.raises(TimeoutError):
            bus.publish("t", b"-1", timeout=0.05)
        with pytest.raises(LastHolderError, match="has not sent its last 256 messages, since they wait for its return"):
            bus.flush(0.05)
        with pytest.raises(CallError, match="256 earlier messages") as raised:
            bus.request("echo", b"", 0.05)
        assert not raised.value.delivered
        gate.open_soon()
        bus.flush(PATIENCE_S)
        assert [int(messages.receive(0).payload) for _ in range(OUTBOX_MESSAGES)] == [*range(OUTBOX_MESSAGES)]


@pytest.mark.parametrize("timeout", [0, 0.05])
def test_a_close_that_cannot_send_the_outbox_reports_it_and_closes(gate, timeout, caplog):
    inner = Bus("lone", listen="127.0.0.1:0")
    bus = SyncBus(inner).start()
    for payload in b"", b"1":
        bus.publish("t", payload)
    if timeout:
        with pytest.raises(LastHolderError, match="has not sent its last 1 messages"):
            bus.close(timeout)
    else:
        bus.close(timeout)
    assert caplog.messages == ["lone could not send its last 1 messages: its bus is closed"]
    assert inner.status().phase == "closed"


@pytest.mark.parametrize("call", ["remove", "stop", "close", "flush"])
def test_a_call_waits_for_the_publications_before_it(gate, bus, call, caplog):
    gate.with_room = True
    with bus.subscribe("t") as messages:
        bus.publish("t", b"1")
        gate.open_soon()
        {"remove": lambda: messages.remove("t"), "stop": messages.stop}.get(call, lambda: getattr(bus, call)(0))()
        if call == "remove":
            bus.publish("t", b"2")
        if call != "close":
            assert messages.receive(PATIENCE_S).payload == b"1"
            with pytest.raises(GroupClosedError if call == "stop" else TimeoutError):
                messages.receive(PATIENCE_S if call == "stop" else 0)
    assert caplog.messages == []


def test_a_reply_waits_for_the_publications_before_it(gate, bus):
    with ThreadPoolExecutor(1) as pool, bus.serve("echo") as requests:
        calling = pool.submit(bus.request, "echo", b"", PATIENCE_S)
        request = requests.receive(PATIENCE_S)
        bus.publish("t", b"1")
        with pytest.raises(TimeoutError):
            request.reply(b"early", timeout=0.05)
        gate.is_open = True
        request.reply(b"late")
        assert calling.result() == b"late"


@pytest.mark.parametrize(
    ("topic", "payload", "error"),
    [(5, b"", TypeError), ("t", "text", TypeError), ("", b"", causalcast.TopicError)],
)
def test_a_wrong_argument_in_a_burst_raises_in_its_own_call(bus, in_burst, topic, payload, error):
    with pytest.raises(error):
        bus.publish(topic, payload)
    bus.flush()


def test_a_subscription_ends_with_its_block_and_cannot_be_stopped_before_it(bus):
    messages = bus.subscribe("t")
    with pytest.raises(RuntimeError, match="only after"):
        messages.stop()
    with pytest.raises(RuntimeError, match="enter the subscription first"):
        messages.receive(PATIENCE_S)
    with messages:
        for payload in b"1", b"2":
            bus.publish("t", payload)
        assert messages.receive().payload == b"1"
    assert bus.status().subscriptions == 0
    assert [*messages] == []


def test_messages_that_a_thread_has_read_leave_room_in_its_queue(bus, limits):
    limits(SUBSCRIPTION_BYTES=40)
    with bus.subscribe("t") as messages:
        for _ in range(5):
            for _ in range(3):
                bus.publish("t", bytes(10))
            bus.flush()
            assert [messages.receive(0).payload for _ in range(3)] == [bytes(10)] * 3


def test_a_reader_spends_its_timeout_once_and_leaves_no_trace(bus, monkeypatch):
    limits = []
    timeout = asyncio.timeout
    with bus.subscribe("t") as messages:
        monkeypatch.setattr(asyncio, "timeout", lambda seconds: limits.append(seconds) or timeout(seconds))
        with pytest.raises(TimeoutError, match=r"has waited 0\.05 s"):
            messages.receive(0.05)
        monkeypatch.undo()
        assert min(limits) < 0.01  # what was left for the bus's thread after the sleep
        assert sleeping_threads(messages) == 0


def test_a_forked_child_can_neither_use_nor_close_its_parents_bus(bus, in_burst, monkeypatch):
    with bus.subscribe("t") as messages, monkeypatch.context() as patch:
        patch.setattr("causalcast.runtime.api.member_thread.os", SimpleNamespace(getpid=lambda: -1))
        for call in lambda: bus.publish("t", b""), messages.receive:
            with pytest.raises(RuntimeError, match="a fork copies no threads"):
                call()
        bus.close()
    assert bus.status().phase == "member"


def test_a_callback_in_the_bus_thread_that_reads_gets_an_error_and_no_deadlock(bus, limits):
    async def read(_gap):
        other.receive()

    limits(SUBSCRIPTION_MESSAGES=1)
    with bus.subscribe("u") as other, bus.subscribe("t", on_gap=read) as messages:
        for _ in range(2):
            bus.publish("t", b"")
            bus.flush()
        with pytest.raises(RuntimeError, match="cannot wait for its own thread"):
            messages.receive()


def test_an_interrupted_entry_leaves_no_subscription(bus, monkeypatch):
    messages = bus.subscribe("t")
    wait = BusThread.wait_in_order

    def interrupted(*arguments):
        monkeypatch.undo()
        wait(*arguments)
        raise KeyboardInterrupt

    monkeypatch.setattr(BusThread, "wait_in_order", interrupted)
    with pytest.raises(KeyboardInterrupt):
        messages.__enter__()
    wait_until(lambda: bus.status().subscriptions == 0)


def test_only_the_rest_of_a_burst_returns_before_it_is_written(bus, monkeypatch):
    calls = []
    now = SimpleNamespace(monotonic=lambda: 2.0**40)
    for module in "api.burst_calls", "bus.sync":
        monkeypatch.setattr(f"causalcast.runtime.{module}.time", now)
    put = Outbox.put
    monkeypatch.setattr(Outbox, "put", lambda *given: calls.append("queued") or put(*given))
    write_now = BusInternals.write_now
    monkeypatch.setattr(BusInternals, "write_now", lambda given: calls.append("written") or write_now(given))
    for topic in ["t"] * (WRITTEN_CALLS + 1) + ["new"]:
        bus.publish(topic, b"")
    assert calls == ["written"] * WRITTEN_CALLS + ["queued"] * 2


def test_a_publication_after_a_burst_waits_for_it_within_its_timeout(gate, bus, monkeypatch):
    with bus.subscribe("t") as messages:
        bus.publish("t", b"1")
        monkeypatch.setattr(Burst, "includes_next", lambda _: False)
        gate.open_soon()
        bus.publish("t", b"2", timeout=PATIENCE_S)
        assert [messages.receive(0).payload for _ in range(2)] == [b"1", b"2"]


@pytest.mark.parametrize("ending", ["the block", "the thread"])
def test_an_end_wakes_the_thread_that_waits_for_a_message(ending):
    with lone_bus() as bus, ThreadPoolExecutor(1) as pool, bus.subscribe("t") as messages:
        reading = pool.submit(list, messages)
        wait_until(lambda: sleeping_threads(messages))
        messages.__exit__() if ending == "the block" else stop_thread_of(bus)
        assert reading.result(PATIENCE_S) == []
        with pytest.raises(GroupClosedError):
            messages.receive()


def test_a_subscription_that_has_ended_is_not_kept(bus):
    with bus.subscribe("t") as messages:
        ended = weakref.ref(messages)
    del messages
    bus.status()
    wait_until(lambda: gc.collect() is not None and ended() is None)


@pytest.mark.parametrize(("spent_s", "left_s"), [(2, 3), (9, COALESCE_S)])
@pytest.mark.parametrize("call", ["flush", "request"])
def test_a_call_passes_on_the_rest_of_its_timeout_and_never_zero(gate, bus, monkeypatch, call, spent_s, left_s):
    async def note(_bus, *arguments, timeout=None):
        given.append(timeout or arguments[-1])

    given = []
    bus.publish("t", b"1")
    times = iter((0, spent_s))

    def read_clock():
        gate.is_open = True
        return next(times, spent_s)

    monkeypatch.setattr("causalcast.runtime.bus.sync.time", SimpleNamespace(monotonic=read_clock))
    monkeypatch.setattr(Bus, call, note)
    bus.flush(5) if call == "flush" else bus.request("echo", b"", 5)
    assert given == [left_s]


def test_a_worker_with_a_subscription_only_logs_the_outbox_that_it_cannot_send(gate, tmp_path, caplog):
    bus = SyncBus(causalcast.WorkerBus(tmp_path, listen=f"{HOST}:{free_range(4)[0]}")).start()
    with bus.subscribe("u"):
        for payload in b"", b"1":
            bus.publish("t", payload)
    bus.close(0.05)
    assert "could not send its last 1 messages" in caplog.text


def test_a_reader_gets_the_message_whose_publication_was_interrupted(bus, in_burst, monkeypatch):
    def interrupt(*_):
        monkeypatch.setattr(asyncio.BaseEventLoop, "call_soon_threadsafe", wake)
        raise KeyboardInterrupt

    wake = asyncio.BaseEventLoop.call_soon_threadsafe
    with bus.subscribe("t") as messages:
        monkeypatch.setattr(asyncio.BaseEventLoop, "call_soon_threadsafe", interrupt)
        with pytest.raises(KeyboardInterrupt):
            bus.publish("t", b"1")
        assert messages.receive().payload == b"1"


def test_the_time_that_on_gap_takes_counts_against_the_timeout(bus, monkeypatch):
    clock = SimpleNamespace(now=1.0, monotonic=lambda: clock.now)
    monkeypatch.setattr("causalcast.runtime.bus.sync_reader.time", clock)
    with bus.subscribe("t", on_gap=lambda _: setattr(clock, "now", 10_000.0)) as messages:
        announce_gap_in_thread(bus, "t")
        with pytest.raises(TimeoutError):
            messages.receive(5000)
