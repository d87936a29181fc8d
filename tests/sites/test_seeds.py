"""The gate's share of the simulator: fixed seeds, and the plans that once showed a fault.

`python -m chaos.sites SEED` prints the timeline of a failure.
"""

from collections import Counter
from pathlib import Path

import pytest

from causalcast.store import compiled
from chaos.sites.plan import draw
from chaos.sites.rare_paths import RARE_PATHS
from tests.sites.simulator import simulate

SEEDS = range(1, 17)
SEEDS_AT_ONCE = 4
SEED_S = 300
"""Each seed has the time of a whole test. The simulator itself ends a run that takes too much CPU time."""
LARGE_KEYS_SEED = 4
PLANS = sorted(Path(__file__).with_name("plans").glob("*.json"))

KNOWN_FAULTS = {}
"""By seed or plan, the kinds of failure that the compiled build shows until the store is mended. Each must show."""


LEAST_JUDGED = {
    "replies judged": 25,
    "keys compared": 10,
    "writes that must survive": 10,
    "merges judged": 7,
    "examples judged": 100,
    "messages judged": 9,
    "drills judged": 20,
    "results of drills judged": 100,
    "unchanging keys judged": 20,
    "emptied stores judged": 1,
}
"""What every seed must have judged, whatever its faults excuse."""
LEAST_JUDGED_BY_FEATURE = {
    "homes": {"histories judged": 4, "calls judged": 10, "calls on locks judged": 1, "drills judged": 30},
    "places": {"old journals judged": 1},
    "exact": {"watched transactions": 1, "watches of a changed key": 1},
    "streams": {"groups judged": 1, "deliveries judged": 4},
    "strict place": {"sites searched for a strict place": 1},
    "library": {"calls of the library": 50, "writes of the library that must survive": 20},
}
LEAST_JUDGED_BY_SEED = {6: {"outages judged": 1, "changes undone": 1}, 15: {"backups restored": 1}}
"""Only some plans have these checks."""
LEAST_JUDGED_AT_ONCE = {"acknowledged writes": 400, "judged reads": 400}
"""For some seeds together, since a single one may be mostly an outage, or have no memory left."""


def check_counts(counts, least):
    assert {name: counts.get(name, 0) for name in least if counts.get(name, 0) < least[name]} == {}


def check(name, outcome):
    known = KNOWN_FAULTS.get(name, set())
    assert {kind: text for kind, text in outcome["failures"].items() if kind not in known} == {}, name
    if compiled.in_use():  # plain Python takes other schedules
        assert outcome["failures"].keys() == known, f"{name} no longer shows its known fault: remove the mark"


@pytest.mark.long
@pytest.mark.timeout(SEEDS_AT_ONCE * SEED_S)
@pytest.mark.parametrize("first", SEEDS[::SEEDS_AT_ONCE])
def test_the_store_keeps_its_promises_on_fixed_seeds(first):
    outcomes = simulate(f"{first}-{first + SEEDS_AT_ONCE - 1}")
    assert len(outcomes) == SEEDS_AT_ONCE
    for outcome in outcomes:
        check(outcome["seed"], outcome)
        least = LEAST_JUDGED | LEAST_JUDGED_BY_SEED.get(outcome["seed"], {})
        for feature in draw(outcome["seed"]).features:
            least |= LEAST_JUDGED_BY_FEATURE.get(feature, {})
        check_counts(outcome["counts"], least)
    check_counts(sum((Counter(outcome["counts"]) for outcome in outcomes), Counter()), LEAST_JUDGED_AT_ONCE)


@pytest.mark.long
def test_the_workload_of_large_keys_reaches_their_rare_paths():
    (outcome,) = simulate("--feature=large keys", LARGE_KEYS_SEED)
    check("large keys", outcome)
    assert [name for name in RARE_PATHS if not outcome["counts"].get(name)] == []


@pytest.mark.parametrize("plan", PLANS, ids=lambda plan: plan.stem)
def test_a_plan_that_once_failed(plan):
    (outcome,) = simulate(plan)
    check(plan.stem, outcome)
