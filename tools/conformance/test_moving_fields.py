"""Deadlines of fields and HyperLogLogs go from Redis 8 and Valkey to the store and back, on every way."""

import random
import shutil

import pytest
import redis

from conformance.servers import program
from conformance.test_moving import AT_ONCE, saved, succeeds
from harness.redis_data import FAR_MS, Follower, raw
from harness.store_sites import Cluster, connect, redis_server, until

HASHES = {"small": 3, "large": 700}
SKETCHES = {"sparse": 100, "dense": 30_000}


def fill(port):
    client, rng = connect(port), random.Random(0)
    for key, count in HASHES.items():
        client.hset(key, mapping={number: number for number in range(count)})
        for number in range(1, count):
            client.hpexpireat(key, FAR_MS + rng.randrange(2 ** rng.randrange(40)), number)
    for key, count in SKETCHES.items():
        client.pfadd(key, *range(count))


def content(port):
    client = connect(port)
    hashes = [(client.hgetall(key), client.hpexpiretime(key, *range(count))) for key, count in HASHES.items()]
    return hashes, client.pfcount(*SKETCHES), [client.pfadd(key, *range(count)) for key, count in SKETCHES.items()]


@pytest.fixture
def paris(tmp_path):
    with Cluster(tmp_path, direct=True) as cluster:
        yield cluster.add("paris")


@pytest.mark.parametrize("name", ["redis-8", "valkey"])
def test_by_commands_files_and_payloads(name, paris):
    with redis_server(program=program(name)) as port, redis_server(program=program(name)) as back:
        fill(port)
        for source in (f"redis://127.0.0.1:{port}", saved(port), None):
            paris.client.flushall()
            if source:
                succeeds("import", source, "--port", paris.port)
            for key in () if source else (*HASHES, *SKETCHES):
                paris.client.restore(key, 0, raw(port).dump(key))
            assert content(paris.port) == content(port)
        succeeds("export", f"redis://127.0.0.1:{back}", "--port", paris.port)
        assert content(back) == content(port)


@pytest.mark.parametrize("name", ["redis-8", "valkey"])
def test_by_following_also_when_the_stream_is_behind_a_deadline(name, paris, tmp_path):
    with (
        redis_server(*AT_ONCE, program=program(name)) as port,
        Follower(tmp_path / "log", port, paris.port) as follower,
    ):
        until(lambda: follower.has_said("ready to switch"))
        fill(port)
        source = connect(port)
        source.hsetex("brief", mapping={"kept": 1, "gone": 1}, px=3000)
        until(lambda: paris.client.hlen("brief") == 2)
        with follower.stopped():
            assert source.hpersist("brief", "kept") == [1]
            until(lambda: not paris.client.exists("brief"))
        assert follower.end() == 0, follower.log.read_text()
        assert (content(paris.port), paris.client.hgetall("brief")) == (content(port), {b"kept": b"1"})


def test_a_backup_needs_a_newer_redis_only_while_fields_have_deadlines(paris, tmp_path):
    def loaded(name):
        (folder := tmp_path / name).mkdir()
        shutil.copy(saved(paris.port), folder / "dump.rdb")
        return redis_server("--dir", str(folder), program=program(name))

    fill(paris.port)
    with loaded("redis-8") as port:
        assert content(port) == content(paris.port)
        connect(port).restore("large", 0, raw(paris.port).dump("large"), replace=True)
        assert content(port) == content(paris.port)
    with redis_server() as port, pytest.raises(redis.ResponseError, match="version"):
        connect(port).restore("small", 0, raw(paris.port).dump("small"))
    paris.client.delete("large")
    paris.client.hpersist("small", 1, 2)
    for name in ("redis-7", "valkey"):
        with loaded(name) as port:
            assert (connect(port).hlen("small"), connect(port).pfcount("dense")) == (3, paris.client.pfcount("dense"))
