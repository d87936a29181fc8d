"""The topic may explain a gap, and never hides one: on a real broker, with the audit's default options."""

import contextlib
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

from causalcast.audit import InputUnusable, run_audit
from conformance.java_servers import kafka_broker

pytestmark = pytest.mark.timeout(600)

PATIENCE_S = 120
FIELDS = {name: name for name in ("process", "event", "time", "partition", "offset")}
MAPPING = {"fields": FIELDS, "events": {"received": "began", "acknowledged": "done"}}


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with kafka_broker(tmp_path_factory.mktemp("kafka"), "unused", "unused") as (plain, _):
        yield plain


class Shop:
    """A new topic, a group of the same name, and that group's log."""

    def __init__(self, servers, stack):
        self.stack = stack
        self.settings = {"bootstrap.servers": servers, "log_level": 0}
        self.admin = AdminClient(self.settings)
        self.producer = Producer(self.settings)
        self.topic = f"orders-{uuid.uuid4().hex}"
        self.log = []
        self.admin.create_topics([NewTopic(self.topic, 1)])[self.topic].result()

    def publish(self, number, partition=0, producer=None):
        producer = self.producer if producer is None else producer
        for _ in range(number):
            producer.produce(self.topic, b"order", partition=partition)
        assert producer.flush(PATIENCE_S) == 0

    def transaction(self):
        producer = Producer(self.settings | {"transactional.id": self.topic, "transaction.timeout.ms": 600_000})
        producer.init_transactions()
        producer.begin_transaction()
        return producer

    def consumer(self, *starts, isolation="read_committed"):
        own = {"group.id": self.topic, "enable.auto.commit": False, "isolation.level": isolation}
        consumer = self.stack.enter_context(contextlib.closing(Consumer(self.settings | own)))
        consumer.assign([TopicPartition(self.topic, number, start) for number, start in enumerate(starts or [0])])
        return consumer

    def work(self, record, seconds=0.0):
        for event, pause in (("began", seconds), ("done", 0)):
            place = {"partition": record.partition(), "offset": record.offset()}
            self.log.append({"process": "billing", "event": event, "time": time.time(), **place})
            time.sleep(pause)

    def rounds(self, consumer, number, *, drops=(), commits=True):
        """Publish and handle 20 orders in each round. The pauses let the logs span some seconds."""
        for _ in range(number):
            self.publish(20)
            for record in (consumer.poll(PATIENCE_S) for _ in range(20)):
                if record.offset() not in drops:
                    self.work(record)
            if commits:
                consumer.commit(asynchronous=False)
            time.sleep(0.5)

    def commit(self, offset):
        moved = ConsumerGroupTopicPartitions(self.topic, [TopicPartition(self.topic, 0, offset)])
        self.admin.alter_consumer_group_offsets([moved])[self.topic].result()

    def audit(self, group=None, **options):
        address = f"kafka://{self.settings['bootstrap.servers']}/{self.topic}"
        return run_audit(self.log, mapping=MAPPING, engine="local", topic=address, group=group or self.topic, **options)


@pytest.fixture
def shop(servers):
    with contextlib.ExitStack() as stack:
        yield Shop(servers, stack)


@pytest.mark.parametrize("state", ["usual", "misspelt", "rewound", "no commits", "open transaction"])
def test_a_gap_fails_in_every_state_of_the_broker(shop, state):
    if state == "open transaction":
        shop.publish(1, producer=(_kept_open := shop.transaction()))
    shop.rounds(shop.consumer(isolation="read_uncommitted"), 8, drops=range(50, 60), commits=state != "no commits")
    if state == "rewound":
        shop.commit(30)

    assert shop.audit(group="biling" if state == "misspelt" else None).counts == {"lost": 10}


def test_a_topic_that_was_made_anew_gets_no_pass(shop):
    shop.rounds(shop.consumer(), 4)
    shop.admin.delete_topics([shop.topic])[shop.topic].result()
    time.sleep(2)
    shop.admin.create_topics([NewTopic(shop.topic, 1)])[shop.topic].result()

    with pytest.raises(InputUnusable, match="recreated"):
        shop.audit()
    shop.publish(100, producer=Producer(shop.settings))
    shop.commit(100)
    assert "recreated" in shop.audit().doubts[0]


def test_the_first_records_of_an_added_partition_are_owed(shop):
    shop.rounds(shop.consumer(), 5)
    shop.admin.create_partitions([NewPartitions(shop.topic, 2)])[shop.topic].result()
    while len(shop.producer.list_topics(shop.topic, PATIENCE_S).topics[shop.topic].partitions) < 2:
        time.sleep(0.1)
    shop.publish(31, partition=1)
    consumer = shop.consumer(100, 30)
    shop.work(consumer.poll(PATIENCE_S))
    shop.rounds(consumer, 5)

    assert shop.audit().counts == {"lost": 30}


def test_a_group_that_an_open_transaction_blocks_has_overdue_records(shop):
    shop.rounds(shop.consumer(), 8)
    shop.publish(1, producer=(_kept_open := shop.transaction()))
    shop.publish(499)
    time.sleep(1.5)

    assert shop.audit(grace=1).counts == {"overdue": 500}


def test_transactions_that_were_aborted_or_are_open_pass(shop):
    consumer = shop.consumer()
    producer = shop.transaction()
    for _ in range(5):
        shop.publish(5, producer=producer)
        producer.abort_transaction()
        shop.rounds(consumer, 1)
        producer.begin_transaction()
    shop.publish(1, producer=producer)

    assert shop.audit().verdict == "pass"


@pytest.mark.parametrize("lost", [None, 30])
def test_a_parallel_consumer_passes_with_work_under_way_and_fails_with_a_loss(shop, lost):
    consumer = shop.consumer()
    with ThreadPoolExecutor(16) as pool:
        for offset in range(300):
            shop.publish(1)
            record = consumer.poll(PATIENCE_S)
            if offset != lost:
                pool.submit(shop.work, record, 1.5 if offset % 10 == 0 else 0.01)
            time.sleep(0.1)
        collected = sorted(shop.log, key=lambda line: line["time"])
    shop.log = collected
    shop.commit(300)

    result = shop.audit()

    assert (result.verdict, result.counts) == (("pass", {}) if lost is None else ("fail", {"lost": 1}))
    assert result.queue.edges


def test_newer_and_older_records_change_no_verdict(shop):
    shop.publish(100)
    time.sleep(1)
    shop.rounds(shop.consumer(100), 6)
    time.sleep(1.5)
    shop.publish(50_000)
    shop.commit(50_220)

    result = shop.audit()

    assert (result.verdict, result.messages) == ("pass", 120)
