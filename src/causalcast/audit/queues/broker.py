"""A connection to Kafka that changes nothing, and whose errors name their innermost cause.

It joins no group and commits no offset: partitions are assigned by hand, and automatic commits are off.
"""

from __future__ import annotations

import contextlib
import importlib
import logging
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from causalcast.audit.errors import InputUnusable
from causalcast.support.extras import require

if TYPE_CHECKING:
    from causalcast.audit.kafka import KafkaTopic

BROKER_SECONDS: Final = 20.0
"""The time that a broker has for each answer."""
REFUSED_SECONDS: Final = 3.0
"""The time after which brokers that only refuse or drop connections count as unreachable."""
_FIRST_WAIT: Final = 0.5
_OF_A_LOGIN: Final = ("_AUTHENTICATION", "_SSL", "SASL_AUTHENTICATION_FAILED")
_ADVICE: Final = {
    **dict.fromkeys(_OF_A_LOGIN, "check the login in --kafka-option"),
    **dict.fromkeys(
        ("_AUTO_OFFSET_RESET", "OFFSET_OUT_OF_RANGE"), "the records expired during the audit, so repeat it"
    ),
    **dict.fromkeys(("UNKNOWN_TOPIC_OR_PART", "_UNKNOWN_TOPIC"), "check the topic's name"),
    **dict.fromkeys(("TOPIC_AUTHORIZATION_FAILED", "GROUP_AUTHORIZATION_FAILED"), "let this user read it"),
    "_INVALID_ARG": "correct --kafka-option",
}
_SILENT: Final = logging.Logger("kafka")
"""Takes what the client would print. Its errors come to the callback too."""
_SILENT.addHandler(logging.NullHandler())


class BrokerConnection(NamedTuple):
    """The module `confluent_kafka`, a consumer, and a `TopicPartition` for each partition of the topic."""

    kafka: Any
    consumer: Any
    partitions: list[Any]


@contextlib.contextmanager
def connected(source: KafkaTopic, group: str, isolation: str) -> Iterator[BrokerConnection]:
    """Yield a connection to the brokers of a topic. Its errors become `InputUnusable`."""
    require("reading a topic", "kafka", "confluent_kafka")
    kafka = importlib.import_module("confluent_kafka")
    errors: list[Any] = []
    fixed = {
        "bootstrap.servers": source.servers,
        "group.id": group,
        "isolation.level": isolation,
        "enable.auto.commit": False,
        "enable.auto.offset.store": False,
        "allow.auto.create.topics": False,
        "auto.offset.reset": "error",
        "enable.partition.eof": True,
        "error_cb": errors.append,
    }
    try:
        settings = {"fetch.wait.max.ms": 10, **source.for_librdkafka(), **fixed}
        with contextlib.closing(kafka.Consumer(settings, logger=_SILENT)) as consumer:
            known = _metadata(kafka, consumer, source.topic, errors)
            errors.clear()  # those of another address, or of a first attempt
            if known.error is not None:
                raise kafka.KafkaException(known.error)
            partitions = [kafka.TopicPartition(source.topic, number) for number in sorted(known.partitions)]
            yield BrokerConnection(kafka, consumer, partitions)
    except kafka.KafkaException as error:
        cause = _innermost(error.args[0], errors)
        advice = _ADVICE.get(cause.name(), "check the address, and security.protocol in --kafka-option")
        raise InputUnusable(f"{source}: {cause.str()}: {advice}") from None


def _metadata(kafka: Any, consumer: Any, topic: str, errors: list[Any]) -> Any:
    """Return a topic's metadata. The client tells of a failed login only between calls, so these begin short."""
    began = time.monotonic()
    wait = _FIRST_WAIT
    while True:
        try:
            return consumer.list_topics(topic, wait).topics[topic]
        except kafka.KafkaException:
            consumer.poll(0)
            names = {error.name() for error in errors}
            left = (REFUSED_SECONDS if "_ALL_BROKERS_DOWN" in names else BROKER_SECONDS) - (time.monotonic() - began)
            if left <= 0 or not names.isdisjoint(_OF_A_LOGIN):
                raise
            wait = min(2 * wait, left)


def _innermost(raised: Any, reported: list[Any]) -> Any:
    """Return the error that says most. A call says only that transport failed, and the callback says why."""
    if raised.name() not in ("_TRANSPORT", "_TIMED_OUT"):
        return raised
    ranked = sorted(reported, key=lambda error: (error.name() not in _OF_A_LOGIN, error.name() == "_ALL_BROKERS_DOWN"))
    return ranked[0] if ranked else raised
