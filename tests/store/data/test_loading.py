"""A restart reads the fields of a value in bulk, and gets what was there."""

from __future__ import annotations

import pytest

from tests.store.world import World

WRITES = (
    "rpush list {0}",
    "lpush lis {0}",
    "hset hash {0} value",
    "sadd set {0}",
    "zadd zset {0}.5 {0}",
    "xadd stream {0}-1 field value",
)


@pytest.mark.parametrize("at_once", [1, 7, 2048])
@pytest.mark.parametrize("settles", [False, True])
def test_a_restart_keeps_large_values_and_what_concurrent_writes_need(limits, at_once, settles):
    limits(LOADED_AT_ONCE=at_once)
    world = World(2)
    restarted, other = world.nodes
    for number in range(1, 200):
        for write in WRITES:
            restarted(write.format(number))
    world.settle() if settles else world.exchange()
    for line in ("hincrby hash counter 1", "hexpire hash 1000 fields 1 50", "zincrby zset 1 50", "rpush list kept"):
        restarted(line)
    for line in ("del list", "del hash", "zrem zset 50"):
        other(line)
    content = restarted.content()
    size = restarted("memory usage list")
    restarted.restart()
    assert (restarted.content(), restarted("memory usage list")) == (content, size)
    world.settle()
    assert restarted.content() == other.content()
    assert restarted("llen list") == 1
