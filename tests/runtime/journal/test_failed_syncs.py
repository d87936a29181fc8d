"""Syncs that fail: the kernel then takes the pages for written, and no later sync brings them to the disk."""

import contextlib
import errno
import os
import sqlite3
import stat
from itertools import count
from unittest import mock

import pytest

import causalcast
from causalcast import JournalError
from causalcast.runtime.journal import database, page_file, tail, writer
from causalcast.runtime.journal.inputs import BroadcastInput
from causalcast.runtime.journal.journal import Journal, JournalOwner
from causalcast.runtime.journal.page_file import PageFile
from tests.clock import run, until
from tests.runtime.internals import executing_by, file_of, host_of, sqlite_of

OWNER = JournalOwner("default", "a", ("a", "b"), "tcb", 1 << 24)
PAGE = 512
WAL_HEADER = 32


def broken():
    return OSError(errno.EIO, os.strerror(errno.EIO))


class Kernel:
    """A page cache whose syncs with the numbers in `failing` fail. Pages are dirty once changed or written."""

    def __init__(self, patch, failing):
        self.failing, self.syncs = failing, 0
        self.disk, self.clean = {}, {}
        write = os.pwrite

        def pwrite(file, data, offset):
            for start in range(offset // PAGE * PAGE, offset + len(data), PAGE):
                self.clean.pop((os.fstat(file).st_ino, start), None)
            return write(file, data, offset)

        patch.setattr(os, "pwrite", pwrite)
        for module in (tail, database, page_file):
            patch.setattr(module, "sync_data", self._sync)

    def _sync(self, file):
        self.syncs += 1
        fails, status = self.syncs in self.failing, os.fstat(file)
        data = os.pread(file, status.st_size, 0)
        if self.clean.get((status.st_ino, 0), b"")[:WAL_HEADER] != data[:WAL_HEADER]:
            # SQLite has begun its log anew, with writes that are not seen here.
            self.clean = {key: page for key, page in self.clean.items() if key[0] != status.st_ino}
        for start in range(0, len(data), PAGE):
            key, page = (status.st_ino, start), data[start : start + PAGE]
            if self.clean.get(key) != page and not fails:
                self.disk[key] = page
            self.clean[key] = page
        if fails:
            raise broken()

    def after_power_loss(self, source, target):
        """SQLite syncs the main file out of sight, so that one is taken as it is."""
        target.mkdir()
        for path in source.iterdir():
            status = path.stat()
            pages = [self.disk.get((status.st_ino, at), b"") for at in range(0, status.st_size, PAGE)]
            data = b"".join(page.ljust(PAGE, b"\0") for page in pages)[: status.st_size]
            (target / path.name).write_bytes(path.read_bytes() if path.name == "j" else data)


@pytest.mark.sampled(1)
@pytest.mark.usefixtures("_quick")
@pytest.mark.parametrize("in_a_row", [1, 3])
def test_whichever_sync_fails_a_loss_of_power_takes_nothing_that_was_durable(tmp_path, limits, caplog, in_a_row):
    limits(TAIL_BYTES=2**11)
    limits(writer, RETRY_S=0)
    limits(database, PAGE_BYTES=PAGE)
    entries = [BroadcastInput(bytes([number]) * 900, "", number) for number in range(9)]

    async def life(folder, kernel, first):
        with contextlib.closing(Journal(folder / "j", OWNER, "every-message")) as journal:
            kernel.syncs, kernel.failing = 0, range(first, first + in_a_row)
            pages = PageFile(folder / "j-backlog", print)
            for number, entry in enumerate(entries):
                journal.write_ahead(entry)
                if number in (2, 4):
                    pages[number] = entry.payload
                    assert journal.replace(pages.snapshot(), {str(number): entry.payload}, before=pages.sync)
                await journal.durable()
            kernel.after_power_loss(folder, folder.with_suffix(".after"))
            pages.close()
            return kernel.syncs >= first

    for first in count(1):
        (folder := tmp_path / str(first)).mkdir()
        caplog.clear()
        with pytest.MonkeyPatch.context() as patch:
            if not run(life(folder, Kernel(patch, ()), first)):
                break
            patch.setattr(tail, "boot_id", lambda: 1)
            after = folder.with_suffix(".after")
            with contextlib.closing(Journal(after / "j", OWNER, "every-message")) as journal:
                pages = PageFile(after / "j-backlog", print)
                pages.restore(journal.state)
                assert journal.log == entries[5:]
                assert dict(pages) == {int(key): row for key, row in journal.rows()}
                assert dict(pages) == {number: entries[number].payload for number in (2, 4)}
                pages.close()
        assert "Input/output error" in caplog.text
    assert first > len(entries)


@contextlib.contextmanager
def swallowing(path):
    """SQLite's own descriptor of `path`, which is the lowest, drops what is written and fails to sync."""
    for descriptor in sorted(map(int, os.listdir("/dev/fd"))):
        with contextlib.suppress(OSError):
            if os.path.samestat(os.fstat(descriptor), path.stat()):
                break
    saved, null = os.dup(descriptor), os.open(os.devnull, os.O_RDWR)
    os.dup2(null, descriptor)
    try:
        yield
    finally:
        os.dup2(saved, descriptor)
        os.close(saved)
        os.close(null)


@pytest.mark.skipif(not os.path.exists("/proc/self"), reason="needs Linux, where /dev/null refuses a sync")
@pytest.mark.parametrize("failing", ["j-wal", "j"])
def test_a_commit_or_checkpoint_that_fails_inside_sqlite_is_written_anew(tmp_path, limits, failing):
    limits(WAL_BYTES=2**14 if failing == "j" else 2**24)
    with contextlib.closing(database.JournalFile(tmp_path / "j", OWNER)) as file:
        file.check(OWNER)
        file.replace(0, b"old", [{}])
        # Nothing has to be read meanwhile.
        with executing_by(file, lambda *a: "shrink" in a[0] or sqlite_of(file).execute(*a)):
            file.replace(0, b"older", [{"0": b""}])
            with swallowing(tmp_path / failing), contextlib.ExitStack() as stack:
                if failing == "j-wal":
                    stack.enter_context(pytest.raises(sqlite3.OperationalError, check=names_the_sync))
                file.replace(0, b"new", [{"1": b"one"}])
        if failing == "j-wal":
            file.replace(0, b"new", [{"1": b"one"}])
        file.replace(0, b"new", [{"2": b"two"}])
    with contextlib.closing(Journal(tmp_path / "j", OWNER, "interval")) as journal:
        assert (journal.state, dict(journal.rows())) == (b"new", {"0": b"", "1": b"one", "2": b"two"})


def names_the_sync(error):
    return "FSYNC" in database.explain(error)


def test_a_log_whose_sync_failed_in_a_process_that_was_killed_is_written_anew(tmp_path, monkeypatch):
    kernel = Kernel(monkeypatch, ())
    (source := tmp_path / "killed").mkdir()
    with contextlib.closing(Journal(tmp_path / "j", OWNER, "interval")) as journal:
        file_of(journal).replace(0, b"in the cache only", [{}])
        for path in tmp_path.glob("j*"):
            (source / path.name).write_bytes(path.read_bytes())
    kernel.disk.clear()
    kernel.failing = [kernel.syncs + 1]
    with (source / "j-wal").open("rb") as log, contextlib.suppress(OSError):
        database.sync_data(log.fileno())
    with contextlib.closing(Journal(source / "j", OWNER, "interval")):
        kernel.after_power_loss(source, tmp_path / "after")
    with contextlib.closing(Journal(tmp_path / "after" / "j", OWNER, "interval")) as journal:
        assert journal.state == b"in the cache only"


@pytest.mark.parametrize("fault", ["pages are gone", "folder"])
def test_a_backlog_that_cannot_be_written_anew_never_counts_as_synced(tmp_path, fault):
    def sync(file):
        if stat.S_ISDIR(os.fstat(file).st_mode) == (fault == "folder"):
            (tmp_path / "backlog").write_bytes(bytes(4) if fault != "folder" else b"page")
            raise broken()

    with contextlib.closing(PageFile(tmp_path / "backlog", print)) as pages:
        pages[1] = b"page"
        failing = mock.patch.object(os, "fsync", sync), mock.patch.object(page_file, "sync_data", sync)
        with failing[0], failing[1], pytest.raises(OSError, match="Input/output"):
            pages.sync()
        for _ in range(2):
            with pytest.raises(OSError, match="restart this member"):
                pages.sync()


@pytest.mark.parametrize("page", [1, 2, 4])
def test_inputs_that_a_failed_sync_has_dropped_never_count_and_the_advised_restart_works(tmp_path, monkeypatch, page):
    def drop(file):
        os.pwrite(file, bytes(PAGE), page * PAGE)
        raise broken()

    async def main():
        with contextlib.closing(Journal(tmp_path / "j", OWNER, "every-message")) as journal:
            journal.write_ahead(BroadcastInput(b"synced", "", 1))
            await journal.barrier()
            monkeypatch.setattr(tail, "sync_data", drop)
            journal.write_ahead(BroadcastInput(b"x" * 4 * PAGE, "", 2))
            barrier = journal.barrier()
            await until(lambda: "restart this member" in journal.failure)
        await until(barrier.cancelled)
        monkeypatch.undo()
        with contextlib.closing(Journal(tmp_path / "j", OWNER, "every-message")) as journal:
            assert [each.payload for each in journal.log] == [b"synced"]

    run(main())


def test_while_syncs_fail_all_messages_name_the_error_and_then_the_member_goes_on(tmp_path, limits, caplog):
    limits(writer, RETRY_S=0.001)

    async def main():
        async with causalcast.open("a", listen="127.0.0.1:0", journal=tmp_path / "j") as group:
            journal = host_of(group).storage.recorder.journal
            with mock.patch.object(tail, "sync_data", side_effect=broken()):
                await group.broadcast(b"1")
                barrier = journal.barrier()
                await until(lambda: journal.failure)
                with pytest.raises(JournalError, match=r"\(Input/output error\), so nothing was done; check its disk"):
                    await group.broadcast(b"2")
                assert "Input/output error" in group.status().obstacle
                assert not barrier.done()
            await barrier
            assert (await group.broadcast(b"2")).counter == 2

    run(main())
    assert "free some space" not in caplog.text
