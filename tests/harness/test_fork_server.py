"""A forked child cannot be told from a fresh one, but for what it has imported."""

import json
import os
import signal
import subprocess
import sys

import pytest

from harness.fork_server import AFRESH, SERVERS
from harness.processes import SyncChild
from tests.waiting import wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks them")
TELL = """
import gc, json, os, sys
forked = gc.get_freeze_count() > 10_000
files = sorted(os.listdir("/proc/self/fd"))
told = [__name__, sys.argv, sys.path, os.getcwd(), os.getppid(), os.environ.get("MINE"), files, sys.stdin.readline()]
print(json.dumps([forked, hash("seed"), told]), flush=True)
sys.stdin.read()
sys.exit("the end")
from causalcast.cli import main; main()"""


def tell(folder, variables, number=0):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    line, environment = [sys.executable, "-c", TELL, "word"], os.environ | {"MINE": "1"} | variables
    with SyncChild(line, cwd=folder, env=environment, bufsize=0, **pipes) as child:
        child.stdin.write(b"line\n")
        forked, seed, told = json.loads(child.stdout.readline())
        if number:
            child.send_signal(number)
        return forked, seed, [*told, child.communicate(), child.returncode]


@pytest.mark.parametrize("number", [0, signal.SIGTERM])
def test_a_forked_child_has_what_a_fresh_one_has_and_ends_like_it(tmp_path, number):
    forked, _, fresh = tell(tmp_path, AFRESH, number)
    assert (forked, fresh[-1]) == (False, -number or 1)
    seeds = []

    def every_server_has_forked():
        forked, seed, told = tell(tmp_path, {}, number)
        assert told == fresh
        seeds.extend([seed] * forked)
        return len(seeds) == SERVERS

    wait_until(every_server_has_forked)
    assert len(set(seeds)) == SERVERS or "PYTHONHASHSEED" in os.environ
