"""The clock of one topic, built from the indices of its logs, also if rows are missing or contradict each other.

A message is in the *universe* of its topic when its broadcast is logged, or when others saw it and its sender's
log is absent or has lost that row. A message that others saw and whose sender's log is whole was never
broadcast: such a message is *unknown*, and orders nothing.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

import numpy as np
from numpy.typing import NDArray

from causalcast.audit.arrays import Bools, Ints, expand, merge, spans
from causalcast.audit.broadcasts.causality import blocks
from causalcast.audit.broadcasts.causality.closure import close
from causalcast.audit.broadcasts.causality.closure_many_origins import close_by_predecessors
from causalcast.audit.broadcasts.causality.topic_clock import NEVER, LateOrigin, TopicClock
from causalcast.audit.broadcasts.logs.faults import LogFinding
from causalcast.audit.broadcasts.logs.indices import LogIndex, TopicIndex
from causalcast.audit.broadcasts.logs.membership import Attendance, LoggedProcess
from causalcast.audit.engine.base import StageEngine
from causalcast.audit.events import NO_VALUE

MAX_GAPS: Final = 10_000


class TopicBuilder:
    """Builds the clock of one topic, and collects the faults of the logs that show on the way. Call `build` once."""

    def __init__(
        self,
        topic: str,
        logs: Sequence[LogIndex],
        members: dict[str, LoggedProcess],
        elsewhere: Callable[[str], dict[str, Ints]],
        attendance: Callable[[str], Attendance],
        stopped: bool,
        many_origins: int,
        engine: StageEngine | None,
    ) -> None:
        self.topic = topic
        self.logs = logs
        self.attendance = attendance
        self.stopped = stopped
        self.engine = engine
        self.many_origins = many_origins
        self.index: dict[str, TopicIndex] = {log.process: log.topics[topic] for log in self.logs}
        self.by_name = {log.process: log for log in self.logs}
        self.members = members
        self.elsewhere = elsewhere
        self.findings: list[LogFinding] = []

    def build(self) -> tuple[TopicClock, list[LogFinding]]:
        """Find the universe of the topic and order it. Return the clock, and the findings about the logs."""
        seen = self._seen_numbers()
        foreign = self._foreign_numbers()
        origins = []
        counters = []
        logged = []
        seq = []
        for origin in sorted(seen.keys() | {p for p, i in self.index.items() if i.counter.size} | foreign.keys()):
            own = self.index.get(origin)
            sent, rows = self._in_order(origin, own)
            others = np.setdiff1d(seen.get(origin, _NONE), sent, assume_unique=True)
            lost = np.union1d(self._lost(origin, sent, others), foreign.get(origin, _NONE))
            lost = np.setdiff1d(lost, sent, assume_unique=True)
            numbers = np.concatenate((sent, lost))
            if numbers.size == 0:
                continue
            order = np.argsort(numbers, kind="stable")
            origins.append(origin)
            counters.append(numbers[order])
            logged.append((np.arange(numbers.size) < sent.size)[order])
            seq.append(np.concatenate((rows, np.zeros(lost.size, dtype=np.int64)))[order])
            self._report_lost(origin, own, sent, lost, foreign.get(origin, _NONE))
        return self._assemble(tuple(origins), counters, logged, seq), self.findings

    def _seen_numbers(self) -> dict[str, Ints]:
        """Return, per origin, the numbers that any process delivered or reported stable."""
        codes: dict[str, int] = {}
        parts = []
        for log in self.logs:
            index = self.index[log.process]
            table = np.full(len(log.names), -1, dtype=np.int64)
            for code in np.unique(index.seen_origin).tolist():
                table[code] = codes.setdefault(log.names[code], len(codes))
            parts.append((table[index.seen_origin], index.seen_first, index.seen_last))
        if not codes:
            return {}
        origin, first, last = (np.concatenate([part[column] for part in parts]) for column in range(3))
        order = np.argsort(origin, kind="stable")
        ends = np.cumsum(np.bincount(origin, minlength=len(codes)))[:-1]
        grouped = zip(codes, np.split(first[order], ends), np.split(last[order], ends), strict=True)
        return {name: expand([(firsts, lasts)]) for name, firsts, lasts in grouped}

    def _foreign_numbers(self) -> dict[str, Ints]:
        """Return, per origin, the numbers that other processes broadcast under that origin's name."""
        found: dict[str, list[int]] = {}
        for log in self.logs:
            index = self.index[log.process]
            for code, number in zip(index.foreign_origin.tolist(), index.foreign_counter.tolist(), strict=True):
                found.setdefault(log.names[code], []).append(number)
        return {origin: np.unique(np.array(numbers, dtype=np.int64)) for origin, numbers in found.items()}

    def _in_order(self, origin: str, own: TopicIndex | None) -> tuple[Ints, Ints]:
        """Return the numbers and rows of an origin's own broadcasts, without those that step back."""
        if own is None or own.counter.size == 0:
            return _NONE, _NONE
        rising = own.counter >= np.maximum.accumulate(own.counter)
        if not rising.all():
            detail = f"{int((~rising).sum())} of its broadcasts stand in its log against the order of their numbers"
            self.findings.append(
                LogFinding("absent-log", origin, origin, int(own.counter[~rising][0]), self.topic, detail)
            )
        return own.counter[rising], own.seq[rising]

    def _lost(self, origin: str, sent: Ints, others: Ints) -> Ints:
        """Of the numbers that only others saw, return those whose broadcast was lost rather than never made."""
        if others.size == 0:
            return others
        for topic, numbers in self.elsewhere(origin).items():
            if topic != self.topic:
                others = np.setdiff1d(others, numbers, assume_unique=True)
        member = self.members.get(origin)
        may_lack_last_rows = member is None or member.holes or member.crashed
        if may_lack_last_rows:
            return others
        return others[others < sent[-1]] if sent.size else others[:0]

    def _report_lost(self, origin: str, own: TopicIndex | None, sent: Ints, lost: Ints, foreign: Ints) -> None:
        """Add findings for the broadcasts that are missing from an origin's log, or for the absence of that log."""
        lost = np.setdiff1d(lost, foreign, assume_unique=True)
        if own is not None and not (own.counter >= np.maximum.accumulate(own.counter)).all():
            lost = np.setdiff1d(lost, own.counter)
        member = self.members.get(origin)
        if member is None:
            if lost.size:
                seen_by = f"{lost.size} message{'s' if lost.size > 1 else ''} from {lost[0]} on"
                detail = f"it has no log of its own; others saw {seen_by}"
                self.findings.append(LogFinding("absent-log", origin, None, None, self.topic, detail))
            return
        for first, last in merge(spans(lost) + self._gaps(origin, sent, lost)):
            what = f"number {first} is" if first == last else f"numbers {first} to {last} are"
            detail = f"{what} missing from its sender's own log; its order is judged from what is known"
            root = not member.holes
            self.findings.append(LogFinding("absent-log", origin, origin, first, self.topic, detail, root))

    def _gaps(self, origin: str, sent: Ints, lost: Ints) -> list[tuple[int, int]]:
        """Return the ranges of numbers that nobody saw and that the sender skipped.

        One who joined may go on from the numbers of an earlier membership, so nothing is missing before its first.
        Where one sequence numbers all topics, the first topic reports for all.
        """
        parts = self.elsewhere(origin) or {self.topic: sent}
        if sent.size == 0 or self.topic != min(parts):
            return []
        numbers = np.sort(np.concatenate((*parts.values(), lost)), kind="stable")
        start = numbers[:1] - 1 if self.members[origin].joined_late else np.zeros(1, dtype=np.int64)
        before = np.concatenate((start, numbers[:-1]))
        at = np.flatnonzero(numbers - before > 1)[:MAX_GAPS]
        return [(int(before[i]) + 1, int(numbers[i]) - 1) for i in at]

    def _assemble(
        self, origins: tuple[str, ...], counters: list[Ints], logged: list[Bools], seq: list[Ints]
    ) -> TopicClock:
        """Return the clock of the universe. Each list has one array for each origin."""
        starts = np.concatenate(([0], np.cumsum([c.size for c in counters]))).astype(np.int64)
        owner = np.repeat(np.arange(len(origins), dtype=np.int32), np.diff(starts))
        total = int(starts[-1])
        clock = TopicClock(
            topic=self.topic,
            origins=origins,
            starts=starts,
            owner=owner,
            counters=np.concatenate(counters) if counters else _NONE,
            past=np.zeros((0, 0), dtype=np.int32),
            logged=np.concatenate(logged) if logged else np.zeros(0, dtype=bool),
            seq=np.concatenate(seq) if seq else _NONE,
            time=np.full(total, NO_VALUE, dtype=np.int64),
            payload=np.full(total, NO_VALUE, dtype=np.int64),
            overhead=np.full(total, NO_VALUE, dtype=np.int64),
            uncertain_past=np.zeros(total, dtype=bool),
            owed=np.ones(total, dtype=bool),
            stability=any(index.stables for index in self.index.values()),
            stability_owed=not self.stopped,
            origin_index={origin: a for a, origin in enumerate(origins)},
        )
        clock, contradictions = self._with_past(clock)
        for later, earlier in contradictions:
            detail = f"its sender delivered {clock.name(earlier)} before, which depends on it: the logs contradict"
            who = origins[owner[later]]
            number = int(clock.counters[later])
            self.findings.append(LogFinding("not-broadcast", who, who, number, self.topic, detail))
        clock = replace(
            clock, uncertain_past=uncertain_pasts(clock, self.by_name, self.members), owed=self._owed(clock)
        )
        return replace(clock, joiners=tuple(joiners_of(clock, self.by_name, self.attendance)))

    def _with_past(self, clock: TopicClock) -> tuple[TopicClock, list[tuple[int, int]]]:
        """Close the dependencies under transitivity; also return the contradictions, as `close` does."""
        many = len(clock.origins) >= self.many_origins
        if many and clock.messages * len(clock.origins) >= blocks.LARGE:
            sorting = blocks.Sorting(clock.starts, clock.owner, self._dependencies(clock))
            schedule = sorting.schedule()
            clock = replace(clock, past=blocks.BlockedPast(schedule, self.engine), predecessors=schedule.predecessors())
            return clock, list(sorting.contradictions.values())
        past = self._direct(clock)
        predecessors = close_by_predecessors(past, clock.starts) if many else None
        contradictions = close(past, clock.starts) if predecessors is None else []
        return replace(clock, past=np.ascontiguousarray(past.T), predecessors=predecessors), contradictions

    def _dependencies(self, clock: TopicClock) -> Iterator[tuple[Ints, Ints]]:
        """Yield, for each origin, its broadcasts paired with the messages that it delivered just before them.

        On the way, the times and sizes of the broadcasts are written into `clock`.
        """
        for origin in clock.origins:
            own = self.index.get(origin)
            if own is None or own.counter.size == 0:
                continue
            rows = clock.locate([origin], np.zeros(own.counter.size, dtype=np.int64), own.counter)
            rows = np.where(clock.seq[rows] == own.seq, rows, -1)
            mine = rows >= 0
            clock.time[rows[mine]] = own.time[mine]
            clock.payload[rows[mine]] = own.payload[mine]
            clock.overhead[rows[mine]] = own.overhead[mine]
            effect = np.repeat(_next_kept(rows), np.diff(own.delta_ends, prepend=0))
            cause = clock.locate_last(self.by_name[origin].names, own.delta_origin, own.delta_first, own.delta_last)
            use = (cause >= 0) & (effect >= 0)
            yield effect[use], cause[use]

    def _direct(self, clock: TopicClock) -> NDArray[np.int32]:
        """Return what each log says directly: per message, how far into each origin its sender had delivered."""
        direct = np.zeros((clock.messages, len(clock.origins)), dtype=np.int32)
        for effect, cause in self._dependencies(clock):
            column = clock.owner[cause]
            np.maximum.at(direct, (effect, column), (cause - clock.starts[column] + 1).astype(np.int32))
        for a in range(len(clock.origins)):
            part = direct[clock.block(a)]
            part[:, a] = np.arange(part.shape[0], dtype=np.int32)
            np.maximum.accumulate(part, axis=0, out=part)
        return direct

    def _owed(self, clock: TopicClock) -> Bools:
        """Mark what correct members must deliver: a crashed or evicted sender's messages only if somebody did."""
        owed = np.ones(clock.messages, dtype=bool)
        for a, origin in enumerate(clock.origins):
            member = self.members.get(origin)
            is_gone = member is not None and (member.crashed or member.evictions)
            if not is_gone:
                continue
            delivered = np.zeros(clock.messages, dtype=bool)
            for log in self.logs:
                if log.process == origin:
                    continue
                index = self.index[log.process]
                mine = np.flatnonzero([log.names[code] == origin for code in index.seen_origin.tolist()])
                numbers = clock.counters[clock.block(a)]
                first = np.searchsorted(numbers, index.seen_first[mine], "left")
                last = np.searchsorted(numbers, index.seen_last[mine], "right")
                for i, j in zip(first.tolist(), last.tolist(), strict=True):
                    delivered[clock.starts[a] + i : clock.starts[a] + j] = True
            owed[clock.block(a)] = delivered[clock.block(a)]
        return owed


def joiners_of(
    clock: TopicClock, logs: Mapping[str, LogIndex], attendance: Callable[[str], Attendance]
) -> Iterator[LateOrigin]:
    """Yield the origins that joined late. Their messages may depend on a joining state that no log shows."""
    for a, origin in enumerate(clock.origins):
        joins = attendance(origin).arrivals(clock.topic) if origin in logs else ()
        if not joins:
            continue
        block = clock.block(a)
        later = [np.flatnonzero(clock.seq[block] > seq) for seq in (joins[0], joins[-1])]
        first, last = (int(rows[0]) + 1 if rows.size else NEVER for rows in later)
        yield LateOrigin(a, first, last)


def uncertain_pasts(clock: TopicClock, logs: Mapping[str, LogIndex], members: Mapping[str, LoggedProcess]) -> Bools:
    """Mark the messages whose past may be larger than the logs show, because rows are missing."""
    sure = np.full(len(clock.origins), NEVER, dtype=np.int64)
    for a, origin in enumerate(clock.origins):
        block = clock.block(a)
        follows_hole = ~clock.logged[block]
        log = logs.get(origin)
        if log is not None and members[origin].holes:
            follows_hole |= clock.seq[block] > _first_hole(log)
        if follows_hole.any():
            sure[a] = int(follows_hole.argmax())
    if (sure == NEVER).all():
        return np.zeros(clock.messages, dtype=bool)
    rank = np.arange(clock.messages) - clock.starts[clock.owner]
    uncertain = rank >= sure[clock.owner]
    for a in np.flatnonzero(sure < NEVER).tolist():
        uncertain |= clock.past[a] > sure[a]
    return uncertain


_NONE: Final[Ints] = np.zeros(0, dtype=np.int64)


def _next_kept(rows: Ints) -> Ints:
    """Let a broadcast that is not kept pass its dependencies on to the next one that is; -1 where there is none."""
    kept = np.where(rows >= 0, np.arange(rows.size), rows.size)
    following = np.minimum.accumulate(kept[::-1])[::-1]
    passed_on: Ints = np.append(rows, -1)[following]
    return passed_on


def _first_hole(log: LogIndex) -> int:
    """Return the first row of a log that is missing or claimed twice, or 0 if its position is unknown."""
    holes = [first for first, _ in log.missing[:1]] + list(log.conflicts[:1])
    return min(holes, default=0)
