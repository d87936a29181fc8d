"""The driver's part in the audit of complete logs: runs `stages` in turn, and joins their small results.

The driver's tables grow with the processes, groups, topics and buckets, and hold no row for each message.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import pyarrow as pa

from causalcast.audit.engine.base import Keep, StageEngine, Tasks
from causalcast.audit.errors import InputUnusable
from causalcast.audit.queues import checks, stages, untimed
from causalcast.audit.queues.checks import CheckTerms
from causalcast.audit.queues.database import SqlDatabase
from causalcast.audit.queues.dates import dated
from causalcast.audit.queues.edges import LogDoubt, find_edges, stated_limits
from causalcast.audit.queues.reading import LocatedPiece
from causalcast.audit.queues.stages import LogExtent, RowBlock, StagePlan, put_blocks
from causalcast.audit.queues.stalls import find_stalls
from causalcast.audit.queues.topic import COMMIT_SECONDS, LoggedOffsets, TopicSnapshot

STRAY: Final = 0.01
"""The share of the lines at each end of the logs whose times do not decide how time is sliced."""
_FIRST_DATE: Final = 10**15
"""Microseconds since 1970 below which a time has no date, and so cannot be compared with a record's."""
_PIECES: Final = pa.schema([("piece", pa.int64()), ("file", pa.int32()), ("lines_before", pa.int64())])


@dataclass(slots=True)
class Buckets:
    """The rows that wait with an engine between two stages. Each stage replaces `tasks`, which frees the earlier."""

    engine: StageEngine
    count: int
    tasks: Tasks
    all_cores: bool

    def run(
        self, name: str, stage: Callable[[list[RowBlock]], Iterable[RowBlock | Keep]], *, fills_all: bool = False
    ) -> list[RowBlock]:
        """Run a stage on each bucket, and return its blocks for the driver. A stage that adds buckets `fills_all`."""
        output = self.engine.run(name, stage if fills_all else partial(stages.without_spare_blocks, stage), self.tasks)
        self.tasks = output.kept
        return output.results


@dataclass(frozen=True, slots=True)
class RowPlaces:
    """What turns the rows that were read into the table `logged`."""

    pieces: Sequence[LocatedPiece]
    has_lines: bool
    date_shift: int
    newest_first: frozenset[str] = frozenset()
    """The lines of these files are negative in `logged`, so that they sort from the oldest on."""


def judge(
    database: SqlDatabase,
    buckets: Buckets,
    places: RowPlaces,
    terms: CheckTerms,
    grace: float | None,
    topic: TopicSnapshot | None,
) -> tuple[LogExtent, list[LogDoubt], TopicSnapshot | None]:
    """Run all checks. `buckets` has the rows that were read, and afterwards all cases. The topic is fitted to the logs.

    The database must have the sums of `stages.read`. It gets `totals`, `lag`, `limits` and the later stages' sums.
    """
    extent, scales = _measure(database, places.date_shift)
    files, pieces = _files_and_pieces(places.pieces, topic)
    line = "line + lines_before" if places.has_lines else "CASE WHEN piece < 0 THEN line ELSE 0 END"
    if backward := [each.receipt.piece for each in places.pieces if each.receipt.file in places.newest_first]:
        line = f"({line}) * CASE WHEN piece IN {backward} THEN -1 ELSE 1 END"
    logged = f"""
        SELECT * EXCLUDE (piece, lines_before) REPLACE ({line} AS line, {dated("micros", places.date_shift)} AS micros)
        FROM read JOIN pieces USING (piece)
    """
    if grace != 0 and topic is None and database.value("SELECT bool_or(earliest IS NULL) FROM writers"):
        terms = replace(terms, has_untimed=True)
    most_lines = max(each.lines_before + each.receipt.tally.facts.lines for each in places.pieces)
    plan = StagePlan(terms, extent, grace is not None, buckets.count, logged, (), stages.SLICE_ROWS, buckets.all_cores)
    plan = replace(plan, tables=(pieces,), most_lines=most_lines)
    longest_attempt = 0
    if topic is not None:
        plan, topic, longest_attempt = _add_records(database, buckets, plan, topic, grace, places.date_shift)
    elif database.value("SELECT sum(without_id) FROM writers"):
        buckets.run("Gathering each offset", partial(stages.by_offset, plan, None, buckets.count))
        buckets.run("Naming the offsets", partial(stages.name_offsets, plan))

    memberships = checks.memberships("writers")
    plan = replace(plan, tables=(*plan.tables, RowBlock("memberships", database.table(memberships))))
    subscriptions = _subscriptions(database, buckets, plan)
    database.put("subscriptions", subscriptions)
    routes = RowBlock("routes", checks.stated_routes(terms.promise))
    plan = replace(
        plan, tables=(*plan.tables, RowBlock("subscriptions", subscriptions), routes, RowBlock("scales", scales))
    )
    put_blocks(database, buckets.run("Checking the messages", partial(stages.deliver, plan)))

    edges = find_edges(database, terms, extent, grace, longest_attempt)
    database.put("limits", edges.limits)
    if grace != 0 and topic is None:
        doubted = {each.group for each in edges.doubts}
        edges.doubts += (each for each in find_stalls(database, terms, extent.usual_last) if each.group not in doubted)
    plan = replace(plan, tables=(files, RowBlock("limits", edges.limits)))
    if terms.has_untimed:
        plan = replace(plan, tables=(*plan.tables, RowBlock("passed", untimed.passed_lines(database))))
    if topic is not None:
        overtaken = {row["partition_id"]: row["log_offset"] for row in database.rows(_OVERTAKEN)}
        positions = topic.positions(overtaken, topic.due(grace, extent.last))
        plan = replace(plan, tables=(*plan.tables, RowBlock("positions", positions)))
    step = "Checking the order" if plan.terms.checks_order else "Checking the consumers"
    put_blocks(database, buckets.run(step, partial(stages.judge_slices, plan)))
    put_blocks(database, buckets.run("Gathering the findings", partial(stages.conclude, plan)))
    database.keep("totals", _TOTALS)
    database.keep("lag", _lag(extent))
    if topic is not None:
        topic = topic.with_unstored(database.value(_UNSTORED))
    return extent, edges.doubts, topic


def _add_records(
    database: SqlDatabase, buckets: Buckets, plan: StagePlan, topic: TopicSnapshot, grace: float | None, date_shift: int
) -> tuple[StagePlan, TopicSnapshot, int]:
    """Add a topic's records to the buckets, and name all offsets.

    Returns the plan with the table `reached`, the topic as fitted to the logs, and the longest attempt in microseconds.
    """
    terms = plan.terms
    extent = plan.extent
    began = database.value(f"SELECT min({dated('earliest', date_shift)}) FROM writers WHERE grp IS NOT NULL")
    has_dates = extent.last >= _FIRST_DATE
    opens, _ = stated_limits(terms, extent, began, grace, 0)
    ends = extent.last + max(terms.tolerance, checks.MICROS)  # a log may have whole seconds only
    topic = topic.for_logs(LoggedOffsets(_logged_offsets(database, topic), opens * has_dates, ends * has_dates), grace)
    tasks = buckets.count
    buckets.count = max(tasks, topic.judged // stages.BUCKET_ROWS + 1)
    plan = replace(plan, buckets=buckets.count)
    of_topic = (
        RowBlock("audited", topic.audited),
        RowBlock("moments", pa.table({"opens": [opens]})),
    )
    gathering = partial(stages.by_offset, replace(plan, tables=(*plan.tables, *of_topic)), topic, tasks)
    put_blocks(database, buckets.run("Gathering each offset", gathering, fills_all=buckets.count > tasks))
    longest_attempt = max(database.value("SELECT max(micros) FROM attempts") or 0, 0)
    _, closes = stated_limits(terms, extent, began, grace, longest_attempt)
    moments = pa.table({"closes": [closes], "long_ago": [extent.last - COMMIT_SECONDS * checks.MICROS]})
    naming = partial(stages.name_offsets, replace(plan, tables=(*plan.tables, RowBlock("moments", moments))))
    put_blocks(database, buckets.run("Naming the offsets", naming))
    database.keep("reached", "SELECT partition_id, max(COLUMNS(* EXCLUDE partition_id)) FROM reached GROUP BY ALL")
    old = {row["partition_id"]: row["long_ago"] for row in database.rows("FROM reached WHERE long_ago IS NOT NULL")}
    plan = replace(plan, tables=(*plan.tables, RowBlock("reached", database.table("FROM reached"))))
    return plan, topic.with_old_offsets(old), longest_attempt


_UNSTORED: Final = """
    SELECT CASE WHEN sum(taken) > 0 THEN sum(untaken) ELSE 0 END
        - (SELECT coalesce(sum(cases), 0) FROM case_counts WHERE kind IN ('lost', 'overdue'))
    FROM sent
"""
"""How many more messages the publisher has logged, and no consumer has, than there are records to account for them."""
_OVERTAKEN: Final = """
    SELECT partition_id, coalesce(min(log_offset), min(by_closing)) AS log_offset
    FROM reached LEFT JOIN next_reached USING (partition_id) GROUP BY partition_id
"""
"""The offset of each partition below which a gap begins before the logs close, as `checks.of_gaps` demands."""


def _measure(database: SqlDatabase, date_shift: int) -> tuple[LogExtent, pa.Table]:
    """Return the extent of the logs, and the table `scales` with the first of each group's periods and their width."""
    times = ", ".join(f"{dated(name, date_shift)} AS {name}" for name in ("earliest", "latest"))
    database.keep(
        "minutes",
        f"""
        SELECT * REPLACE ({times}) FROM (
            SELECT grp, sum(events) AS events, min(earliest) AS earliest, max(latest) AS latest FROM rhythm
            GROUP BY grp, minute
        )
        """,
    )
    (row,) = database.rows(f"""
        WITH bulk AS ({_bulk("(SELECT * REPLACE ('' AS grp) FROM minutes)")})
        SELECT (SELECT coalesce(sum(events), 0) FROM writers) AS events,
            coalesce(min(earliest), 0) AS "first", coalesce(max(latest), 0) AS "last",
            coalesce(min(CASE WHEN latest >= since - length THEN earliest END), 0) AS usual_first,
            coalesce(max(CASE WHEN earliest <= since + 2 * length THEN latest END), 0) AS usual_last
        FROM minutes, bulk
    """)
    scales = f"SELECT grp, since, length // {stages.PERIODS} + 1 AS width FROM ({_bulk('minutes')})"
    return LogExtent(**row), database.table(scales)


def _bulk(minutes: str) -> str:
    """Return the query of the time in which each group has all its lines but the share `STRAY` at either end."""
    return f"""
        SELECT grp, min(earliest) AS since, max(latest) - min(earliest) AS length FROM (
            FROM {minutes} QUALIFY least(
                sum(events) OVER (PARTITION BY grp ORDER BY earliest),
                sum(events) OVER (PARTITION BY grp ORDER BY earliest DESC)
            ) > {STRAY} * sum(events) OVER (PARTITION BY grp)
        ) GROUP BY grp
    """


def _files_and_pieces(pieces: Sequence[LocatedPiece], topic: TopicSnapshot | None) -> tuple[RowBlock, RowBlock]:
    """Return the tables `files` and `pieces`. A piece's `file` is an index, from 1, into the one list of `names`."""
    located = [(each.receipt.piece, each.receipt.file, each.lines_before) for each in pieces]
    located += [(-1 - index, file, 0) for index, file in enumerate(topic.files if topic else ())]
    numbers = {file: number for number, file in enumerate(dict.fromkeys(file for _, file, _ in located), start=1)}
    rows = [{"piece": piece, "file": numbers[file], "lines_before": before} for piece, file, before in located]
    names = pa.table({"names": pa.array([list(numbers)], pa.list_(pa.string()))})
    return RowBlock("files", names), RowBlock("pieces", pa.Table.from_pylist(rows, _PIECES))


def _logged_offsets(database: SqlDatabase, topic: TopicSnapshot) -> dict[str | None, tuple[int, int]]:
    """Return the first and the last offset of each partition. Raises `InputUnusable` if no line has any."""
    database.put("audited", topic.audited)
    rows = database.rows("""
        SELECT coalesce(partition_id, only_partition) AS number, min(first_offset) AS "first",
            max(last_offset) AS "last"
        FROM readers r, audited a
        WHERE coalesce(r.topic, a.topic) = a.topic AND coalesce(r.grp, a.grp) = a.grp AND first_offset IS NOT NULL
        GROUP BY ALL
    """)
    if not rows:
        raise InputUnusable(
            f"no line shows {topic.group} at an offset of {topic.source.topic}: check both names, and the mapping"
        )
    return {row["number"]: (row["first"], row["last"]) for row in rows}


def _subscriptions(database: SqlDatabase, buckets: Buckets, plan: StagePlan) -> pa.Table:
    """Return the table `subscriptions`. It takes a stage only if the promise names no groups and lines are terse."""
    if plan.terms.promise.groups is not None:
        return checks.stated_subscriptions(plan.terms.promise.groups)
    has_terse_lines = database.value(f"""
        SELECT bool_or(event NOT IN {checks.OF_PUBLISHER} AND grp IS NULL)
            OR (bool_or(event NOT IN {checks.OF_PUBLISHER} AND without_topic > 0) AND sum(without_topic) < sum(events))
        FROM writers
    """)
    if not has_terse_lines:
        return database.table("SELECT DISTINCT coalesce(topic, '') AS topic, grp FROM readers")
    found = buckets.engine.run("Finding the groups", partial(stages.find_subscriptions, plan), buckets.tasks)
    put_blocks(database, found.results)
    return database.table("SELECT DISTINCT topic, grp FROM found")


# -------------------------------------------------------------------------------------------------------- measures

_TOTALS: Final = """
    SELECT "group", topic, CAST(sum(COLUMNS(* EXCLUDE ("group", topic))) AS BIGINT) FROM (
        SELECT grp AS "group", topic, published, handled, redelivered, dead_lettered, 0 AS lost, 0 AS not_judged,
            unpublished
        FROM sums
        UNION ALL
        SELECT "group", topic, 0, 0, 0, 0, CASE WHEN status IN ('violated', 'allowed') THEN cases ELSE 0 END,
            CASE WHEN status IN ('not-judged', 'undecided') THEN cases ELSE 0 END, 0
        FROM case_counts WHERE kind = 'lost'
    ) GROUP BY "group", topic
"""
"""The messages of each group and topic by what became of them. The group is null where a topic has no consumer."""


def _lag(extent: LogExtent) -> str:
    """Return the time from a message's first line to its handling, by group and by the time of that first line."""
    return f"""
        SELECT grp AS "group", {extent.usual_first} + nth * {extent.lag_width} AS micros,
            CAST(sum(messages) AS BIGINT) AS handled, sum(all_lag) / sum(messages) / 1000 AS mean_ms,
            CAST(max(most_lag) AS DOUBLE) / 1000 AS max_ms
        FROM lags GROUP BY grp, nth
    """
