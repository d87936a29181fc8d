"""A service with one of OpenTelemetry's official instrumentations, whose spans go to the file `SPANS` as OTLP JSON.

    python -m conformance.programs.traced CLIENT send|consume ADDRESS TOPIC FIRST END

It sends, or consumes, the messages numbered from FIRST to before END. For Celery it is the module of the tasks.
"""

# ruff: noqa: PLC0415 - a run imports only its own client

import asyncio
import base64
import json
import os
import re
import sys
import time

from celery import Celery
from google.protobuf.json_format import MessageToDict
from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.common.trace_encoder import encode_spans
from opentelemetry.instrumentation.celery import CeleryInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor, SpanExporter, SpanExportResult

PAUSE_S = 0.02


class FileExporter(SpanExporter):
    def export(self, spans):
        text = json.dumps(MessageToDict(encode_spans(spans), use_integers_for_enums=True))
        # OTLP has ids in hexadecimal, where the JSON of Protocol Buffers has base 64.
        text = re.sub(r'((?:trace|[sS]pan)Id": ")([^"]+)', lambda m: m[1] + base64.b64decode(m[2]).hex(), text)
        with open(os.environ["SPANS"], "a") as file:
            file.write(f"{text}\n")
        return SpanExportResult.SUCCESS


provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(FileExporter()))
trace.set_tracer_provider(provider)
app = Celery("shop", broker=os.environ.get("BROKER"))
CeleryInstrumentor().instrument()


@app.task(name="shop.charge", bind=True)
def charge(task, how):
    if how in ("flaky", "waiting") and not task.request.retries:
        raise task.retry(countdown=0 if how == "flaky" else 3600)
    if how == "broken":
        raise ValueError("no such card")


def with_celery(_role, _address, hows, _numbers):
    for how in hows.split(","):
        charge.delay(how)


def with_confluent_kafka(role, address, topic, numbers):
    import confluent_kafka
    from opentelemetry.instrumentation.confluent_kafka import ConfluentKafkaInstrumentor

    ConfluentKafkaInstrumentor().instrument()
    if role == "send":
        producer = confluent_kafka.Producer({"bootstrap.servers": address})
        for number in numbers:
            producer.produce(topic, str(number))
            producer.flush()
        return
    consumer = confluent_kafka.Consumer({"bootstrap.servers": address, "group.id": topic})
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, numbers.start)])
    consumer.poll(60)
    left = len(numbers) - 1
    while left:  # the others in batches
        left -= len(consumer.consume(min(left, 3), 60))
    consumer.close()


def with_kafka_python(role, address, topic, numbers):
    import kafka
    from opentelemetry.instrumentation.kafka import KafkaInstrumentor

    KafkaInstrumentor().instrument()
    if role == "send":
        producer = kafka.KafkaProducer(bootstrap_servers=address)
        for number in numbers:
            producer.send(topic, str(number).encode()).get(60)
        return
    consumer = kafka.KafkaConsumer(bootstrap_servers=address)
    consumer.assign([partition := kafka.TopicPartition(topic, 0)])
    consumer.seek(partition, numbers.start)
    for _ in numbers:
        next(consumer)


def with_aiokafka(role, address, topic, numbers):
    import aiokafka
    from opentelemetry.instrumentation.aiokafka import AIOKafkaInstrumentor

    async def send():
        async with aiokafka.AIOKafkaProducer(bootstrap_servers=address) as producer:
            for number in numbers:
                await producer.send_and_wait(topic, str(number).encode())

    async def consume():
        async with aiokafka.AIOKafkaConsumer(bootstrap_servers=address) as consumer:
            consumer.assign([partition := aiokafka.TopicPartition(topic, 0)])
            consumer.seek(partition, numbers.start)
            await consumer.getone()
            left = len(numbers) - 1
            while left:  # the others in batches
                left -= len((await consumer.getmany(timeout_ms=1000, max_records=min(left, 3))).get(partition, ()))

    AIOKafkaInstrumentor().instrument()
    asyncio.run(send() if role == "send" else consume())


def with_pika(role, address, topic, numbers):
    import pika
    from opentelemetry.instrumentation.pika import PikaInstrumentor

    PikaInstrumentor().instrument()
    with pika.BlockingConnection(pika.URLParameters(f"amqp://{address}")) as connection:
        channel = connection.channel()
        if role == "send":
            for number in numbers:
                channel.basic_publish(topic, "paid", str(number).encode())
                time.sleep(PAUSE_S)
            return

        def handle(_channel, method, _properties, body):
            is_last = int(body) == numbers.stop - 1
            if not (is_last and os.environ.get("FORGETS_THE_LAST")):
                channel.basic_ack(method.delivery_tag)
            if is_last:
                channel.stop_consuming()

        channel.basic_qos(prefetch_count=1)
        channel.basic_consume(topic, handle)
        channel.start_consuming()


if __name__ == "__main__":
    client, role, address, topic, first, end = sys.argv[1:]
    globals()[f"with_{client}"](role, address, topic, range(int(first), int(end)))
