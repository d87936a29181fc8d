"""From the tables of results to the bounded sample of them that a person reads."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from causalcast.audit.mapping.promise import Promise
from causalcast.audit.queues.checks import OF_PUBLISHER
from causalcast.audit.queues.database import SqlDatabase
from causalcast.audit.queues.stages import IN_ORDER, LAG_SLICES, SAMPLE, LogExtent
from causalcast.audit.report.words import plural
from causalcast.audit.result import MOST_LOST, GroupTotals, LogLine, LostMessage, QueueFinding, TimeSeries

MOST_GROUPS: Final = 200
"""The most groups in a result."""
MOST_CHARTS: Final = 24
"""The most groups whose lag over time is in a result."""
_NANOSECONDS_IN_A_MICROSECOND: Final = 1000


def case_counts(database: SqlDatabase) -> Counter[tuple[str, str, str | None]]:
    """Return the number of cases by kind, status and reason. A gap counts as its messages."""
    rows = database.rows("SELECT kind, status, reason, sum(cases) AS cases FROM case_counts GROUP BY 1, 2, 3")
    return Counter({(row["kind"], row["status"], row["reason"]): int(row["cases"]) for row in rows})


def sample(database: SqlDatabase, promise: Promise, status: str, kinds: Iterable[str]) -> list[QueueFinding]:
    """Return the earliest cases of each of some kinds that have a status."""
    found = []
    for kind in kinds:
        query = f"FROM first_cases WHERE kind = '{kind}' AND status = '{status}' ORDER BY {IN_ORDER}"
        found += [finding_of(row, promise) for row in database.rows(f"{query} LIMIT {SAMPLE}")]
    return found


def lost_messages(database: SqlDatabase) -> tuple[LostMessage, ...]:
    """Return the earliest lost messages, also those whose loss the promise allows."""
    rows = database.rows(f"FROM first_losses ORDER BY {IN_ORDER} LIMIT {MOST_LOST}")
    return tuple(
        LostMessage(row["group"], row["topic"], _missing(row), row["count"], row["file"], row["line"] or None)
        for row in rows
    )


def group_totals(database: SqlDatabase) -> list[GroupTotals]:
    """Return the totals of the first groups, those with the most lost messages first."""
    measures = ("published", "handled", "redelivered", "dead_lettered", "lost", "not_judged")
    sums = ", ".join(f"CAST(sum({name}) AS BIGINT) AS {name}" for name in measures)
    rows = database.rows(f"""
        SELECT * FROM (
            SELECT "group", count(*) AS topics, {sums} FROM totals WHERE "group" IS NOT NULL GROUP BY "group"
        ) g ORDER BY lost DESC, "group" LIMIT {MOST_GROUPS}
    """)
    return [GroupTotals(**row) for row in rows]


def with_lag(database: SqlDatabase, groups: Sequence[GroupTotals], extent: LogExtent) -> tuple[GroupTotals, ...]:
    """Return the groups, with the lag over time added to the first `MOST_CHARTS` of them."""
    rows = database.rows(f"""
        SELECT l.* FROM lag l JOIN (
            SELECT "group", sum(lost) AS all_lost FROM totals WHERE "group" IS NOT NULL GROUP BY "group"
            ORDER BY all_lost DESC, "group" LIMIT {MOST_CHARTS}
        ) g USING ("group")
    """)
    slices: dict[str, dict[int, Mapping[str, Any]]] = {}
    for row in rows:
        if (nth := (row["micros"] - extent.usual_first) // extent.lag_width) in range(LAG_SLICES):
            slices.setdefault(row["group"], {})[nth] = row

    def timeline(mine: Mapping[int, Mapping[str, Any]]) -> TimeSeries:
        columns = {
            name: tuple(mine[index][name] if index in mine else None for index in range(LAG_SLICES))
            for name in ("mean_ms", "max_ms")
        }
        start = extent.usual_first * _NANOSECONDS_IN_A_MICROSECOND
        return TimeSeries(start, extent.lag_width * _NANOSECONDS_IN_A_MICROSECOND, columns)

    return tuple(replace(each, lag=timeline(slices[each.group])) if each.group in slices else each for each in groups)


def finding_of(case: Mapping[str, Any], promise: Promise) -> QueueFinding:
    """Return a case as a finding."""
    evidence = tuple(map(log_line, case["evidence"] or ()))
    of_lanes = {"out-of-order": f"order by {promise.order}", "concurrent": f"one at a time by {promise.one_at_a_time}"}
    at_fault = evidence[-1]
    return QueueFinding(
        property=of_lanes.get(case["kind"], promise.delivery),
        kind=case["kind"],
        process=None if at_fault.event in OF_PUBLISHER else at_fault.process,
        message=case["message"],
        cause=case["other"] if case["kind"] in of_lanes else None,
        detail=_detail(case, evidence, promise),
        file=at_fault.file,
        line=at_fault.line,
        group=case["group"],
        topic=case["topic"] or None,
        key=case["key"],
        evidence=evidence,
    )


def log_line(line: Mapping[str, Any]) -> LogLine:
    """Return a line of a case's evidence."""
    time_ns = line["micros"] * _NANOSECONDS_IN_A_MICROSECOND or None
    return LogLine(line["file"], line["line"] or None, time_ns, line["process"], line["event"], line["id"])


def _missing(case: Mapping[str, Any]) -> str:
    """Return a lost message, or the first and last offset of a gap."""
    return f"{case['message']} to {case['other']}" if case["count"] > 1 else str(case["message"])


def _lane(kind: str, case: Mapping[str, Any]) -> str:
    return "the topic" if kind == "topic" else f"{kind} {case['key']}"


def _detail(case: Mapping[str, Any], evidence: Sequence[LogLine], promise: Promise) -> str:
    """Say in one sentence what happened."""
    group = case["group"]
    on_topic = f" on {case['topic']}" if case["topic"] else ""
    message = f"{case['message']}{on_topic}"
    is_sure = case["status"] == "violated"
    if case["kind"] == "unreadable":
        return f"a line of {evidence[0].file} could not be used: {case['reason']}"
    if case["kind"] == "out-of-order":
        lane = _lane(promise.order, case)
        if is_sure:
            return f"{group} handled {message} after {case['other']}, which follows it in {lane}"
        return f"the logs do not tell whether {group} handled {message} and {case['other']} in the order of {lane}"
    if case["kind"] == "concurrent":
        both = f"{message} and {case['other']}, both of {_lane(promise.one_at_a_time, case)},"
        return f"{group} {'worked' if is_sure else 'may have worked'} on {both} at the same time"
    if case["kind"] == "overlap":
        processes = list(dict.fromkeys(line.process for line in evidence))
        both = " and ".join(processes) if processes[1:] else f"two attempts in {processes[0]}"
        return f"{both} of {group} {'worked' if is_sure else 'may have worked'} on {message} at the same time"
    if case["reason"] == "published-twice" and is_sure:
        return f"{message} was published twice, and {group} handled it again"
    if case["kind"] == "duplicate":
        verb = "was given" if promise.delivery == "at-most-once" else "handled"
        return f"{group} {verb} {message} more than once" + ("" if is_sure else ", unless the log repeats its lines")
    if case["kind"] == "aborted":
        return f"{group} handled {message}, whose publishing was aborted"
    if case["kind"] == "overdue":
        return f"{group} did not handle {message} within the grace"
    return _of_loss(case, evidence[-1], message, on_topic)


def _of_loss(case: Mapping[str, Any], last: LogLine, message: str, on_topic: str) -> str:
    """Say how a message was lost. `last` is the last line of the evidence."""
    group = case["group"]
    is_sure = case["status"] == "violated"
    if case["reason"] == "skipped":
        return f"{group} went beyond {message} without having handled it"
    if case["reason"] == "held":
        return f"{last.process} has not finished {message}, which may wait for its ETA or countdown"
    if case["reason"] == "slow":
        return f"{group} has not finished {message}, which is lost or as slow as its slowest messages"
    if case["reason"] == "untimed":
        return f"{group} may have handled {message} before its logs begin, or after they end"
    if case["reason"] == "expired":
        return f"the broker deleted {message}, which {group} had not handled"
    if case["other"] is not None:
        skipped = f"{plural(case['count'], 'offset')}{on_topic}: {_missing(case)}"
        return f"{group} {'skipped' if is_sure else 'may have skipped'} {skipped}"
    if not is_sure:
        return f"{group} may never have handled {message}: a log may be incomplete, or a line names no group"
    if last.event == "published":
        return f"{group} never handled {message}"
    return f"{group} never finished {message}, though {last.process} began it"
