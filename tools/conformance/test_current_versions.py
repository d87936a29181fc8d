"""The random commands of the gate get the replies of Redis 7.4, which the store names, and of current servers."""

import pytest

from conformance.servers import program
from tests.effort import examples
from tests.store.differential import in_substance, pair
from tests.store.drawn import GROUPS
from tests.store.engine import test_groups_against_redis as groups

RUNS = examples(gate=120, full=1200)
WRONG_RANGES = "set K V; bitpos K N 0|x ?1|x ?bit|x ?x; bitcount K 0|x ?1|x ?bit|x ?x"
"""Redis 7.0 checks these only for a key that exists."""


@pytest.mark.parametrize("protocol", [b"2", b"3"])
def test_random_commands_get_exactly_the_replies_of_the_version_that_the_store_names(protocol):
    with pair(protocol, program("redis-7-4")) as both:
        differences = both.differences(GROUPS, range(RUNS))
        differences += both.differences([WRONG_RANGES], range(5))
        differences += both.differences([groups.TEMPLATES], range(RUNS // 4), groups.WORDS, groups.alike)
    assert not differences, differences


@pytest.mark.parametrize("name", ["redis-8", "valkey"])
def test_random_commands_get_the_results_of_a_current_server(name):
    with pair(b"3", program(name)) as both:
        differences = both.differences(GROUPS, range(RUNS), alike=in_substance)
        differences += groups.differences_from(both)
    assert not differences, differences
