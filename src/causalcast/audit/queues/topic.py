"""A Kafka topic as the record of what was published, and a group's commits as the record of what was passed.

**The topic may explain a gap in the logs, and never hides one.** It explains an offset that was a marker, was aborted
or was compacted away. All else that the broker says is its state now, which need not be that of the logs' time:

- A partition ends at its high watermark. Records behind an open transaction count, since some consumers get them.
- The logs' times bound what is read: from the first record that was published after they began, to the last one before
  they end. Offsets that the logs show are always within these bounds.
- The group has passed what it has committed, and also what lies below an offset that the logs show it at.
- Where the broker contradicts the logs, these get no pass.

The driver takes a snapshot of the offsets, and the tasks read the records.

A record that the logs do not show as handled is judged as follows:

* If it lies below a later offset in the logs, it is `lost` with the reason `skipped`, whatever the group has committed.
  At the end of the logs it may be under way, for twice the longest attempt.
* If it lies beyond the logs' offsets and below the committed one, it is `lost` if there is a `grace` and the logs go on
  for that long.
* If the broker has deleted it, it is `lost` with the reason `expired`, or undecided under `offsets = "sparse"`.
* If it is not committed yet, it is waiting, or `overdue` after the `grace`.

The broker contradicts the logs if a partition ends before their offsets, a handled record is newer than they are, the
group has no commit, or its commit lies behind what was handled 30 s before they end.
"""

import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

import pyarrow as pa

from causalcast.audit.errors import InputUnusable
from causalcast.audit.kafka import KafkaTopic
from causalcast.audit.queues.broker import BROKER_SECONDS, connected
from causalcast.audit.queues.checks import MICROS
from causalcast.audit.queues.reading import ROWS
from causalcast.audit.report.words import count, plural

RANGE_OFFSETS: Final = 200_000
"""The offsets of one partition that a task reads at once."""
MOST_WAITING: Final = 10_000
"""The most offsets of a partition that are read beyond the logs' end, to find a stopped group's overdue records."""
COMMIT_SECONDS: Final = 30
"""The time within which a group commits what it has handled. Kafka's clients take five seconds by default."""
OF_AUDITED_GROUP: Final = """
    SELECT r.* REPLACE (a.topic AS topic, a.grp AS grp, coalesce(partition_id, a.only_partition) AS partition_id)
    FROM read r, audited a
    WHERE event NOT IN ('published', 'aborted')
        AND coalesce(r.topic, a.topic) = a.topic AND coalesce(r.grp, a.grp) = a.grp
"""
"""The consumers' rows that are about the topic and group in the table `audited`, or name no other."""
_POSITIONS: Final = pa.schema(
    [
        ("partition_id", pa.string()),
        *((name, pa.int64()) for name in ("log_start", "committed", "first_logged", "last_logged", "overtaken", "due")),
    ]
)


class PartitionOffsets(NamedTuple):
    """The offsets of one partition. `committed` is negative if the group has committed none."""

    number: int
    log_start: int
    committed: int
    stable: int
    """The offset at which the first open transaction begins, or else `end`."""
    end: int
    first: int = 0
    until: int = 0
    """The offsets from `first` to before `until` are judged."""
    first_logged: int = -1
    last_logged: int = -1


class LoggedOffsets(NamedTuple):
    """What the logs show of a group: the first and the last offset of each partition, and the times of their ends.

    The times are microseconds since 1970, or 0 if the logs have none that the broker would know.
    """

    partitions: Mapping[str | None, tuple[int, int]]
    opens: int
    """From when on a new record cannot have been handled before the logs."""
    ends: int


@dataclass(frozen=True, slots=True)
class TopicSnapshot:
    """The offsets of a topic and a group at the time `taken`, in microseconds since 1970."""

    source: KafkaTopic
    group: str
    partitions: tuple[PartitionOffsets, ...]
    taken: int
    contradictions: tuple[str, ...] = ()
    """A sentence for each way in which the broker does not fit the logs."""

    @classmethod
    def take(cls, source: KafkaTopic, group: str) -> TopicSnapshot:
        """Ask the broker.

        Raises:
            InputUnusable: the broker does not answer or refuses, or has no such topic.
        """
        taken = time.time_ns() // 1000
        with connected(source, group, "read_committed") as (_, consumer, partitions):
            commits = consumer.committed(partitions, BROKER_SECONDS)
            ranges = [consumer.get_watermark_offsets(each, BROKER_SECONDS) for each in partitions]
        with connected(source, group, "read_uncommitted") as (_, consumer, _):
            ends = [consumer.get_watermark_offsets(each, BROKER_SECONDS)[1] for each in partitions]
        found = (
            PartitionOffsets(commit.partition, start, commit.offset, stable, end)
            for commit, (start, stable), end in zip(commits, ranges, ends, strict=True)
        )
        return cls(source, group, tuple(found), taken)

    @property
    def files(self) -> list[str]:
        """The name of each partition, as evidence gives it."""
        return [f"{self.source.topic}/{each.number}" for each in self.partitions]

    @property
    def judged(self) -> int:
        """The number of offsets that are judged."""
        return sum(max(each.until - each.first, 0) for each in self.partitions)

    @property
    def audited(self) -> pa.Table:
        """The table `audited`. A line need not name the partition of a topic that has only one."""
        only_partition = pa.array(["0" if len(self.partitions) == 1 else None], pa.string())
        return pa.table({"topic": [self.source.topic], "grp": [self.group], "only_partition": only_partition})

    def for_logs(self, logged: LoggedOffsets, grace: float | None) -> TopicSnapshot:
        """Return a copy that is judged within the logs' time, or from its start if a `grace` of 0 says so.

        Raises:
            InputUnusable: the logs have a partition or an offset that the topic lacks, or the broker does not answer.
        """
        if odd := logged.partitions.keys() - {str(each.number) for each in self.partitions}:
            named = "no partition" if None in odd else f"the partition {min(map(str, odd))}"
            raise InputUnusable(
                f"lines with an offset name {named}, and {self.source} has partitions 0 to {len(self.partitions) - 1}: "
                "map the field partition to its number"
            )
        contradictions = []
        if all(each.committed < 0 for each in self.partitions):
            contradictions.append(
                f"the logs show {self.group} at work, but the broker has no commit of it on {self.source.topic}: "
                "check --group, or leave out --topic if the consumers keep their offsets elsewhere"
            )
        partitions = []
        for each, since, after in zip(
            self.partitions, *map(self._offsets_at, (logged.opens, logged.ends)), strict=True
        ):
            first_logged, last_logged = logged.partitions.get(str(each.number), (-1, -1))
            if last_logged >= each.end:
                raise InputUnusable(
                    f"the logs have the offset {each.number}/{last_logged}, but {self.source} ends before {each.end} "
                    "there: it was recreated, or is another topic. Leave out --topic to audit the logs alone"
                )
            if after <= last_logged and len(contradictions) < 2:
                contradictions.append(
                    f"the record {each.number}/{after} is newer than the logs, which have handled it: the topic was "
                    "recreated, or the clocks differ. Log the time zone, or raise tolerance in [options]"
                )
            # A partition without lines is judged from its commit. Under `latest`, a group is owed nothing older.
            begun = first_logged if first_logged >= 0 else each.committed
            first = min(since, begun) if begun >= 0 else since
            first = min(first, each.log_start) if grace == 0 else first
            until = max(after, last_logged + 1)
            has_stopped = grace is not None and 0 <= each.committed <= until
            until = min(until + MOST_WAITING, each.end) if has_stopped else until
            partitions.append(
                each._replace(first=first, until=until, first_logged=first_logged, last_logged=last_logged)
            )
        return replace(self, partitions=tuple(partitions), contradictions=tuple(contradictions))

    def _offsets_at(self, micros: int) -> list[int]:
        """Return the first offset of each partition whose record is not older than a time, or else its end."""
        if not micros:
            return [each.end for each in self.partitions]
        with connected(self.source, self.group, "read_uncommitted") as (kafka, consumer, _):
            asked = [kafka.TopicPartition(self.source.topic, each.number, micros // 1000) for each in self.partitions]
            found = {each.partition: each.offset for each in consumer.offsets_for_times(asked, BROKER_SECONDS)}
        return [found[each.number] if 0 <= found[each.number] < each.end else each.end for each in self.partitions]

    def with_old_offsets(self, handled: Mapping[str, int]) -> TopicSnapshot:
        """Return a copy that knows the last offsets that were handled `COMMIT_SECONDS` before the logs end."""
        for each in () if self.contradictions else self.partitions:
            if each.committed < (offset := handled.get(str(each.number), each.committed)):
                at = f"at {each.number}/{each.committed}" if each.committed >= 0 else "nothing there"
                sentence = (
                    f"the logs show {self.group} beyond {each.number}/{offset} for {COMMIT_SECONDS} s, but it has "
                    f"committed {at}: it was rewound, or is stuck at a record. Without --topic, the logs stand alone"
                )
                return replace(self, contradictions=(sentence,))
        return self

    def with_unstored(self, messages: int) -> TopicSnapshot:
        """Return a copy that knows how many of the publisher's messages can have no record."""
        if messages <= 0:
            return self
        sentence = (
            f"at least {plural(messages, 'message')} in the publisher's log reached neither {self.group} nor "
            f"{self.source.topic}: leave out --topic to see which"
        )
        return replace(self, contradictions=(*self.contradictions, sentence))

    def positions(self, overtaken: Mapping[str, int], due: int | None) -> pa.Table:
        """Return the table `positions` of `checks`."""
        rows = [
            each._asdict()
            | {"partition_id": str(each.number), "overtaken": overtaken.get(str(each.number)), "due": due}
            for each in self.partitions
        ]
        return pa.Table.from_pylist(rows, _POSITIONS)

    def due(self, grace: float | None, ends: int) -> int | None:
        """Return the time before which a waiting record is overdue: by now, unless the commits are not these logs'."""
        if grace is None:
            return None
        return (ends if self.contradictions and ends else self.taken) - round(grace * MICROS)

    def notes(self) -> Iterator[str]:
        """Yield a sentence on the offsets that are newer than the logs, and one on open transactions."""
        if later := sum(each.end - each.until for each in self.partitions):
            yield f"Not read, since they are newer than the logs: {plural(later, 'offset')} of {self.source.topic}."
        if behind := sum(each.end - each.stable for each in self.partitions):
            yield f"A transaction is open. A group under read_committed cannot get {count(behind)} of the offsets yet."

    def records(self, task: int, tasks: int) -> Iterator[pa.Table]:
        """Yield one task's share of the records, as rows `published` or `aborted`. Raises as `take` does.

        An offset before the log's start counts as a record without a time. A row's `piece` is -1 minus the index of its
        partition.
        """
        ranges = [
            (index, first, min(first + RANGE_OFFSETS, each.until))
            for index, each in enumerate(self.partitions)
            for first in range(each.first, each.until, RANGE_OFFSETS)
        ]
        for index, first, end in ranges[task::tasks]:
            partition = self.partitions[index]
            stored_from = min(max(first, partition.log_start), end)
            committed = self._read(partition.number, stored_from, min(end, partition.stable), "read_committed")
            committed |= self._read(partition.number, max(stored_from, partition.stable), end, "read_uncommitted")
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
        with connected(self.source, self.group, isolation) as (kafka, consumer, _):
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
