"""Play trials as ordinary programs would meet them, and say what these programs have seen.

This program reads a `Trial` from each line of its standard input, and prints its `Outcome`, both as JSON. Its first
line is the version of causalcast. It runs on two releases, so it uses only what both have.
"""

import sys
from pathlib import Path

from msgspec import json

import causalcast
from chaos.compare import buses, groups, programs, web
from chaos.compare.outcome import NO_RESULT, Outcome, Trial
from chaos.forking import run_forked
from chaos.groups.plan import FIXED_LIMITS
from harness.limits import set_limits_by_path


def play(trial: Trial) -> Outcome:
    """Run a trial. This changes the limits and the settings of this process for good."""
    if trial.kind == "programs":
        return programs.play(trial.program, Path(trial.folder))
    if trial.plan is None:
        return web.play(trial.program)
    if trial.kind == "buses":
        return buses.play(trial.plan, trial.timing)
    return groups.play(trial.plan, trial.timing)


def main() -> None:
    """Play each trial of the standard input in a child process."""
    print(causalcast.__version__, flush=True)
    # This finds the modules of each limit once, and not in every child.
    set_limits_by_path(FIXED_LIMITS, assign=lambda *_: None)
    trials = (json.decode(line, type=Trial) for line in sys.stdin)
    for outcome in run_forked(trials, play, 1, lambda _, why: Outcome({NO_RESULT: why})):
        print(json.encode(outcome).decode(), flush=True)


if __name__ == "__main__":
    main()
