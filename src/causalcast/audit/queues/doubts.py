"""Logs without a finding get no pass if a required check compared too little, or if a log is damaged.

Each sentence names the cause, and what to change in the mapping or the logs.

Logs without a finding are inconclusive in these cases:

* Without offsets, no line matches `published`, or no message of a group is in a publisher's line. Usual cause: a wrong
  pattern, or ids or topics that differ between the two sides.
* More than half of a group's messages are not judged for loss, or for another guarantee. Usual cause: short logs, a
  misspelt key, or a wide tolerance.
* No line shows one end of a route. Usual cause: a missing log.
* Only offsets order a topic of several partitions, under `order = "topic"`. Usual cause: no publisher's log.
* Without a grace, far more messages are open at the end than the observed lags predict. Usual cause: a group that has
  stopped.
* A group has begun several messages, and has since finished none for far longer than its lags explain. Usual cause: a
  worker whose pool hangs, or another log whose clock or time zone is ahead.
* Without a grace, a steady share of the messages is missing until one pod's log begins, or since it ends. Usual cause:
  a rotated log, or a pod that died.
* Without a grace, a message is open for over a tenth of the logs, and only the slowest tenth of the messages took so
  long. Usual cause: one slow job beside a lost one.
* A required check compared nothing: no loss could show, or no two messages share their key. Usual cause: only
  `acknowledged` is mapped, or the key is the id.
* journald or rsyslog says that it dropped lines. A loss in that stretch is undecided. Usual cause: a rate limit.
* A process that is named by its file begins a message again during its own attempt, behind another prefix. Usual cause:
  several pods in one file: set `process`.
* The repetitions of a message have the same process and time. Usual cause: lines that were shipped twice.
* A pod's least lag is within a minute of whole hours. Usual cause: a time without a zone.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.queues.checks import MICROS, CheckTerms, stated_routes
from causalcast.audit.queues.database import SqlDatabase
from causalcast.audit.queues.edges import LogDoubt
from causalcast.audit.report.words import count, date_and_time, plural, quantity
from causalcast.audit.result import QUEUE_LOSS

MOST_DOUBTS: Final = 10
"""The most sentences of one sort."""
WHOLE_RUN: Final = "--grace 0 if the logs hold a whole run"
_MOST_LAG_OF_THE_SLOW: Final = """
    SELECT coalesce(max(most_lag), (SELECT max(most_lag) FROM limits))
    FROM limits JOIN case_counts ON grp IS NOT DISTINCT FROM "group"
    WHERE kind = 'lost' AND status = 'undecided' AND reason = 'slow'
"""
"""The longest lag of the groups with slow messages, or of all groups if those have no lag of their own."""
_HAS_ONLY_OFFSETS_OF_PARTITIONS: Final = """
    SELECT count(*) > 0 FROM sums WHERE ({} OR unpublished > published)
        AND topic IN (SELECT topic FROM servers GROUP BY topic HAVING count(DISTINCT partition_id) > 1)
"""
"""Whether a topic has several partitions, and its messages are ordered by offsets: as records, or for want of lines."""


@dataclass(frozen=True, slots=True)
class Doubts:
    """Words the doubts of one audit, from the driver's tables."""

    database: SqlDatabase
    mapping: LogMapping
    terms: CheckTerms
    files: Mapping[str, str]
    """A file of each process."""
    longest_log: str
    """The file that goes on until the end by which a stall is judged."""

    def compared(self) -> dict[str, int]:
        """Return the deliveries that there are, and those that were judged by each promised check."""
        (sums,) = self.database.rows("""
            SELECT coalesce(sum(published + unpublished), 0) AS deliveries,
                coalesce(sum(ordered), 0) AS "order", coalesce(sum(timed), 0) AS one_at_a_time,
                (SELECT coalesce(sum(cases), 0) FROM case_counts WHERE kind = 'lost' AND is_message
                    AND status IN ('not-judged', 'undecided')) AS open
            FROM sums WHERE grp IS NOT NULL
        """)
        promised = (name for name in ("order", "one_at_a_time") if getattr(self.terms.promise, name) != "none")
        of_lanes = {name: sums[name] for name in promised}
        return {"deliveries": sums["deliveries"], "loss": sums["deliveries"] - sums["open"], **of_lanes}

    def of_checks(self, seen: set[str], undecided: Mapping[str, int]) -> Iterator[str]:
        """Yield a sentence for each promised check that compared nothing, or less than half of what it should."""
        mapping = self.mapping
        terms = self.terms
        table = "[patterns]" if mapping.patterns else "[events]"
        promises_publisher = "published" in mapping.events.values() and not mapping.preset
        if promises_publisher and "published" not in seen and not (terms.checks_gaps or terms.has_record):
            yield f"no line shows a publishing: correct published in {table}, add the publisher's log, or remove it"
        needs_matches = terms.orders_by_time and "published" in seen and not (terms.checks_gaps or mapping.preset)
        if mapping.preset == "opentelemetry" and "published" in seen:  # its field offset is seldom filled
            needs_matches = not self.database.value("SELECT count(first_offset) FROM readers")
        for row in self.database.rows(f"""
            SELECT "group", sum(published + unpublished) AS owed, sum(not_judged) AS open, sum(lost) AS lost,
                min(CASE WHEN unpublished > 0 THEN topic END) AS topic, sum(published) AS published,
                (SELECT sum(matched) FROM sums s WHERE s.grp = t."group") AS matched,
                (SELECT coalesce(sum(cases), 0) FROM case_counts c
                    WHERE c."group" = t."group" AND kind = 'lost' AND NOT is_message) AS in_gaps
            FROM totals t WHERE "group" IS NOT NULL GROUP BY "group"
            HAVING matched = 0 AND {needs_matches} OR 2 * open > owed
            ORDER BY "group" LIMIT {MOST_DOUBTS}
        """):
            group = row["group"]
            if needs_matches and row["matched"] == 0 and row["topic"] is not None:
                field = "id" if row["published"] or "topic" not in mapping.fields else "topic"
                yield (
                    f"none of the messages of {group} is also in a publisher's line: make {field} "
                    f"({mapping.spelled(field)}) name the same on both sides, in [fields] or {table}"
                )
            elif 2 * row["open"] > row["owed"]:
                owed = row["owed"] + row["in_gaps"]
                yield (
                    f"{count(row['open'])} of the {count(owed)} messages of {group} are unfinished, "
                    f"as behind a backlog: give longer logs, set grace in [options], or give {WHOLE_RUN}"
                )
        yield from self._of_routes()
        (sums,) = self.database.rows("""
            SELECT sum(handled) AS handled, sum(ordered) AS ordered, sum(timed) AS timed FROM sums
        """)
        if terms.promise.order != "none":
            yield from self._of_order(sums["handled"], sums["ordered"], undecided.get("out-of-order", 0))
        if terms.promise.one_at_a_time != "none":
            yield from self._of_concurrency(sums["handled"], sums["timed"], undecided.get("concurrent", 0))

    def _of_routes(self) -> Iterator[str]:
        if not self.terms.promise.routes:
            return
        self.database.put("routes", stated_routes(self.terms.promise))
        for row in self.database.rows(f"""
            SELECT *,
                EXISTS (FROM sums WHERE topic = source AND coalesce(grp = forwarder, true) AND handled > 0) AS is_fed
            FROM routes WHERE NOT (is_fed AND EXISTS (FROM sums WHERE topic = target AND grp IS NOT NULL))
            ORDER BY ALL LIMIT {MOST_DOUBTS}
        """):
            if row["is_fed"]:
                yield f"no known group reads {row['target']}: add its log, or correct routes or groups in [promise]"
            else:
                group = row["forwarder"] or "a group"
                yield f"no line shows {group} handling {row['source']}: add its log, or correct routes in [promise]"

    def _of_order(self, handled: int, ordered: int, undecided: int) -> Iterator[str]:
        order = self.terms.promise.order
        if not self.terms.checks_order:
            yield "nothing tells which message came first: map published or offset, or remove order from [promise]"
        elif 2 * ordered < handled:
            yield (
                f"the order of only {count(ordered)} of {count(handled)} messages was compared: "
                f"correct {self._field_of(order, 'published')}, or remove order from [promise]"
            )
        elif not self._pairs("disorder", "disorder_alone"):
            yield f"no two handled messages share their {order}: {self._to_correct(order, 'order')}"
        elif 2 * undecided > ordered:
            yield f"the order of {plural(undecided, 'pair')} is undecided: lower tolerance in [options], or map offset"
        elif order == "topic" and self.database.value(_HAS_ONLY_OFFSETS_OF_PARTITIONS.format(self.terms.has_record)):
            yield "offsets do not order a topic's partitions: use the publisher's log, or change order in [promise]"

    def _of_concurrency(self, handled: int, timed: int, undecided: int) -> Iterator[str]:
        if 2 * timed < handled:
            field = self._field_of(self.terms.promise.one_at_a_time, "received")
            yield (
                f"the attempts at only {count(timed)} of {count(handled)} messages were compared: "
                f"correct {field}, or remove one_at_a_time from [promise]"
            )
        elif not self._pairs("concurrency"):
            lane = self.terms.promise.one_at_a_time
            yield f"no two attempts share their {lane}: {self._to_correct(lane, 'one_at_a_time')}"
        elif 2 * undecided > timed:
            yield f"whether {plural(undecided, 'pair')} of attempts overlap is undecided: lower tolerance in [options]"

    def _pairs(self, *checks: str) -> int:
        """Return how many neighbours some checks of lanes have compared."""
        rows = self.database.rows("FROM pairs_within UNION ALL FROM pairs_across")
        return sum(row["pairs"] for row in rows if row["check_name"] in checks)

    def _to_correct(self, lane: str, promise: str) -> str:
        cure = "give longer logs" if lane == "topic" else f"correct {lane} ({self.mapping.spelled(lane)}) in [fields]"
        return f"{cure}, or remove {promise} from [promise]"

    def of_loss(self, not_judged: Mapping[str, str], slow: int) -> Iterator[str]:
        """Yield a sentence if no loss could have shown, and one for the `slow` messages that may be lost."""
        if QUEUE_LOSS in not_judged and self.terms.promise.delivery != "at-most-once":
            yield f"nothing was judged for {not_judged[QUEUE_LOSS]}"
        if slow:
            lag = quantity(self.database.value(_MOST_LAG_OF_THE_SLOW) / 1000, "ms")
            yield (
                f"{plural(slow, 'message')} stayed unfinished for far longer than most, though the slowest of all took "
                f"{lag}, as behind a backlog: set grace in [options] to the longest time that a message may take, "
                f"or give {WHOLE_RUN}"
            )

    def _field_of(self, lane: str, event: str) -> str:
        """Return the lines of the mapping on which a check of a lane depends."""
        of_event = f"{event} in {'[patterns]' if self.mapping.patterns else '[events]'}"
        return of_event if lane == "topic" else f"{lane} ({self.mapping.spelled(lane)}) in [fields] or {of_event}"

    def of_log(self, doubt: LogDoubt) -> str:
        """Return the sentence on a log that seems damaged, or on a backlog that the lags do not explain."""
        kind, group, process, micros, messages = doubt
        log = f"the log of {process} ({self.files.get(process or '')})"
        missing = f"{plural(messages, 'message')} of {group}"
        if kind == "clock":
            return (
                f"the clock of {log} is {micros / MICROS / 3600:+g} h from the publisher's: "
                "log the time zone, or map a time in UTC in [fields]"
            )
        if kind == "late-start":
            return (
                f"{missing} are missing until {date_and_time(micros)}, where the events in {log} begin: "
                "add its rotated files, or set grace in [options] if the pod was new"
            )
        if kind == "early-end":
            return (
                f"{missing} are missing since {date_and_time(micros)}, where the events in {log} end: "
                "fetch the rest of that log, or set grace in [options] if the pod has stopped"
            )
        if kind == "stall":
            return (
                f"{missing} are begun and unfinished, and it has finished none since {date_and_time(micros)}, "
                f"while {self.longest_log} goes on: it seems to hang, or the clock or time zone of that log differs; "
                "if they wait on purpose, set grace in [options] to the longest wait, "
                f"and to call them lost, give {WHOLE_RUN}"
            )
        return (
            f"{missing} since {date_and_time(micros)} are unfinished, far more than its lags explain: "
            "it has stopped, has a backlog, or its logs end early; "
            f"to call them lost, set grace in [options], or give {WHOLE_RUN}"
        )

    def of_held(self, tasks: int) -> Iterator[str]:
        """Yield a sentence on the unfinished tasks that a worker may be holding back, if there are any."""
        if tasks:
            yield (
                f"{plural(tasks, 'task')} of running workers may hang, or wait for an ETA, which Celery does not log: "
                "set grace in [options] to the longest wait"
            )

    def of_untimed(self, messages: int) -> Iterator[str]:
        """Yield a sentence on the missing messages at the edges of logs without times, if there are any."""
        if messages:
            yield (
                f"a consumer's log may begin late or end early, which would explain {plural(messages, 'message')} "
                "without a time and a handling: log times, or set grace = 0 in [options] if the logs hold a whole run"
            )

    def of_repetitions(self) -> Iterator[str]:
        """Yield a sentence for each file in which a block of lines seems to be repeated."""
        for row in self.database.rows(f"""
            SELECT evidence[-1].file AS file, min(evidence[-1].line) AS line FROM first_cases
            WHERE kind = 'duplicate' AND status = 'undecided' GROUP BY ALL ORDER BY file LIMIT {MOST_DOUBTS}
        """):
            at = f"{row['file']}:{row['line']}" if row["line"] else row["file"]
            yield f"lines are repeated with their times, as at {at}: remove the repeated block, or log finer times"
