"""A Kafka topic as the record of what was published, and a group's commits as the record of what was passed.

Nothing here joins the group or commits an offset: partitions are assigned by hand, and automatic commits are off.
The driver takes a snapshot of the offsets, and the tasks read the records, from the first offset that the logs show.
"""

from __future__ import annotations

import contextlib
import importlib
import logging
import time
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import pyarrow as pa

from causalcast.audit.errors import InputUnusable
from causalcast.audit.queues.checks import MICROS
from causalcast.audit.queues.reading import ROWS
from causalcast.extras import require

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from causalcast.audit.kafka import KafkaTopic

BROKER_SECONDS: Final = 20.0
"""The time that a broker has for each answer."""
RANGE_OFFSETS: Final = 200_000
"""The offsets of one partition that a task reads at once."""
OF_AUDITED_GROUP: Final = """
    SELECT r.* REPLACE (a.topic AS topic, a.grp AS grp, coalesce(partition_id, a.only_partition) AS partition_id)
    FROM read r, audited a
    WHERE event NOT IN ('published', 'aborted')
        AND coalesce(r.topic, a.topic) = a.topic AND coalesce(r.grp, a.grp) = a.grp
"""
"""The consumers' rows that are about the topic and group in the table `audited`, or name no other."""
_POSITIONS: Final = pa.schema(
    [("partition_id", pa.string()), *((name, pa.int64()) for name in ("log_start", "committed", "last_handled", "due"))]
)
_SILENT: Final = logging.Logger("kafka")
"""Takes what the client would print. Its errors come as exceptions too."""
_SILENT.addHandler(logging.NullHandler())


class PartitionOffsets(NamedTuple):
    """The offsets of one partition. `committed` is negative if the group has committed none."""

    number: int
    log_start: int
    committed: int
    end: int
    """The offset after the last record whose transaction has ended."""
    first: int = 0
    """The first offset that is judged."""
    last_handled: int = -1


@dataclass(frozen=True, slots=True)
class TopicSnapshot:
    """The offsets of a topic and a group at the time `taken`, in microseconds since 1970."""

    source: KafkaTopic
    group: str
    partitions: tuple[PartitionOffsets, ...]
    taken: int

    @classmethod
    def take(cls, source: KafkaTopic, group: str) -> TopicSnapshot:
        """Ask the broker.

        Raises:
            InputUnusable: the broker does not answer or refuses, or has no such topic.
        """
        taken = time.time_ns() // 1000
        with _consumer(source, group, "read_committed") as (kafka, consumer):
            known = consumer.list_topics(source.topic, BROKER_SECONDS).topics[source.topic]
            if known.error is not None:
                raise kafka.KafkaException(known.error)
            wanted = [kafka.TopicPartition(source.topic, number) for number in sorted(known.partitions)]
            partitions = []
            for each in consumer.committed(wanted, BROKER_SECONDS):
                start, end = consumer.get_watermark_offsets(each, BROKER_SECONDS)
                partitions.append(PartitionOffsets(each.partition, start, each.offset, end))
        return cls(source, group, tuple(partitions), taken)

    @property
    def files(self) -> list[str]:
        """The name of each partition, as evidence gives it."""
        return [f"{self.source.topic}/{each.number}" for each in self.partitions]

    @property
    def uncommitted(self) -> int:
        """The number of offsets that the group has yet to pass. They are judged although no log may show them."""
        return sum(max(each.end - max(each.committed, each.log_start), 0) for each in self.partitions)

    @property
    def audited(self) -> pa.Table:
        """The table `audited`. A line need not name the partition of a topic that has only one."""
        only_partition = pa.array(["0" if len(self.partitions) == 1 else None], pa.string())
        return pa.table({"topic": [self.source.topic], "grp": [self.group], "only_partition": only_partition})

    def from_logs(self, logged: Mapping[str | None, tuple[int, int]], *, is_whole_run: bool) -> TopicSnapshot:
        """Return a copy that is judged from where the logs begin.

        `logged` has the first offset and the last handled offset that the logs show of each partition. An earlier
        record may have been handled before the logs, unless they are of a whole run.

        Raises:
            InputUnusable: the logs do not fit the topic.
        """
        if odd := logged.keys() - {str(each.number) for each in self.partitions}:
            named = "no partition" if None in odd else f"the partition {min(map(str, odd))}"
            raise InputUnusable(
                f"lines with an offset name {named}, and {self.source} has partitions 0 to {len(self.partitions) - 1}: "
                "map the field partition to its number"
            )
        partitions = []
        for each in self.partitions:
            unread_from = each.committed if each.committed >= 0 else each.log_start
            first, last_handled = logged.get(str(each.number), (unread_from, -1))
            if last_handled >= each.end > 0 and first >= each.end:
                raise InputUnusable(f"{self.source} ends at {each.number}/{each.end}, before the logs: is it theirs?")
            first = min(first, each.log_start if is_whole_run else unread_from)
            partitions.append(each._replace(first=first, last_handled=last_handled))
        return replace(self, partitions=tuple(partitions))

    def positions(self, grace: float | None) -> pa.Table:
        """Return the table `positions` of `checks`. Without a grace, no record is overdue."""
        due = None if grace is None else self.taken - round(grace * MICROS)
        rows = [each._asdict() | {"partition_id": str(each.number), "due": due} for each in self.partitions]
        return pa.Table.from_pylist(rows, _POSITIONS)

    def records(self, task: int, tasks: int) -> Iterator[pa.Table]:
        """Yield one task's share of the records, as rows `published` or `aborted`. Raises as `take` does.

        An offset before the log's start counts as a record without a time. A row's `piece` is -1 minus the index of its
        partition.
        """
        ranges = [
            (index, first, min(first + RANGE_OFFSETS, each.end))
            for index, each in enumerate(self.partitions)
            for first in range(each.first, each.end, RANGE_OFFSETS)
        ]
        for index, first, end in ranges[task::tasks]:
            partition = self.partitions[index]
            stored_from = min(max(first, partition.log_start), end)
            committed = self._read(partition.number, stored_from, end, "read_committed")
            stored = committed
            if len(committed) < end - stored_from:
                stored = self._read(partition.number, stored_from, end, "read_uncommitted") | committed
            expired = dict.fromkeys(range(first, stored_from), (0, None))
            same = {"process": "broker", "topic": self.source.topic, "partition_id": str(partition.number)}
            rows = [
                same
                | {"event": "published" if offset in committed or offset in expired else "aborted", "piece": -1 - index}
                | {"log_offset": offset, "line": offset, "micros": micros, "message_key": key}
                for offset, (micros, key) in (expired | stored).items()
            ]
            yield pa.Table.from_pylist(rows, ROWS)

    def _read(self, partition: int, first: int, end: int, isolation: str) -> dict[int, tuple[int, str | None]]:
        """Return the time and the key of each record from `first` to before `end`, by its offset."""
        found: dict[int, tuple[int, str | None]] = {}
        if first >= end:
            return found
        with _consumer(self.source, self.group, isolation) as (kafka, consumer):
            consumer.assign([kafka.TopicPartition(self.source.topic, partition, first)])
            while (record := consumer.poll(BROKER_SECONDS)) is not None:
                error = record.error()
                if error is not None and error.name() != "_PARTITION_EOF":
                    raise kafka.KafkaException(error)
                if error is not None or record.offset() >= end:
                    return found
                key = None if record.key() is None else record.key().decode(errors="backslashreplace")
                found[record.offset()] = (max(record.timestamp()[1], 0) * 1000, key)
        raise InputUnusable(f"{self.source}: partition {partition} gave no record for {BROKER_SECONDS:g} s: try again")


@contextlib.contextmanager
def _consumer(source: KafkaTopic, group: str, isolation: str) -> Iterator[tuple[Any, Any]]:
    """Yield the client's module and a consumer that changes nothing. Its errors become `InputUnusable`."""
    require("reading a topic", "kafka", "confluent_kafka")
    kafka = importlib.import_module("confluent_kafka")
    fixed = {
        "bootstrap.servers": source.servers,
        "group.id": group,
        "isolation.level": isolation,
        "enable.auto.commit": False,
        "enable.auto.offset.store": False,
        "allow.auto.create.topics": False,
        "auto.offset.reset": "error",
        "enable.partition.eof": True,
    }
    try:
        settings = {"fetch.wait.max.ms": 10, **source.options, **fixed}
        with contextlib.closing(kafka.Consumer(settings, logger=_SILENT)) as consumer:
            yield kafka, consumer
    except kafka.KafkaException as error:
        advice = "check the address, the topic and the options for authentication"
        raise InputUnusable(f"{source}: {error.args[0].str()}: {advice}") from None
