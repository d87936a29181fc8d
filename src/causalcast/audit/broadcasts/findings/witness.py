"""The space-time diagram that proves a finding: the two messages, how one led to the other, and what the process did.

An example. The finding is that d has delivered `c:1` before its cause `a:1`. The logs are:

    a: broadcast a:1
    b: deliver a:1, broadcast b:1, broadcast b:2
    c: deliver b:1, deliver b:2, broadcast c:1
    d: deliver c:1, deliver a:1

`Witness._path` walks back from `c:1` to `a:1`, one sender at a time:

1. It takes c's first broadcast that has `a:1` in its past, which is `c:1`. Among the immediate dependencies of that
   broadcast it finds one that has `a:1` in its past too: `b:2`.
2. b's first broadcast that has `a:1` in its past is `b:1`, and its immediate dependency is `a:1` itself.

So the diagram shows a's broadcast, that b delivers `a:1` and broadcasts `b:1`, that c delivers `b:2` and broadcasts
`c:1`, and d's two deliveries. Each is a row of a log. `_lay_out` gives them their columns by a topological sort.

In the code, a *row* of a `TopicClock` stands for one message, and its *owner* is the message's sender. The *rank* of a
message is its number among those of its sender, and `past[sender, row]` is an entry of the message's vector clock.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

import numpy as np

from causalcast.audit.broadcasts.causality.topic_clock import TopicClock
from causalcast.audit.broadcasts.findings.case import ViolationCase
from causalcast.audit.broadcasts.logs.indices import LogIndex
from causalcast.audit.report.picture import NEVER
from causalcast.audit.result import PictureEvent, Role, SpaceTime

if TYPE_CHECKING:
    from causalcast.audit.broadcasts.causality.clock import ClockWithFindings

MAX_PROCESSES: Final = 6
MAX_EVENTS: Final = 40


@dataclass(frozen=True, slots=True)
class _WitnessEvent:
    """An event of a picture before it has a column."""

    process: str
    seq: int
    event: str
    message: str


def picture_of(case: ViolationCase, known: ClockWithFindings, logs: Mapping[str, LogIndex]) -> SpaceTime | None:
    """Return the picture of one finding; across topics its messages are written `origin:counter@topic`."""
    across = known.clock.across
    if across is None or case.cause_topic is None:
        return Witness(known.clock.topics, logs).picture(case)
    numbering = across.numbering
    topic = across.topic
    row = int(numbering.of_topic(case.topic)[case.row])
    cause = int(numbering.of_topic(case.cause_topic)[case.cause_row])
    merged = replace(case, topic="", row=row, cause_row=cause, message=topic.name(row), cause=topic.name(cause))
    # The indices across topics count only some rows, and `never` has to stand behind all.
    indices = {
        **logs,
        **{name: replace(logs[name], names=log.names, topics=log.topics) for name, log in known.logs_across.items()},
    }
    picture = Witness({"": topic}, indices).picture(merged)
    if picture is None:
        return None

    def renamed(message: str) -> str:
        origin, _, number = message.rpartition(":")
        return numbering.name(int(topic.starts[topic.origin_index[origin]]) + int(number) - 1)

    return replace(picture, events=tuple(replace(event, message=renamed(event.message)) for event in picture.events))


class Witness:
    """Draws pictures from the clock and the indices of the logs."""

    def __init__(self, topics: Mapping[str, TopicClock], logs: Mapping[str, LogIndex]) -> None:
        self.topics = topics
        self.logs = logs

    def picture(self, case: ViolationCase) -> SpaceTime | None:
        """Return the picture of one finding, or `None` if the logs have nothing to draw."""
        topic = self.topics.get(case.topic)
        if topic is None or case.process is None:
            return None
        events: dict[_WitnessEvent, Role] = {}
        message = case.row
        cause = case.cause_row
        if case.kind == "undelivered" and case.effect_row >= 0:
            message = case.effect_row
            cause = case.row
        if message >= 0 and cause >= 0:
            for event in self._path(topic, cause, message):
                events.setdefault(event, "path")
        for row, role in ((cause, "cause"), (message, "message")):
            if row >= 0 and topic.logged[row]:
                sender = topic.origins[int(topic.owner[row])]
                events[_WitnessEvent(sender, int(topic.seq[row]), "broadcast", topic.name(row))] = role  # type: ignore[assignment]
        for event, role in self._at_the_process(case, topic):
            events[event] = role
        return _lay_out(case.process, events)

    def _at_the_process(self, case: ViolationCase, topic: TopicClock) -> list[tuple[_WitnessEvent, Role]]:
        """Return what the process itself did with the messages of the finding."""
        process = case.process or ""
        name = case.message or ""
        found: list[tuple[_WitnessEvent, Role]] = []
        if case.kind == "undelivered":
            if case.effect_row >= 0:
                seen = _WitnessEvent(process, case.effect_at, "deliver", topic.name(case.effect_row))
                found.append((seen, "message"))
            found.append((self._never(process, name), "cause" if case.effect_row >= 0 else "message"))
        elif case.kind == "tag-mismatch":
            pass
        elif case.kind == "stable-order":
            found.append((_WitnessEvent(process, case.at, "stable", name), "message"))
            if case.cause_at and case.cause is not None:
                what = "deliver" if "concurrent" in case.detail else "stable"
                found.append((_WitnessEvent(process, case.cause_at, what, case.cause), "cause"))
        elif case.at:
            found.append((_WitnessEvent(process, case.at, "deliver", name), "message"))
            if case.kind == "duplicate" and case.cause_at:
                found.append((_WitnessEvent(process, case.cause_at, "deliver", name), "message"))
            elif case.cause is not None and case.cause_at:
                found.append((_WitnessEvent(process, case.cause_at, "deliver", case.cause), "cause"))
            elif case.kind == "missing-cause" and case.cause is not None:
                found.append((self._never(process, case.cause), "cause"))
        return [(self._own(event, topic), role) for event, role in found]

    def _never(self, process: str, message: str) -> _WitnessEvent:
        """Return the event that marks, after a process's last row, a message that the process never delivered."""
        log = self.logs.get(process)
        last = log.rows + log.missing_rows if log is not None else 0
        return _WitnessEvent(process, last + 1, NEVER, message)

    def _own(self, event: _WitnessEvent, topic: TopicClock) -> _WitnessEvent:
        """Return the broadcast for the delivery of an own message, if the broadcast's row stands for that delivery."""
        log = self.logs.get(event.process)
        index = log.topics.get(topic.topic) if log is not None else None
        is_own_delivery = event.event == "deliver" and event.message.startswith(f"{event.process}:")
        if is_own_delivery and index is not None:
            at = int(np.searchsorted(index.seq, event.seq))
            if at < index.seq.size and int(index.seq[at]) == event.seq:
                return _WitnessEvent(event.process, event.seq, "broadcast", event.message)
        return event

    def _path(self, topic: TopicClock, cause: int, message: int) -> list[_WitnessEvent]:
        """Return the deliveries and broadcasts through which `cause` came to be before `message`, last first."""
        source = int(topic.owner[cause])
        rank = cause - int(topic.starts[source]) + 1
        found: list[_WitnessEvent] = []
        current = message
        while int(topic.owner[current]) != source and len(found) < MAX_EVENTS:
            owner = int(topic.owner[current])
            sender = topic.origins[owner]
            first = int(topic.starts[owner]) + int(np.searchsorted(topic.past[source, topic.block(owner)], rank))
            if first > current:
                break
            found.append(_WitnessEvent(sender, int(topic.seq[first]), "broadcast", topic.name(first)))
            step = self._step(topic, sender, first, cause, source, rank)
            if step is None:
                break
            current, seq = step
            found.append(_WitnessEvent(sender, seq, "deliver", topic.name(current)))
        is_later_of_same_sender = int(topic.owner[current]) == source and current != cause
        if is_later_of_same_sender and topic.logged[current]:
            found.append(
                _WitnessEvent(topic.origins[source], int(topic.seq[current]), "broadcast", topic.name(current))
            )
        return [event for event in found if event.seq]

    def _step(
        self, topic: TopicClock, sender: str, row: int, cause: int, source: int, rank: int
    ) -> tuple[int, int] | None:
        """Return an immediate dependency of broadcast `row` that has `cause` in its past, and its delivery row."""
        log = self.logs.get(sender)
        if log is None:
            return None
        index = log.topics[topic.topic]
        at = int(np.searchsorted(index.seq, topic.seq[row]))
        start = int(index.delta_ends[at - 1]) if at else 0
        part = slice(start, int(index.delta_ends[at]))
        rows = topic.locate(log.names, index.delta_origin[part], index.delta_last[part])
        seqs = index.delta_seq[part]
        for i in np.argsort(seqs).tolist():
            dependency = int(rows[i])
            if dependency < 0:
                continue
            same = int(topic.owner[dependency]) == source and dependency >= cause
            if same or int(topic.past[source, dependency]) >= rank:
                return dependency, int(seqs[i])
        return None


def _lay_out(process: str, events: dict[_WitnessEvent, Role]) -> SpaceTime | None:
    """Arrange events on the lines of their processes, in columns that respect the order of each log and the arrows."""
    if not events:
        return None
    lines = list(dict.fromkeys([*(event.process for event in events), process]))
    if len(lines) > MAX_PROCESSES:
        kept = {event.process for event, role in events.items() if role in ("message", "cause")} | {process}
        lines = [line for line in lines if line in kept] + [line for line in lines if line not in kept]
        lines = lines[:MAX_PROCESSES]
    shown = sorted((event for event in events if event.process in lines), key=lambda e: (e.process, e.seq))
    shown = shown[:MAX_EVENTS]
    sent = {event.message: i for i, event in enumerate(shown) if event.event == "broadcast"}
    arrows = [
        (sent[event.message], i)
        for i, event in enumerate(shown)
        if event.event in ("deliver", NEVER)
        and event.message in sent
        and shown[sent[event.message]].process != event.process
    ]
    before: dict[int, set[int]] = {i: set() for i in range(len(shown))}
    for i in range(1, len(shown)):
        if shown[i].process == shown[i - 1].process:
            before[i].add(i - 1)
    for source, target in arrows:
        before[target].add(source)
    columns: dict[int, int] = {}
    while len(columns) < len(shown):
        ready = [i for i in before if i not in columns and before[i] <= columns.keys()]
        # Logs that contradict each other have no linear extension: go on with the first event that is left.
        chosen = ready[0] if ready else next(i for i in before if i not in columns)
        columns[chosen] = len(columns)
    return SpaceTime(
        processes=tuple(sorted(lines)),
        events=tuple(
            PictureEvent(event.process, event.seq, columns[i], event.event, event.message, events[event])
            for i, event in enumerate(shown)
        ),
        arrows=tuple(arrows),
    )
