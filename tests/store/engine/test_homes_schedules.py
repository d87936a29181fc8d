"""Random schedules of sites with homes. `CAUSALCAST_STORE_RUNS=3000` gives 100 of each kind, and tries every rule."""

from __future__ import annotations

import inspect
import math
import sys
import textwrap

import pytest

from causalcast.datatypes.comparing.comparison import Comparison
from causalcast.store.engine.homes.placement import Placement
from causalcast.store.engine.homes.routing import Homes
from causalcast.store.engine.homes.serving import Serving
from causalcast.store.engine.homes.staging import Staging
from causalcast.store.engine.homes.terms import Terms
from harness.linearizability import Call, is_linearizable
from tests.store.engine.homes_world import SCENARIOS, ViolationError, run
from tests.store.world import RUNS

pytestmark = pytest.mark.usefixtures("two_databases")

SEEDS = max(RUNS // 60, 1)
THREE, FIVE, DISKS, _, TABLES, TWO = SCENARIOS
RULES = {  # the scenario, and a change to the source that takes the rule out
    "an entry needs a majority": (THREE, Terms, "decide", "self.is_majority(staged.haves)", "at.term == log.promised"),
    "no vote after a fence": (THREE, Terms, "_vote", "position.term == log.promised and ", ""),
    "a term needs a majority": (THREE, Terms, "may_begin", "self.is_majority(self.log.fences)", "True"),
    "a request runs only in its term": (THREE, Serving, "serve", "request.term ==", "request.term <="),
    "resend only after the first entry": (THREE, Homes, "_is_void", "log.applied.term", "log.promised"),
    "only a single home fences itself": (TWO, Terms, "_consider", "if self.single:", "if self.claim(successor):"),
    "deadlines move with the home": (THREE, Staging, "_move_deadlines", "max(at + lead, 1)", "at"),
    "doubters claim": (THREE, Terms, "tick", "self.claim(me)", "pass"),
    "continue from staged entries too": (FIVE, Terms, "highest", "max(self.log.staged,", "max((),"),
    "the promise is stored": (THREE, Placement, "_open", "    terms =", "    log.promised = log.applied.term; terms ="),
    "a new identity waits to vote": (DISKS, Placement, "_new_voter", "timeline.epoch + 1", "timeline.horizon"),
    "a table waits for the horizon": (TABLES, Placement, "enforce", ">= stored.table.epoch", ">= -9"),
    "only entries remove expired keys": (THREE, Serving, "expires", "self._placement.is_direct(home)", "True"),
    "comparisons know of entries": (FIVE, Comparison, "record_late", "Written(names,", "Written((),"),
}
QUICKLY_MISSED = {  # the first seed that misses it
    "an entry needs a majority": 0,
    "a term needs a majority": 0,
    "deadlines move with the home": 2,
    "doubters claim": 0,
    "only entries remove expired keys": 2,
}


def take_out(monkeypatch, owner, name, old, new):
    """Replace a piece of the source of a method or property."""
    member = inspect.getattr_static(owner, name)
    source = textwrap.dedent(inspect.getsource(getattr(member, "fget", member)))
    assert source.count(old) == 1, f"{name} has changed: say anew how the rule is taken out"
    made = {}
    exec(f"from __future__ import annotations\n{source.replace(old, new)}", vars(sys.modules[owner.__module__]), made)
    monkeypatch.setattr(owner, name, made[name])


@pytest.mark.soak
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_lock_a_queue_and_a_counter_are_linearizable_and_all_sites_end_equal(scenario):
    assert sum(run(seed, scenario)["answered"] for seed in range(2 * SEEDS)) > 20 * SEEDS


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(257, id="a first entry is applied under a newer table"),
        pytest.param(343, id="a key loses its home while a request for it is under way"),
    ],
)
def test_rare_schedules_with_new_tables(seed):
    assert run(seed, TABLES)["table"]


@pytest.mark.parametrize("rule", RULES if SEEDS > 1 else QUICKLY_MISSED)
def test_a_schedule_fails_without_the_rule(monkeypatch, rule):
    scenario, *change = RULES[rule]
    take_out(monkeypatch, *change)
    with pytest.raises(ViolationError):  # noqa: PT012 - any one of the runs
        for seed in range(QUICKLY_MISSED.get(rule, 0), 1000):
            run(seed, scenario)


@pytest.mark.parametrize(
    ("history", "verdict"),
    [
        ([("incr", 0, 0, 5, 2), ("incr", 0, 1, 2, 1)], True),
        ([("incr", 0, 0, 1, 2), ("incr", 0, 2, 3, 1)], False),
        ([("incr", 0, 0, math.inf, None), ("incr", 0, 2, 3, 1), ("incr", 0, 4, 5, 3)], True),
        ([("incr", 0, 0, 1, 2), ("incr", 0, 2, math.inf, None)], False),
        ([("push", 7, 0, 1, 1), ("pop", 0, 2, 3, None)], False),
        ([("push", 7, 0, 1, 1), ("push", 8, 2, 3, 2), ("pop", 0, 4, 5, 8)], False),
        ([("acquire", 7, 0, 1, 1), ("acquire", 8, 8, 9, 1)], False),
        ([("acquire", 7, 0, 1, 1), ("acquire", 8, 8, 10, 1)], True),
        ([("acquire", 7, 0, 1, 1), ("release", 7, 2, 5, 1), ("acquire", 8, 3, 4, 1)], True),
    ],
)
def test_the_judge_knows_good_histories_from_bad_ones(history, verdict):
    calls = [Call(kind, "k", value, began, 10_000, None, *end) for kind, value, began, *end in history]
    assert is_linearizable(calls) is verdict
