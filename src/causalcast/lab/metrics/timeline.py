"""Latency and reach by the time of sending, response time and unsent rows by the due time, and the run's faults."""

import json
import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sized
from itertools import takewhile
from typing import ClassVar, Final, override

from causalcast.lab.errors import MeasurementError
from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics.base import Measured, Metric, schedule_of
from causalcast.lab.metrics.reach import Reach
from causalcast.model import Delivered, Event, ProcessId, Tag
from causalcast.simulation import NS_PER_MS, Simulator
from causalcast.simulation.model.layout import spans_of

BY_DUE_TIME: Final = ("response_time_ns", "unsent_rows")
"""The metrics of a recorded workload. A row counts in the period in which it was due, whenever it was sent."""
OVER_TIME: Final = {metric: f"{metric}_at" for metric in ("latency_ns", "reach_percent", *BY_DUE_TIME)}
"""The metrics that a timeline shows, and the family of each: `latency_ns_at.3000` is of the period from 3,000 ms."""
FAULT_SPANS: Final = "fault_spans"
MOST_PERIODS: Final = 1_000
"""The most periods with broadcasts. Each is a distribution in the results."""
MOST_SPANS: Final = 1_000
"""Later faults are left out of `FAULT_SPANS`."""


def is_of_timeline(metric: str) -> bool:
    """Return whether `metric` is one of the many from which a timeline is drawn. Tables for people leave these out."""
    return metric == FAULT_SPANS or metric.partition(".")[0] in OVER_TIME.values()


def _limit(periods: Sized) -> None:
    if len(periods) > MOST_PERIODS:
        raise MeasurementError(f"the probe timeline keeps at most {MOST_PERIODS:,} periods: raise every_ms")


class Timeline(Reach):
    """Latency and reach of the broadcasts of each period of `every_ms`, for a plot of the kind `timeline`.

    Latency is that of the messages which arrive, so read it together with reach. A recorded workload also has the
    response time and the unsent rows of each period from the end of the warm-up to `until_ns`.
    """

    metrics: ClassVar = (
        Metric("latency_ns_at.*", "ns", "latency of what is sent in the period from so many ms", distribution=True),
        Metric("reach_percent_at.*", "%", "reach of what is sent in the period from so many ms", distribution=True),
        Metric("response_time_ns_at.*", "ns", "response time of the rows that are due in it", distribution=True),
        Metric("unsent_rows_at.*", "rows", "rows that are due in it, and were never sent"),
        Metric(FAULT_SPANS, "", "as JSON, the kind of each fault, and the seconds at which it begins and ends"),
    )
    tallies = ("_spreads", "_latencies")  # type: ignore[assignment]

    def __init__(self, every_ms: int) -> None:
        if type(every_ms) is not int or every_ms < 1:
            raise ValueError(f"every_ms: {every_ms!r} is no whole number from 1")
        super().__init__()
        self._every_ms = every_ms
        self._latencies: dict[int, Counter[float]] = {}
        self._due: dict[tuple[str, ProcessId, int], int] = {}
        self._responses: dict[int, Counter[float]] = defaultdict(Counter)
        self._unsent: Counter[int] = Counter()
        """By period, the rows that have not been sent so far."""

    @override
    def begin(self, simulator: Simulator) -> None:
        super().begin(simulator)
        self._warmup_ns = 0
        if schedule := schedule_of(simulator):
            self._warmup_ns = schedule.warmup_ns
            end_ns = math.inf if schedule.until_ns is None else schedule.until_ns
            times = takewhile(lambda due_ns: due_ns <= end_ns, (row.due_ns for row in schedule.rows()))
            self._unsent.update(self._period_ms(due_ns) for due_ns in times if due_ns >= self._warmup_ns)

    @override
    def published(self, process: ProcessId, tag: Tag, topic: str) -> None:
        super().published(process, tag, topic)
        self._latencies.setdefault(self._period_ms(self._simulator.queue.now), Counter())
        _limit(self._latencies)

    @override
    def row_sent(self, process: ProcessId, tag: Tag, topic: str, row: int, due_ns: int) -> None:
        if due_ns >= self._warmup_ns:
            self._due[topic, tag.origin, tag.counter] = due_ns
            self._unsent[self._period_ms(due_ns)] -= 1

    @override
    def taken(self, process: ProcessId, event: Event) -> None:
        super().taken(process, event)
        if isinstance(event, Delivered) and (message := event.message).tag.origin != process:
            name = message.topic, message.tag.origin, message.tag.counter
            spread = self._spreads.get(name)
            # What a joiner or a late subscriber is given of the past has not been under way for so long.
            if spread is not None and self._since.get(message.topic, {}).get(process, 0) <= spread.sent_ns:
                self._latencies[self._period_ms(spread.sent_ns)][self._simulator.queue.now - spread.sent_ns] += 1
                if (due_ns := self._due.get(name)) is not None:
                    self._responses[self._period_ms(due_ns)][self._simulator.queue.now - due_ns] += 1

    @override
    def result(self) -> Mapping[str, Measured]:
        _limit(self._unsent)
        shares: dict[int, Counter[float]] = defaultdict(Counter)
        for spread, audience in self._audiences():
            if audience:
                shares[self._period_ms(spread.sent_ns)][100 * sum(audience) / len(audience)] += 1
        found: dict[str, Measured] = {FAULT_SPANS: json.dumps(self._fault_spans())}
        distributions = {"latency_ns": self._latencies, "reach_percent": shares, "response_time_ns": self._responses}
        for metric, periods in distributions.items():
            found |= {f"{OVER_TIME[metric]}.{ms}": Histogram(counts) for ms, counts in periods.items() if counts}
        return found | {f"{OVER_TIME['unsent_rows']}.{ms}": float(rows) for ms, rows in self._unsent.items()}

    def _period_ms(self, time_ns: int) -> int:
        return time_ns // (self._every_ms * NS_PER_MS) * self._every_ms

    def _fault_spans(self) -> list[tuple[str, float, float]]:
        spans = {
            (begin_ns, end_ns or begin_ns, str(fault.__struct_config__.tag))
            for fault in self._simulator.layout.faults
            for begin_ns, end_ns in spans_of(fault)
        }
        return [(kind, begin_ns / 1e9, end_ns / 1e9) for begin_ns, end_ns, kind in sorted(spans)[:MOST_SPANS]]
