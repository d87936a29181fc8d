"""An upgraded site works on large values beside a real site of 0.1.2, and takes up format 3 only after it."""

import pytest

from harness.store_sites import Cluster, until

ELEMENTS = 1000
PAGED_BYTES = 200_000
SCRATCH_BYTES = 2**20
OVERFULL_SCRIPT = """
local elements = {}
for index = 1, 500 do elements[index] = index end
for _ = 1, 17 do redis.call('set', KEYS[2], ARGV[1]) end
redis.call('del', KEYS[2])
return redis.call('lpush', KEYS[1], unpack(elements))
"""
"""It writes more than a message takes, so its operations are condensed."""


def work_on_large_values(client, prefix):
    numbers = range(ELEMENTS)
    pipeline = client.pipeline(transaction=False)
    pipeline.rpush(f"{prefix}:list", *numbers, *numbers).ltrim(f"{prefix}:list", 10, 19)
    pipeline.zadd(f"{prefix}:zset", {number: number for number in numbers})
    pipeline.zremrangebyscore(f"{prefix}:zset", 3, "+inf")
    for number in numbers:
        pipeline.xadd(f"{prefix}:stream", {"n": number}, id=f"{number + 1}-1")
    pipeline.xgroup_create(f"{prefix}:stream", "group", 0).xreadgroup("group", "reader", {f"{prefix}:stream": ">"})
    pipeline.xgroup_destroy(f"{prefix}:stream", "group").xtrim(f"{prefix}:stream", 2, approximate=False)
    pipeline.set(f"{prefix}:text", bytes(PAGED_BYTES)).setbit(f"{prefix}:text", 7, 1)
    pipeline.setrange(f"{prefix}:text", PAGED_BYTES // 2, "middle").append(f"{prefix}:text", "end")
    pipeline.eval(OVERFULL_SCRIPT, 2, f"{prefix}:pushed", "scratch", bytes(SCRATCH_BYTES))
    pipeline.execute()


def check_large_values(client, prefix):
    assert client.lrange(f"{prefix}:list", 0, -1) == [b"%d" % number for number in range(10, 20)]
    assert client.zrange(f"{prefix}:zset", 0, -1) == [b"0", b"1", b"2"]
    assert [entry_id for entry_id, _ in client.xrange(f"{prefix}:stream")] == [b"999-1", b"1000-1"]
    assert client.xinfo_groups(f"{prefix}:stream") == []
    half = PAGED_BYTES // 2
    assert client.get(f"{prefix}:text") == b"\1".ljust(half, b"\0") + b"middle".ljust(half, b"\0") + b"end"
    assert client.lrange(f"{prefix}:pushed", 0, -1) == [b"%d" % number for number in range(500, 0, -1)]
    assert not client.exists("scratch")


def format_read_by_other(site):
    return site.client.info("causal")["link0"]["newest_format"]


def formats_in_use(cluster):
    return [site.client.info("causal")["store_format"] for site in cluster.sites]


@pytest.mark.long
def test_large_values_reach_a_site_of_0_1_2_and_format_3_begins_after_its_upgrade(tmp_path, format_2_release):
    with Cluster(tmp_path, "--set", "script-time-limit=60000", direct=True) as cluster:
        old = cluster.add("paris", environment=format_2_release)
        new = cluster.add("tokyo")
        until(lambda: format_read_by_other(new) == 2, "the old site's probe")
        work_on_large_values(new.client, "before")
        cluster.converge()
        for site in cluster.sites:
            check_large_values(site.client, "before")
        assert formats_in_use(cluster) == [2, 2]

        old.end()
        old.environment = None
        old.start()
        until(lambda: format_read_by_other(new) >= 3, "the upgraded site's probe")
        assert formats_in_use(cluster) == [2, 2]
        work_on_large_values(new.client, "after")
        cluster.converge()
        assert formats_in_use(cluster) == [3, 3]

        old.end()
        old.start()
        for site in cluster.sites:
            check_large_values(site.client, "before")
            check_large_values(site.client, "after")
