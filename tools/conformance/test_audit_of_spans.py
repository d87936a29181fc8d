"""The preset `opentelemetry` on the spans of the official instrumentations, with a real Kafka and a real RabbitMQ.

With `CAUSALCAST_RECORD=tests/audit/queues/data` the spans of the faulty runs are kept there, for the tests of the gate.
"""

import gzip
import os
import subprocess
import sys
from pathlib import Path

import pika
import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from causalcast.audit import run_audit
from conformance.java_servers import kafka_broker
from conformance.test_audit_of_queues import PATIENCE_S, rabbitmq, running, until  # noqa: F401 - a fixture
from harness.ports import HOST
from harness.processes import ROOT

pytestmark = pytest.mark.timeout(900)

TRACED = "conformance.programs.traced"
MESSAGES = 10
SECOND_POD = {"healthy": (5, {}), "loss": (6, {"lost": 1}), "repetition": (4, {"duplicate": 1})}
"""The first pod handles five messages. This is the message at which the second begins, and what the audit must find."""


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    with kafka_broker(tmp_path_factory.mktemp("kafka"), "unused", "unused") as (address, _):
        yield address


def traced(folder, pod):
    resource = f"service.name={pod.partition('-')[0]},service.instance.id={pod}"
    return {"SPANS": str(folder / f"{pod}.jsonl"), "OTEL_RESOURCE_ATTRIBUTES": resource}


def run(folder, pod, *arguments, **environment):
    line = [sys.executable, "-m", TRACED, *map(str, arguments)]
    subprocess.run(line, env=os.environ | traced(folder, pod) | environment, cwd=ROOT, check=True, timeout=PATIENCE_S)


def audit(folder, name):
    if kept := os.environ.get("CAUSALCAST_RECORD"):
        spans = b"".join(path.read_bytes() for path in sorted(folder.glob("*.jsonl")))
        if name.endswith("loss"):
            Path(kept, f"spans-{name}.jsonl.gz").write_bytes(gzip.compress(spans, mtime=0))
    return run_audit(folder, mapping={"preset": "opentelemetry", "options": {"grace": 0}}, engine="local")


@pytest.mark.parametrize("case", SECOND_POD)
@pytest.mark.parametrize("client", ["confluent_kafka", "kafka_python", "aiokafka"])
def test_kafka(kafka, tmp_path, client, case):
    topic = f"{client}.{case}"
    admin = AdminClient({"bootstrap.servers": kafka})
    admin.create_topics([NewTopic(topic, 1)])[topic].result()
    first, counts = SECOND_POD[case]
    run(tmp_path, "shop-1", client, "send", kafka, topic, 0, MESSAGES)
    run(tmp_path, "billing-1", client, "consume", kafka, topic, 0, 5)
    run(tmp_path, "billing-2", client, "consume", kafka, topic, first, MESSAGES)

    result = audit(tmp_path, f"{client}-{case}")

    assert (result.counts, result.queue.doubts, result.messages) == (counts, (), MESSAGES)


@pytest.mark.parametrize("case", SECOND_POD)
def test_rabbitmq(rabbitmq, tmp_path, case):  # noqa: F811
    address = f"{HOST}:{rabbitmq}"
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, rabbitmq)) as connection:
        channel = connection.channel()
        channel.exchange_declare(case)
        channel.queue_declare(case, arguments={"x-max-length": MESSAGES - (case == "loss")})
        channel.queue_bind(case, case, "paid")
    run(tmp_path, "shop-1", "pika", "send", address, case, 0, MESSAGES)
    run(tmp_path, "billing-1", "pika", "consume", address, case, 0, 5, FORGETS_THE_LAST="1" * (case == "repetition"))
    run(tmp_path, "billing-2", "pika", "consume", address, case, 5, MESSAGES)

    result = audit(tmp_path, f"pika-{case}")

    assert (result.counts, result.queue.doubts, result.messages) == (SECOND_POD[case][1], (), MESSAGES)


@pytest.mark.parametrize(("case", "counts"), [("healthy", {}), ("loss", {"lost": 1})])
def test_celery_with_a_retry_that_runs_and_one_that_never_does(rabbitmq, tmp_path, case, counts):  # noqa: F811
    environment = {"BROKER": f"amqp://{HOST}:{rabbitmq}", "C_FORCE_ROOT": "1"}
    # The worker of the case before may have been killed before it acknowledged its last task.
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, rabbitmq)) as connection:
        connection.channel().queue_delete("celery")
    spans = tmp_path / "spans"
    spans.mkdir()
    hows = ["well", "flaky", "broken", "waiting" if case == "loss" else "well", "well"]
    worker = [sys.executable, "-m", "celery", "-A", TRACED, "worker", "-c", "1", "--without-mingle"]
    with running(worker, tmp_path / "worker.out", environment | traced(spans, "worker-1")):
        run(spans, "shop-1", "celery", "send", "", ",".join(hows), 0, 0, **environment)
        written = spans / "worker-1.jsonl"
        until(lambda: written.exists() and written.read_text().count('"run/shop.charge"') == len(hows) + 1)

    result = audit(spans, f"celery-{case}")

    assert (result.counts, result.queue.doubts, result.queue.groups[0].dead_lettered) == (counts, (), 1)
