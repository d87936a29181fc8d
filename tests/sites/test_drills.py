"""Each drill of the simulator, alone on a new store. `python -m chaos.sites NAME --log` shows what it does."""

import pytest

from chaos.sites.drills import BY_NAME, plan_of

WITH_ANOTHER_FEATURE = [
    ("clients.deploy_code", "exact"),
    ("clients.watch_behind_the_leader", "exact"),
    ("closing.return_beside_writers", "exact"),
    ("homes.change_beside_a_hung_site", "exact"),
    ("homes.lose_the_leader", "exact"),
    ("places.refuse_mistakes", "strict place"),
    ("restarts.merge_across_a_restart", "scripts"),
]
"""These take other steps, or meet other code, if the store has the feature."""
ALSO_JUDGED = {
    "homes.change_beside_a_hung_site": "changes undone",
    "places.evict_the_only_holder": "old journals judged",
    "restarts.crash_with_the_only_copy": "only copies judged",
    "restarts.merge_across_a_restart": "unchanging keys judged",
}


def check(outcome):
    assert outcome["failures"] == {}
    assert outcome["counts"]["results of drills judged"] > 0, "the drill has found no occasion"
    assert outcome["counts"]["emptied stores judged"] == 1
    assert outcome["counts"].get(ALSO_JUDGED.get(outcome["drills"], "drills judged"), 0) > 0


@pytest.mark.sampled(18)
@pytest.mark.parametrize("name", BY_NAME)
def test_drill(outcome_of, name):
    check(outcome_of(plan_of(name)))


@pytest.mark.sampled(3)
@pytest.mark.parametrize(("name", "feature"), WITH_ANOTHER_FEATURE)
def test_drill_with_another_feature(outcome_of, name, feature):
    check(outcome_of(plan_of(name, (feature,))))
