"""The journal's disk: slow, failing, without `fdatasync` or hard links; and the rows of the application's state."""

import asyncio
import errno
import fcntl
import itertools
import os
import random
import socket
import sqlite3
import threading
import time
from contextlib import asynccontextmanager, closing
from itertools import permutations
from unittest import mock

import pytest

import causalcast
from causalcast import JournalError
from causalcast.runtime.journal import database as journal_file
from causalcast.runtime.journal import tail, volume
from causalcast.runtime.journal.inputs import BroadcastInput
from causalcast.runtime.journal.journal import SYNC_BURST, Journal, JournalOwner, owner_of
from causalcast.runtime.limits import TAIL_BYTES
from tests.clock import until
from tests.runtime.cluster import DIALS_US, run
from tests.runtime.internals import file_of, host_of, is_syncing

OWNER = JournalOwner("default", "a", ("a", "b"), "tcb", 1 << 24)


@pytest.fixture
def disk(monkeypatch):
    """While this event is clear, every sync hangs."""
    working = threading.Event()
    working.set()

    def sync(_):
        assert working.is_set() or threading.current_thread() is not threading.main_thread()
        working.wait()

    for module in (tail, journal_file):
        monkeypatch.setattr(module, "sync_data", sync)
    yield working
    working.set()


@asynccontextmanager
async def pair(path, **options):
    """`a` has a journal."""
    async with (
        causalcast.open("b", listen="127.0.0.1:0", peers={"a": DIALS_US}, stack="cbcast") as b,
        causalcast.open(
            "a", listen="127.0.0.1:0", peers={"b": b.address}, stack="cbcast", journal=path, **options
        ) as a,
    ):
        await until(lambda: a.links()[0].connected)
        yield a, b


@pytest.mark.parametrize("durability", ["every-message", "interval"])
def test_while_the_disk_hangs_the_loop_runs_and_nothing_leaves(tmp_path, disk, limits, durability):
    limits(JOURNAL_INPUTS=20)

    async def main():
        async with pair(tmp_path / "j", durability=durability) as (a, b):
            disk.clear()
            # Several volumes, a snapshot, and more than a connection holds back.
            for number in range(60):
                await a.broadcast(bytes([number]) * 100_000)
                await asyncio.sleep(0)
            await b.broadcast(b"in")
            assert (await anext(a)).message.payload == b"in"
            await asyncio.sleep(0.2)
            assert (b.untaken, b.links()[0].unacknowledged) == (0, 1)
            disk.set()
            assert [(await anext(b)).message.payload[0] for _ in range(60)] == list(range(60))
            await until(lambda: not b.links()[0].unacknowledged)

    run(main())


def test_with_interval_only_commit_does_not_wait_for_the_disk(tmp_path, disk, monkeypatch, limits):
    async def main():
        async with causalcast.open(
            "a", listen="127.0.0.1:0", journal=tmp_path / "j", durability="interval", send_only=True
        ) as a:
            disk.clear()
            tag = await a.broadcast(b"1")
            await a.commit()
            waiting = [asyncio.create_task(a.replicated(tag, 1))]
            limits(BEHIND_BYTES=-1)
            waiting.append(asyncio.create_task(a.commit()))
            done, _ = await asyncio.wait(waiting, timeout=0.05)
            monkeypatch.undo()
            disk.set()
            assert not done
            await asyncio.gather(*waiting)

    run(main())


def test_interval_syncs_by_itself_although_nothing_leaves(tmp_path, monkeypatch, limits):
    limits(SYNC_INTERVAL_S=0.01)
    synced = []
    monkeypatch.setattr(tail, "sync_data", lambda file: synced.append(os.pread(file, TAIL_BYTES, 0)))

    async def main():
        async with causalcast.open("a", listen="127.0.0.1:0", journal=tmp_path / "j", durability="interval") as a:
            await a.broadcast(b"the only one")
            await until(lambda: synced and b"the only one" in synced[-1])

    run(main())


def test_interval_paces_syncs_unless_somebody_asks_for_the_disk_or_a_volume_is_full(tmp_path, limits):
    limits(SYNC_PACE_S=1000)

    async def main():
        with closing(Journal(tmp_path / "j", OWNER, "interval")) as journal:

            def barrier(size=1):
                journal.write_ahead(BroadcastInput(bytes(size), "", 1))
                return journal.barrier()

            for _ in range(SYNC_BURST):
                await barrier()
            paused = barrier()
            assert barrier() is paused
            assert not is_syncing(journal)
            await journal.durable()
            assert paused.done()
            await barrier(TAIL_BYTES)

    run(main())


def test_a_message_sent_just_before_close_leaves_after_its_sync(tmp_path, disk):
    async def main():
        async with pair(tmp_path / "j") as (a, b):
            disk.clear()
            await a.broadcast(b"last")
            asyncio.get_running_loop().call_later(0.1, disk.set)
            await a.close()
            assert (await anext(b)).message.payload == b"last"

    run(main())


def test_after_a_failed_sync_the_data_is_written_again_before_it_counts(tmp_path, monkeypatch):
    async def main():
        with closing(Journal(tmp_path / "j", OWNER, "every-message")) as journal:
            monkeypatch.setattr(tail, "sync_data", mock.Mock(side_effect=[OSError(errno.EIO, "I/O error"), None, None]))
            journal.write_ahead(BroadcastInput(b"1", "", 1))
            await journal.durable()
            assert file_of(journal).number == 1

    run(main())


@pytest.mark.parametrize("lacks", ["fdatasync", "link"])
def test_a_platform_that_lacks_a_call_keeps_a_journal(tmp_path, monkeypatch, lacks):
    flush = mock.Mock()
    if lacks == "link":
        monkeypatch.setattr(os, "link", mock.Mock(side_effect=OSError(errno.EPERM, "Operation not permitted")))
    else:
        monkeypatch.delattr(os, "fdatasync", raising=False)
        monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
        monkeypatch.setattr(fcntl, "fcntl", flush)
        monkeypatch.setattr(volume, "sys", mock.Mock(platform="darwin"))

    async def life():
        async with causalcast.open("a", listen="127.0.0.1:0", journal=tmp_path / "j") as group:
            tag = await group.broadcast(b"1")
            await host_of(group).storage.recorder.durable()
            return tag.counter

    assert [asyncio.run(life()) for _ in range(2)] == [1, 2]
    assert flush.called == (lacks == "fdatasync")
    assert [each.name for each in tmp_path.iterdir()] == ["j"]


def test_a_deletion_among_others_of_rows_that_were_never_stored_takes_effect(tmp_path):
    ends = ["", "\0", "a", "é", "\ud800", "\uffff", "\U0001f600"]
    groups = [[f"{number:03}{end}" for end in three] for number, three in enumerate(permutations(ends, 3))]
    with closing(Journal(tmp_path / "j", OWNER, "interval")) as journal:
        assert journal.replace(b"snapshot", {"stays": b"1"}, {keys[0]: b"" for keys in groups})
        assert journal.replace(b"snapshot", {"never": None}, *map(dict.fromkeys, groups))
    with closing(Journal(tmp_path / "j", OWNER, "interval")) as journal:
        assert dict(journal.rows()) == {"stays": b"1"}


@pytest.mark.parametrize("recent_keys", [0, 3, 12, 100])
def test_the_last_change_of_a_row_counts_however_many_keys_are_remembered(tmp_path, monkeypatch, recent_keys):
    monkeypatch.setattr(journal_file, "RECENT_KEYS", recent_keys)
    draw, model = random.Random(recent_keys), {}
    for _ in range(5):
        with closing(Journal(tmp_path / "j", OWNER, "interval")) as journal:
            assert dict(journal.rows()) == {key: value for key, value in model.items() if value is not None}
            samples = [draw.sample("abcdefghijklmnopqrst", 8) for _ in range(6)]
            changes = [{key: draw.choice([None, draw.randbytes(4)]) for key in keys} for keys in samples]
            assert journal.replace(b"snapshot", *changes)
            for each in changes:
                model |= each


def test_rows_follow_their_changes_and_damage_is_refused(tmp_path):
    path, draw, model = tmp_path / "j", random.Random(1), {}
    keys = ["", "\0", "\ud800", "é", *map(str, range(6_000))]
    assert owner_of(path) is None
    for _ in range(4):
        with closing(Journal(path, OWNER, "interval")) as journal:
            assert dict(journal.rows()) == {key: value for key, value in model.items() if value is not None}
            for size in (5_000, 3):
                changes = {key: draw.choice([None, b"", draw.randbytes(9)]) for key in draw.sample(keys, size)}
                later = {key: draw.choice([None, b"later"]) for key in list(changes)[-2:]}
                assert journal.replace(b"snapshot", changes, later)
                model |= changes | later
    assert owner_of(path) == OWNER
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute("UPDATE state SET value = x'00' WHERE rowid = (SELECT max(rowid) FROM state)")
    with closing(Journal(path, OWNER, "interval")) as journal, pytest.raises(JournalError, match="checksum"):
        dict(journal.rows())


def test_a_snapshot_that_cannot_be_written_leaves_the_whole_log(tmp_path):
    entry = BroadcastInput(b"1", "", 1)
    with closing(Journal(tmp_path / "j", OWNER, "interval")) as journal:
        journal.write_ahead(entry)
        journal.replace(b"snapshot", before=mock.Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))
    with closing(Journal(tmp_path / "j", OWNER, "interval")) as journal:
        assert (journal.state, journal.log) == (b"", [entry])


@pytest.mark.parametrize("durability", ["every-message", "interval"])
def test_a_commit_without_await_ends_when_the_durability_says(tmp_path, disk, durability):
    async def main():
        async with pair(tmp_path / "j", durability=durability) as (a, b):
            disk.clear()
            a.send(b"1")
            ends = []
            assert a.try_commit(ends.append) == (durability == "interval")
            await asyncio.sleep(0.2)
            assert (ends, b.untaken) == ([], 0)
            disk.set()
            await until(lambda: b.untaken)
            assert ends == ([] if durability == "interval" else [True])

    run(main())


def test_a_commit_without_await_fails_if_the_journal_has_lost_its_name(tmp_path):
    async def main():
        async with pair(tmp_path / "j") as (a, _):
            a.send(b"1")
            (tmp_path / "j-tail").unlink()
            ends = []
            assert not a.try_commit(ends.append)
            await until(lambda: ends)
            assert ends == [False]
            with pytest.raises(JournalError, match="was deleted"):
                a.try_commit(ends.append)

    run(main())


async def commit_until_the_loop_syncs(member):
    for _ in range(200):
        member.send(b"early")
        if member.try_commit(lambda _: None, may_block=True):
            return
        await member.commit()
    pytest.fail("every sync has gone to the thread")


def test_a_commit_that_may_block_syncs_on_the_loop_only_while_the_disk_is_quick(tmp_path, monkeypatch, limits):
    limits(QUICK_SYNC_S=0.1)
    synced = []
    monkeypatch.setattr(tail, "sync_data", lambda file: synced.append(os.pread(file, 2 * TAIL_BYTES, 0)))

    def slow_sync(_):
        ends = time.monotonic() + 1
        while time.monotonic() < ends:  # reading moves the test's clock
            pass

    async def main():
        async with pair(tmp_path / "j") as (a, _):
            await commit_until_the_loop_syncs(a)
            a.send(b"on the disk")
            assert a.try_commit(print, may_block=True)
            assert b"on the disk" in synced[-1]
            with mock.patch.object(tail, "sync_data", slow_sync):
                a.send(b"slow")
                assert a.try_commit(print, may_block=True)
            a.send(b"after")
            assert not a.try_commit(lambda _: None, may_block=True)
            await commit_until_the_loop_syncs(a)

    run(main())


@pytest.mark.parametrize("fault", ["failed sync", "lost name"])
def test_a_sync_on_the_loop_that_proves_nothing_lets_nothing_leave(tmp_path, monkeypatch, caplog, fault):
    monkeypatch.setattr(tail, "sync_data", lambda _: None)

    async def main():
        async with pair(tmp_path / "j") as (a, _):
            await commit_until_the_loop_syncs(a)
            if fault == "lost name":
                (tmp_path / "j-tail").unlink()
            else:
                errors = itertools.chain([OSError(errno.EIO, "I/O error")], itertools.repeat(None))
                monkeypatch.setattr(tail, "sync_data", mock.Mock(side_effect=errors))
            a.send(b"1")
            ends = []
            # The journal's thread wakes the loop through a socket too, perhaps before the commit has returned.
            senders = []
            send = mock.Mock(side_effect=lambda *_: senders.append(threading.current_thread()))
            with mock.patch.object(socket.socket, "send", send):
                assert not a.try_commit(ends.append, may_block=True)
            assert threading.current_thread() not in senders
            await until(lambda: ends)
            assert ends == [fault == "failed sync"]

    run(main())
    assert ("written again" in caplog.text) == (fault == "failed sync")


@pytest.mark.parametrize("end_of_pause", ["its time", "hurry", "replicated", "close"])
def test_what_a_commit_sends_during_a_pause_of_syncs_leaves_when_the_pause_ends(tmp_path, limits, end_of_pause):
    limits(SYNC_PACE_S=0.5 if end_of_pause in ("its time", "close") else 1000, SYNC_BURST=50, SYNC_INTERVAL_S=1000)
    limits(HEARTBEAT_S=1000, SILENCE_S=10_000)
    unsent, tags, got = [], [], []

    async def main():
        def flush():
            while unsent:
                tags.append(a.send(unsent.pop(), applied=True))

        options = {"apply": lambda _: None, "flush": flush, "journal": tmp_path / "j", "durability": "interval"}
        async with (
            causalcast.open("b", listen="127.0.0.1:0", apply=lambda each: got.append(each.payload)) as b,
            causalcast.open("a", listen="127.0.0.1:0", join=b.address, **options) as a,
        ):
            await asyncio.sleep(1)
            for number in range(120):  # more than the burst of syncs
                unsent.append(b"%d" % number)
                assert a.try_commit(print)
                await asyncio.sleep(0.003)
            assert len(got) < 120
            if end_of_pause == "hurry":
                a.hurry()
            elif end_of_pause == "replicated":
                await a.replicated(tags[-1], 1)
            elif end_of_pause == "close":
                await a.close()
            await until(lambda: len(got) == 120, 2)
        assert got == [b"%d" % number for number in range(120)]

    run(main())


def test_the_first_write_beside_a_snapshot_does_not_grow_the_tail(tmp_path):
    entry = BroadcastInput(b"1", "", 1)
    may_write_snapshots = threading.Event()
    tail_path = journal_file.tail_of(tmp_path / "j")
    sizes_before, sizes_after = [], []
    with closing(Journal(tmp_path / "j", OWNER, "interval")) as journal:
        journal.write_ahead(entry)
        for _ in range(4):
            journal.replace(b"snapshot", before=may_write_snapshots.wait)
            sizes_before.append(tail_path.stat().st_size)
            journal.write_ahead(entry)
            sizes_after.append(tail_path.stat().st_size)
        may_write_snapshots.set()
    assert sizes_after[-1] > sizes_after[0]
    assert sizes_after == sizes_before


@pytest.mark.parametrize("has_later_input", [False, True])
def test_failing_syncs_block_the_journal_even_if_a_new_volume_has_begun(tmp_path, monkeypatch, has_later_input):
    entry = BroadcastInput(b"1", "", 1)
    may_rewrite = threading.Event()
    failed_syncs = []

    def failing_sync(_):
        failed_syncs.append(True)
        if len(failed_syncs) > 1:
            may_rewrite.wait()
        raise OSError(errno.EIO, "I/O error")

    async def main():
        with closing(Journal(tmp_path / "j", OWNER, "every-message")) as journal:
            with monkeypatch.context() as patch:
                patch.setattr(tail, "sync_data", failing_sync)
                journal.write_ahead(entry)
                sync = journal.synced()
                await until(lambda: len(failed_syncs) > 1)
                if has_later_input:
                    journal.write_ahead(entry)
                may_rewrite.set()
                await until(lambda: journal.failure)
                assert journal.is_blocked
            await sync
            assert not journal.is_blocked

    run(main())
