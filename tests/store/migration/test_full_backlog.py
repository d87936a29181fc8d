"""An import that meets a full backlog waits while the other site catches up, and never goes on without a key."""

import contextlib
import itertools
import random
import uuid
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
import redis

from causalcast.store.errors import ReplyError, StoreError
from causalcast.store.migration import copying
from causalcast.store.migration.copying import NO_PROGRESS_S, Target, copy
from causalcast.store.migration.report import Report
from causalcast.store.migration.sources import KeySelection, Running
from harness.store_sites import Cluster, connect, redis_server, until

LIBRARY = "#!lua name=shop\nredis.register_function('seven', function() return 7 end)"


def is_refused(client):
    try:
        client.sadd("filler", *(uuid.uuid4().hex for _ in range(100)))
    except redis.ResponseError as error:
        return str(error).startswith("BACKLOG")
    return False


def test_strings_transactions_libraries_and_a_key_in_pieces_all_arrive(tmp_path):
    chance = random.Random(1)
    said = []
    report = Report(said.append)
    with redis_server() as port, Cluster(tmp_path) as cluster, ThreadPoolExecutor() as pool:
        paris, tokyo = cluster.add("paris"), cluster.add("tokyo")
        paris.client.config_set("backlog-memory", "10kb")
        source = connect(port)
        for number in range(20):
            source.set(f"picture:{number}", chance.randbytes(100_000))
            source.hset(f"album:{number}", mapping={"cover": chance.randbytes(100_000)})
        source.rpush("film", *(chance.randbytes(100_000) for _ in range(40)))
        source.function_load(LIBRARY)
        target = Target(paris.url, report)
        running = Running(f"redis://127.0.0.1:{port}", KeySelection(), report)
        with contextlib.closing(running), contextlib.closing(target.server):
            with cluster.apart(tokyo):
                until(lambda: is_refused(paris.client))
                job = pool.submit(copy, running, target, report)
                until(lambda: job.done() or any("waiting for tokyo" in line for line in said))
                assert not job.done()
            assert (job.result(), report.problems) == (41, {})
        cluster.converge()
        assert (tokyo.client.dbsize(), tokyo.client.llen("film"), tokyo.client.fcall("seven", 0)) == (42, 40, 7)


class FullSite:
    """Refuses writes for `seconds` of a simulated clock. The lag of tokyo is `lag(now)`, and that of lima jitters."""

    title = "paris:6379"

    def __init__(self, seconds, lag):
        self.now = 0
        self._seconds = seconds
        self._lag = lag
        self._jitter = itertools.cycle((9, 0))

    def sleep(self, seconds):
        self.now += seconds

    def run(self, commands, database=None):
        return [*map(self._reply, commands)]

    def _reply(self, command):
        if command[0] == b"INFO":
            line = b"link%d:site=%b,up=1,lag_writes=%d,kept_bytes=5\r\n"
            return line % (0, b"lima", next(self._jitter)) + line % (1, b"tokyo", self._lag(self.now))
        if command[0] == b"CONFIG" or self.now >= self._seconds:
            return b"OK"
        return ReplyError("BACKLOG no more can be kept for tokyo: it is connected but slow, so let it catch up")


@pytest.mark.parametrize("moves_until_s", [0, 3 * NO_PROGRESS_S, 10 * NO_PROGRESS_S])
def test_a_write_is_repeated_for_as_long_as_the_slow_site_makes_progress(moves_until_s, monkeypatch):
    site = FullSite(10 * NO_PROGRESS_S, lambda now: 1000 - min(now, moves_until_s) // 10)
    monkeypatch.setattr(copying, "RedisServer", lambda _: site)
    monkeypatch.setattr(copying, "time", SimpleNamespace(monotonic=lambda: site.now, sleep=site.sleep))
    target = Target("", Report(len))
    if moves_until_s == 10 * NO_PROGRESS_S:
        assert target.run_each([[[b"SET", b"key", b"value"]]]) == [None]
    else:
        with pytest.raises(StoreError, match=r"incomplete.*tokyo took nothing: BACKLOG"):
            target.run_each([[[b"SET", b"key", b"value"]]])
        assert site.now == moves_until_s + NO_PROGRESS_S
