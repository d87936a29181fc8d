"""What the audit asks of librdkafka, for a topic in memory. `tools/conformance` has the same cases on a real broker."""

import contextlib
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import NamedTuple


class Position(NamedTuple):
    topic: str
    partition: int
    offset: int = -1


@dataclass
class FakeTopic:
    """One partition: the time of each record in milliseconds by its offset, and the broker's state."""

    times: dict[int, int]
    committed: int
    open_at: int | None = None
    aborted: set[int] = field(default_factory=set)
    fetched: int = 0

    @contextlib.contextmanager
    def connected(self, _source, _group: str, isolation: str):
        consumer = FakeConsumer(self, is_strict=isolation == "read_committed")
        yield SimpleNamespace(TopicPartition=Position), consumer, [Position("orders", 0)]


class FakeConsumer:
    def __init__(self, topic: FakeTopic, *, is_strict: bool) -> None:
        self.topic = topic
        self.end = topic.open_at if is_strict and topic.open_at is not None else max(topic.times, default=-1) + 1
        self.hidden = topic.aborted if is_strict else set()
        self.waiting = iter(())

    def committed(self, asked, _timeout):
        return [each._replace(offset=self.topic.committed) for each in asked]

    def get_watermark_offsets(self, _asked, _timeout):
        return 0, self.end

    def offsets_for_times(self, asked, _timeout):
        times = self.topic.times.items()
        return [each._replace(offset=next((at for at, time in times if time >= each.offset), -1)) for each in asked]

    def assign(self, asked) -> None:
        self.waiting = (
            at for at in range(asked[0].offset, self.end) if at in self.topic.times and at not in self.hidden
        )

    def poll(self, _timeout):
        if (at := next(self.waiting, None)) is None:
            return SimpleNamespace(error=lambda: SimpleNamespace(name=lambda: "_PARTITION_EOF"))
        self.topic.fetched += 1
        time = self.topic.times[at]
        return SimpleNamespace(error=lambda: None, offset=lambda: at, key=lambda: None, timestamp=lambda: (0, time))
