"""This module starts players, and holds the outcome of a trial on one release against that on another."""

import contextlib
import math
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

from msgspec import json
from msgspec.structs import replace

from chaos.compare.intended import changes_behind
from chaos.compare.outcome import NO_RESULT, SLACK_S, Outcome, Trial
from harness.processes import ROOT, RunError, SyncChild

TIMINGS: Final = 5
"""With fewer, a race that both releases lose half of the time is too often taken for a break."""
COST_RATIO: Final = 1.5
"""A cost may grow to so many times what it was."""
PROMPT_SLACK_S: Final = 0.5
"""A call of a bus that returned at once may take so long now. Tests of web projects give it a second."""


class Player(NamedTuple):
    """A process that plays trials on one release."""

    version: str
    play: Callable[[Trial], Outcome]


class Comparison(NamedTuple):
    """The verdict on one trial."""

    breaks: dict[str, str]
    """By what has become worse, the details of the first timing."""
    mended: list[str]
    """The kinds of failure that only the older release has. If there are any, nothing else was compared."""
    deliveries: int
    """How many deliveries of the older release the newer had to match."""
    cpu_s: float
    intended: tuple[str, ...] = ()
    """The names of the intended changes that account for further breaks."""


@contextlib.contextmanager
def player(environment: Mapping[str, str]) -> Iterator[Player]:
    """Start a player on the release that `environment` imports. It raises `RunError` if its process has ended."""
    line = [sys.executable, "-m", "chaos.compare.player"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with SyncChild(line, cwd=ROOT, env={**environment, "PYTHONHASHSEED": "0"}, text=True, **pipes) as child:

        def answer() -> str:
            assert child.stdout is not None
            if not (text := str(child.stdout.readline())):
                raise RunError(f"{line[-1]} has ended with status {child.wait()}; see the standard error")
            return text.strip()

        def play(trial: Trial) -> Outcome:
            print(json.encode(trial).decode(), file=child.stdin, flush=True)
            return json.decode(answer(), type=Outcome)

        yield Player(answer(), play)


def worse(old: Outcome, new: Outcome, least_slack_s: float = SLACK_S) -> dict[str, str]:
    """Return what is worse in `new` than in `old`. A key is the same under all timings, and its value has details.

    A call may take `least_slack_s` longer, and beyond that twice as long, but never over `SLACK_S` longer.
    """
    found = {f"the oracle finds {kind!r}": text for kind, text in new.failures.items() if kind not in old.failures}
    if NO_RESULT in new.failures:  # a crash on both releases has compared nothing
        found[f"the oracle finds {NO_RESULT!r}"] = new.failures[NO_RESULT]
    for name, keys in old.settled.items():
        lacking = set(keys).difference(new.got.get(name, ()))
        if new.sent is not None:
            lacking.intersection_update(new.sent)
        found |= {f"{name} lacks the message of {key}": old.messages[key] for key in keys if key in lacking}
    for error, times in new.errors.items():
        before = old.errors.get(error, [])
        if len(times) > len(before) or any(now < then - SLACK_S for now, then in zip(times, before, strict=False)):
            found[error] = f"at {_listed(times)}, and before {f'at {_listed(before)}' if before else 'never'}"
    found |= {f"it has gone that {phrase}": old.told[phrase] for phrase in new.untold if phrase in old.told}
    for call, seconds in new.waits.items():
        before_s = old.waits.get(call, seconds)
        if seconds > before_s + min(least_slack_s + before_s, SLACK_S):
            found[call] = f"{seconds:.2f} s, and before {before_s:.2f} s"
    for cost, count in new.costs.items():
        if count > COST_RATIO * old.costs.get(cost, count):
            found[cost] = f"{count:,.1f}, and before {old.costs[cost]:,.1f}"
    shifted = set(_shifted_starts(old, new))
    return {what: details for what, details in found.items() if what not in shifted}


def _shifted_starts(old: Outcome, new: Outcome) -> Iterator[str]:
    """Yield the keys of starts that fail on the older release too, and begin sooner since a close was quicker."""
    for error in old.errors:
        name, _, kind = error.partition(" gets ")
        close = f"{name} waits in close"
        if kind == "JoinError" and new.waits.get(close, math.inf) < old.waits.get(close, 0) - SLACK_S:
            yield from (error, f"{name} waits to get in")


def _listed(times: list[float]) -> str:
    return f"{', '.join(f'{each:.1f}' for each in times)} s"


def compare(trial: Trial, old: Player, new: Player, *, knows_changes: bool = False) -> Comparison:
    """Play `trial` on both, and again under further timings for as long as something is worse under all.

    With `knows_changes`, a break for which a change of `intended` accounts under every timing is reported as that.
    """
    breaks: dict[str, str] = {}
    changes: dict[str, list[str]] = {}
    cpu_s = 0.0
    for timing in range(TIMINGS):
        with tempfile.TemporaryDirectory() as folder:
            before, after = (each.play(replace(trial, timing=timing, folder=folder)) for each in (old, new))
        cpu_s += before.cpu_s + after.cpu_s
        if NO_RESULT in before.failures and not after.failures:  # the trial itself may be broken there
            return Comparison({"the older release gives no result": before.failures[NO_RESULT]}, [], 0, cpu_s)
        if before.failures and not after.failures:
            return Comparison({}, sorted(before.failures), 0, cpu_s)
        found = worse(before, after, SLACK_S if trial.kind == "groups" else PROMPT_SLACK_S)
        breaks = {key: text for key, text in breaks.items() if key in found} if timing else found
        accounted = [what for what in breaks if knows_changes and (not timing or what in changes)]
        changes = {what: names for what in accounted if (names := changes_behind(what, before, after))}
        if not breaks:
            break
    unintended = {what: details for what, details in breaks.items() if what not in changes}
    intended = tuple(sorted({names[0] for names in changes.values()}))
    return Comparison(unintended, [], sum(map(len, before.settled.values())), cpu_s, intended)
