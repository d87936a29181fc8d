"""Where overwriting a block needs new space, a full disk refuses any write. That is an error, and loses nothing."""

import errno
import itertools
import os
import shutil
import sys
import tempfile

import pytest

from causalcast import JournalError
from causalcast.runtime.journal import volume
from causalcast.runtime.journal.inputs import BroadcastInput, Taken
from causalcast.runtime.journal.journal import Journal, JournalOwner
from causalcast.testing import Cluster
from tests.waiting import wait_until

OWNER = JournalOwner("default", "ann", ("ann", "bob"), "tcb", 1 << 24)


class Space:
    """Lets `left` more writes to the tail succeed. The write that fails has written a part, if it is a long one."""

    def __init__(self):
        self.left = sys.maxsize

    def write_at(self, file, data, offset):
        self.left -= 1
        if self.left < 0:
            os.pwrite(file, data[: len(data) // 64 * 32], offset)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        os.pwrite(file, data, offset)


@pytest.fixture
def space(monkeypatch):
    space = Space()
    monkeypatch.setattr(volume, "overwrites_in_place", lambda _: False)
    monkeypatch.setattr(volume, "write_at", space.write_at)
    return space


def after_a_kill(folder, copy):
    journal = Journal(shutil.copytree(folder, copy) / "j", OWNER, "interval")
    journal.close()
    return journal.log


@pytest.mark.parametrize("writes", range(8))
def test_a_journal_keeps_what_it_has_accepted_and_goes_on_when_there_is_space(tmp_path, space, writes):
    (folder := tmp_path / "live").mkdir()
    journal = Journal(folder / "j", OWNER, "interval")
    accepted = []
    space.left = writes
    with pytest.raises(JournalError, match="free some space"):  # noqa: PT012 - which write fails is the parameter
        for number in itertools.count():
            journal.write_ahead(entry := BroadcastInput(b"\xff" * 200, "", number))
            accepted.append(entry)
            journal.take(number)  # a take that fails stays for the next commit
            accepted.append(Taken(number))
    space.left = sys.maxsize
    journal.append(last := BroadcastInput(b"x", "", 99))
    wait_until(journal.commit)
    assert journal.take(100)
    assert after_a_kill(folder, tmp_path / "killed") == [*accepted, last, Taken(100)]
    journal.close()


def test_a_site_refuses_writes_and_serves_reads_until_there_is_space(space):
    with Cluster(seed=1) as cluster:
        paris, tokyo = (cluster.site(name).client() for name in ("paris", "tokyo"))
        paris.set("before", 1)
        cluster.settle()
        space.left = 0
        cluster.advance(70)  # the sites' own probes meet the full disk
        with pytest.raises(Exception, match="MISCONF"):
            paris.set("during", 1)
        assert paris.get("before") == b"1"
        space.left = sys.maxsize
        cluster.advance(10)
        paris.set("after", 1)
        cluster.settle()
        assert tokyo.mget("before", "during", "after") == [b"1", None, b"1"]


def test_only_a_known_file_system_gets_a_mapping():
    read, write = os.pipe()
    assert not volume.overwrites_in_place(read)
    os.close(read)
    os.close(write)
    if sys.platform == "linux" and os.access("/dev/shm", os.W_OK):
        with tempfile.TemporaryFile(dir="/dev/shm") as file:
            assert volume.overwrites_in_place(file.fileno())
