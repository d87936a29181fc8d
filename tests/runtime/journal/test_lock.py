"""One process at a time has a journal, and acknowledges only what its next start will find."""

import asyncio
import os
import shutil
import socket
import subprocess
import sys
from contextlib import closing

import pytest

import causalcast
from causalcast import JournalError, datatypes
from causalcast.runtime.journal.journal import Journal, JournalOwner, owner_of
from causalcast.runtime.journal.reading import read_rows
from causalcast.testing import Cluster
from harness.ports import HOST, free_range
from tests import clock
from tests.runtime.internals import folder_of

OWNER = JournalOwner("default", "a", ("a",), "tcb-dynamic", 1 << 24)
SECOND_START = """
import sys
from pathlib import Path
from causalcast.runtime.journal.journal import Journal, JournalError, JournalOwner, owner_of
from causalcast.runtime.journal.reading import read_rows

owner = JournalOwner("default", "a", ("a",), "tcb-dynamic", 1 << 24)
for path in map(Path, sys.argv[1:]):
    assert owner_of(path) is None
    for use in (lambda: Journal(path, owner, "interval"), lambda: list(read_rows(path))):
        try:
            use()
        except JournalError as error:
            print("a running process" in str(error))
"""

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")


def test_reading_the_files_of_a_journal_lets_no_second_process_in(tmp_path) -> None:
    path, link = tmp_path / "data" / "journal", tmp_path / "link"
    path.parent.mkdir()
    link.symlink_to(path)
    with closing(Journal(path, OWNER, "every-message")):
        shutil.copytree(path.parent, tmp_path / "archive")
        with pytest.raises(JournalError, match="a running process"):
            list(read_rows(path))
        before = {each.name: each.stat().st_ino for each in path.parent.iterdir()}
        second = subprocess.run([sys.executable, "-c", SECOND_START, path, link], capture_output=True, check=True)
        assert second.stdout.split() == [b"True"] * 4
        assert {each.name: each.stat().st_ino for each in path.parent.iterdir()} == before
    assert os.listdir(path.parent) == ["journal"]
    assert owner_of(tmp_path / "archive" / "journal") == OWNER, "a copy of the lock's file locks nothing"


def replace_by_a_copy(path) -> None:
    shutil.copy(path, f"{path}.copy")
    os.replace(f"{path}.copy", path)


@pytest.mark.parametrize("suffix", ["", "-wal", "-tail", "-lock"])
@pytest.mark.parametrize(
    "harm", [os.unlink, replace_by_a_copy, lambda path: path.parent.rename(f"{path.parent}.moved")]
)
def test_nothing_is_acknowledged_once_a_file_has_lost_its_name(harm, suffix, caplog) -> None:
    with Cluster(seed=1) as cluster:
        victim, other = cluster.replica("victim"), cluster.replica("other")
        victim["kept"] = 1
        cluster.run(victim.replicated(machines=2))
        (journal,) = folder_of(cluster, "victim").glob("journal")
        harm(journal.with_name(f"journal{suffix}"))
        other["theirs"] = victim["mine"] = 2
        with pytest.raises(JournalError, match="was deleted, moved or replaced"):
            cluster.run(victim.replicated())
        with pytest.raises(TimeoutError):
            cluster.run(other.replicated(machines=2, timeout=3))
        assert ("mine" in other, victim["kept"]) == (False, 1)
        assert "was deleted, moved or replaced" in victim.why_not_ready()
        assert "restart this member" in caplog.text


def test_a_member_whose_folder_was_deleted_leaves_the_files_of_its_successor_alone(tmp_path) -> None:
    path = tmp_path / "data" / "journal"
    path.parent.mkdir()
    first = Journal(path, OWNER, "every-message")
    shutil.rmtree(path.parent)
    path.parent.mkdir()
    with closing(Journal(path, OWNER, "every-message")):
        files = sorted(os.listdir(path.parent))
        first.close()
        assert sorted(os.listdir(path.parent)) == files


def open_files() -> set[tuple[int, int]]:
    statuses = []
    for descriptor in map(int, os.listdir("/dev/fd")):
        if os.path.exists(f"/dev/fd/{descriptor}"):  # that of the listing is closed
            statuses.append(os.fstat(descriptor))
    return {(each.st_dev, each.st_ino) for each in statuses}


def test_a_forked_child_keeps_no_lock_slot_or_socket_of_a_member_and_all_else(tmp_path) -> None:
    async def scenario() -> None:
        port = free_range(2)[0]
        first, second = (datatypes.worker(tmp_path, listen=f"{HOST}:{port}") for _ in range(2))
        with socket.socket() as of_the_application, open(os.devnull, "rb") as file:
            before = open_files()
            # Not all of `before` must stay: it has what earlier tests left to the garbage collector.
            kept = {(each.st_dev, each.st_ino) for each in map(os.stat, (of_the_application.fileno(), file.fileno()))}
            async with first, second:
                first["n"] = 1
                await first.replicated(2)
                sockets = os.fstat(of_the_application.fileno()).st_dev
                locks = {(each.stat().st_dev, each.stat().st_ino) for each in tmp_path.glob("**/*lock")}
                of_members = {each for each in open_files() - before if each[0] == sockets or each in locks}
                assert len(of_members) >= 8  # of each: a port, a connection, a slot, and a journal's lock
                if (child := os.fork()) == 0:
                    os._exit(bool(open_files() & of_members) + 2 * (not kept <= open_files()))
                assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
                with pytest.raises(JournalError, match="a running process"):
                    await causalcast.open("a", listen=f"{HOST}:0", journal=tmp_path / "0" / "journal").__aenter__()
                first["n"] = 2
                await asyncio.wait_for(first.replicated(2), 30)

    clock.run(scenario())
