"""The client-side caches of redis-py and node-redis at one site see the writes of the other."""

import pytest
import redis
from redis.cache import CacheConfig

from conformance.programs import Program
from harness.ports import HOST
from harness.store_sites import Cluster, until


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("sites"), direct=True) as cluster:
        yield cluster.add("paris"), cluster.add("tokyo")


def test_redis_py(sites):
    paris, tokyo = sites
    with redis.Redis(HOST, paris.port, protocol=3, cache_config=CacheConfig()) as client:
        assert client.get("price") is None
        for price in range(20):
            tokyo.client.set("price", price)
            client.execute_command("CAUSAL", "AFTER", tokyo.client.execute_command("CAUSAL", "TOKEN"), 60_000)
            assert [client.get("price") for _ in range(10)] == [b"%d" % price] * 10
        assert paris.client.info("commandstats")["cmdstat_get"]["calls"] == 21
        for end in (("PEXPIRE", "price", 200), ("DEL", "price"), ("FLUSHALL",)):
            tokyo.client.set("price", "last")
            until(lambda: client.get("price") == b"last")
            tokyo.client.execute_command(*end)
            until(lambda: client.get("price") is None)


def test_node_redis(sites, tmp_path):
    paris, tokyo = sites
    with Program(tmp_path, "cache", paris.port) as client:
        assert [client.ask("stock") for _ in range(3)] == ["null 0", "null 1", "null 2"]
        tokyo.client.set("stock", 5)
        until(lambda: client.ask("stock").startswith("5 "))
