"""The audit of logs that still grow: the batch checks run on a window of rows, and stable rows are forgotten.

A row that arrives before earlier rows of its process waits a few steps for them.

Each step adds the new rows of every process and judges the window with the same checks as the batch audit. Some
findings are certain at once, since more rows only add to the past of a message: wrong order, absent causes,
repeated and altered deliveries, own messages delivered before they were broadcast. The others could still be
explained by rows to come; they count when their message or cause is completed, or at the end.

A message is *completed* when its broadcast is in its sender's log and every process that owes its delivery, or its
stability report, has logged it, with nothing unexplained before. Let `forgotten[a]` be the least number of messages of
origin `a` in the pasts of all that is not completed. These messages are before all that is to come (a process's rows
are read in their order, so what it broadcasts later follows what it is known to have delivered). Their rows can go, but
for the last of each origin, which shows who reached that origin. This is causal stability, read off the logs. A process
that has delivered an effect of a message no longer holds that message back: its absence is a finding already.

A window only ever gives the verdict *pass*. Once it has shown a finding, or is about to drop a row that one rests on,
the verdict is the batch audit's over the whole trace, which is still there. The same applies when the window has
`batch_reasons`: rows are missing, a log appears when messages that it owes are forgotten, or the window outgrows its
bound.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

import numpy as np
from numpy.typing import NDArray

from causalcast.audit.broadcasts.causality.clock import Clock
from causalcast.audit.broadcasts.causality.topic_clock import TopicClock
from causalcast.audit.broadcasts.checks.view import ProcessView
from causalcast.audit.broadcasts.findings.case import ViolationCase
from causalcast.audit.broadcasts.findings.coverage import Coverage
from causalcast.audit.broadcasts.logs.bundles import bundle_logs
from causalcast.audit.broadcasts.logs.faults import LogFinding
from causalcast.audit.broadcasts.stages import judge
from causalcast.audit.columns import LogColumns, merge, select
from causalcast.audit.events import BROADCAST, JOIN, LAST_MESSAGE_EVENT, SUBSCRIBE
from causalcast.audit.result import Finding
from causalcast.audit.rules import DEFAULT_RULES, AuditRules

MAX_ROWS: Final = 2_000_000
"""The most rows in a window. Beyond that the oldest rows are dropped, and the verdict needs the batch audit."""
LAG: Final = 5
"""Steps for which a completed message is kept: time for logs that begin and for reports that lag behind."""
MAX_SHOWN: Final = 100_000
"""Findings that a window remembers having shown; any more are counted only."""
CERTAIN: Final = frozenset({"causal-order", "fifo-order", "missing-cause", "altered", "duplicate", "not-broadcast"})
"""Kinds that no later row explains away, once the message's own broadcast is known."""
_LASTING: Final = frozenset({"undelivered", "unstable", "not-broadcast"})
"""Kinds that keep their rows in the window until a later row explains them."""

Key: TypeAlias = tuple[str, str | None, str | None, str]
"""Kind, process, message and topic of a finding."""


@dataclass(slots=True)
class RowWindow:
    """The rows that may still matter, and what was found so far.

    A process's rows up to `last_seq` are in `logs` or forgotten, and later ones wait in `ahead`. `forgotten` and
    `completed` never fall, and for each topic and origin `forgotten` is below `completed`.
    """

    crashed: frozenset[str] = frozenset()
    rules: AuditRules = DEFAULT_RULES
    logs: dict[str, Any] = field(default_factory=dict)
    """`LogColumns` by process; all other fields are plain data, which msgspec writes and checks."""
    ahead: dict[str, Any] = field(default_factory=dict)
    """`LogColumns` by process: rows that arrived before rows with a lower `seq`, and wait for those."""
    waited: dict[str, int] = field(default_factory=dict)
    """By process: the steps for which its rows have waited in vain."""
    last_seq: dict[str, int] = field(default_factory=dict)
    forgotten: dict[tuple[str, str], int] = field(default_factory=dict)
    """By topic and origin: all numbers up to this one are gone."""
    completed: dict[tuple[str, str], int] = field(default_factory=dict)
    """By topic and origin: what was found about the numbers up to this one is final."""
    last_number: dict[tuple[str, str | None], int] = field(default_factory=dict)
    """By process and topic, and by process over all topics (`None`): the number of its last broadcast."""
    explicit: set[tuple[str, str]] = field(default_factory=set)
    """Processes, by topic, that log their own deliveries."""
    counts: dict[str, int] = field(default_factory=dict)
    """Findings whose message or cause is completed, of each kind and step at most `collection.SAMPLE`."""
    counted: set[Key] = field(default_factory=set)
    """The findings of `counts` that the window's rows still show, so that they are not counted again."""
    shown: set[Key] = field(default_factory=set)
    batch_reasons: list[str] = field(default_factory=list)
    """Why the verdict needs the batch audit; empty in all ordinary runs."""
    unexplained: list[str] = field(default_factory=list)
    """What would make the logs incomplete if they ended here: origins without a log, contradictions."""
    excused: bool = False
    """Whether any message was excused at any step; a window cannot count these."""
    rows_read: int = 0
    coverage: Coverage = field(default_factory=Coverage)
    lag: int = LAG
    last_reached: list[dict[tuple[str, str], tuple[int, int]]] = field(default_factory=list)
    """What was completed, and could be forgotten, in the last `lag` steps."""
    last_judged: dict[str, int] = field(default_factory=dict)

    @property
    def rows(self) -> int:
        """The number of rows in the window."""
        return sum(int(log.seq.size) for log in (*self.logs.values(), *self.ahead.values()))

    @property
    def total(self) -> dict[str, int]:
        """Findings by kind, if the trace ended here."""
        return dict(sorted((Counter(self.counts) + Counter(self.last_judged)).items()))

    @property
    def open_questions(self) -> list[str]:
        """The reasons why the verdict needs the batch audit. Empty only if the trace passes."""
        kinds = sorted({kind for kind, *_ in self.shown}.union(self.total))
        confirm = [f"{', '.join(kinds)}: to be counted on the whole trace"] if kinds else []
        waiting = [f"{process}: rows are missing after row {self.last_seq.get(process, 0)}" for process in self.ahead]
        return [*self.batch_reasons, *waiting, *self.unexplained, *confirm]

    def all_rows(self) -> dict[str, LogColumns]:
        """Return all rows by process, for `restore`."""
        both = (self.logs, self.ahead)
        return {name: merge([rows[name] for rows in both if name in rows]) for name in self.logs | self.ahead}

    def restore(self, all_rows: dict[str, LogColumns]) -> None:
        """Take back the rows of a window whose other fields are as they were."""
        for process, rows in all_rows.items():
            ahead = rows.seq > self.last_seq.get(process, 0)
            if not ahead.all():
                self.logs[process] = _some(rows, ~ahead)
            if ahead.any():
                self.ahead[process] = _some(rows, ahead)

    def advance(self, parts: Iterable[tuple[str, LogColumns]]) -> list[Finding]:
        """Add new rows; return the findings that are certain now and were not before."""
        for process, rows in parts:
            self.ahead[process] = merge([self.ahead[process], rows]) if process in self.ahead else rows
        for process in list(self.ahead):
            self._release(process)
        if not self.logs:
            return []
        return self._judge()

    def _release(self, process: str) -> None:
        """Add the waiting rows up to the first gap; all of them once the gap has lasted for `lag` steps."""
        rows = self.ahead.pop(process)
        last = self.last_seq.get(process, 0)
        waited = self.waited.pop(process, 0)
        numbers = np.unique(rows.seq[rows.seq > last])
        ready = rows.seq <= last + np.count_nonzero(numbers == last + 1 + np.arange(numbers.size))
        waited_in_vain = waited >= self.lag and not ready.any()
        if ready.all() or waited_in_vain:
            self._add(process, rows)
            return
        self.ahead[process] = _some(rows, ~ready)
        self.waited[process] = 0 if ready.any() else waited + 1
        if ready.any():
            self._add(process, _some(rows, ready))

    def _add(self, process: str, rows: LogColumns) -> None:
        """Add rows of one process to `logs`, and record every irregularity among them in `batch_reasons`."""
        self.rows_read += int(rows.seq.size)
        last = self.last_seq.get(process, 0)
        order = np.argsort(rows.seq, kind="stable")
        if not np.array_equal(rows.seq[order], np.arange(last + 1, last + 1 + rows.seq.size)):
            self._require_batch(f"{process}: rows are missing, repeated or out of order after row {last}")
        begins_late = bool(np.isin(rows.event[order[:1]], (JOIN, SUBSCRIBE)).all())
        may_owe_forgotten = last == 0 and self.forgotten and not begins_late
        if may_owe_forgotten:
            self._require_batch(
                f"{process}: its log appeared after messages that it may have to deliver were discarded"
            )
        self.last_seq[process] = max(last, int(rows.seq.max()))
        self._number(process, rows, order)
        gone = ~self._beyond(rows, self.completed)
        if gone.any():
            self._require_batch(f"{process}: row {int(rows.seq[gone][0])} is about a message that was done with")
        kept = self._known(rows)
        old = self.logs.get(process)
        self.logs[process] = kept if old is None else merge([old, kept])

    def _number(self, process: str, rows: LogColumns, order: NDArray[np.intp]) -> None:
        """Follow the numbers of a process's broadcasts: each is one more than the last, in its topic or over all."""
        for i in order[rows.event[order] == BROADCAST].tolist():
            topic = rows.names[rows.topic[i]] if rows.topic[i] >= 0 else ""
            number = int(rows.counter[i])
            last = self.last_number.get((process, topic), 0), self.last_number.get((process, None), 0)
            if rows.names[rows.origin[i]] != process or number - 1 not in last:
                self._require_batch(f"{process}: broadcasts are missing or repeated before its number {number}")
            self.last_number[process, topic] = number
            self.last_number[process, None] = number

    def _beyond(self, rows: LogColumns, limits: dict[tuple[str, str], int]) -> NDArray[np.bool_]:
        """Mark the rows that are about no message, or about one above the limit of its topic and origin."""
        keep = np.ones(rows.seq.size, dtype=bool)
        names = [*rows.names, ""]
        messages = np.flatnonzero(rows.event <= LAST_MESSAGE_EVENT)
        for topic in np.unique(rows.topic[messages]).tolist() if limits else ():
            table = np.array([limits.get((names[topic] if topic >= 0 else "", name), 0) for name in names])
            mine = messages[rows.topic[messages] == topic]
            keep[mine] = rows.counter[mine] > table[rows.origin[mine]]
        return keep

    def _known(self, rows: LogColumns) -> LogColumns:
        """Return the rows without those of forgotten messages, and without forgotten parts of tags."""
        keep = self._beyond(rows, self.forgotten)
        starts = np.concatenate(([0], rows.context_ends))[:-1]
        tag_of = np.repeat(rows.context_rows, rows.context_ends - starts)
        names = [*rows.names, ""]
        dots = np.array(
            [
                counter > self.forgotten.get((names[topic] if topic >= 0 else "", names[origin]), 0)
                for topic, origin, counter in zip(
                    rows.topic[tag_of].tolist(),
                    rows.context_origin.tolist(),
                    rows.context_counter.tolist(),
                    strict=True,
                )
            ],
            dtype=bool,
        )
        return rows if keep.all() and dots.all() else select(rows, keep, dots)

    def _require_batch(self, reason: str) -> None:
        """Record a reason why the window alone cannot give the verdict."""
        if len(self.batch_reasons) < 20 and reason not in self.batch_reasons:
            self.batch_reasons.append(reason)

    # ------------------------------------------------------------------------------------------- judging

    def _judge(self) -> list[Finding]:
        """Judge the window, forget the rows that can no longer matter, and return the new certain findings."""
        pending: dict[str, _Pending] = {}

        def inspect(view: ProcessView) -> None:
            self._find_pending(view, pending.setdefault(view.topic.topic, _Pending(view.topic)))

        judged = judge(bundle_logs(self.logs), crashed=self.crashed, rules=self.rules, pruned=True, inspect=inspect)
        known = judged.known
        clock = judged.known.clock
        collection = judged.collect()
        self.coverage = judged.coverage.after(self.coverage)
        self.excused |= bool(judged.entitlements["excused"].to_numpy().any())
        if clock.across is not None:
            self._require_batch("the order across topics may rest on rows that were dropped")
        frontiers = {name: topic.frontier() for name, topic in pending.items()}
        self.unexplained = [finding.detail for finding in known.findings if self._is_unexplained(finding)]
        sample = collection.sample()
        cases = [case for case in sample if not self._is_completed(case.topic, case.row, clock)]
        fresh = [case.finding() for case in cases if self._is_news(case)]
        self._complete(clock, frontiers)
        self._count(cases, clock)
        for kind in (collection.counts - Counter(case.kind for case in sample)).keys() - _LASTING:
            self._require_batch(f"{kind}: more were found in one step than a window follows")
        for process, rows in self.logs.items():
            self.logs[process] = self._known(rows)
        if self.rows > MAX_ROWS:
            self._require_batch(f"more than {MAX_ROWS} rows wait for messages that do not come; the oldest were let go")
            self._overflow()
        return fresh

    def _count(self, cases: list[ViolationCase], clock: Clock) -> None:
        """Count a finding for good when its message or its cause is completed: the rows that show it may go next."""
        final = {
            _key(case): case.kind
            for case in cases
            if self._is_completed(case.topic, case.row, clock)
            or self._is_completed(_cause_topic(case), case.cause_row, clock)
        }
        self.counts = Counter(self.counts) + Counter(kind for key, kind in final.items() if key not in self.counted)
        self.counted = set(final)
        self.last_judged = Counter[str](case.kind for case in cases if _key(case) not in final)

    def _is_news(self, case: ViolationCase) -> bool:
        """Return whether a finding is certain and was not shown before. Remember such a finding as shown.

        Of all that a process delivers without one cause, only the first is shown.
        """
        key = (case.kind, case.process, case.cause, case.topic) if case.kind == "missing-cause" else _key(case)
        if not _is_certain(case) or key in self.shown:
            return False
        if len(self.shown) < MAX_SHOWN:
            self.shown.add(key)
        return True

    def _find_pending(self, view: ProcessView, pending: _Pending) -> None:
        """Mark the messages that a process has yet to deliver or report, or delivered after an unknown one."""
        topic = view.topic
        mark = pending.open
        missing = (view.owed | view.owed_to_the_end) & (view.position == 0)
        passed = missing & _before_deliveries(view) if missing.any() else missing
        if passed.any():  # a finding whatever comes, so waiting for it would only keep all later rows
            self._require_batch(f"{view.process}: it continued without a message that it must deliver")
        mark |= missing & ~passed
        if topic.stability and view.log is not None:
            reported = np.zeros(topic.messages + 1, dtype=bool)
            reported[topic.locate(view.names, view.log.stable_origin, view.log.stable_counter)] = True
            mark |= view.stable_owed & (view.position > 0) & ~reported[:-1]
        if view.explicit:
            self.explicit.add((topic.topic, view.process))
        elif view.own >= 0 and (topic.topic, view.process) in self.explicit:
            mark[topic.block(view.own)] = True
        if view.log is not None:
            unknown = view.log.seq[topic.locate(view.names, view.log.origin, view.log.counter) < 0]
            if unknown.size:
                mark |= view.position > int(unknown.min())

    def _complete(self, clock: Clock, frontiers: dict[str, NDArray[np.int64]]) -> None:
        """Advance `completed` and `forgotten` to what the logs had reached `lag` steps ago."""
        reached: dict[tuple[str, str], tuple[int, int]] = {}
        for name, topic in clock.topics.items():
            for a, count in enumerate(frontiers[name].tolist()):
                if count > 0:
                    numbers = topic.counters[topic.block(a)]
                    last = int(numbers[count - 2]) if count > 1 else 0
                    reached[name, topic.origins[a]] = int(numbers[count - 1]), last
        self.last_reached.append(reached)
        if len(self.last_reached) <= self.lag:
            return
        for key, (completed, forgotten) in self.last_reached.pop(0).items():
            self.completed[key] = max(self.completed.get(key, 0), completed)
            if forgotten:
                self.forgotten[key] = max(self.forgotten.get(key, 0), forgotten)

    def _is_completed(self, name: str, row: int, clock: Clock) -> bool:
        if row < 0:
            return False
        topic = clock.topics[name]
        return int(topic.counters[row]) <= self.completed.get((name, topic.origins[int(topic.owner[row])]), 0)

    def _is_unexplained(self, finding: LogFinding) -> bool:
        """Return whether a finding is a real fault of a log, and not the absence of rows that the window forgot."""
        known = self.forgotten.get((finding.topic, finding.origin or ""), 0)
        return finding.kind != "absent-log" or finding.number is None or finding.number > known

    def _overflow(self) -> None:
        """Drop the older half of each log's rows about messages. Membership events stay."""
        for process, rows in self.logs.items():
            last = np.arange(rows.seq.size) >= rows.seq.size // 2
            keep = last | (rows.event > LAST_MESSAGE_EVENT)
            self.logs[process] = _some(rows, keep)


def _some(rows: LogColumns, keep: NDArray[np.bool_]) -> LogColumns:
    return select(rows, keep, np.ones(rows.context_origin.size, dtype=bool))


def _before_deliveries(view: ProcessView) -> NDArray[np.bool_]:
    """Mark the messages of a topic that are in the past of any message that a process has delivered."""
    topic = view.topic
    delivered = np.flatnonzero(view.position > 0)
    if delivered.size == 0:
        return np.zeros(topic.messages, dtype=bool)
    is_last_of_origin = np.append(np.diff(topic.owner[delivered]) != 0, True)
    reached = topic.past[:, delivered[is_last_of_origin]].max(axis=1)
    marked: NDArray[np.bool_] = np.arange(topic.messages) - topic.starts[topic.owner] < reached[topic.owner]
    return marked


def _cause_topic(case: ViolationCase) -> str:
    return case.topic if case.cause_topic is None else case.cause_topic


def _key(case: ViolationCase) -> Key:
    return case.kind, case.process, case.message, case.topic


def _is_certain(case: ViolationCase) -> bool:
    return case.kind in CERTAIN and case.row >= 0


class _Pending:
    """The messages of one topic that are not completed, as the mask `open`."""

    def __init__(self, topic: TopicClock) -> None:
        self.topic = topic
        self.open = ~topic.logged

    def frontier(self) -> NDArray[np.int64]:
        """Return, per origin, how many of its messages are in the pasts of all that is not completed."""
        topic = self.topic
        waiting = np.flatnonzero(self.open)
        if waiting.size == 0:
            return np.diff(topic.starts)
        least: NDArray[np.int64] = topic.past[:, waiting].min(axis=1).astype(np.int64)
        return least
