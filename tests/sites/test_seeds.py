"""The gate's share of the simulator: fixed seeds, and the plans that once showed a fault.

`python -m chaos.sites SEED` prints the timeline of a failure.
"""

from pathlib import Path

import pytest

from causalcast.store import compiled
from chaos.sites.rare_paths import RARE_PATHS
from tests.sites.simulator import simulate

SEEDS = range(1, 17)
SEEDS_AT_ONCE = 4
LARGE_KEYS_SEED = 4
PLANS = sorted(Path(__file__).with_name("plans").glob("*.json"))

KNOWN_FAULTS = {}
"""By seed or plan, the kinds of failure that the compiled build shows until the store is mended. Each must show."""


def check(name, outcome):
    known = KNOWN_FAULTS.get(name, set())
    assert {kind: text for kind, text in outcome["failures"].items() if kind not in known} == {}, name
    if compiled.in_use():  # plain Python takes other schedules
        assert outcome["failures"].keys() == known, f"{name} no longer shows its known fault: remove the mark"


@pytest.mark.long
@pytest.mark.parametrize("first", SEEDS[::SEEDS_AT_ONCE])
def test_the_store_keeps_its_promises_on_fixed_seeds(first):
    outcomes = simulate(f"{first}-{first + SEEDS_AT_ONCE - 1}")
    assert len(outcomes) == SEEDS_AT_ONCE
    for outcome in outcomes:
        check(outcome["seed"], outcome)
    for kind in ("acknowledged writes", "judged reads"):  # a single seed may be mostly an outage
        assert sum(outcome["counts"][kind] for outcome in outcomes) > 100 * SEEDS_AT_ONCE


@pytest.mark.long
def test_the_workload_of_large_keys_reaches_their_rare_paths():
    (outcome,) = simulate("--feature=large keys", LARGE_KEYS_SEED)
    check("large keys", outcome)
    assert [name for name in RARE_PATHS if not outcome["counts"].get(name)] == []


@pytest.mark.parametrize("plan", PLANS, ids=lambda plan: plan.stem)
def test_a_plan_that_once_failed(plan):
    (outcome,) = simulate(plan)
    check(plan.stem, outcome)
