"""A `SyncGroup` keeps its guarantees in bursts, whose calls bypass the event loop."""

import contextvars
import subprocess
import sys
import threading
import time
from itertools import count, islice

import pytest

import causalcast
from causalcast import Delivered, GroupClosedError, PayloadTooLargeError, SyncGroup
from causalcast.runtime.api import sync
from harness.ports import free_address


@pytest.fixture(autouse=True)
def _no_pause_ends_a_burst(monkeypatch):
    monkeypatch.setattr(sync, "BURST_PAUSE_S", 60)


def member(name, listen="127.0.0.1:0", **options):
    return SyncGroup(causalcast.open(name, listen=listen, **options))


def messages_of(reader):
    return (event.message for event in iter(lambda: reader.receive(60), None) if isinstance(event, Delivered))


def test_a_reply_has_exactly_the_returned_messages_as_its_causes():
    with member("a") as a, member("b", join=a.status().address) as b:
        tags = [a.broadcast(b"") for _ in range(400)]
        while b.status().untaken < len(tags):
            time.sleep(0.01)
        for at, _ in enumerate(islice(messages_of(b), len(tags) - 1)):
            if at % 7 == 0:
                reply = b.broadcast(b"")
                assert dict(reply.context)["a"] == tags[at].counter


def test_an_error_reaches_the_call_that_caused_it_and_the_burst_goes_on():
    with member("a") as a:
        counters = [a.broadcast(b"").counter for _ in range(40)]
        with pytest.raises(PayloadTooLargeError):
            a.broadcast(bytes(a.group.payload_limit + 1))
        with pytest.raises(TypeError, match="encode it"):
            a.broadcast("text")
        assert a.broadcast(b"").counter == counters[-1] + 1
    with pytest.raises(GroupClosedError):
        a.broadcast(b"")


def test_under_backpressure_a_timeout_sends_nothing(limits):
    limits(UNSTABLE_MESSAGES=64, QUEUED_EVENTS=64)
    with member("a") as a, member("b", join=a.status().address, send_only=True) as b:
        for sent in count():
            try:
                b.broadcast(b"%d" % sent, timeout=1)
            except TimeoutError:
                break
        messages = messages_of(a)
        assert [int(each.payload) for each in islice(messages, sent)] == [*range(sent)]
        b.broadcast(b"last", timeout=30)
        assert next(messages).payload == b"last"


def test_apply_runs_in_the_members_thread_with_the_callers_context_before_the_call_returns():
    variable = contextvars.ContextVar("variable")
    seen = []
    with member("a", apply=lambda _: seen.append((threading.current_thread().name, variable.get()))) as a:
        for number in range(50):
            variable.set(number)
            a.broadcast(b"")
            assert seen[number:] == [("causalcast a", number)]


@pytest.mark.parametrize("stable", [True, False])
def test_with_redeliver_the_next_loop_begins_behind_the_last_event_that_was_done(tmp_path, stable):
    options = {"journal": tmp_path / "b", "redeliver": True, "stable": stable}
    with member("a") as a, member("b", join=a.status().address, **options) as b:
        for number in range(300):
            a.broadcast(b"%d" % number)
        while b.status().untaken < 300:
            time.sleep(0.01)
        for event in islice((each for each in b if isinstance(each, Delivered)), 200):
            if int(event.message.payload) < 150:
                b.done(event)
        events = islice((each for each in b if isinstance(each, Delivered)), 150)
        assert [(int(each.message.payload), each.again) for each in events] == [(n, n < 200) for n in range(150, 300)]
        a.close(0)


PROGRAM = """
import os, sys, time, causalcast
from causalcast.runtime.api import sync
sync.BURST_PAUSE_S = 60

def start(**options):
    return causalcast.SyncGroup(causalcast.open("b", listen=sys.argv[2], join=sys.argv[1], **options)).start()
"""


def run(program, *arguments, cwd=None):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", PROGRAM + program, *arguments]
    subprocess.run(command, check=True, cwd=cwd, timeout=100)


@pytest.mark.parametrize("burst", [5, 100])
@pytest.mark.parametrize("stack", ["tcb-dynamic", "pc", "cptcast", "locamu"])
def test_a_process_may_end_abruptly_once_its_broadcasts_have_returned(stack, burst):
    job = f"""
b = start(stack={stack!r})
for number in range({burst}):
    b.broadcast(b"%d" % number)
os._exit(0)
"""
    with member("a", stack=stack) as a:
        run(job, a.status().address, free_address())
        assert [int(each.payload) for each in islice(messages_of(a), burst)] == [*range(burst)]
        a.close(0)


@pytest.mark.parametrize("steps", ["receive(); send()", "send(); receive()"])
def test_after_a_kill_the_journal_has_each_message_that_was_sent_or_returned(tmp_path, steps):
    killed = f"""
def receive():
    while getattr(getattr(b.receive(), "message", None), "payload", b"") != b"99":
        pass
def send():
    for number in range(100):
        b.broadcast(b"%d" % number)
b = start(journal="b")
b.broadcast(b"ready")
while b.status().untaken < 200:
    time.sleep(0.01)
{steps}
os._exit(0)
"""
    address = free_address()
    with member("a") as a:
        contact = a.status().address
        child = threading.Thread(target=run, args=(killed, contact, address), kwargs={"cwd": tmp_path})
        child.start()
        messages = messages_of(a)
        assert next(messages).payload == b"ready"
        for number in range(200):
            a.broadcast(b"%d" % number)
        child.join()
        with member("b", address, join=contact, journal=tmp_path / "b") as b:
            assert [int(each.payload) for each in islice(messages_of(b), 100)] == [*range(100, 200)]
            assert [int(each.payload) for each in islice(messages, 100)] == [*range(100)]
        a.close(0)
