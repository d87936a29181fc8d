"""Random schedules of sites with homes. `make test-thorough` draws 100 of each kind, and tries every rule."""

import math

import pytest

from harness.linearizability import Call, is_linearizable
from tests.effort import examples
from tests.store.engine.homes.homes_rules import RULES, TABLES, take_out
from tests.store.engine.homes.homes_world import SCENARIOS, ViolationError, run

pytestmark = pytest.mark.usefixtures("two_databases")

SEEDS = examples(gate=1, full=50)
QUICKLY_MISSED = {  # the first seed that misses it
    "an entry needs a majority": 0,
    "a term needs a majority": 0,
    "deadlines move with the home": 2,
    "those who suspect claim": 0,
    "only entries remove expired keys": 2,
    "a table needs a majority": 3,
    "undoing needs a majority": 10,
    "a changing key is closed": 0,
    "a request runs only in its view": 10,
}


@pytest.mark.sampled(2)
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


@pytest.mark.sampled(3)
@pytest.mark.parametrize("rule", examples(gate=QUICKLY_MISSED, full=RULES))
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
