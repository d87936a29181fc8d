"""The simulator of sites as a child process, since a seed repeats only with one `PYTHONHASHSEED`."""

import contextlib
import json
import os
import subprocess
import sys

import msgspec

from harness.processes import ROOT, SyncChild

LINE = [sys.executable, "-m", "chaos.sites", "--workers=1"]


def _environment(**variables):
    return os.environ | {"PYTHONHASHSEED": "0", "PYTHONPATH": str(ROOT)} | variables


def run(*arguments, cwd=ROOT, **variables):
    """Return the finished process of `python -m chaos.sites`."""
    line = [*LINE, *map(str, arguments)]
    return subprocess.run(line, cwd=cwd, env=_environment(**variables), capture_output=True, text=True, check=False)


def simulate(*runs, **variables):
    """Return the outcome of each seed or plan, in order."""
    done = run("--json", *runs, **variables)
    outcomes = [json.loads(line) for line in done.stdout.splitlines()]
    assert outcomes, done.stderr
    return outcomes


@contextlib.contextmanager
def simulating(folder, line=LINE):
    """Give a function that returns the outcome of a plan. One process serves all calls: its start costs a second."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with SyncChild([*line, "--json", "--stdin"], cwd=ROOT, env=_environment(), text=True, **pipes) as child:

        def outcome_of(plan):
            file = folder / "plan.json"
            file.write_bytes(msgspec.json.encode(plan))
            print(file, file=child.stdin, flush=True)
            outcome = json.loads(child.stdout.readline())
            asked = plan.seed, getattr(plan, "drills", None)
            assert (outcome["seed"], outcome.get("drills")) == asked, "an earlier test has timed out"
            return outcome

        yield outcome_of
