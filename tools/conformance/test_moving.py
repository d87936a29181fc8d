"""Random data of every type goes from each Redis and Valkey to the store and back, and is equal."""

import os
import random
import subprocess
import sys
import time
from pathlib import Path

import pytest
import redis

from conformance.servers import NAMES, program
from harness.redis_data import Follower, churn, contents, fill, raw, without_deadlines
from harness.store_sites import Cluster, connect, redis_cluster, redis_server, until

KEYS = int(os.environ.get("CAUSALCAST_MOVED_KEYS", "300"))
SEED = int(os.environ.get("CAUSALCAST_SEED", random.randrange(10**6)))
AT_ONCE = "--repl-diskless-sync-delay", "0"


@pytest.fixture(params=NAMES)
def name(request):
    print(f"CAUSALCAST_SEED={SEED}")
    return request.param


@pytest.fixture
def sites(tmp_path):
    with Cluster(tmp_path, direct=True) as cluster:
        yield cluster


def store(*words):
    line = [sys.executable, "-m", "causalcast", "store", *map(str, words)]
    return subprocess.run(line, capture_output=True, text=True, check=False)


def succeeds(*words):
    done = store(*words)
    assert done.returncode == 0, done.stderr


def saved(port):
    connect(port).save()
    return Path(connect(port).config_get("dir")["dir"], "dump.rdb")


def assert_equal(name, *ports):
    first, *others = (without_deadlines(contents(port)) if name == "redis-6" else contents(port) for port in ports)
    assert first
    for other in others:
        assert {key for key in first.keys() | other.keys() if first.get(key) != other.get(key)} == set()


def assert_loads(name, file, source):
    with redis_server("--dir", str(file.parent), "--dbfilename", file.name, program=program(name)) as loaded:
        assert_equal(name, source, loaded)


def test_by_file(name, sites, tmp_path):
    with redis_server("--list-compress-depth", "1", "--maxmemory-policy", "allkeys-lfu", program=program(name)) as port:
        fill(port, random.Random(SEED), KEYS)
        paris = sites.add("paris", f"--restore={saved(port)}")
        assert_equal(name, port, paris.port)
        assert_loads(name, saved(paris.port), port)
        tools = Path(program(name)).parent if name != "redis-7" else Path()
        subprocess.run([tools / "redis-cli", "-p", str(paris.port), "--rdb", tmp_path / "fetched.rdb"], check=True)
        subprocess.run([tools / "redis-check-rdb", tmp_path / "fetched.rdb"], check=True)
        assert_loads(name, tmp_path / "fetched.rdb", port)
        paris.client.flushall()
        succeeds("import", saved(port), "--port", paris.port)
        paris.kill()
        succeeds("export", tmp_path / "journal.rdb", "--from-journal", tmp_path / "paris.journal")
        assert_loads(name, tmp_path / "journal.rdb", port)


def test_by_payload_and_by_commands(name, sites):
    paris = sites.add("paris")
    with redis_server(program=program(name)) as port, redis_server(program=program(name)) as back:
        fill(port, random.Random(SEED), KEYS)
        keys = [each for each in contents(port) if isinstance(each, tuple)]
        for source, target in ((port, paris.port), (paris.port, back)):
            links = {database: (raw(source, database), raw(target, database)) for database in range(16)}
            for database, key in keys:
                links[database][1].restore(key, 0, links[database][0].dump(key))
        expected, found = contents(port), contents(back)
        assert [key for key in keys if expected[key][:2] != found[key][:2]] == []
        connect(back).flushall()
        succeeds("import", f"redis://127.0.0.1:{port}", "--port", paris.port)
        succeeds("export", f"redis://127.0.0.1:{back}", "--port", paris.port)
        assert_equal(name, port, paris.port, back)


@pytest.mark.parametrize("diskless", ["yes", "no"])
def test_by_following_under_writes(name, diskless, sites, tmp_path):
    paris, rng = sites.add("paris"), random.Random(SEED)
    with redis_server("--repl-diskless-sync", diskless, *AT_ONCE, program=program(name)) as port:
        fill(port, rng, KEYS)
        with Follower(tmp_path / "log", port, paris.port) as follower:
            while not follower.has_said("ready to switch"):
                churn(port, rng, 20)
                time.sleep(0.02)
            for turn in range(12):
                if turn == 6:
                    connect(port).client_kill_filter(_type="replica")
                    connect(port, db=3).flushdb()
                with follower.stopped():
                    churn(port, rng, 100)
                for _ in range(5):
                    churn(port, rng, 20)
                    time.sleep(0.02)
            assert follower.end() == 0, follower.log.read_text()
        assert_equal(name, port, paris.port)
        assert_loads(name, saved(paris.port), port)


@pytest.mark.parametrize("name", [each for each in NAMES if each != "redis-6"])
def test_from_a_cluster(name, sites, tmp_path):
    paris, rng = sites.add("paris"), random.Random(SEED)
    with redis_cluster(3, *AT_ONCE, program=program(name)) as ports:
        client = redis.RedisCluster("127.0.0.1", ports[0])
        for number in range(KEYS):
            client.hset(f"k{number}", "f", number)
        succeeds("import", f"redis://127.0.0.1:{ports[1]}", "--port", paris.port)
        assert contents(*ports) == contents(paris.port)
        paris.client.flushall()
        succeeds("import", saved(ports[0]), "--port", paris.port)
        assert contents(ports[0]) == contents(paris.port)
        paris.client.flushall()
        with Follower(tmp_path / "log", ports[0], paris.port) as follower:
            until(lambda: follower.has_said("ready to switch"))
            connect(ports[2]).flushall()
            for number in range(KEYS):
                client.hincrby(f"k{number}", "f")
                client.pfadd(f"seen{number % 7}", number)
                churn(client.get_node_from_key("{hot}").port, rng, 3)
            assert follower.end() == 0, follower.log.read_text()
        assert contents(*ports) == contents(paris.port)


@pytest.mark.parametrize("name", ["redis-8"])
def test_what_the_store_cannot_keep_is_named_on_every_way(name, sites, tmp_path):
    lines = [
        *("set plain 1", "hset small a 1 b 2"),
        *("xadd grouped 1-1 f v", "xgroup create grouped g 0", "xreadgroup group g c streams grouped >"),
    ]
    named = {"once": "producers", "vectors": "'vectorset'", "array": "'array'"}
    lines += ["xnack grouped g FAIL IDS 1 1-1", "xadd once IDMP p i * f v", "vadd vectors values 2 1 2 e"]
    lines += ["arset array 0 x 5 1.5", f"arinsert array {'y' * 30}"]

    def assert_named(status, text, expected):
        assert status == expected, text
        assert '"plain"' not in text
        for key, reason in named.items():
            assert [line for line in text.splitlines() if f'"{key}"' in line and reason in line], text
        assert paris.client.hgetall("small") == ({} if expected == 2 else {b"a": b"1", b"b": b"2"})
        assert expected == 2 or paris.client.xpending("grouped", "g")["pending"] == 1
        paris.client.flushall()

    paris = sites.add("paris")
    with redis_server(*AT_ONCE, program=program(name)) as port:
        with Follower(tmp_path / "log", port, paris.port) as follower:
            until(lambda: follower.has_said("ready to switch"))
            for line in lines:
                raw(port).execute_command(*line.split())
            assert_named(follower.end(), follower.log.read_text(), 1)
        with Follower(tmp_path / "log", port, paris.port) as follower:
            assert_named(follower.end(), follower.log.read_text(), 1)
        for expected, *words in ((2, saved(port)), (1, saved(port), "--partial"), (1, f"redis://127.0.0.1:{port}")):
            done = store("import", *words, "--port", paris.port)
            assert_named(done.returncode, done.stderr, expected)
        for key, reason in named.items():
            with pytest.raises(redis.ResponseError, match=reason):
                paris.client.restore(key, 0, raw(port).dump(key))
