"""Why logs without a finding may still get no pass: a promised check compared too little, or a log is damaged.

Each sentence names the cause, and what to change in the mapping or the logs.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from causalcast.audit.queues.checks import MICROS
from causalcast.audit.report.words import clock_time, count, plural

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from causalcast.audit.mapping.file import LogMapping
    from causalcast.audit.queues.checks import CheckTerms
    from causalcast.audit.queues.database import SqlDatabase
    from causalcast.audit.queues.edges import LogDoubt

MOST_DOUBTS: Final = 10
"""The most sentences of one sort."""


@dataclass(frozen=True, slots=True)
class Doubts:
    """Words the doubts of one audit, from the driver's tables."""

    database: SqlDatabase
    mapping: LogMapping
    terms: CheckTerms
    files: Mapping[str, str]
    """A file of each process."""

    def compared(self) -> dict[str, int]:
        """Return the deliveries that there are, and those that were judged for loss and for order."""
        (sums,) = self.database.rows("""
            SELECT coalesce(sum(published + unpublished), 0) AS deliveries, coalesce(sum(ordered), 0) AS ordered,
                (SELECT coalesce(sum(cases), 0) FROM case_counts WHERE kind = 'lost' AND is_message
                    AND status IN ('not-judged', 'undecided')) AS open
            FROM sums WHERE grp IS NOT NULL
        """)
        order = {} if self.terms.promise.order == "none" else {"order": sums["ordered"]}
        return {"deliveries": sums["deliveries"], "loss": sums["deliveries"] - sums["open"], **order}

    def of_checks(self, seen: set[str], undecided: Mapping[str, int]) -> Iterator[str]:
        """Yield a sentence for each promised check that compared nothing, or less than half of what it should."""
        mapping = self.mapping
        terms = self.terms
        table = "[patterns]" if mapping.patterns else "[events]"
        promises_publisher = "published" in mapping.events.values() and not mapping.preset
        if promises_publisher and "published" not in seen and not (terms.checks_gaps or terms.has_record):
            yield f"no line shows a publishing: correct published in {table}, add the publisher's log, or remove it"
        for row in self.database.rows(f"""
            SELECT "group", sum(published + unpublished) AS owed, sum(not_judged) AS open, sum(lost) AS lost,
                min(CASE WHEN unpublished > 0 THEN topic END) AS topic, sum(published) AS published,
                (SELECT sum(matched) FROM sums s WHERE s.grp = t."group") AS matched
            FROM totals t WHERE "group" IS NOT NULL GROUP BY "group"
            HAVING matched = 0 AND {terms.orders_by_time and not terms.checks_gaps and not mapping.preset}
                OR 2 * open > owed
            ORDER BY "group" LIMIT {MOST_DOUBTS}
        """):
            group = row["group"]
            if terms.orders_by_time and row["matched"] == 0 and row["topic"] is not None:
                field = "id" if row["published"] or "topic" not in mapping.fields else "topic"
                yield (
                    f"none of the messages of {group} is also in a publisher's line: make {field} "
                    f"({mapping.spelled(field)}) name the same on both sides, in [fields] or {table}"
                )
            elif 2 * row["open"] > row["owed"]:
                yield (
                    f"{count(row['open'])} of the {count(row['owed'])} messages of {group} are unfinished: "
                    "give longer logs, or set grace in [options], to 0 if the logs hold a whole run"
                )
        yield from self._of_order(undecided.get("out-of-order", 0))

    def _of_order(self, undecided: int) -> Iterator[str]:
        order = self.terms.promise.order
        (sums,) = self.database.rows("SELECT sum(handled) AS handled, sum(ordered) AS ordered FROM sums")
        if order == "none" or sums["handled"] < 2:
            return
        if not self.terms.checks_order:
            yield "nothing tells which message came first: map published or offset, or remove order from [promise]"
        elif 2 * sums["ordered"] < sums["handled"]:
            yield (
                f"the order of only {count(sums['ordered'])} of {count(sums['handled'])} messages was compared: "
                f"correct {order} ({self.mapping.spelled(order)}) in [fields], or remove order from [promise]"
            )
        elif 2 * undecided > sums["ordered"]:
            yield f"the order of {plural(undecided, 'pair')} is undecided: lower tolerance in [options], or map offset"

    def of_logs(self, doubts: Sequence[LogDoubt]) -> Iterator[str]:
        """Yield a sentence for each log that seems damaged, and for each backlog that the lags do not explain."""
        for kind, group, process, micros, messages in doubts[:MOST_DOUBTS]:
            log = f"the log of {process} ({self.files.get(process or '')})"
            missing = f"{plural(messages, 'message')} of {group}"
            if kind == "clock":
                yield (
                    f"the clock of {log} is {micros / MICROS / 3600:+g} h from the publisher's: "
                    "log the time zone, or map a time in UTC in [fields]"
                )
            elif kind == "late-start":
                yield (
                    f"{missing} are missing until {clock_time(micros)}, where {log} begins: "
                    "add its rotated files, or set grace in [options] if the pod was new"
                )
            elif kind == "early-end":
                yield (
                    f"{missing} are missing since {clock_time(micros)}, where {log} ends: "
                    "fetch the rest of that log, or set grace in [options] if the pod has stopped"
                )
            else:
                yield (
                    f"{missing} since {clock_time(micros)} are unfinished, far more than its lags explain: "
                    "it has stopped or its logs end early; to call them lost, set grace in [options]"
                )
        for row in self.database.rows(f"""
            SELECT evidence[-1].file AS file, min(evidence[-1].line) AS line FROM first_cases
            WHERE kind = 'duplicate' AND status = 'undecided' GROUP BY ALL ORDER BY file LIMIT {MOST_DOUBTS}
        """):
            at = f"{row['file']}:{row['line']}" if row["line"] else row["file"]
            yield f"lines are repeated with their times, as at {at}: remove the repeated block, or log finer times"
