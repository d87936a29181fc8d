"""Large values that sites of 0.1.2 have stored in format 2 open whole, and can be changed."""

import pytest

from harness.store_sites import Cluster
from tests.conftest import environment_or_skip

ELEMENTS = 1000
PAGED_BYTES = 200_000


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
    pipeline.lpush(f"{prefix}:pushed", *range(1, 501))
    pipeline.execute()


def check_large_values(client, prefix):
    assert client.lrange(f"{prefix}:list", 0, -1) == [b"%d" % number for number in range(10, 20)]
    assert client.zrange(f"{prefix}:zset", 0, -1) == [b"0", b"1", b"2"]
    assert [entry_id for entry_id, _ in client.xrange(f"{prefix}:stream")] == [b"999-1", b"1000-1"]
    assert client.xinfo_groups(f"{prefix}:stream") == []
    half = PAGED_BYTES // 2
    assert client.get(f"{prefix}:text") == b"\1".ljust(half, b"\0") + b"middle".ljust(half, b"\0") + b"end"
    assert client.lrange(f"{prefix}:pushed", 0, -1) == [b"%d" % number for number in range(500, 0, -1)]


@pytest.mark.long
def test_large_values_of_0_1_2_stay_whole_beside_new_ones(tmp_path):
    with Cluster(tmp_path, "--set", "script-time-limit=60000", direct=True) as cluster:
        paris, tokyo = (cluster.add(name, environment=environment_or_skip("0.1.2")) for name in ("paris", "tokyo"))
        work_on_large_values(tokyo.client, "before")
        cluster.converge()
        paris.end()
        tokyo.kill()
        for site in cluster.sites:
            site.environment = None
            site.start()
        work_on_large_values(tokyo.client, "after")
        cluster.converge()

        paris.end()
        paris.start()
        for site in cluster.sites:
            check_large_values(site.client, "before")
            check_large_values(site.client, "after")
