"""The events that a sweep keeps of a run: its trace, its link rows, and what only the laboratory knows of them.

A trace has no topic where topics are labels within one order, no regions, and no faults other than crashes. While the
run goes on, `EventProbe` collects these. Afterwards `annotated` adds them to the rows as columns of their own, so that
the columns of the trace stay as the audit needs them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import batched
from typing import TYPE_CHECKING, Any, Final, NamedTuple, override

from causalcast.lab.metrics.base import Interests, Schedule, schedule_of
from causalcast.lab.sweeps.observe import LinkProbe
from causalcast.model import Event, ProcessId, Subscribed, Tag, Unsubscribed
from causalcast.simulation import Cut, Fault, Flap, Partition, Simulator, Suspicion
from causalcast.simulation.model.layout import Layout, spans_of
from causalcast.trace.schema import GAP, TraceEvent

if TYPE_CHECKING:
    import pyarrow as pa

FAULT: Final = "fault"
"""The `event` of the rows that say when a fault happens to a process."""
DUE: Final = "due"
"""The `event` of the rows that say when a row of a recording was due. One that was never sent has no `counter`."""
_ROWS_AT_ONCE: Final = 20_000


class EventNotes(NamedTuple):
    """What `annotated` needs beside the rows."""

    layout: Layout
    labels: dict[tuple[ProcessId, int], str] | None
    """By origin and counter, the topic of each message; `None` on a stack whose trace has the topics."""
    is_unfiltered: bool
    """See `Interests.is_unfiltered`."""
    schedule: Schedule | None
    counters: dict[int, int]
    """For each row of the schedule that was sent, the counter of its message."""


class EventProbe(LinkProbe):
    """Writes the link rows of a run, and the subscriptions that its trace leaves out. These are numbered apart."""

    notes: EventNotes

    @override
    def begin(self, simulator: Simulator) -> None:
        super().begin(simulator)
        stack = simulator.stack
        labels: dict[tuple[ProcessId, int], str] | None = {} if stack.one_order else None
        self.notes = EventNotes(simulator.layout, labels, Interests(stack).is_unfiltered, schedule_of(simulator), {})
        self._numbers: Counter[ProcessId] = Counter()

    @override
    def published(self, process: ProcessId, tag: Tag, topic: str) -> None:
        if topic and self.notes.labels is not None:
            self.notes.labels[tag.origin, tag.counter] = topic

    @override
    def row_sent(self, process: ProcessId, tag: Tag, topic: str, row: int, due_ns: int) -> None:
        self.notes.counters[row] = tag.counter

    @override
    def taken(self, process: ProcessId, event: Event) -> None:
        if self.notes.labels is not None and isinstance(event, Subscribed | Unsubscribed) and event.topic:
            self._numbers[process] += 1
            kind = "subscribe" if isinstance(event, Subscribed) else "unsubscribe"
            row = TraceEvent(process, self._numbers[process], kind, topic=event.topic, time_ns=self._queue.now)
            self._sink.write(row)


def annotated(batches: Iterable[pa.RecordBatch], notes: EventNotes) -> Iterator[dict[str, Any]]:
    """Yield the columns of each batch with `label`, `subscribed` and `region`, then those of faults and due times."""
    import pyarrow as pa  # noqa: PLC0415 - an optional dependency
    import pyarrow.compute as pc  # noqa: PLC0415

    places = notes.layout.places
    names, regions = (pa.array(each, pa.string()) for each in (list(places), list(places.values())))
    subscriptions: set[tuple[ProcessId, str]] = set()
    for batch in batches:
        columns = dict(zip(batch.schema.names, batch.columns, strict=True))
        columns["region"] = regions.take(pc.index_in(batch["process"], names))
        topics = batch["topic"].to_pylist()
        if notes.labels is not None:
            messages = zip(batch["origin"].to_pylist(), batch["counter"].to_pylist(), strict=True)
            is_gap = (peer == GAP for peer in batch["peer"].to_pylist())
            topics = [
                None if gap else topic or notes.labels.get(message)
                for topic, message, gap in zip(topics, messages, is_gap, strict=True)
            ]
            columns |= {"topic": pa.nulls(len(batch)), "label": pa.array(topics, pa.string())}
        columns["subscribed"] = pa.array(_subscribed(batch, topics, subscriptions, notes), pa.bool_())
        yield columns
    if rows := [row for fault in notes.layout.faults for row in _rows_of(fault, places)]:
        yield {name: pa.array([row[name] for row in rows]) for name in rows[0]}
    for due in batched(_due_rows(notes), _ROWS_AT_ONCE, strict=False):
        yield {name: pa.array([row[name] for row in due]) for name in due[0]}


def _due_rows(notes: EventNotes) -> Iterator[dict[str, Any]]:
    for number, row in enumerate(notes.schedule.rows() if notes.schedule else ()):
        counter = notes.counters.get(number)
        message = {"origin": None if counter is None else row.process, "counter": counter, "topic": row.topic or None}
        where = {"process": row.process, "region": notes.layout.places.get(row.process)}
        yield {"event": DUE, "time_ns": row.due_ns, "payload_bytes": row.payload_bytes, **message, **where}


def _subscribed(
    batch: pa.RecordBatch, topics: list[str | None], subscriptions: set[tuple[ProcessId, str]], notes: EventNotes
) -> Iterator[bool | None]:
    """Yield for each broadcast and delivery whether its process subscribes to the topic; all do to the whole group."""
    for process, event, topic in zip(batch["process"].to_pylist(), batch["event"].to_pylist(), topics, strict=True):
        if event in {"broadcast", "deliver"}:
            is_filtered = event == "deliver" and not notes.is_unfiltered
            yield not topic or is_filtered or (process, topic) in subscriptions
            continue
        if topic and event == "subscribe":
            subscriptions.add((process, topic))
        elif topic and event == "unsubscribe":
            subscriptions.discard((process, topic))
        yield None


def _rows_of(fault: Fault, places: dict[ProcessId, str]) -> Iterator[dict[str, Any]]:
    """Yield a row for each process or link that a single fault names, and for each time that it begins."""
    ends: list[tuple[ProcessId, ProcessId | None]]
    match fault:
        case Partition(groups):
            ends = [(name, None) for group in groups for name in group]
        case Cut(one, other) | Flap(one, other) | Suspicion(one, other):
            ends = [(one, other)]
        case _:
            ends = [(getattr(fault, "process", ""), None)]
    for begin_ns, end_ns in spans_of(fault):
        for process, peer in ends:
            when = {"time_ns": begin_ns, "until_ns": end_ns}
            where = {"process": process, "peer": peer, "region": places.get(process)}
            yield {"event": FAULT, "fault": fault.__struct_config__.tag, **when, **where}
