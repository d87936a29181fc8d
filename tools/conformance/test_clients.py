"""Real client libraries at two sites, with the homes that the manual names: `pytest tools/conformance`."""

import contextlib
import operator
import shutil
import signal
import subprocess
import time
from functools import partial

import django
import dramatiq
import flask
import flask_limiter
import huey
import pytest
import rq
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import caches
from dramatiq.brokers.redis import RedisBroker
from redis.sentinel import Sentinel

from causalcast.store.engine.homes.library_homes import PATTERNS
from conformance.programs import Program
from demo import store_tasks
from harness.store_sites import Cluster, until

SITES = "paris,tokyo"
"""A home that can move refuses a transaction with a key that the library's patterns lack."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    options = f"--home=LIMITS*={SITES}", *(f"--home-for={each}={SITES}" for each in PATTERNS)
    with Cluster(tmp_path_factory.mktemp("sites"), *options, direct=True) as made:
        made.add("paris")
        made.add("tokyo")
        yield made
        for site in made.sites:
            assert not site.client.info("causal")["missing_homes"]
            assert "errorstat_CROSSHOME" not in site.client.info("errorstats")


def test_celery_runs_each_task_once(cluster):
    paris, tokyo = cluster.sites
    with store_tasks.worker(paris.url), store_tasks.worker(tokyo.url), store_tasks.application(tokyo.url) as app:
        until(lambda: len(app.control.ping()) == 2)
        results = [app.send_task("work", (n,), countdown=n % 2) for n in range(40)]
        assert [each.get(60) for each in results] == [n * n for n in range(40)]
    assert tokyo.client.hvals("runs") == [b"1"] * 40


def test_rq_runs_dependent_jobs(cluster):
    paris, tokyo = (rq.Queue(connection=site.client) for site in cluster.sites)
    job = paris.enqueue(operator.add, 3, 4, depends_on=tokyo.enqueue(operator.add, 1, 2))
    cluster.converge()
    rq.SimpleWorker([tokyo], connection=tokyo.connection).work(burst=True)
    assert job.return_value(refresh=True) == 7


def test_huey(cluster):
    paris, tokyo = (huey.RedisHuey(url=site.url) for site in cluster.sites)
    tasks = [each.task(name="double")(lambda n: 2 * n) for each in (paris, tokyo)]
    result = tasks[0](21)
    tokyo.execute(tokyo.dequeue())
    assert (result(), paris.dequeue(), tokyo.read_schedule()) == (42, None, [])


def test_dramatiq(cluster):
    brokers, done = [RedisBroker(url=site.url) for site in cluster.sites], []
    actors = [dramatiq.actor(partial(done.append), actor_name="note", broker=broker) for broker in brokers]
    workers = [dramatiq.Worker(broker, worker_threads=1) for broker in brokers]
    for each in workers:
        each.start()
    for number in range(20):
        actors[number % 2].send_with_options(args=(number,), delay=number % 3 or None)
    until(lambda: len(done) >= 20)
    for each in workers:
        each.stop()
    assert sorted(done) == list(range(20))


@pytest.mark.parametrize("library", ["arq", "bullmq", "sidekiq"])
def test_workers_at_both_sites_run_each_job_once(cluster, tmp_path, library):
    if library == "sidekiq" and not shutil.which("sidekiq"):
        pytest.skip("needs the Debian package ruby-sidekiq")
    ran = []
    with contextlib.ExitStack() as stack:
        workers, producers = (
            [stack.enter_context(Program(tmp_path, library, role, site.port)) for site in cluster.sites]
            for role in ("worker", "producer")
        )
        for first in range(0, 60, 10):
            assert float(producers[first // 10 % 2].ask(first, 10))
        until(lambda: ran.extend(job for each in workers for job in each.jobs_run()) or len(ran) >= 60)
    assert sorted(ran) == list(range(60))


@pytest.mark.parametrize("adapter", ["channels", "streams"])
def test_socket_io_finds_the_sockets_of_both_sites(cluster, tmp_path, adapter):
    with Program(tmp_path, "sockets", adapter, *(site.port for site in cluster.sites)) as servers:
        until(lambda: servers.ask() == "2 2")


def test_clients_of_sentinel_move_on_when_their_site_is_killed(tmp_path):
    with Cluster(tmp_path, direct=True) as cluster, contextlib.ExitStack() as stack:
        ports = [cluster.add(name).port for name in ("paris", "london", "tokyo")]
        programs = [stack.enter_context(Program(tmp_path, "sentinel", each, *ports)) for each in ("ioredis", "redis")]
        client = Sentinel([("127.0.0.1", port) for port in ports]).master_for("this-site")
        living = {site.name: site for site in cluster.sites}
        for count in (1, 2, 3):
            assert client.incr("redis-py") == count
            found = [each.ask().split() for each in programs]
            assert [number for _, number in found] == [str(count)] * 2
            for site in living.values():
                until(
                    lambda site=site, count=count: (
                        site.client.mget("redis-py", "redis", "ioredis") == [b"%d" % count] * 3
                    )
                )
            living.pop(client.info("causal")["site"]).kill()


def test_idle_clients_of_sentinel_leave_a_master_that_was_paused(tmp_path):
    with Cluster(tmp_path, direct=True) as cluster, contextlib.ExitStack() as stack:
        ports = [cluster.add(name).port for name in ("paris", "london", "tokyo")]
        programs = [stack.enter_context(Program(tmp_path, "sentinel", each, *ports)) for each in ("ioredis", "redis")]
        assert [each.ask() for each in programs] == ["paris 1"] * 2
        cluster.sites[0].process.send_signal(signal.SIGSTOP)
        time.sleep(13)
        cluster.sites[0].process.send_signal(signal.SIGCONT)
        time.sleep(5)
        assert [each.ask() for each in programs] == ["london 2"] * 2


def test_django_sessions_and_cache(cluster):
    backend = "django.core.cache.backends.redis.RedisCache"
    places = {site.name: {"BACKEND": backend, "LOCATION": site.url + "/1"} for site in cluster.sites}
    settings.configure(CACHES=places, SESSION_CACHE_ALIAS="paris", SECRET_KEY="test")
    django.setup()
    session = SessionStore()
    session["user"] = 7
    session.save()
    caches["paris"].set_many({"a": 1, "b": [2]}, 60)
    cluster.converge()
    settings.SESSION_CACHE_ALIAS = "tokyo"
    assert SessionStore(session.session_key)["user"] == 7
    assert (caches["tokyo"].incr("a"), caches["tokyo"].get("b"), caches["tokyo"].touch("a", 90)) == (2, [2], True)
    caches["tokyo"].clear()
    cluster.converge()
    assert not session.exists(session.session_key)


@pytest.mark.parametrize("strategy", ["fixed-window", "moving-window", "sliding-window-counter"])
def test_flask_limiter_holds_one_quota_for_both_sites(cluster, strategy):
    browsers = []
    for site in cluster.sites:
        app = flask.Flask(site.name)
        flask_limiter.Limiter(
            lambda: strategy, app=app, default_limits=["5/day"], storage_uri=site.url, strategy=strategy
        )
        app.get("/")(lambda: "ok")
        browsers.append(app.test_client())
    assert [browser.get("/").status_code for browser in browsers * 4] == [200] * 5 + [429] * 3


@pytest.mark.parametrize(
    ("line", "printed"),
    [
        ("redis-benchmark -n 200 -q", "MSET (10 keys)"),
        ("redis-cli --bigkeys", "Biggest"),
        ("redis-cli --memkeys", "Biggest"),
        ("redis-cli --scan", "probe"),
        ("redis-cli --pipe", "errors: 0, replies: 1"),
        ("redis-cli -3", "PONG"),
    ],
)
def test_tools_of_redis(cluster, line, printed):
    site = cluster.sites[1]
    site.client.set("probe", 1)
    done = subprocess.run(
        [*line.split(), "-p", str(site.port)], input="PING\r\n", capture_output=True, text=True, check=True
    )
    assert printed in done.stdout
    assert not done.stderr


def test_redis_cli_shows_the_help_of_the_store(cluster):
    line = ["redis-cli", "-p", str(cluster.sites[0].port)]
    shown = subprocess.run(line, input="help causal lost\nhelp zunion\n", capture_output=True, text=True, check=True)
    assert "LIST|REPLAY [UNPROVEN]" in shown.stdout
    assert "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]" in shown.stdout
