"""The blocking replica, with real threads and forks."""

import contextlib
import inspect
import multiprocessing
import os
import queue
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from causalcast import GroupClosedError, JournalError, NoRoomError, datatypes
from causalcast.datatypes import BatchError, SharedCounter, SyncReplica, WrongTypeError
from causalcast.runtime.journal.journal import Journal
from harness.ports import free_address, free_range
from tests.datatypes import internals
from tests.waiting import PATIENCE_S, wait_until

ANY_PORT = "127.0.0.1:0"
FACTORIES = [
    "flag",
    "counter",
    "register",
    "multi_value_register",
    "cell",
    "set",
    "grow_only_set",
    "sorted_set",
    "sequence",
    "map",
    "expiring",
]

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")


def in_a_child(function) -> int:
    if (child := os.fork()) == 0:
        code = 99
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(int(PATIENCE_S))
            code = function()
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def test_threads_share_handles_and_see_whole_batches() -> None:
    with SyncReplica(datatypes.open("a", listen=ANY_PORT)) as replica:
        source, target = replica.counter("from"), replica.map("m").counter("to")
        assert isinstance(source, SharedCounter)

        def transfer(amount: int) -> int:
            with replica.batch():
                source.decrement(amount)
                with replica.batch():
                    target.increment(amount)
                return source.value + target.value

        with ThreadPoolExecutor(4) as pool:
            assert set(pool.map(transfer, range(100))) == {0}
        assert replica.value == {"from": -4950, "m": {"to": 4950}}
    with pytest.raises(GroupClosedError):
        source.increment()


def test_handles_work_as_those_of_the_replica_beneath() -> None:
    with SyncReplica(datatypes.open("a", listen=ANY_PORT)) as replica:
        readers, changes = set(), queue.SimpleQueue()
        replica.set("s").update(readers.add(threading.get_ident()) or each for each in "xy")
        assert (readers, sorted(replica.set("s")), "x" in replica.set("s")) == (
            {threading.get_ident()},
            ["x", "y"],
            True,
        )
        unsubscribe = replica.subscribe(lambda _: changes.put(replica["t"]))
        replica.text("t").append("abc")
        replica.text("t")[1:2] = "B"
        unsubscribe()
        del replica["t"]
        assert [changes.get_nowait() for _ in range(changes.qsize())] == ["abc", "aBc"]
        replica.presence()["here"] = 1
        replica.expiring("e").set("k", 1, seconds=1000)
        assert dict(replica.presence().items()) == {"here": 1}
        assert list(replica.expiring("e").values()) == [1]
        with pytest.raises(WrongTypeError):
            replica.counter("s")
        for call, error in ((lambda: 1 / 0, ZeroDivisionError), (replica.replicated, BatchError)):
            with pytest.raises(error), replica.batch():  # noqa: PT012
                replica["undone"] = 1
                call()
        with pytest.raises(RuntimeError, match="its own thread"):
            replica.call(replica.replicated)
        assert list(replica) == ["e", "s"]


def _as_seen_in_the_thread(handle: object) -> tuple[bool, bool, str]:
    return True, bool(handle), str(handle)


def test_every_method_of_every_handle_is_carried_to_the_replicas_thread() -> None:
    with SyncReplica(datatypes.open("a", listen=ANY_PORT)) as replica:
        board = replica.sequence("board")
        handles = [replica, board.append_map(), board.append_text(), replica.text("t", utf16=True), replica.presence()]
        handles += [getattr(replica, name)(name) for name in FACTORIES]
        assert {type(internals.inner_of(each)) for each in handles} >= {
            getattr(datatypes, name) for name in datatypes.__all__ if name.startswith("Shared")
        }
        for handle in handles:
            assert (handle == handle.value, bool(handle), str(handle)) == replica.call(
                partial(_as_seen_in_the_thread, internals.inner_of(handle))
            )
        hits = replica.counter("hits")
        hits += 2
        board.map(0)["tags"] = ["a"]
        assert (hits > 1, board.map(board.position(0)).value) == (True, {"tags": ["a"]})
        with pytest.raises(datatypes.CopyError):
            replica["board"][0]["lost"] = 5
        with pytest.raises(datatypes.CopyError):
            board.value.append(1)


def test_a_write_waits_for_room() -> None:
    with (
        SyncReplica(datatypes.open("a", listen=ANY_PORT)) as a,
        SyncReplica(datatypes.open("b", listen=ANY_PORT, join=a.status().address)) as b,
    ):
        refusals = [NoRoomError("full")] * 2

        def check_write() -> None:
            if refusals:
                raise refusals.pop()

        internals.host_of(a.replica).check_write = check_write
        a.set("s").update(each for each in "xy")
        b.wait_for(a.token(), PATIENCE_S)
        assert (b["s"], refusals) == ({"x", "y"}, [])


def test_opening_goes_on_after_a_call_has_given_up() -> None:
    both = [free_address(), free_address()]
    a = SyncReplica(datatypes.open("a", listen=both[0], join=both), timeout=0)
    with pytest.raises(TimeoutError, match="has not opened after 0 s"):
        a.start()
    internals.set_timeout(a, PATIENCE_S)

    def terminate() -> None:
        wait_until(internals.awaits_termination)
        signal.raise_signal(signal.SIGTERM)

    before = signal.signal(signal.SIGTERM, lambda *_: None)
    try:
        threading.Thread(target=terminate).start()
        with pytest.raises(GroupClosedError, match="told to stop"):
            a.start(wait=False).get("n")
    finally:
        signal.signal(signal.SIGTERM, before)
    with SyncReplica(datatypes.open("b", listen=both[1], join=both), timeout=PATIENCE_S) as b:
        assert list(b.status().members) == ["a", "b"]
    a.close()


def test_after_a_fork_a_replica_of_open_raises() -> None:
    with SyncReplica(datatypes.open("a", listen=ANY_PORT)) as replica:
        hits = replica.counter("n")

        def child() -> int:
            for call in (hits.increment, replica.batch().__enter__, lambda: replica.replica.submit(print)):
                with pytest.raises(RuntimeError, match="fork"):
                    call()
            replica.close()
            return 0

        assert in_a_child(child) == 0
        with replica.batch():
            assert in_a_child(child) == 0
            hits.increment()
        assert hits.value == 1


def test_a_fork_does_not_wait_for_a_worker_that_is_opening(tmp_path) -> None:
    program = f"""
import os
from causalcast import datatypes
replica = datatypes.SyncReplica(datatypes.worker({str(tmp_path)!r}, listen="127.0.0.1:{free_range(2)[0]}"), timeout=90)
replica.presence()["so that it opens again at once"] = 1
for _ in range(10):
    replica.counter("n").increment() if _ % 5 == 0 else None
    os.wait() if os.fork() else os._exit(0)
print(replica["n"])
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=PATIENCE_S, check=True
    )
    assert done.stdout == "2\n"
    assert not list(tmp_path.glob("*/journal-tail")), "it was not closed at exit"


def test_after_a_fork_a_worker_works_on_both_sides_while_threads_write(tmp_path) -> None:
    worker = datatypes.worker(tmp_path, listen=f"127.0.0.1:{free_range(4)[0]}")
    with SyncReplica(worker, timeout=PATIENCE_S) as replica:
        hits, stop, written = replica.counter("n"), threading.Event(), []
        replica.presence()["parent"] = 1

        def write() -> None:
            while not stop.wait(0.01):
                hits.increment()
                replica.replicated()
                written.append(1)

        def child() -> int:
            replica.counter("children").increment()
            replica.presence().clear()
            wait_until(lambda: "parent" in replica.presence())
            replica.replicated(2)
            replica.close()
            return 0

        with ThreadPoolExecutor(1) as pool:
            writing = pool.submit(write)
            try:
                assert [in_a_child(child) for _ in range(2)] == [0, 0]
            finally:
                stop.set()
            writing.result()
        wait_until(lambda: replica.get("children") == 2 and hits.value == len(written))


@pytest.mark.parametrize("name", [name for name in dir(datatypes.Worker) if not name.startswith("_")])
def test_a_threaded_service_has_every_method_of_an_async_one_with_the_same_parameters(name: str) -> None:
    awaited, blocking = (inspect.getattr_static(kind, name) for kind in (datatypes.Worker, SyncReplica))
    assert isinstance(blocking, property) == isinstance(awaited, property)
    if not isinstance(blocking, property):
        assert not inspect.iscoroutinefunction(blocking)
        # The parameters are compared as text, because each generic method has type variables of its own.
        one, other = ([*map(str, inspect.signature(each).parameters.values())] for each in (blocking, awaited))
        assert one == other


def test_a_replica_hands_its_writes_over_and_stays_open_until_it_is_closed() -> None:
    with ThreadPoolExecutor(1) as pool, SyncReplica(datatypes.open("a", listen=ANY_PORT)) as a:
        with SyncReplica(datatypes.open("b", listen=ANY_PORT, join=a.group.address)) as b:
            waiting = pool.submit(b.wait_closed)
            b.hold("eu")
            a.hold("eu")
            b["eu"] = 1
            b.flush(PATIENCE_S)
            assert a["eu"] == 1
            b.prepare_leave()
            assert not b.held
            assert not waiting.done()
        assert waiting.result(PATIENCE_S) is None


def test_a_threaded_service_follows_changes_migrates_and_evicts(tmp_path) -> None:
    first, second = (f"127.0.0.1:{free_range(2)[0]}" for _ in range(2))
    with ThreadPoolExecutor(1) as reader, SyncReplica(datatypes.worker(tmp_path / "1", listen=first)) as replica:
        heard = reader.submit(list, replica.changes("n", before=True))
        with SyncReplica(datatypes.worker(tmp_path / "2", listen=second, join=first, machine="web2")) as other:
            other.wait_for_room()
            other.submit(lambda: other.counter("n").increment(5)).result()
            assert replica.migrate(lambda: replica.pop("n")) == 5
            assert replica.machines()["web2"] == {"web2-0": True}
        assert in_a_child(lambda: 0) == 0
        replica["n"] = "after a fork"
        replica.group.backlog_limit = 12345
        assert (replica.group.backlog_limit, replica.group.commit(), replica.why_not_ready()) == (12345, None, "")
        replica.group.evict("web2-0")
        wait_until(lambda: list(replica.group.members) == [replica.group.name])
    assert [change.before for change in heard.result() if change.dot.counter] == [{}, {("n",): 5}, {}]
    assert "closed" in replica.why_not_ready()


def test_an_operator_sees_and_ends_the_wait_of_a_threaded_service() -> None:
    both = [free_address(), free_address()]
    replica = SyncReplica(datatypes.open("a", listen=both[0], join=both), timeout=PATIENCE_S)
    wait_until(lambda: both[1] in replica.why_not_ready())
    assert replica.group.status().phase == "joining"
    replica.group.found()
    with replica:
        assert replica.why_not_ready() == ""


@pytest.mark.parametrize("in_batch", [False, True])
def test_a_write_that_has_returned_survives_the_sudden_end_of_its_process(tmp_path, in_batch):
    replica = SyncReplica(datatypes.worker(tmp_path, listen=f"127.0.0.1:{free_range(2)[0]}"))

    def write():
        with replica.batch() if in_batch else contextlib.nullcontext():
            replica.counter("n").increment()
        return 0

    assert [in_a_child(write) for _ in range(4)] == [0] * 4
    with replica:
        assert replica["n"] == 4


@pytest.mark.parametrize("in_late_thread", [False, True])
def test_a_child_of_multiprocessing_hands_its_writes_over_at_its_end(in_late_thread):
    with SyncReplica(datatypes.open("parent", listen=ANY_PORT)) as parent:
        address = parent.group.address

        def write():
            counter = SyncReplica(datatypes.open("child", listen=ANY_PORT, join=address)).start().counter("n")
            if in_late_thread:
                threading.Timer(0.3, counter.increment).start()
            else:
                counter.increment()

        child = multiprocessing.get_context("fork").Process(target=write)
        child.start()
        child.join()
        wait_until(lambda: list(parent.group.members) == ["parent"])
        assert (child.exitcode, parent["n"]) == (0, 1)


def test_a_write_that_the_journal_cannot_take_raises_and_so_does_closing(tmp_path, monkeypatch):
    replica = SyncReplica(datatypes.open("paris", listen=ANY_PORT, journal=tmp_path / "journal")).start()
    replica["first"] = 1

    def write_as_the_disk_fails():
        monkeypatch.setattr(Journal, "commit", lambda _: False)
        replica["second"] = 2

    with pytest.raises(JournalError, match="has made the write, but its journal waits"):
        replica.call(write_as_the_disk_fails)
    assert replica["second"] == 2
    with pytest.raises(JournalError):
        replica.close()


@pytest.mark.parametrize("fields", [1, 100, 5000], ids=["packed", "unpacked", "in pieces"])
def test_making_a_handle_raises_in_its_own_call_whatever_the_state_of_its_map(tmp_path, fields):
    def opened():
        return SyncReplica(datatypes.open("paris", listen=ANY_PORT, journal=tmp_path / "journal"))

    def check(replica):
        with pytest.raises(WrongTypeError):
            replica.counter("cart")
        with pytest.raises(WrongTypeError):
            replica.map("cart").counter("0")
        with pytest.raises(datatypes.InvalidValueError):
            replica.map(7)
        assert replica.map("cart").counter("new").value == 0

    with opened() as replica:
        replica.map("cart").update(dict.fromkeys(map(str, range(fields)), "a register"))
        check(replica)
        wait_until(lambda: replica.call(lambda: not internals.document_of(replica.replica).root.tagged))
        check(replica)
    with opened() as replica:
        check(replica)
    with pytest.raises(GroupClosedError):
        replica.map("cart")
