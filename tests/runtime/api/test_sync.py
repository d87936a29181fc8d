"""A member in a program with threads and no event loop."""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import causalcast
from causalcast import Delivered, GroupClosedError, SyncGroup
from harness.processes import SyncChild


def member(name, **options):
    return SyncGroup(causalcast.open(name, listen="127.0.0.1:0", **options))


def test_close_ends_the_threads_that_wait_and_its_own():
    with ThreadPoolExecutor(1) as pool, member("a") as a:
        reading = pool.submit(list, a)
    reading.result()
    a.close()
    with pytest.raises(GroupClosedError):
        a.broadcast(b"late")
    assert "causalcast a" not in [thread.name for thread in threading.enumerate()]


def test_a_start_that_fails_leaves_no_thread():
    with member("a") as a, pytest.raises(OSError, match="in use"):
        SyncGroup(causalcast.open("b", listen=a.status().address)).start()
    assert "causalcast b" not in [thread.name for thread in threading.enumerate()]


def test_state_is_read_through_call_and_a_callback_cannot_wait_for_its_own_thread():
    def apply(message):
        a.group.state["last"] = message.payload

    with member("a", apply=apply) as a:
        a.broadcast(b"one")
        assert a.call(lambda: a.group.state["last"]) == b"one"
        with pytest.raises(RuntimeError, match="own thread"):
            a.call(a.broadcast, b"two")


FORKS = """
import os, sys, causalcast
group = causalcast.SyncGroup(causalcast.open("b", listen="127.0.0.1:0", join=sys.argv[1])).start()
if not os.fork():
    try:
        group.broadcast(b"of the child")
    except RuntimeError as error:
        print(error)
    sys.exit()
os.wait()
group.broadcast(b"last")
"""


def test_a_forked_child_is_refused_and_the_programs_exit_leaves_the_group():
    with member("a") as a:
        command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKS, a.status().address]
        with SyncChild(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as program:
            events = [a.receive(60)]
            while events[-1] != causalcast.MembershipChanged(left=("b",)):
                events.append(a.receive(60))
            said, complaints = program.communicate(timeout=100)
    assert [each.message.payload for each in events if isinstance(each, Delivered)] == [b"last"]
    assert "after the fork" in said
    assert complaints == ""


def test_the_programs_exit_closes_a_journal_in_order(tmp_path):
    opened = "causalcast.open('a', listen='127.0.0.1:0', journal='a.journal')"
    program = f"import causalcast; print(causalcast.SyncGroup({opened}).start().broadcast(b'').dot)"
    for dot in ("a:1\n", "a:2\n"):
        done = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=True)
        assert (done.stdout, done.stderr) == (dot, "")


def test_the_next_loop_begins_with_the_event_that_was_not_done(tmp_path):
    with member("a", journal=tmp_path / "a", redeliver=True) as a:
        tags = [a.broadcast(b"") for _ in range(2)]
        a.commit()
        first, again = next(iter(a)), next(iter(a))
        assert (first.tag, again.tag, again.again) == (tags[0], tags[0], True)
        a.done(again)
        assert next(iter(a)).tag == tags[1]


def test_what_would_silently_do_nothing_is_refused():
    with pytest.raises(TypeError, match=r"causalcast\.open"):
        SyncGroup("a")
    with member("a") as a:
        with pytest.raises(TypeError, match="broadcast is a coroutine"):
            a.call(lambda: a.group.broadcast(b"never sent"))
        with pytest.raises(TimeoutError, match="a has waited 0 s"):
            a.receive(timeout=0)
