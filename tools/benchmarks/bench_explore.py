"""The explorer: the size and CPU time of cases that it exhausts. Each case is the options of `causalcast explore`."""

import json
import os
import shlex
import subprocess
import sys

from benchmarks.report import Case, write

PUBSUB = "--stack vcube-ps --nodes 4 --broadcasts 0 --properties P1,P2,P3,P7,P8 --script"
CASES = (
    "--stack cbcast --nodes 3 --broadcasts 5",
    "--stack cbcast --nodes 3 --broadcasts 4 --faults reorder,duplicate",
    "--stack tcb --nodes 3 --broadcasts 2 --faults reorder",
    "--stack tcb --nodes 3 --broadcasts 2 --faults reorder,duplicate",
    "--stack tcb --nodes 2 --broadcasts 4",
    "--stack tcb --nodes 3 --broadcasts 3 --prompt all",
    f"{PUBSUB} 'p0: broadcast; p1: broadcast; p2: crash'",
    f"{PUBSUB} 'p0: broadcast; p2: unsubscribe, subscribe; p3: crash'",
)


def measure(options: str) -> Case:
    """One search, in a process of its own."""
    before = os.times()
    command = [sys.executable, "-m", "causalcast", "explore", "--json", *shlex.split(options)]
    report = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
    if not report["exhausted"]:
        raise SystemExit(f"explore {options}: {report['verdict']}")
    after = os.times()
    seconds = after.children_user + after.children_system - before.children_user - before.children_system
    return Case(f"`{options}`", {"states": report["states"], "cpu_seconds": seconds})


if __name__ == "__main__":
    write("explore", list(map(measure, CASES)))
