"""The audit and the monitor on a real Kafka broker, with consumers of Spring Boot, and on a real HDFS."""

import contextlib
import json
import re
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

from causalcast.audit import EnvironmentUnusable, InputUnusable, audit_in_session, monitor_queue, run_audit, watch
from causalcast.audit.broadcasts.live import attempts
from causalcast.audit.kafka import KafkaTopic
from causalcast.audit.kafka_settings import for_java
from causalcast.audit.mapping.file import load_mapping
from causalcast.audit.queues import on_spark
from causalcast.audit.queues.monitor.terms import MonitorTerms
from causalcast.audit.queues.monitor.watching import QueueWatcher
from causalcast.audit.queues.topic import TopicSnapshot
from causalcast.spark.session import spark_session
from conformance.java_servers import class_path, hdfs, java_program, kafka_broker
from harness.ports import free_address
from harness.processes import running

pytestmark = pytest.mark.timeout(900)

PATIENCE_S = 300
USER = "auditor"
PASSWORD = "of-this-test"
TWO_HOURS_AGO = int(time.time()) - 7200
FIELDS = {"process": "pod", "event": "msg", "id": "id", "time": "time"}
QUEUE = {"fields": FIELDS, "events": {"published": "published", "acknowledged": "done"}}


def until(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.3)


def line(second, pod, event, message, **further):
    stamp = datetime.fromtimestamp(TWO_HOURS_AGO + second, UTC).isoformat()
    return json.dumps({"time": stamp, "pod": pod, "msg": event, "id": message, **further})


class Broker:
    def __init__(self, servers, guarded):
        self.servers = servers
        self.guarded = guarded
        self.settings = {"bootstrap.servers": servers}
        self.admin = AdminClient(self.settings)

    def create(self, topic, partitions, **config):
        self.admin.create_topics([NewTopic(topic, partitions, config=config)])[topic].result()

    def ship(self, topic, records):
        """Send `(partition, key, text)` in their order."""
        producer = Producer(self.settings | {"enable.idempotence": True})
        for partition, key, text in records:
            producer.produce(topic, text, key, partition=partition)
        assert producer.flush(PATIENCE_S) == 0

    def ends(self, topic, partitions=2):
        asked = self.admin.list_offsets(
            {TopicPartition(topic, each): OffsetSpec.latest() for each in range(partitions)}
        )
        return [TopicPartition(topic, at.partition, answer.result().offset) for at, answer in asked.items()]

    def commits(self, group):
        found = []

        def is_answered():
            try:
                found.extend(reader.committed([TopicPartition(group, each) for each in range(2)], PATIENCE_S))
            except KafkaException as error:
                # A new broker has no coordinator until it has loaded its topic of offsets.
                if "COORDINATOR" not in error.args[0].name():
                    raise
            return bool(found)

        with contextlib.closing(Consumer(self.settings | {"group.id": group})) as reader:
            until(is_answered)
        return {each.partition: each.offset for each in found}

    def records(self, topic, partitions=1):
        """Return the key and the value of every record."""
        with contextlib.closing(Consumer(self.settings | {"group.id": "test", "enable.partition.eof": True})) as reader:
            reader.assign([TopicPartition(topic, each, 0) for each in range(partitions)])
            found = []
            while partitions:
                record = reader.poll(PATIENCE_S)
                partitions -= record.error() is not None
                found += [] if record.error() else [(record.key(), record.value())]
        return found

    def frame(self, reader, topic, **options):
        options |= {"kafka.bootstrap.servers": self.servers, "startingOffsets": "earliest"}
        return reader.load(format="kafka", subscribe=topic, **options)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with kafka_broker(tmp_path_factory.mktemp("kafka"), USER, PASSWORD) as addresses:
        yield Broker(*addresses)


@pytest.fixture(scope="module")
def spark():
    with spark_session(None, connector="spark-sql-kafka-0-10") as session:
        session.conf.set("spark.sql.shuffle.partitions", 2)
        yield session


def drained(findings, folder):
    query = findings.writeStream.start(str(folder / "found"), "json", checkpointLocation=str(folder / "checkpoint"))
    query.processAllAvailable()
    query.stop()
    return [json.loads(text) for file in folder.glob("found/*.json") for text in file.read_text().splitlines()]


def hour_with_a_deploy(lost):
    """Yield an hour of logs. A second pod joins after 20 minutes, and a third replaces the first after 40."""
    for n in range(3600):
        yield 0, "shop", line(n, "shop", "published", f"o-{n}", topic="orders")
        pod = 2 if n >= 1200 and n % 2 else 1 + 2 * (n >= 2400)
        if n not in lost:
            yield pod, f"billing-{pod}", line(n + 0.1, f"billing-{pod}", "done", f"o-{n}", topic="orders")


LOST = range(301, 3400, 501)


# ---------------------------------------------------------------------------------------------- logs in a topic


def test_a_replay_in_small_batches_finds_just_the_losses_although_pods_come_and_go(broker, spark, tmp_path):
    broker.create("replayed", 4)
    broker.ship("replayed", hour_with_a_deploy(LOST))

    lines = broker.frame(spark.readStream, "replayed", maxOffsetsPerTrigger=2500)
    found = drained(monitor_queue(lines, QUEUE, grace=60), tmp_path)

    assert {(row["kind"], row["message"]) for row in found} == {("lost", f"o-{n}") for n in LOST}
    assert len(found) == len(LOST)


def test_lines_of_text_in_a_topic_give_the_findings_of_their_files(broker, spark, tmp_path):
    patterns = {"published": "Sent {id} for {key}", "received": "Began {id}", "acknowledged": "Did {id}"}
    mapping = {"patterns": patterns, "promise": {"delivery": "at-least-once", "order": "key"}}
    stamps = [datetime.fromtimestamp(TWO_HOURS_AGO + n, UTC).isoformat() for n in range(100)]
    logs = {
        "shop": [f"{stamps[0]} Sent {n} for ada" for n in range(5)],
        "a": [*(f"{stamps[1]} Did {n}" for n in (0, 2, 1, 3)), f"{stamps[10]} Began 4", f"{stamps[30]} Did 4"],
        "b": [f"{stamps[15]} Began 4", f"{stamps[40]} Did 4"],
    }
    broker.create("texts", 2)
    for pod, texts in logs.items():
        (tmp_path / f"{pod}.log").write_text("".join(f"{text}\n" for text in texts))
        broker.ship("texts", [(pod != "shop", pod, text) for text in texts])

    of_topic = audit_in_session(spark, broker.frame(spark.read, "texts"), mapping=mapping, grace=0).result
    of_files = run_audit(tmp_path, mapping=mapping, grace=0, engine="local")

    assert of_topic.counts == of_files.counts == {"overlap": 1, "out-of-order": 1}
    assert [each.detail for each in of_topic.findings] == [each.detail for each in of_files.findings]
    assert [(each.file, each.line) for each in of_topic.findings] == [("texts/1", 7), ("texts/1", 2)]


def test_the_logs_of_a_broadcast_in_a_topic_pass_the_audit_and_the_watch(broker, spark, tmp_path):
    mapping = {"fields": FIELDS | {"process": "$key"}, "events": {"broadcast": "published", "deliver": "done"}}
    steps = [((n + step) % 3, n, step) for n in range(200) for step in range(3)]
    broker.create("chat", 2)
    broker.ship(
        "chat",
        [(pod % 2, f"p{pod}", line(n + step / 10, "", "done" if step else "published", n)) for pod, n, step in steps],
    )

    audited = audit_in_session(spark, broker.frame(spark.read, "chat"), mapping=mapping).result
    watched = watch(
        broker.frame(spark.readStream, "chat"), mapping=mapping, state=tmp_path, until_quiet=3, engine="local"
    )

    assert (audited.verdict, audited.events, len(audited.processes)) == ("pass", 600, 3)
    assert (watched.verdict, watched.events, watched.findings) == ("pass", 600, [])


def test_the_command_logs_in_serves_metrics_sends_findings_and_goes_on_after_a_stop(broker, tmp_path):
    fields = "\n".join(f'{name} = "{place}"' for name, place in (FIELDS | {"topic": "topic"}).items())
    (tmp_path / "m.toml").write_text(f'[fields]\n{fields}\n[events]\npublished = "published"\nacknowledged = "done"\n')
    (tmp_path / "client").write_text(
        f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username={USER}\nsasl.password={PASSWORD}"
    )
    metrics = free_address()
    command = [sys.executable, "-m", "causalcast", "watch", f"kafka://{broker.guarded}/watched", "--mapping", "m.toml"]
    command += ["--grace", "60", "--state", "state", "--kafka-option", "client", "--findings-topic", "alerts"]
    broker.create("watched", 4)
    broker.create("alerts", 1)
    records = list(hour_with_a_deploy(LOST))
    broker.ship("watched", records[:2000])

    def has_counted_two_losses():
        assert process.poll() is None
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{metrics}/metrics") as page:
            return 'causalcast_watch_findings_total{kind="lost",status="violated"} 2.0' in page.read().decode()

    with running([*command, "--metrics", metrics], cwd=tmp_path) as process:
        until(has_counted_two_losses)
        process.send_signal(signal.SIGTERM)
        assert process.wait(PATIENCE_S) == 1
    broker.ship("watched", records[2000:])
    again = [*command, "--silence", "1", "--until-quiet", "12", "--json"]
    done = subprocess.run(again, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert done.returncode == 1, done.stderr
    answer = json.loads(done.stdout)
    assert (answer["counts"], answer["lines"]["read"]) == ({"lost": len(LOST)}, len(records))
    alerts = {key: json.loads(value) for key, value in broker.records("alerts")}
    assert sorted(each["message"] for each in alerts.values() if each["kind"] == "lost") == sorted(
        f"o-{n}" for n in LOST
    )
    assert PASSWORD not in done.stderr


def ship_orders_around(broker, topic, lost):
    orders = range(lost - 50, lost + 50)
    broker.ship(topic, [(0, "shop", line(n, "shop", "published", n)) for n in orders])
    broker.ship(topic, [(1, "billing", line(n, "billing", "done", n)) for n in orders if n != lost])


def follow(broker, topic, state, stop, show):
    """Watch a topic in this process, and return what the watch said."""
    said = []
    mapping = load_mapping(QUEUE)
    terms = MonitorTerms.of(mapping, grace=5, lateness=None, silence=None, by_lines=True)
    QueueWatcher(mapping, terms, state, stop, show, said.append).follow_topic(KafkaTopic(broker.servers, topic), None)
    return said


def test_the_watch_finds_an_empty_topic_quiet(broker, spark, tmp_path):
    broker.create("empty", 1)

    assert follow(broker, "empty", tmp_path, lambda quiet: quiet > 0, print) == []


def watch_beyond(broker, topic, state, lost):
    """Watch until a step has followed the one that found an order lost. Return what the watch said."""
    steps = []

    def has_passed_the_loss(_quiet):
        return any(case["message"] == str(lost) for cases in steps[:-1] for case in cases)

    return follow(broker, topic, state, has_passed_the_loss, steps.append)


def test_the_watch_gets_past_deleted_records_and_a_damaged_checkpoint(broker, spark, tmp_path, monkeypatch):
    monkeypatch.setattr(attempts, "PAUSES", (0.0,))
    broker.create("harmed", 2)
    ship_orders_around(broker, "harmed", 50)
    assert watch_beyond(broker, "harmed", tmp_path, 50) == []

    ship_orders_around(broker, "harmed", 150)
    for deletion in broker.admin.delete_records(broker.ends("harmed")).values():
        deletion.result()
    ship_orders_around(broker, "harmed", 250)
    anew, failure = watch_beyond(broker, "harmed", tmp_path, 250)
    assert "no longer has: starting over" in anew
    assert "OffsetOutOfRangeException" in failure

    (tmp_path / "checkpoint" / "metadata").write_text("x")
    with pytest.raises(EnvironmentUnusable, match=r"remove \S+/checkpoint"):
        watch_beyond(broker, "harmed", tmp_path, 250)
    shutil.rmtree(tmp_path / "checkpoint")
    assert "was removed: starting over" in watch_beyond(broker, "harmed", tmp_path, 250)[0]

    files = sorted(tmp_path.glob("findings/*.jsonl"))
    cases = [json.loads(text) for file in files for text in file.read_text().splitlines()]
    assert [case["message"] for case in cases if case["kind"] == "lost"] == ["50", "250", "250"]


# --------------------------------------------------------------------------------------- the topic as the record

PLAIN = ("rebalance", "killed", "deleted", "poison", "stopped", "compacted")
ATOMIC = ("transactions", "skipped", "uncommitted")
PLACE = "{id} from {topic} partition {partition} offset {offset}"
SPRING = {
    "patterns": {"received": f"Billing {PLACE}", "acknowledged": f"Billed {PLACE}"},
    "promise": {"delivery": "at-least-once", "order": "partition"},
}
ORDERS = 48
"""The orders of each topic in each of three rounds. A transaction has four, and every third transaction is aborted."""


def billed(logs, topic):
    return {name for log in logs.iterdir() for name in re.findall(rf"Billed (\S+) from {topic} ", log.read_text())}


@pytest.fixture(scope="module")
def incidents(broker, tmp_path_factory):
    """Return the logs of three pods. The first is killed after round a, and the others begin after round b."""
    logs, classes = (tmp_path_factory.mktemp(name) for name in ("pods", "classes"))
    source = Path(__file__).parent / "programs" / "billing" / "Billing.java"
    subprocess.run(["javac", "-cp", class_path("spring"), "-d", classes, source], check=True)
    compaction = {"cleanup.policy": "compact", "segment.ms": "500", "min.cleanable.dirty.ratio": "0.01"}
    for topic in PLAIN + ATOMIC:
        broker.create(topic, 2, **(compaction if topic == "compacted" else {}))
    atomic = Producer(broker.settings | {"transactional.id": "shop"})
    atomic.init_transactions()

    def publish(name):
        for topic in PLAIN:
            broker.ship(topic, [(n % 2, f"k{n % 4}", f"{name}-{n}") for n in range(ORDERS)])
        for first in range(0, ORDERS, 4):
            atomic.begin_transaction()
            for topic, n in ((topic, n) for topic in ATOMIC for n in range(first, first + 4)):
                atomic.produce(topic, f"{name}-{n}", partition=n % 2)
            atomic.flush()
            (atomic.abort_transaction if first % 12 == 4 else atomic.commit_transaction)()

    def pod(number):
        settings = {"bootstrap-servers": broker.servers, "consumer.auto-offset-reset": "earliest"}
        settings |= {"consumer.properties.session.timeout.ms": 6000, "consumer.properties.heartbeat.interval.ms": 1000}
        arguments = [f"--spring.kafka.{key}={value}" for key, value in settings.items()] + [f"--is-first={number == 1}"]
        program = ["-cp", f"{classes}:{class_path('spring')}", "billing.Billing", *arguments]
        return java_program(program, logs / f"billing-{number}.log", "Started Billing")

    def has_caught_up(topics):
        # A commit need not pass the marker that ends the last transaction.
        ends = (end for topic in topics for end in broker.ends(topic))
        return all(
            broker.commits(end.topic).get(end.partition, 0) >= end.offset - (end.topic in ATOMIC) for end in ends
        )

    def is_compacted():
        broker.ship("compacted", [(n, "last", "b-last") for n in range(2)])  # only a new segment lets the old ones go
        return sum(value.startswith(b"b-") for key, value in broker.records("compacted", 2) if key != b"last") <= 4

    def has_skipped():
        with contextlib.suppress(KafkaException):  # the broker refuses until the killed pod's session has ended
            moved = ConsumerGroupTopicPartitions("skipped", broker.ends("skipped"))
            return broker.admin.alter_consumer_group_offsets([moved])["skipped"].result()

    publish("a")
    with pod(1):
        until(lambda: has_caught_up(PLAIN + ATOMIC))
    publish("b")
    for deletion in broker.admin.delete_records(broker.ends("deleted")).values():
        deletion.result()
    until(is_compacted)
    until(has_skipped)
    running_topics = [topic for topic in PLAIN + ATOMIC if topic != "stopped"]
    with pod(2):
        until(lambda: has_caught_up(["rebalance"]))
        with pod(3):
            publish("c")
            until(lambda: has_caught_up(running_topics) and {"c-46", "c-47"} <= billed(logs, "killed"))
    return logs


def test_the_guess_finds_a_listeners_losses_among_the_lines_of_spring_and_its_clients(incidents, tmp_path):
    # All topics use the same ids, which hides them from the guess. It may refuse or doubt, but give no wrong verdict.
    lost = run_audit(incidents, mapping=SPRING, engine="local").counts["lost"]
    with contextlib.suppress(InputUnusable):
        of_all = run_audit(incidents, mapping="guess", engine="local")
        assert of_all.queue.doubts or of_all.counts["lost"] == lost
    for log in incidents.iterdir():
        (tmp_path / log.name).write_text(re.sub(r".* from (?!killed|rebalance)\w+ partition .*\n", "", log.read_text()))

    result = run_audit(tmp_path, mapping="guess", engine="local")

    assert result.counts == run_audit(tmp_path, mapping=SPRING, engine="local").counts
    assert {each.topic for each in result.lost} == {"killed"}


@pytest.mark.parametrize("topic", PLAIN + ATOMIC)
def test_with_the_topic_as_the_record_the_consumers_logs_give_the_exact_verdict(broker, spark, incidents, topic):
    expected = {
        "killed": {"lost": 3 * ORDERS - len(billed(incidents, "killed"))},
        "deleted": {"lost": ORDERS},
        "poison": {"lost": 5},
        "stopped": {"overdue": 2 * ORDERS},
        "skipped": {"lost": ORDERS * 2 // 3},
        "uncommitted": {"aborted": ORDERS},
    }
    before = broker.commits(topic)

    address = f"kafka://{broker.servers}/{topic}"
    audit = audit_in_session(spark, incidents, mapping=SPRING, grace=0, topic=address, group=topic)

    assert audit.result.counts == expected.get(topic, {})
    assert audit.result.verdict == ("fail" if topic in expected else "pass")
    assert audit.findings.where("status = 'violated'").count() == sum(audit.result.counts.values())
    assert broker.commits(topic) == before


@pytest.mark.parametrize("topic", PLAIN + ATOMIC)
def test_the_incidents_are_found_with_the_default_options_too(broker, incidents, topic):
    result = run_audit(
        incidents, mapping=SPRING, engine="local", topic=f"kafka://{broker.servers}/{topic}", group=topic
    )

    alone = run_audit(incidents, mapping=SPRING, engine="local")
    expected = {
        # What the first pod never began on a partition is older than the logs. So only its other partition shows.
        "killed": {"lost": sum(each.count for each in alone.lost if each.topic == "killed")},
        "deleted": {"lost": ORDERS},
        "poison": {"lost": 5},
        "skipped": {"lost": ORDERS * 2 // 3},
        "uncommitted": {"aborted": ORDERS},
    }
    assert result.counts == expected.get(topic, {})
    assert result.verdict == ("fail" if topic in expected else "inconclusive" if topic == "stopped" else "pass")


def test_without_a_clock_skipped_is_told_from_waiting_and_mistakes_are_named(broker, incidents):
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": USER}

    def audit(topic, group):
        options = {"topic": f"kafka://{broker.guarded}/{topic}", "kafka_options": login | {"sasl.password": PASSWORD}}
        return run_audit(incidents, mapping=SPRING, engine="local", group=group, **options)

    assert audit("skipped", "skipped").counts == {"lost": ORDERS * 2 // 3}
    assert audit("stopped", "stopped").queue.edges == {"waiting": 2 * ORDERS}
    with pytest.raises(InputUnusable, match="Unknown topic"):
        audit("misspelt", "skipped")
    assert "misspelt" not in broker.admin.list_topics().topics


def test_a_wrong_password_is_named_by_the_audit_and_the_watch(broker, spark, tmp_path):
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": USER}
    source = KafkaTopic(broker.guarded, "locked", login | {"sasl.password": "another"})
    broker.create("locked", 1)
    mapping = load_mapping(QUEUE)
    terms = MonitorTerms.of(mapping, grace=5, lateness=None, silence=None, by_lines=True)

    with pytest.raises(InputUnusable, match="Invalid username or password"):
        TopicSnapshot.take(source, "billing")
    with pytest.raises(InputUnusable, match="Invalid username or password"):
        QueueWatcher(mapping, terms, tmp_path, lambda _: False, print, print).follow_topic(source, None)
    in_java = replace(source, options=for_java(login | {"sasl.password": PASSWORD}))
    assert len(TopicSnapshot.take(in_java, "billing").partitions) == 1


# ---------------------------------------------------------------------------------------------------------- HDFS


def test_a_file_that_is_still_open_on_hdfs_is_read_to_its_visible_end(spark, tmp_path, monkeypatch):
    monkeypatch.setattr(on_spark, "BY_DRIVER", 0)  # as if the file were large enough for Spark's own reader
    lines = [line(n, pod, event, n) for n in range(500) for pod, event in (("shop", "published"), ("billing", "done"))]
    lines.append(line(500, "billing", "done", 499))
    with hdfs(tmp_path) as root:
        path = spark._jvm.org.apache.hadoop.fs.Path(f"{root}/logs/all.log")
        system = path.getFileSystem(spark._jsc.hadoopConfiguration())
        with contextlib.closing(system.create(path)) as log:
            for some in (lines[:100], lines[100:]):
                log.write("".join(f"{text}\n" for text in some).encode())
                log.hflush()
            assert system.getFileStatus(path).getLen() < sum(map(len, lines))

            result = run_audit(f"{root}/logs", mapping=QUEUE)

    assert (result.events, result.counts) == (len(lines), {"duplicate": 1})
