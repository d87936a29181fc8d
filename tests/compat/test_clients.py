"""Followers and records work in a group that still has a member of 0.3.0."""

import subprocess
import sys
from dataclasses import dataclass
from typing import Annotated

import pytest

from causalcast import datatypes
from causalcast.runtime import JoinError
from harness.ports import free_address
from harness.processes import SyncChild

OLD_MEMBER = """
import sys
from causalcast import datatypes

with datatypes.SyncReplica(datatypes.open("old", listen=sys.argv[1], join=sys.argv[2])) as replica:
    replica["from old"] = 1
    print(replica.token(), flush=True)
    replica.wait_for(input(), 30)
    print(replica["tasks"]["1"]["title"], replica["tasks"]["1"]["votes"], flush=True)
"""


@dataclass
class Task:
    title: str
    votes: Annotated[int, datatypes.COUNTER] = 0


def test_an_old_member_reads_the_records_of_a_follower_and_serves_none(clientless_release):
    address = free_address()
    with datatypes.SyncReplica(datatypes.open("new", listen="127.0.0.1:0", followers="write")) as new:
        new["before"] = 1
        command = [sys.executable, "-c", OLD_MEMBER, address, new.group.address]
        with SyncChild(
            command, env=clientless_release, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as old:
            token = old.stdout.readline().strip()
            with datatypes.SyncReplica(datatypes.follow([address, new.group.address])) as follower:
                follower.wait_for(token, 30)
                assert (follower["from old"], follower.age < 15) == (1, True)
                tasks = follower.records("tasks", Task)
                tasks["1"] = Task("tea", 1)
                with tasks.edit("1") as task:
                    task.votes += 2
                with pytest.raises(JoinError, match=r"before 0\.4\.0"):
                    datatypes.SyncReplica(datatypes.follow(address)).start()
                assert old.communicate(follower.token() + "\n")[0] == "tea 3\n"
