"""Applies a mapping to logs while they grow: events become rows of a trace, and findings get the logs' ids and lines.

`mapped.numbering` does the same for whole logs. A delivery whose broadcast has not been read yet waits, and so
do the later events of its process. Ids and lines are forgotten with the window's rows. So only a batch audit can tell
that an id is used again much later, and it always gives the verdict.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from causalcast.audit.broadcasts.findings.habits import HABITS
from causalcast.audit.broadcasts.live.follow import Lines
from causalcast.audit.broadcasts.mapped.naming import Key, Naming, SourceLine, key_of
from causalcast.audit.broadcasts.mapped.numbering import as_trace
from causalcast.audit.broadcasts.mapped.ordering import order_in
from causalcast.audit.columns import LogColumns
from causalcast.audit.errors import InputUnusable
from causalcast.audit.events import BROADCAST, LAST_MESSAGE_EVENT
from causalcast.audit.mapping import records
from causalcast.audit.mapping.extraction import EVENTS, TEXT, Extractor, SpanTally
from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.reading import rotation
from causalcast.audit.reading.formats import partition_in
from causalcast.audit.reading.quarantine import Facts
from causalcast.audit.reading.reader import RowBatch
from causalcast.audit.reading.values import FileRefused
from causalcast.audit.result import Finding

MAX_WAIT_STEPS: Final = 10
"""Steps for which a delivery waits for its broadcast, once all files are read to their ends."""
MAX_WAITING: Final = 500_000
"""The most waiting events of one process, and the most ids in `Translator.missed`."""
_ROWS: Final = pa.schema([*EVENTS, ("counter", pa.int64()), ("origin", TEXT), ("seq", pa.int64())])


class Parsed(NamedTuple):
    """The events of some new lines of a file; `trouble` says why they could not be read."""

    path: str
    events: pa.Table
    tally: SpanTally
    behind: bool
    """Whether the file has more than this step took."""
    trouble: str = ""


class _LoggedEvent(NamedTuple):
    """An event of a mapped log, with its file and line. A broadcast gets its `counter` when it is queued."""

    process: str
    id: str | None
    topic: str | None
    peer: str | None
    event: int
    time: int | None
    size: int | None
    line: int
    path: str
    counter: int | None = None


@dataclass(slots=True)
class _ProcessLog:
    """The numbering of one process so far.

    `seq` is the number of its last row, and `counter` that of its last broadcast. `waiting` has its events that are no
    rows yet, in their order.
    """

    seq: int = 0
    counter: int = 0
    last: _LoggedEvent | None = None
    waiting: list[_LoggedEvent] = field(default_factory=list)
    waited: int = 0
    rows: dict[int, tuple[str, int]] = field(default_factory=dict)
    """The file and line of each row, by `seq`."""
    sent: dict[int, SourceLine] = field(default_factory=dict)
    """The process's broadcasts, by `counter`."""
    unsure: bool = False
    """Whether a row of the process was left out that may have been a delivery."""


def parse(mapping: LogMapping, task: list[Lines]) -> Iterator[Parsed]:
    """The stage that reads a step's lines."""
    for path, data, before, header, behind in task:
        extractor = Extractor(mapping, path, partition_in(path))
        trouble = ""
        found = records.from_lines([data]) if header is None else records.from_csv([data], mapping, header)
        try:
            events = pa.concat_tables([EVENTS.empty_table(), *map(extractor.events, found)])
        except FileRefused as error:
            events = EVENTS.empty_table()
            trouble = f"{path}:{before + (error.line or 1)}: {error.reason}"
        lines = pa.array(np.asarray(events["line"]) + before, pa.int64())
        events = events.drop_columns("line").append_column("line", lines)
        yield Parsed(path, events, extractor.tally, behind, trouble)


@dataclass(slots=True)
class Translator:
    """The state of the translation between steps, as plain data that the watcher saves.

    `mapping` is a text that identifies the mapping, so that a state is never used with another mapping.
    """

    mapping: str
    logs: dict[str, _ProcessLog] = field(default_factory=dict)
    ids: dict[str, dict[str, tuple[str, int]]] = field(default_factory=dict)
    """The origin and the counter of each published message, by id and topic."""
    missed: dict[str, set[str]] = field(default_factory=dict)
    """By id, the processes that waited in vain for the broadcast of that id."""
    told: set[tuple[str, str, str]] = field(default_factory=set)
    """Process, habit and topic of the findings that were shown."""
    stopped: str = ""
    """Why the order of events became unknown, so that nothing more is judged before the end."""

    def rows(self, mapping: LogMapping, parsed: Sequence[Parsed], say: Callable[[str], None]) -> RowBatch:
        """Take the events of a step, and return the rows that are ready. `say` is told when judging stops."""
        behind = any(each.behind for each in parsed)
        if not self.stopped:
            try:
                for event in _in_order(mapping, parsed):
                    self._add(event, by_time=mapping.options.order == "time", behind=behind)
            except InputUnusable as error:
                self.stopped = str(error)
                say(f"Judging nothing more before the end, since {error}")
        for tally in (each.tally for each in parsed if each.tally.facts.bad):
            for process in tally.facts.incomplete.union(tally.periods if tally.facts.unnamed else ()):
                self.logs.setdefault(process, _ProcessLog()).unsure = True
        ready = [] if self.stopped else [row for name in self.logs for row in self._ready(name, behind=behind)]
        columns = zip(*ready, strict=True) if ready else [()] * len(_ROWS)
        table = pa.table([pa.array(c, f.type) for c, f in zip(columns, _ROWS, strict=True)], schema=_ROWS)
        facts = Facts(rows=len(ready), bad=sum(each.tally.facts.bad for each in parsed))
        return RowBatch(as_trace(table), np.zeros(len(ready), dtype=np.int64), [facts])

    def named(self, mapping: LogMapping, findings: Sequence[Finding]) -> list[Finding]:
        """Return the first finding of each habit, with ids, files and lines."""
        fresh = []
        wanted = mapping.options.properties
        for finding in findings:
            culprit = self._source_line(key_of(finding.cause or finding.message))
            habit = finding.process or "", HABITS.get(finding.kind, finding.kind), (culprit and culprit.topic) or ""
            excused = finding.kind == "missing-cause" and self.logs[habit[0]].unsure
            is_wanted = wanted is None or finding.property in wanted
            if habit not in self.told and not excused and is_wanted:
                self.told.add(habit)
                fresh.append(finding)
        return Naming(self.logs, lambda keys: {key: at for key in keys if (at := self._source_line(key))}).findings(
            fresh
        )

    def forget(self, window_rows: Mapping[str, LogColumns]) -> None:
        """Drop the ids and lines of rows that have left the window, once these outnumber the rows within it."""
        for name, rows in window_rows.items():
            if len((log := self.logs[name]).rows) <= 2 * rows.seq.size:
                continue
            log.rows = {seq: log.rows[seq] for seq in rows.seq.tolist()}
            needed = {*rows.counter[rows.event == BROADCAST].tolist(), *(event.counter for event in log.waiting)}
            for counter in log.sent.keys() - needed:
                source_line = log.sent.pop(counter)
                topics = self.ids.get(source_line.id or "", {})
                if topics.get(source_line.topic or "") == (name, counter):
                    del topics[source_line.topic or ""]
                if not topics:
                    self.ids.pop(source_line.id or "", None)

    def _add(self, event: _LoggedEvent, *, by_time: bool, behind: bool) -> None:
        """Queue an event of a process, and give a broadcast its counter. A retry is dropped."""
        log = self.logs.get(event.process) or self.logs.setdefault(event.process, _ProcessLog())
        if log.last is not None and (by_time or log.last.path != event.path):
            _check_follows(log.last, event, behind=behind)
        log.last = event
        if event.event == BROADCAST:
            id_ = event.id or ""
            topic = event.topic or ""
            origin, counter = self.ids.setdefault(id_, {}).setdefault(topic, (event.process, log.counter + 1))
            if origin == event.process and counter <= log.counter:
                return  # a retry
            log.counter += 1
            log.sent[log.counter] = SourceLine(event.path, event.line, event.id, event.topic)
            event = event._replace(counter=log.counter)
            for process in self.missed.pop(id_, ()):
                self.logs[process].unsure = True
        log.waiting.append(event)

    def _ready(self, name: str, *, behind: bool) -> Iterator[tuple[object, ...]]:
        """Yield the rows of a process up to the first that still waits for its broadcast."""
        log = self.logs[name]
        done = 0
        patient = log.waited < MAX_WAIT_STEPS and len(log.waiting) < MAX_WAITING
        for event in log.waiting:
            source = self._source(event)
            if source is None and patient:
                break
            done += 1
            if source is None:
                if len(self.missed) < MAX_WAITING:
                    self.missed.setdefault(event.id or "", set()).add(name)
                else:
                    log.unsure = True
                continue
            log.seq += 1
            log.rows[log.seq] = event.path, event.line
            topic, origin, counter = source
            yield name, event.id, topic or None, *event[3:8], counter, origin, log.seq
        del log.waiting[:done]
        log.waited = 0 if done or not log.waiting else log.waited + (not behind)

    def _source(self, event: _LoggedEvent) -> tuple[str | None, str | None, int | None] | None:
        """Return the topic, origin and counter of an event, by the rules of `numbering.identify`."""
        if event.event > LAST_MESSAGE_EVENT:
            return event.topic, None, None
        if event.event == BROADCAST:
            return event.topic, event.process, event.counter
        topics = self.ids.get(event.id or "", {})
        alone = list(topics) if event.topic is None and len(topics) == 1 else []
        return next(((topic, *topics[topic]) for topic in (event.topic or "", "", *alone) if topic in topics), None)

    def _source_line(self, key: Key) -> SourceLine | None:
        column, process, number = key
        log = self.logs.get(process) or _ProcessLog()
        if column == "counter":
            return log.sent.get(number)
        return SourceLine(*log.rows[number]) if number in log.rows else None


def _in_order(mapping: LogMapping, parsed: Sequence[Parsed]) -> Iterator[_LoggedEvent]:
    """Yield the events of a step, each process's in their order; raise `InputUnusable` where that is unknown."""
    if trouble := next((each.trouble for each in parsed if each.trouble), None):
        raise InputUnusable(trouble)
    if not any(each.events.num_rows for each in parsed):
        return
    order = order_in(mapping, [each.path for each in parsed], [(n, each.tally) for n, each in enumerate(parsed)])
    files = (each.events.append_column("file", pa.array(np.full(len(each.events), n))) for n, each in enumerate(parsed))
    for *fields, file in zip(*order.applied(pa.concat_tables(files)).to_pydict().values(), strict=True):
        yield _LoggedEvent._make((*fields, parsed[file].path, None))


def _check_follows(last: _LoggedEvent, event: _LoggedEvent, *, behind: bool) -> None:
    """Raise `InputUnusable` unless an event of another file, or one that is ordered by time, comes after the last."""
    moved = rotation.log_of(last.path) != rotation.log_of(event.path)
    if last.time is None or event.time is None:
        follows = not moved
    else:
        follows = last.time <= event.time and not (moved and behind)
    if not follows:
        raise InputUnusable(f"{event.path}:{event.line} may be earlier than {last.path}:{last.line}, which was judged")
