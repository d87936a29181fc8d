"""The presets on real workers, whose jobs do all that these workers log something about.

With `CAUSALCAST_RECORD=tests/audit/queues/data` the logs are kept there, for the tests of the gate.
"""

import os
import re
import shutil
import socket
import subprocess
import sys
import time
from datetime import timedelta
from pathlib import Path

import dramatiq
import pytest
import rq
from celery import Celery
from dramatiq.brokers.redis import RedisBroker
from redis import Redis

from causalcast.audit import run_audit
from conformance.test_audit_of_queues import running, until
from harness.ports import HOST
from harness.store_sites import redis_server

pytestmark = pytest.mark.timeout(600)

JOBS = "conformance.programs.worker_jobs"
RUBY_JOBS = str(Path(__file__).parent / "programs" / "worker_jobs.rb")
UNUSUAL = ("prints", "long", "flaky", "broken", "scheduled", "unknown", "repeated")
LATER_JOBS = 8
CUT_TOGETHER_S = 2
"""Logs that begin within this time count as cut together, and the audit judges nothing before the later one begins."""


def padding(how):
    return "x" * 5000 if how == "long" else ""


def send_to_celery(environment, how):
    with Celery(broker=environment["BROKER"]) as client:
        name = "shop.unknown" if how == "unknown" else "shop.work"
        client.send_task(name, [how, padding(how)], countdown={"scheduled": 1, "distant": 600}.get(how))


def send_to_rq(environment, how):
    queue = rq.Queue("shop:mail", connection=Redis.from_url(environment["BROKER"]))
    call = (f"{JOBS}.{'unknown' if how == 'unknown' else 'work'}", how, padding(how))
    options = {
        "flaky": {"retry": rq.Retry(1, interval=1)},
        "waiting": {"retry": rq.Retry(1, interval=180)},
        "repeated": {"repeat": rq.Repeat(times=2, interval=0)},
        "endless": {"description": "Send invoice 7 (again)"},
    }
    if how == "scheduled":
        queue.enqueue_in(timedelta(seconds=1), *call)
    else:
        queue.enqueue(*call, **options.get(how, {}))


def send_to_dramatiq(environment, how):
    options = {"flaky": {"min_backoff": 500}, "waiting": {"min_backoff": 180_000}, "broken": {"max_retries": 0}}
    actor = "unknown" if how == "unknown" else "work"
    arguments = (how, "x" * 5000 if how in ("long", "endless") else "")
    message = dramatiq.Message("default", actor, arguments, {}, options.get(how, {}))
    RedisBroker(url=environment["BROKER"]).enqueue(message, delay=1000 if how == "scheduled" else None)


def send_to_sidekiq(environment, how):
    subprocess.run(["ruby", RUBY_JOBS, how], env=os.environ | environment, check=True, capture_output=True)


PYTHON = (sys.executable, "-m")
WORKERS = {
    "celery": (
        [*PYTHON, "celery", "-A", JOBS, "worker", "-l", "INFO", "-c", "1", "-n", "w@shop", "--without-mingle"],
        send_to_celery,
        r"\] succeeded",
    ),
    "rq": ([*PYTHON, "rq.cli", "worker", "--with-scheduler", "shop:mail"], send_to_rq, r"Job OK"),
    "dramatiq": (
        [*PYTHON, "dramatiq", JOBS, "--processes", "1", "--threads", "1", "--verbose"],
        send_to_dramatiq,
        r"\(default\)\] \[DEBUG\] Acknowledging",
    ),
    "sidekiq": (["sidekiq", "--require", RUBY_JOBS, "--concurrency", "1"], send_to_sidekiq, r"elapsed=\S+ INFO: done"),
}
FURTHER_ENDS = {"rq": 2, "dramatiq": 2}
"""Lines of success beyond one for each job: RQ's repeats, and Dramatiq's acknowledgements of failed attempts."""


@pytest.mark.parametrize("preset", WORKERS)
def test_only_the_killed_job_is_lost(preset, tmp_path):
    line, send, success = WORKERS[preset]
    if not shutil.which(line[0]):
        pytest.skip(f"no {line[0]}")
    logs = tmp_path / "logs"
    logs.mkdir()

    def wait_for(log, number):
        until(lambda: len(re.findall(success, (logs / log).read_text())) >= number)

    with redis_server() as port:
        url = f"redis://{HOST}:{port}"
        environment = dict.fromkeys(("BROKER", "RQ_REDIS_URL", "REDIS_URL"), url)
        environment |= {"FOLDER": str(tmp_path), "C_FORCE_ROOT": "1", "PYTHONUNBUFFERED": "1", "TZ": "UTC"}
        began = time.monotonic()
        with running(line, logs / "killed.log", environment):
            for how in ("plain", *UNUSUAL):
                send(environment, how)
            wait_for("killed.log", 6 + FURTHER_ENDS.get(preset, 0) - (preset == "dramatiq"))
            time.sleep(CUT_TOGETHER_S)
            send(environment, "endless")
            until((tmp_path / "endless").exists)
        # A job is lost once the logs go on for twice as long as any job took, and retries have random delays.
        pause = max(1, 2 * (time.monotonic() - began) / (LATER_JOBS - 1))
        with running(line, logs / "next.log", environment):
            send(environment, "plain")
            wait_for("next.log", 1)
            send(environment, "waiting")
            if preset == "celery":
                send(environment, "distant")
            for _ in range(LATER_JOBS - 1):
                time.sleep(pause)
                send(environment, "plain")
            wait_for("next.log", LATER_JOBS + (preset == "dramatiq"))
    if folder := os.environ.get("CAUSALCAST_RECORD"):
        for log in logs.iterdir():
            Path(folder, f"{preset}-{log.name}").write_text(without_this_machine(log.read_text()))

    result = run_audit(logs, mapping=preset, engine="local")

    (group,) = result.queue.groups
    assert result.counts == {"lost": 1}
    assert result.findings[0].evidence[0].process == "killed"
    assert result.queue.undecided_counts == ({"lost": 1} if preset == "celery" else {})
    assert group.handled == 6 + LATER_JOBS
    # RQ logs a job that waits for its retry as one that has failed.
    assert (group.dead_lettered, result.queue.edges) == ((3, {}) if preset == "rq" else (2, {"retry": 1}))


def without_this_machine(log):
    """Return a log without folders and host, and without the middle of Ruby's long stack traces."""
    log = re.sub(r"(?m)^/.*:in `.*\n", "", log)
    log = re.sub(r"Linux-\S+", "Linux", log).replace(f"@{socket.gethostname()}'", "@shop'")
    return re.sub(r"(?<![\w/:])/(?:[\w.-]+/)+", "", log)
