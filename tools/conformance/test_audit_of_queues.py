"""The audit on the logs of RabbitMQ's consumers and of Celery: healthy runs pass, and each fault is named."""

import contextlib
import os
import signal
import subprocess
import sys
import time
from datetime import UTC, datetime
from pathlib import Path

import pika
import pytest
from celery import Celery

from causalcast.audit import run_audit
from harness.ports import HOST, free_port
from harness.processes import ROOT, SyncChild
from harness.store_sites import redis_server

RABBITMQ = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")
MESSAGES = 20
PATIENCE_S = 180
PATTERNS = {
    "published": "Published {id} to {topic} for {key}",
    "received": "Received {id} from {topic}",
    "acknowledged": "Handled {id}",
    "retried": "Requeued {id}",
    "dead_lettered": "Rejected {id}",
}
WHOLE_RUN = {"grace": 0, "tolerance": 0.01}


def until(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


@contextlib.contextmanager
def running(line, log, environment):
    """A process that is killed, with its children, at the end of the block."""
    with log.open("w") as out:
        options = {"stdout": out, "stderr": out, "env": os.environ | environment, "cwd": ROOT}
        with SyncChild(line, start_new_session=True, **options) as process:
            try:
                yield
            finally:
                os.killpg(process.pid, signal.SIGKILL)


def found(result):
    return sorted((finding.kind, finding.message) for finding in result.findings)


@pytest.fixture(scope="module")
def rabbitmq(tmp_path_factory):
    """The port of a RabbitMQ of its own, all of whose sockets are on loopback."""
    if not RABBITMQ.exists():
        pytest.skip("no RabbitMQ: apt install rabbitmq-server")
    folder = tmp_path_factory.mktemp("rabbitmq")
    port = free_port()
    environment = {
        "HOME": str(folder),
        "ERL_EPMD_ADDRESS": HOST,
        "ERL_EPMD_PORT": str(free_port()),
        "RABBITMQ_NODENAME": "audited@localhost",
        "RABBITMQ_NODE_IP_ADDRESS": HOST,
        "RABBITMQ_NODE_PORT": str(port),
        "RABBITMQ_DIST_PORT": str(free_port()),
        "RABBITMQ_MNESIA_BASE": str(folder / "data"),
        "RABBITMQ_LOG_BASE": str(folder),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "plugins"),
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
    }
    log = folder / "server.out"
    with running(["epmd"], folder / "epmd.out", environment), running([RABBITMQ], log, environment):
        until(lambda: "Starting broker... completed" in log.read_text())
        yield port


@pytest.mark.parametrize(
    ("fault", "delivery", "expected"),
    [
        ("none", "exactly-once", []),
        ("reject", "exactly-once", []),
        ("overflow", "at-least-once", [("lost", f"order-{n}") for n in range(5)]),
        ("crash-after-auto-ack", "at-least-once", [("lost", f"order-{n}") for n in range(10, MESSAGES)]),
        ("crash-before-ack", "exactly-once", [("duplicate", "order-10")]),
        ("crash-before-ack", "at-least-once", []),
        ("requeue", "exactly-once", [("out-of-order", "order-10")]),
    ],
)
def test_rabbitmq(rabbitmq, tmp_path, fault, delivery, expected):
    queue = f"orders.{fault}.{delivery}"
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, rabbitmq)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare(queue, arguments={"x-max-length": MESSAGES - 5} if fault == "overflow" else {})
        with (tmp_path / "api.log").open("w") as log:
            for n in range(MESSAGES):
                print(
                    f"{datetime.now(UTC).isoformat()} INFO Published order-{n} to {queue} for customer-{n % 2}",
                    file=log,
                )
                channel.basic_publish("", queue, b"", pika.BasicProperties(message_id=f"order-{n}"))
    for pod, its_fault in (("billing-first", fault), ("billing-second", "none")):
        line = [sys.executable, "-m", "conformance.programs.rabbitmq_consumer", str(rabbitmq), queue, its_fault]
        with (tmp_path / f"{pod}.log").open("w") as log:
            subprocess.run(line, stderr=log, cwd=ROOT, env=os.environ | {"TZ": "UTC"}, check=False, timeout=PATIENCE_S)
    mapping = {"patterns": PATTERNS, "promise": {"delivery": delivery, "order": "key"}, "options": WHOLE_RUN}

    result = run_audit(tmp_path, mapping=mapping, engine="local")

    assert found(result) == sorted(expected)
    (group,) = result.queue.groups
    assert group.redelivered == (fault in ("crash-before-ack", "requeue"))
    assert group.dead_lettered == (fault == "reject")


class Workers:
    """Celery's workers with their default log, each in a file of `logs`."""

    def __init__(self, folder, broker, **environment):
        self.folder = folder
        self.logs = folder / "logs"
        self.logs.mkdir()
        self.client = Celery(broker=broker)
        self._environment = {"BROKER": broker, "FOLDER": str(folder), "C_FORCE_ROOT": "1", **environment}

    def worker(self, name):
        line = [sys.executable, "-m", "celery", "-A", "conformance.programs.celery_audited", "worker"]
        line += ["--loglevel", "INFO", "--concurrency", "1", "--hostname", name, "--without-mingle"]
        return running(line, self.logs / f"{name}.log", self._environment)

    def charge(self, *hows):
        return [self.client.send_task("shop.charge", [how]).id for how in hows]

    def wait_for(self, text, times):
        until(lambda: sum(log.read_text().count(text) for log in self.logs.iterdir()) >= times)

    def audit(self):
        self.client.close()
        return run_audit(self.logs, mapping={"preset": "celery", "options": WHOLE_RUN}, engine="local")


def test_celery_passes_with_a_retry_and_a_failure(rabbitmq, tmp_path):
    workers = Workers(tmp_path, f"amqp://{HOST}:{rabbitmq}")
    with workers.worker("a"):
        workers.charge("well", "flaky", "broken", "well")
        workers.wait_for("] succeeded", 3)
        workers.wait_for("] raised unexpected", 1)

    result = workers.audit()

    (group,) = result.queue.groups
    assert (result.verdict, group.handled, group.redelivered, group.dead_lettered) == ("pass", 3, 1, 1)


def test_celery_loses_the_running_task_of_a_killed_worker(rabbitmq, tmp_path):
    workers = Workers(tmp_path, f"amqp://{HOST}:{rabbitmq}")
    with workers.worker("a"):
        _, endless, *_ = workers.charge("well", "endless", "well", "well")
        until((tmp_path / "begun").exists)
        workers.wait_for("] received", 3)  # the third only once the second was acknowledged
    with workers.worker("b"):
        workers.wait_for("] succeeded", 3)

    assert found(workers.audit()) == [("lost", endless)]


def test_celery_runs_a_task_twice_that_outlasts_the_visibility_timeout(tmp_path):
    with redis_server() as port:
        workers = Workers(tmp_path, f"redis://{HOST}:{port}", VISIBILITY_TIMEOUT="1")
        with workers.worker("a"):
            task = workers.client.send_task("shop.export").id
            workers.wait_for("] received", 1)
            time.sleep(1)
            with workers.worker("b"):
                workers.wait_for("] succeeded", 2)
        result = workers.audit()

    assert found(result) == [("duplicate", task), ("overlap", task)]
