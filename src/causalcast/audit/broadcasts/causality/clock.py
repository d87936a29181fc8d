"""The messages of a trace and what happens before what, put together from the indices of all logs.

Topics that are small and have nothing odd are ordered together (`many_topics`), the others one by one (`one_topic`).
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Final

import numpy as np

from causalcast.audit.arrays import Bools, Ints, equal_ranges, range_members
from causalcast.audit.broadcasts.causality.across_topics import AcrossTopics
from causalcast.audit.broadcasts.causality.closure_many_origins import MANY_ORIGINS
from causalcast.audit.broadcasts.causality.many_topics import order_plain
from causalcast.audit.broadcasts.causality.one_topic import TopicBuilder, joiners_of, uncertain_pasts
from causalcast.audit.broadcasts.causality.side_by_side import FlatClock, PlainClocks, TopicClocks, side_by_side
from causalcast.audit.broadcasts.causality.topic_clock import LateOrigin, TopicClock
from causalcast.audit.broadcasts.logs.faults import LogFinding, findings_in
from causalcast.audit.broadcasts.logs.indices import LogIndex
from causalcast.audit.broadcasts.logs.membership import Attendance, LoggedProcess, find_members
from causalcast.audit.broadcasts.logs.sections import Overview, overview
from causalcast.audit.broadcasts.logs.subscriptions import TopicSubscriptions
from causalcast.audit.broadcasts.measures.timeline import Grid
from causalcast.audit.engine.base import StageEngine
from causalcast.audit.events import JOIN, SUBSCRIBE, UNSUBSCRIBE
from causalcast.audit.rules import DEFAULT_RULES, AuditRules

QUICK: Final = 2**16
"""Messages up to which a topic of many origins is judged side by side with others."""


@dataclass(frozen=True, slots=True)
class Clock:
    """All that a replay needs to know of the other logs."""

    topics: TopicClocks
    flat: tuple[FlatClock, ...]
    """The clocks of the topics whose immediate predecessors are known, side by side, for `checks.screening`."""
    members: dict[str, LoggedProcess]
    subscriptions: TopicSubscriptions
    grid: Grid
    messages: int
    """The number of messages in all topics."""
    ambiguous: tuple[str, ...]
    """Names under which two logs were written. A number of such an origin may stand for two messages."""
    rules: AuditRules
    across: AcrossTopics | None = None
    """The order across topics, where it is judged."""


@dataclass(frozen=True, slots=True)
class ClockWithFindings:
    """The clock, and the faults of the logs that showed while it was built."""

    clock: Clock
    findings: list[LogFinding]
    absent: tuple[str, ...]
    """Origins without a log."""
    logs_across: dict[str, LogIndex] = field(default_factory=dict)
    """The indices that `Clock.across` was made of."""


def build_clock(
    logs: Sequence[LogIndex],
    crashed: Collection[str] = (),
    incomplete: Collection[str] = (),
    engine: StageEngine | None = None,
    rules: AuditRules = DEFAULT_RULES,
) -> ClockWithFindings:
    """Order the messages of all `logs`.

    Args:
        logs: one index per process.
        crashed: processes that the user says crashed.
        incomplete: processes some of whose rows were set aside, or may have been.
        engine: computes the blocks of large clocks.
        rules: what the user states about the system.
    """
    logs = sorted(logs, key=lambda log: log.process)
    members = find_members(logs, crashed, incomplete)
    findings = [finding for log in logs for finding in findings_in(log)]
    seen = overview(logs)
    topics = (seen.names[code] for code in np.unique(seen.topic).tolist())
    subscriptions = TopicSubscriptions.of(_named(seen, SUBSCRIBE), _named(seen, UNSUBSCRIBE), topics, rules.wildcards)
    by_name = {log.process: log for log in logs}

    @cache
    def attendance(process: str) -> Attendance:
        return Attendance(process, by_name[process].marks, subscriptions)

    @cache
    def numbers(process: str) -> dict[str, Ints]:
        return _numbers_across_topics(by_name[process]) if process in by_name else {}

    stopped = any(member.crashed and not member.evictions for member in members.values())
    plain = order_plain(logs, members, seen, MANY_ORIGINS, stopped=stopped)
    plain = _with_exceptions(plain, logs, members, attendance)
    built: dict[str, TopicClock] = {}
    for topic, those in _left(logs, seen, plain):
        builder = TopicBuilder(topic, those, members, numbers, attendance, stopped, MANY_ORIGINS, engine)
        built[topic], found = builder.build()
        findings.extend(found)
    absent = tuple(sorted({f.process for f in findings if f.process is not None and f.process not in members}))
    messages = plain.flat.seq.size + sum(clock.messages for clock in built.values())
    quick = [clock for clock in built.values() if clock.predecessors is not None and clock.messages <= QUICK]
    flat = (plain.flat, side_by_side(quick))
    ambiguous = tuple(log.process for log in logs if log.conflicts)
    clock = Clock(TopicClocks(plain, built), flat, members, subscriptions, Grid.over(logs), messages, ambiguous, rules)
    return ClockWithFindings(clock, findings, absent)


def _named(seen: Overview, event: int) -> set[str]:
    """Return the topics and patterns in the rows of one event."""
    names: set[str] = set()
    for source in seen.sources:
        marks = source.columns.marks
        rows = range_members(marks.starts[source.log_indices], np.diff(marks.starts)[source.log_indices])
        codes = np.unique(marks.topic[rows[marks.event[rows] == event]])
        names.update(marks.names[code] if code >= 0 else "" for code in codes.tolist())
    return names


def _left(logs: Sequence[LogIndex], seen: Overview, plain: PlainClocks) -> Iterator[tuple[str, list[LogIndex]]]:
    """Yield each topic that `plain` lacks, in the order of the names, with the logs that have rows in that topic."""
    mine = np.ones(len(seen.names), dtype=bool)
    mine[[seen.code[topic] for topic in plain.flat.topics]] = False
    rows = np.flatnonzero(mine[seen.topic])
    rows = rows[np.lexsort((seen.log[rows], seen.topic[rows]))]
    for part in equal_ranges(seen.topic[rows]):
        yield seen.names[int(seen.topic[rows[part.start]])], [logs[i] for i in seen.log[rows[part]].tolist()]


def _with_exceptions(
    plain: PlainClocks,
    logs: Sequence[LogIndex],
    members: Mapping[str, LoggedProcess],
    attendance: Callable[[str], Attendance],
) -> PlainClocks:
    """Add to the clocks the origins that joined late, and the messages whose past is uncertain."""
    messages = plain.flat.messages
    topic = np.repeat(np.arange(len(plain.flat.topics)), np.diff(messages.groups))
    by_name = {log.process: log for log in logs}
    holes = {process for process, member in members.items() if member.holes}
    comers = {log.process for log in logs if _may_come_late(log)}
    marked = np.array([name in holes or name in comers for name in messages.origins], dtype=bool)
    uncertain_past: dict[int, Bools] = {}
    joiners: dict[int, tuple[LateOrigin, ...]] = {}
    for t in np.unique(topic[marked[messages.origin]]).tolist():
        clock = plain.clock(t)
        if found := tuple(joiners_of(clock, by_name, attendance)):
            joiners[t] = found
        if not holes.isdisjoint(clock.origins):
            uncertain_past[t] = uncertain_pasts(clock, by_name, members)
    return replace(plain, uncertain_past=uncertain_past, joiners=joiners)


def _may_come_late(log: LogIndex) -> bool:
    """Return whether a log has a `join`, or a `subscribe` that is not among its first rows."""
    marks = log.source.marks
    mine = slice(marks.starts[log.log_index], marks.starts[log.log_index + 1])
    event = marks.event[mine]
    seq = marks.seq[mine]
    return bool(((event == JOIN) | ((event == SUBSCRIBE) & (seq > marks.opening[log.log_index]))).any())


def _numbers_across_topics(log: LogIndex) -> dict[str, Ints]:
    """Return the numbers of a log's broadcasts by topic, if one sequence numbers all topics. Else return none."""
    parts = {topic: index.counter for topic, index in log.topics.items() if index.counter.size}
    if len(parts) < 2:
        return {}
    together = np.concatenate(list(parts.values()))
    return parts if np.unique(together).size == together.size else {}
