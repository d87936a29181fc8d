"""Random commands to an engine and to `redis-server`: the same replies, errors included."""

from __future__ import annotations

import pytest

from tests.store.differential import pair
from tests.store.drawn import GROUPS
from tests.store.world import RUNS


@pytest.mark.soak
@pytest.mark.parametrize("protocol", [b"2", b"3"])
def test_random_commands_get_the_replies_of_redis(protocol):
    with pair(protocol) as both:
        if b"redis_version:7.0." not in both(b"info", b"server")[1][1]:
            pytest.skip("other versions than Redis 7.0 print floats and errors differently")
        differences = both.differences(GROUPS, range(RUNS))
    assert not differences, differences
