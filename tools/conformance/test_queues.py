"""Celery, RQ and BullMQ at three sites that are 100 ms apart, through a rolling restart and a kill of their home."""

import contextlib
import itertools
import operator
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from conformance.programs import Program
from harness.store_sites import Cluster, redis_server, until

LIBRARIES = ("celery", "rq", "bullmq")
SITES = ("paris", "london", "tokyo")
BULK = 200
PATIENCE_S = 240
PAUSE_S = 0.5
"""Between two jobs of one producer."""
MAX_WAITING = 8
"""Producers rest while so many jobs wait: a worker of RQ makes two dozen round trips for each."""


@pytest.fixture
def cluster(tmp_path):
    options = [f"--home-for={each}={','.join(SITES)}" for each in LIBRARIES]
    with Cluster(tmp_path, *options, one_way_s=0.05) as made:
        for name in SITES:
            made.add(name)
        whole(made)
        yield made
        for site in made.sites:
            assert "errorstat_CROSSHOME" not in site.client.info("errorstats")
            assert not [line for line in site.log.read_text().splitlines() if "defect" in line or "no home" in line]


def whole(cluster):
    until(lambda: all(each.client.info("causal")["sites_connected"] == len(SITES) for each in cluster.sites))


def test_a_bulk_takes_at_most_five_times_as_long_as_with_a_redis_equally_far_away(cluster, tmp_path):
    def seconds(library, port):
        with Program(tmp_path, library, "producer", port) as producer:
            producer.ask(0, 1)
            # Celery makes a round trip for each job, and so needs no second chance.
            return min(float(producer.ask(0, BULK)) for _ in range(1 if library == "celery" else 3))

    with redis_server() as port, ThreadPoolExecutor() as pool:
        ports = cluster.distant(port), cluster.sites[-1].port
        found = {library: list(pool.map(seconds, [library] * 2, ports)) for library in LIBRARIES}
    print({library: f"Redis {far:.2f} s, tokyo {ours:.2f} s" for library, (far, ours) in found.items()})
    assert all(ours <= 5 * far for far, ours in found.values()), found


class Load:
    """One library's workers and producers."""

    def __init__(self, workers, producers):
        self.workers, self.producers = workers, producers
        self.acknowledged, self.refused = set(), Counter()
        self.ran = {each: [] for each in workers}
        self._numbers, self._lock = itertools.count(), threading.Lock()

    def produce(self, producer, stop):
        while not stop.wait(PAUSE_S):
            if len(self.missing()) >= MAX_WAITING:
                continue
            answer = producer.ask(number := next(self._numbers), 1)
            with self._lock:
                self.refused.update([answer]) if answer.startswith("failed") else self.acknowledged.add(number)

    def missing(self):
        """Return the acknowledged jobs that have not run. Raises if a worker has ended."""
        with self._lock:
            for worker in self.workers:
                self.ran[worker] += worker.jobs_run()
            return self.acknowledged.difference(*self.ran.values())

    def counts(self):
        self.missing()
        return [len(each) for each in self.ran.values()]

    def all_ran_since(self, counts):
        return all(map(operator.gt, self.counts(), counts))


def all_work(loads):
    """Wait until every worker has run a job from now on."""
    for (library, load), before in [(each, each[1].counts()) for each in loads.items()]:
        until(partial(load.all_ran_since, before), f"the workers of {library}", PATIENCE_S)


@pytest.mark.timeout(1500)
def test_workers_live_and_every_acknowledged_job_runs(cluster, tmp_path):
    paris, *others = cluster.sites
    stop = threading.Event()
    with contextlib.ExitStack() as stack:

        def start(library, role, sites):
            return [stack.enter_context(Program(tmp_path, library, role, site.port)) for site in sites]

        # No worker is at the site that is killed: as with Redis, Celery and RQ lose a job whose reply a crash takes.
        pool = stack.enter_context(ThreadPoolExecutor(len(LIBRARIES) * len(SITES)))
        loads = {x: Load(start(x, "worker", others), start(x, "producer", cluster.sites)) for x in LIBRARIES}
        stack.callback(stop.set)
        producing = [pool.submit(load.produce, each, stop) for load in loads.values() for each in load.producers]
        all_work(loads)
        for site in cluster.sites:
            site.end()
            site.start()
            whole(cluster)
            all_work(loads)
        paris.causal("HANDOVER", "paris", "celery")
        all_work(loads)
        paris.kill()
        began = time.monotonic()
        all_work(loads)
        print(f"all workers had run another job {time.monotonic() - began:.1f} s after the kill")
        paris.start()
        whole(cluster)
        stop.set()
        for each in producing:
            each.result()
        with contextlib.suppress(TimeoutError):
            until(lambda: not set().union(*(load.missing() for load in loads.values())))
        for library, load in loads.items():
            twice = sum(load.counts()) - len(set().union(*load.ran.values()))
            print(f"{library}: {len(load.acknowledged)} acknowledged, {twice} run again, refused: {dict(load.refused)}")
        assert {library: load.missing() for library, load in loads.items()} == {x: set() for x in LIBRARIES}
