"""The replicated cache, run as its docstring says."""

import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from harness.ports import free_address
from harness.processes import SyncChild

CACHE = Path(__file__).parents[2] / "examples" / "cache.py"


def ask(replica: SyncChild, line: str) -> str:
    print(line, file=replica.stdin, flush=True)
    return replica.stdout.readline().strip()


def test_the_cache_survives_a_kill_and_admits_a_joiner(tmp_path: Path) -> None:
    at = {name: free_address() for name in "abc"}
    with ExitStack() as exits:

        def start(name: str) -> SyncChild:
            command = [sys.executable, CACHE, name, at[name], at["a"], at["b"]]
            replica = SyncChild(command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            exits.enter_context(replica)
            exits.callback(replica.kill)
            return replica

        a, b = start("a"), start("b")
        assert [a.stdout.readline(), b.stdout.readline()] == ["a has 0 keys\n", "b has 0 keys\n"]
        assert ask(a, "colour red") == "red"
        a.kill()
        a.wait()
        assert ask(b, "size large") == "large"
        for name in "ac":
            replica = start(name)
            assert replica.stdout.readline().startswith(f"{name} has")
            while (ask(replica, "colour"), ask(replica, "size")) != ("red", "large"):
                time.sleep(0.05)
