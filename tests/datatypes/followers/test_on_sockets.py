"""Followers on real sockets: how they prove themselves, and blocking followers with threads and forks."""

import asyncio
import multiprocessing
import os
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
import trustme

from causalcast import datatypes
from causalcast.datatypes import SyncReplica
from causalcast.datatypes.threads import replica_thread
from causalcast.runtime import JoinError
from tests.runtime.transport.certificates import issue
from tests.waiting import PATIENCE_S, wait_until


def secret(folder, text):
    path = folder / text
    path.write_text(text * 32)
    path.chmod(0o600)
    return path


def read_through(member_options, follower_options):
    async def main():
        async with datatypes.open("paris", listen="127.0.0.1:0", followers="read", **member_options) as paris:
            paris["flag"] = 1
            async with datatypes.follow(paris.group.address, timeout=3, **follower_options) as follower:
                return follower.value

    return asyncio.run(main())


def test_a_follower_needs_the_groups_secret(tmp_path):
    right = {"secret_file": secret(tmp_path, "a")}
    assert read_through(right, right) == {"flag": 1}
    for member, follower in ((right, {}), (right, {"secret_file": secret(tmp_path, "b")}), ({}, right)):
        with pytest.raises(JoinError, match="secret"):
            read_through(member, follower)


def test_a_follower_needs_a_certificate_of_the_groups_authority_with_any_name(tmp_path):
    authority = trustme.CA()
    member = {"tls": issue(tmp_path, "paris", authority)}
    assert read_through(member, {"tls": issue(tmp_path, "anybody", authority)}) == {"flag": 1}
    with pytest.raises(JoinError, match="not signed"):
        read_through(member, {"tls": issue(tmp_path, "stranger", trustme.CA(), authority)})
    with pytest.raises(JoinError, match="shows a certificate of rome"):
        read_through({"tls": issue(tmp_path, "rome", authority)}, member)


@pytest.fixture
def member(tmp_path):
    options = {"listen": "127.0.0.1:0", "journal": tmp_path / "journal", "followers": "write"}
    with SyncReplica(datatypes.open("paris", **options)) as replica:
        yield replica


def test_threads_share_a_blocking_follower(member):
    def work(_):
        with data.batch():
            data.counter("batches").increment()
        data.counter("alone").increment()

    with SyncReplica(datatypes.follow(member.group.address)) as data, ThreadPoolExecutor(4) as pool:
        list(pool.map(work, range(40)))
        assert data.value == member.value == {"alone": 40, "batches": 40}
        assert (data.why_not_ready(), data.member) == ("", "paris")
        assert data.age < 10


def test_a_subscriber_of_a_blocking_follower_cannot_write(member, caplog):
    with SyncReplica(datatypes.follow(member.group.address)) as data:
        data.subscribe(lambda _: data.counter("echo").increment(), "flag")
        data["flag"] = 1
        assert "cannot wait for its own thread" in caplog.text
        assert data.value == member.value == {"flag": 1}


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_parent_and_children_follow_after_a_fork(member):
    with SyncReplica(datatypes.follow(member.group.address)) as data:
        data.counter("count").increment()
        changes = []
        data.subscribe(changes.append)
        context = multiprocessing.get_context("fork")
        children = [context.Process(target=lambda: data.counter("count").increment()) for _ in range(3)]
        for child in children:
            child.start()
        for child in children:
            child.join(PATIENCE_S)
        assert [child.exitcode for child in children] == [0, 0, 0]
        wait_until(lambda: len(changes) == 3)
        assert data["count"] == member["count"] == 4


def test_after_a_fork_without_hooks_each_call_says_what_to_do(member):
    """By default uWSGI forks in C, and runs none of Python's hooks, so only the process id tells of the fork.

    A real fork of that kind can hang beside running threads, since the child inherits their requests for the GIL.
    """
    with SyncReplica(datatypes.follow(member.group.address)) as data:
        data["flag"] = 1
        with mock.patch.object(replica_thread, "os", mock.Mock(wraps=os, getpid=lambda: 0)):
            for each in (data, member):
                for call in (lambda it: it.get("flag"), lambda it: it.batch().__enter__(), SyncReplica.start):
                    with pytest.raises(RuntimeError, match="--lazy-apps"):
                        call(each)
                each.close()
        data["flag"] = 2
        assert member["flag"] == 2
