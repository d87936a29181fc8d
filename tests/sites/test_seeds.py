"""The gate's share of the simulator: fixed seeds, and the plans that once showed a fault.

`python -m chaos.sites SEED` prints the timeline of a failure.
"""

from itertools import count
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from causalcast.store import compiled
from chaos.sites.plan import ALL_DRILLS, FEATURES, Plan, draw
from chaos.sites.rare_paths import RARE_PATHS

OF_THE_GATE = [
    (draw(1, ("homes", "maxmemory", "backlog evicts")), {"outages judged": 1}),
    (
        draw(4, ("large keys",)),
        dict.fromkeys([*RARE_PATHS, "large writes judged"], 1) | {"acknowledged writes": 200, "judged reads": 100},
    ),
    (draw(6), {"outages judged": 1, "acknowledged writes": 100, "judged reads": 100}),
    (
        # Its sites refuse writes for most of the run, so the clients need more steps.
        replace(draw(15), clients=tuple(replace(client, steps=200) for client in draw(15).clients)),
        {"backups restored": 1, "acknowledged writes": 100, "judged reads": 100},
    ),
]
"""Four plans, each with what it must have judged or reached beyond the counts below."""
PLANS = sorted(Path(__file__).with_name("plans").glob("*.json"))

KNOWN_FAULTS = {}
"""By seed or plan, the kinds of failure that the compiled build shows until the store is mended. Each must show."""


LEAST_JUDGED = {
    "replies judged": 1000,
    "keys read at another site": 100,
    "keys compared": 10,
    "writes that must survive": 10,
    "merges judged": 7,
    "examples judged": 100,
    "messages judged": 9,
    "emptied stores judged": 1,
}
"""What every seed must have judged, whatever its faults excuse."""
LEAST_JUDGED_BY_FEATURE = {
    "homes": {"histories judged": 4, "calls judged": 10, "calls on locks judged": 1},
    "exact": {"watched transactions": 1, "watches of a changed key": 1},
    "streams": {"groups judged": 1, "deliveries judged": 4},
    "strict place": {"sites searched for a strict place": 1},
    "library": {"calls of the library": 50, "writes of the library that must survive": 20},
}
LEAST_JUDGED_WITH_DRILLS = {"drills judged": 20, "results of drills judged": 100, "unchanging keys judged": 20}


def check_counts(counts, least):
    assert {name: counts.get(name, 0) for name in least if counts.get(name, 0) < least[name]} == {}


def check(name, outcome):
    known = KNOWN_FAULTS.get(name, set())
    assert {kind: text for kind, text in outcome["failures"].items() if kind not in known} == {}, name
    if compiled.in_use():  # plain Python takes other schedules
        assert outcome["failures"].keys() == known, f"{name} no longer shows its known fault: remove the mark"


def check_judged(plan, counts):
    least = LEAST_JUDGED | LEAST_JUDGED_WITH_DRILLS if plan.drills else dict(LEAST_JUDGED)
    for feature in plan.features:
        least |= LEAST_JUDGED_BY_FEATURE.get(feature, {})
    check_counts(counts, least)


def test_the_gates_plans_have_every_feature():
    assert {feature for plan, _ in OF_THE_GATE for feature in plan.features} == set(FEATURES)


@pytest.mark.long
@pytest.mark.parametrize(("plan", "least"), OF_THE_GATE, ids=[f"seed {plan.seed}" for plan, _ in OF_THE_GATE])
def test_the_store_keeps_its_promises_under_random_faults(outcome_of, plan, least):
    outcome = outcome_of(replace(plan, drills=""))
    check(plan.seed, outcome)
    check_judged(replace(plan, drills=""), outcome["counts"])
    check_counts(outcome["counts"], least)


@pytest.mark.thorough
@pytest.mark.parametrize("seed", range(1, 16))
def test_the_drills_pass_on_what_random_faults_have_left(outcome_of, seed):
    plan = replace(draw(seed), drills=ALL_DRILLS)
    if seed == 8:  # its ballast fills `maxmemory` at once, which leaves too few writes to judge
        plan = replace(plan, features=tuple(each for each in plan.features if each != "maxmemory"))
    if seed == 13:  # its restore ends in a conflict, whose resynchronization excuses the loss of every write
        plan = replace(plan, faults=tuple(each for each in plan.faults if each.kind != "restore all"))
    outcome = outcome_of(plan)
    check(f"{seed} with drills", outcome)
    check_judged(plan, outcome["counts"])


@pytest.mark.thorough
def test_nine_sites_keep_the_same_promises(outcome_of):
    plan = next(plan for plan in map(draw, count(1)) if len(plan.sites) == 9)
    outcome = outcome_of(plan)
    check(plan.seed, outcome)
    check_judged(plan, outcome["counts"])


@pytest.mark.parametrize("file", PLANS, ids=lambda file: file.stem)
def test_a_plan_that_once_failed(outcome_of, file):
    check(file.stem, outcome_of(msgspec.json.decode(file.read_bytes(), type=Plan)))
