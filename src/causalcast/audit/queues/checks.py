"""The rules of a queue, as queries for DuckDB. The audit of complete logs and the monitor share all of them.

No text of a log or mapping is ever part of a query. A query sees one bucket: all lines of some ids, or all items of
some slices of lanes. The tables, in the order in which they are made:

- `logged`: `event`, `process`, `id`, `topic`, `grp`, `message_key`, `partition_id`, `log_offset`, `micros`, `file` and
  `line`, as the lines give them. `file` is a name or a number. An unknown time or line is 0.
- `events`: the same with topics and groups filled in. `grp` is null for a publisher, and where no line tells it.
  Each run of a job has an id of its own: see `runs`.
- `of_any_topic`: `id` and `any_topic`, for each message that is published without a topic, and has no other line.
- `subscriptions`: `topic` and `grp`, for each group that is owed the messages of a topic.
- `routes`: `source`, `forwarder` and `target`, for each hop of a pipeline.
- `addressed`, `deliveries` and `suspects`: the results of the queries of these names.
- `limits`: the columns `LIMITS` for each group.
- `passed`: for logs without times, the lines between which a group has gone past a message. See `untimed`.
- pairs: `topic`, `grp`, and the items `earlier` and `later`, which are neighbours in one lane.

- A *group* is a consumer group, and a *delivery* is what one group is owed of one message.
- A *line* is a line of a log as the struct `LINE`, which sorts by time.
- A *moment* is the struct `MOMENT`: only those fields of a line that order it. A delivery keeps two moments,
  `published` and `handled`, and sorting moments is most of the work.
- A *lane* is a key, a partition or a whole topic. An *item* is a message, an attempt or an offset in a lane, as the
  struct `ITEM`. Items sort by `ordinal`, which is the time of publishing, the time of the receipt, or the offset.
- In a query, `step` is the event of a line, or `ungrouped` for a consumer's line without a group. `entry` is the line.
- The *promise* is what the mapping says that the queue guarantees, such as at-least-once delivery.

Each check returns *cases*: rows with the columns `CASES`. The `status` of a case is `violated`, `undecided`,
`allowed` by the promise, or `not-judged`.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final, Literal

import pyarrow as pa

from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.mapping.promise import DEFAULT_TOLERANCE, Promise
from causalcast.audit.mapping.workers import WORKERS, TaskHolder
from causalcast.audit.queues.database import SqlDatabase
from causalcast.audit.queues.runs import in_runs

MICROS: Final = 10**6
"""Microseconds in a second."""
TRAIL: Final = 64
"""The first lines of a delivery, by number, among which overlapping attempts are looked for."""
EVIDENCE: Final = 8
"""The most lines that a finding quotes."""
DEFAULT_GROUP: Final = "consumers"
"""The one group of logs that name none."""
EVERY_TOPIC: Final = "*"
OF_PUBLISHER: Final = ("published", "aborted")
"""The events that are about no group."""
LANES: Final = {"key": "message_key", "partition": "partition_id", "topic": "topic"}
"""The column of each kind of lane."""

LINE: Final = "struct_pack(micros, file, line, event, process, id)"
MOMENT: Final = "struct_pack(micros, file, line, process)"
ITEM: Final = "struct_pack(ordinal, sent, id, done, message_key, partition_id, log_offset, is_published)"
PLACE: Final = "coalesce(partition_id || '/', '') || log_offset"
"""The name of a message of which only the offset is known."""
NO_TEXT: Final = "CAST(NULL AS VARCHAR)"
NEVER: Final = 2**62
LIMITS: Final = pa.schema(
    [
        ("grp", pa.string()),
        *((name, pa.int64()) for name in ("opens", "closes", "opens_alone", "closes_alone", "sure_from", "sure_until")),
        ("is_skewed", pa.bool_()),
        *((name, pa.int64()) for name in ("usually_closes", "most_lag")),
    ]
)
"""A missing message is judged if its time lies between `opens` and `closes`, or, if no line shows its publishing,
between `opens_alone` and `closes_alone`. Before `sure_from` and after `sure_until` a log is absent, so a loss is
undecided. `is_skewed` says that clocks are hours apart. Between `closes` and `usually_closes` only a few slow messages
excuse a missing one, so that is undecided too. `most_lag` is the longest lag. All but the first may be null."""
_EVIDENCE_LINE: Final = pa.struct(
    [
        ("micros", pa.int64()),
        ("file", pa.string()),
        ("line", pa.int64()),
        *((name, pa.string()) for name in ("event", "process", "id")),
    ]
)
CASES: Final = pa.schema(
    [
        *((name, pa.string()) for name in ("kind", "status", "reason", "group", "topic", "key", "message", "other")),
        ("count", pa.int64()),
        ("micros", pa.int64()),
        ("evidence", pa.list_(_EVIDENCE_LINE)),
    ]
)
"""The columns of a case. `outputs` says what they mean."""
POSITION: Final = "(partition_id, log_offset)"
"""The further columns of a case, by which incidents are told."""
REPORTED: Final = ("violated", "undecided")
"""The statuses of the cases that a user gets as findings."""
IS_REPORTED: Final = f"status IN {REPORTED}"
FOUND_SUBSCRIPTIONS: Final = "SELECT DISTINCT topic, grp FROM events WHERE grp IS NOT NULL"
"""The query of `subscriptions` where the promise names no groups."""


@dataclass(frozen=True, slots=True)
class CheckTerms:
    """What the text of the queries depends on: the promise, and what the logs show."""

    promise: Promise
    tolerance: int
    """Microseconds by which the clocks of two processes may differ."""
    has_publisher: bool
    """Whether the logs show what was published, or routes imply it. Without that, offsets tell what is missing."""
    has_offsets: bool
    has_groups: bool
    by_lines: bool
    """Whether the lines of one file are in the order of their events."""
    has_record: bool = False
    """Whether the rows `published` are the records of a Kafka topic, and the table `positions` has the commits."""
    deadline: int | None = None
    """Microseconds from its first line within which a message must be handled: a grace above 0."""
    retry_delay: int | None = None
    """The most microseconds for which a retry was put off, where the logs tell."""
    holders: tuple[TaskHolder, ...] = ()
    """The rows of the table `holders`: the workers in which an unfinished task may be waiting for its time."""
    has_aborts: bool = False
    """Whether the mapping has the event `aborted`."""
    has_topics: bool = False
    """Whether the mapping has the field `topic`."""
    has_untimed: bool = False
    """Whether the order of lines must tell the edges: some process logs no times, and the run may not be whole."""
    dropped: tuple[tuple[int, int], ...] = ()
    """The first and the last time of each stretch of which a collector says that it has dropped lines."""
    reused_ids: Literal["none", "named", "all"] = "none"
    """The ids under which a job may run several times: see `runs`."""
    delayed_topics: frozenset[str] = frozenset()
    """The topics whose open messages seem to wait for their time, and so are no sign that a group has stopped."""
    last_line: int = 0
    """The time of the last line in a worker's format in any of the logs. It may be no event."""

    @classmethod
    def of(cls, mapping: LogMapping, *, has_publisher: bool, by_lines: bool) -> CheckTerms:
        """Return the terms of a queue's mapping."""
        assert mapping.promise is not None
        seconds = DEFAULT_TOLERANCE if mapping.options.tolerance is None else mapping.options.tolerance
        return cls(
            promise=mapping.promise,
            tolerance=round(seconds * MICROS),
            has_publisher=has_publisher or bool(mapping.promise.routes),
            has_offsets="offset" in mapping.fields,
            has_groups="group" in mapping.fields,
            by_lines=by_lines,
            has_topics="topic" in mapping.fields,
            has_aborts="aborted" in mapping.events.values(),
            reused_ids="all" if mapping.preset == "rq" else "named" if mapping.preset in WORKERS else "none",
        )

    @property
    def checks_order(self) -> bool:
        """Whether an order is promised, and the logs tell which message was the earlier."""
        return self.promise.order != "none" and (self.has_publisher or self.has_offsets)

    @property
    def orders_by_time(self) -> bool:
        """Whether the messages of a lane are sorted by the time of their publishing, and not by their offsets."""
        return self.has_publisher and not self.has_record

    @property
    def checks_gaps(self) -> bool:
        """Whether a gap between offsets shows a loss, where no line shows the publishing of its neighbours."""
        return self.has_offsets and not self.has_record and self.promise.offsets == "consecutive"

    @property
    def only_group(self) -> str:
        """The group of all consumers, where the mapping has no field for it."""
        return min(self.promise.named_groups, default=DEFAULT_GROUP)


def stated_subscriptions(groups: tuple[str, ...] | dict[str, tuple[str, ...]]) -> pa.Table:
    """Return `subscriptions` for the `groups` of a promise."""
    by_topic = groups if isinstance(groups, dict) else {EVERY_TOPIC: groups}
    pairs = sorted({(topic, group) for topic, names in by_topic.items() for group in names})
    rows = [{"topic": topic, "grp": group} for topic, group in pairs]
    return pa.Table.from_pylist(rows, pa.schema([("topic", pa.string()), ("grp", pa.string())]))


def stated_routes(promise: Promise) -> pa.Table:
    """Return `routes` for a promise."""
    schema = pa.schema([(name, pa.string()) for name in ("source", "forwarder", "target")])
    return pa.Table.from_pylist([dict(zip(schema.names, route, strict=True)) for route in promise.routes], schema)


# ---------------------------------------------------------------------------------------------------- deliveries


def named(lines: str) -> str:
    """Return the query of some lines, in which a line with only an offset has the id of other lines with that offset.

    The id stays null if no line tells it, or if several topics have that offset and the line names none of them.
    """
    return f"""
        FROM {lines} WHERE id IS NOT NULL OR log_offset IS NULL
        UNION ALL
        SELECT l.* REPLACE (n.id AS id) FROM {lines} l LEFT JOIN (
            SELECT w.topic, w.partition_id, log_offset, min(k.id) AS id
            FROM (SELECT DISTINCT topic, partition_id, log_offset FROM {lines} WHERE id IS NULL) w
            JOIN {lines} k USING (log_offset)
            WHERE k.id IS NOT NULL AND k.partition_id IS NOT DISTINCT FROM w.partition_id
                AND coalesce(k.topic = w.topic, true)
            GROUP BY ALL HAVING min(k.topic) IS NOT DISTINCT FROM max(k.topic)
        ) n ON n.log_offset = l.log_offset AND n.topic IS NOT DISTINCT FROM l.topic
            AND n.partition_id IS NOT DISTINCT FROM l.partition_id
        WHERE l.id IS NULL AND l.log_offset IS NOT NULL
    """


def memberships(lines: str) -> str:
    """Return the query of `memberships`: the processes that name only one group in a table."""
    return f"SELECT process, min(grp) AS grp FROM {lines} GROUP BY process HAVING min(grp) = max(grp)"


def complete_events(database: SqlDatabase, terms: CheckTerms) -> None:
    """Define `events` from `logged`. A line such as `done id=7` gets its topic and group from other lines.

    These are, in this order: the latest earlier line of the same process about the same id; for the topic, the only
    one under which the id is known; for the group, the only one that the process names, which the table `memberships`
    has as `process` and `grp`.

    Also define `of_any_topic`: the ids that only publishers log, and without a topic. Where only consumers name topics,
    those are just the messages that never arrived.
    """
    (lacking,) = database.rows(f"""
        SELECT count(topic) BETWEEN 1 AND count(*) - 1 AS topics, count(topic) < count(*) AS any_topic,
            bool_or(grp IS NULL AND event NOT IN {OF_PUBLISHER}) AS groups
        FROM logged
    """)
    database.keep(
        "of_any_topic",
        f"""
        SELECT id, '{EVERY_TOPIC}' AS any_topic FROM logged WHERE {terms.has_topics and lacking["any_topic"]}
        GROUP BY id HAVING bool_and(topic IS NULL AND event IN {OF_PUBLISHER})
        """,
    )
    lacks_topics_or_groups = lacking["topics"] or (terms.has_groups and lacking["groups"])
    if not lacks_topics_or_groups:
        completed = "SELECT * REPLACE (coalesce(topic, '') AS topic) FROM logged"
        database.view("events", in_runs(database, terms, completed))
        return
    database.keep(
        "completed",
        f"""
        SELECT l.* REPLACE (
            coalesce(l.topic, t.topic, '') AS topic,
            CASE WHEN event NOT IN {OF_PUBLISHER} THEN coalesce(l.grp, m.grp) END AS grp)
        FROM (
            SELECT * REPLACE (
                last_value(topic IGNORE NULLS) OVER so_far AS topic, last_value(grp IGNORE NULLS) OVER so_far AS grp)
            FROM logged WINDOW so_far AS (
                PARTITION BY id, process ORDER BY micros, line, topic NULLS LAST, grp NULLS LAST
                ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW)
        ) l
        LEFT JOIN (SELECT id, min(topic) AS topic FROM logged GROUP BY id HAVING min(topic) = max(topic)) t USING (id)
        LEFT JOIN memberships m USING (process)
        """,
    )
    database.view("events", in_runs(database, terms, "FROM completed"))


def addressed(terms: CheckTerms, *, every_topic: bool, owner: str = "e.grp", forwards: str = "true") -> str:
    """Return the query of `addressed`: `events`, with each line without a group repeated for every owed group.

    An acknowledgement on a route also stands for the publishing on the next topic, so that a message which is dropped
    between two hops is missing there. The next topic has keys and offsets of its own. A message `of_any_topic` is owed
    to every group.

    `every_topic` says that `subscriptions` is for `EVERY_TOPIC`. `owner` is the expression for the one group that a
    line is for, if any. `forwards` is the condition that a line has not been sent along its routes before.
    """
    topic = f"'{EVERY_TOPIC}'" if every_topic else "coalesce(any_topic, e.topic)"
    lines = "FROM events"
    if terms.promise.routes:
        lines += f"""
            UNION ALL
            SELECT e.* REPLACE ('published' AS event, target AS topic,
                NULL AS grp, NULL AS message_key, NULL AS partition_id, NULL AS log_offset)
            FROM events e JOIN routes ON source = topic AND (forwarder IS NULL OR forwarder = grp)
            WHERE event = 'acknowledged' AND {forwards}"""
    return f"""
        SELECT e.* REPLACE (coalesce({owner}, s.grp) AS grp),
            CASE WHEN e.grp IS NULL AND event NOT IN {OF_PUBLISHER} THEN 'ungrouped' ELSE event END AS step
        FROM ({lines}) e LEFT JOIN of_any_topic a ON a.id = e.id
        LEFT JOIN (SELECT topic, grp FROM subscriptions UNION SELECT '{EVERY_TOPIC}', grp FROM subscriptions) s
            ON s.topic = CASE WHEN {owner} IS NULL THEN {topic} END
        WHERE event <> 'subscribed'
    """


_SIDE: Final = "[-._](retry([-._]?[0-9]+[a-z]*)?|dlt|dlq)$"
"""Matches the usual ending of the names of retry and dead-letter topics, and of the groups that read them."""


def _main_name(name: str) -> str:
    """Return the expression for the name of a topic or group without the ending of a side topic."""
    return f"regexp_replace({name}, '(?i){_SIDE}', '')"


_SIDE_LINES: Final = f"""
    WITH topics AS (
        SELECT topic, {_main_name("topic")} AS main_topic, lower(topic[-3:]) IN ('dlt', 'dlq') AS is_for_dead_letters
        FROM (SELECT DISTINCT topic FROM addressed)
    )
    SELECT t.topic, id, bool_or(is_given_up AND s.topic <> t.topic) AS was_given_up,
        list(struct_pack(reader, has_ended, since)) FILTER (s.topic <> t.topic) AS elsewhere
    FROM (
        SELECT main_topic, topic, id, grp AS reader, min(micros) AS since,
            bool_or(step = 'published' AND is_for_dead_letters) AS is_given_up,
            bool_or(step IN ('acknowledged', 'dead_lettered')) AS has_ended
        FROM addressed JOIN (FROM topics WHERE topic <> main_topic) USING (topic) GROUP BY ALL
    ) s JOIN topics t USING (main_topic) GROUP BY ALL
"""
"""For each topic and message, what became of the message on the other side topics of the same main topic."""
_GOES_ON_ELSEWHERE: Final = f"""
    was_given_up OR len(list_filter(elsewhere, lambda other: starts_with(other.reader, {_main_name("grp")})
        AND (other.has_ended OR other.since > first_seen OR topic = {_main_name("topic")}))) > 0"""
"""The condition that a group's debt has ended on a side topic, or has moved to one. Then only the last is missing."""


def _first_moment(step: str) -> str:
    return f"min({MOMENT}) FILTER (step = '{step}')"


def _only_moment(step: str) -> str:
    """Return the aggregate for the moment of a step that has one line. Of several lines, only the time is right."""
    fields = (
        f"{name} := min(CASE WHEN step = '{step}' THEN {name} END)" for name in ("micros", "file", "line", "process")
    )
    return f"CASE WHEN bool_or(step = '{step}') THEN struct_pack({', '.join(fields)}) END"


def keep_deliveries(database: SqlDatabase, terms: CheckTerms) -> None:
    """Define `deliveries`. The least of whole moments doubles the query's cost, so only repeated steps get that."""
    database.keep("deliveries", deliveries(terms, _only_moment))
    database.change(f"""
        UPDATE deliveries d SET published = r.published, handled = r.handled FROM (
            SELECT a.topic, a.grp, a.id,
                {_first_moment("published")} AS published, {_first_moment("acknowledged")} AS handled
            FROM addressed a
            SEMI JOIN (FROM deliveries WHERE publications > 1 OR acknowledgements > 1) USING (topic, id)
            GROUP BY ALL
        ) r WHERE d.topic = r.topic AND d.id = r.id AND d.grp IS NOT DISTINCT FROM r.grp
    """)


def deliveries(terms: CheckTerms, moment_of: Callable[[str], str] = _first_moment) -> str:
    """Return the query of `deliveries`: a row for each message and group.

    `born` is the time of publishing, or the time of the earliest line if no line shows the publishing. `attempts`
    counts the receipts, or the outcomes where the logs show more outcomes than receipts. A message `is_aborted`
    unless it was published again afterwards. A record of a topic is one publishing.
    """
    is_aborted = "bool_or(step = 'aborted')" if terms.has_record else "false"
    if terms.has_aborts and not terms.has_record:
        last = f"max(CASE WHEN step IN {OF_PUBLISHER} THEN (micros, line, step = 'aborted') END)"
        is_aborted = f"coalesce(({last})[3], false)"
    return f"""
        SELECT d.*, greatest(receipts, acknowledgements + greatest(failures, retries)) AS attempts,
            coalesce(published.micros, first_seen) AS born,
            acknowledgements = 0 AND dead_letters = 0 AND NOT is_aborted
                AND NOT (attempts > 0 AND coalesce({_GOES_ON_ELSEWHERE}, false)) AS is_missing
        FROM (
            SELECT topic, grp, id,
                min(message_key) AS message_key, min(partition_id) AS partition_id, min(log_offset) AS log_offset,
                {moment_of("published")} AS published, {moment_of("acknowledged")} AS handled,
                count(CASE WHEN step = 'published' THEN 1 END) AS publications,
                count(CASE WHEN step = 'received' THEN 1 END) AS receipts,
                count(CASE WHEN step = 'acknowledged' THEN 1 END) AS acknowledgements,
                count(CASE WHEN step = 'failed' THEN 1 END) AS failures,
                count(CASE WHEN step = 'retried' THEN 1 END) AS retries,
                count(CASE WHEN step = 'dead_lettered' THEN 1 END) AS dead_letters,
                count(CASE WHEN step = 'ungrouped' THEN 1 END) AS ungrouped,
                {is_aborted} AS is_aborted,
                min(micros) AS first_seen,
                max(micros) AS last_seen,
                max(CASE WHEN step = 'retried' THEN micros END) AS last_retry
            FROM addressed GROUP BY topic, grp, id
        ) d LEFT JOIN ({_SIDE_LINES}) USING (topic, id)
    """


def suspects(terms: CheckTerms) -> str:
    """Return the query of `suspects`: the deliveries that may have a fault, with their first lines."""
    return f"""
        WITH suspect AS (
            FROM deliveries WHERE grp IS NOT NULL AND (is_missing OR attempts > 1 OR is_aborted OR {_is_late(terms)})
        )
        FROM suspect JOIN (
            SELECT topic, grp, id, list(entry ORDER BY entry) AS trail FROM (
                SELECT topic, grp, id, {LINE} AS entry FROM addressed SEMI JOIN suspect USING (topic, grp, id)
                QUALIFY row_number() OVER (PARTITION BY topic, grp, id ORDER BY entry) <= {TRAIL}
            ) GROUP BY topic, grp, id
        ) USING (topic, grp, id)
    """


def _is_late(terms: CheckTerms) -> str:
    """Return the condition that a delivery was handled after its deadline, or was still being tried then."""
    if terms.deadline is None:
        return "false"
    ended = "CASE WHEN is_missing THEN last_seen ELSE handled.micros END"
    return f"coalesce(born > 0 AND {ended} - born > {terms.deadline + terms.tolerance}, false)"


# ------------------------------------------------------------------------------------------- checks of one message


def of_messages(terms: CheckTerms, *, has_grace: bool) -> str:
    """Return the cases `lost`, `overdue`, `aborted`, `duplicate` and `overlap` among `suspects`."""
    placed = _by_commits(terms) if terms.has_record else _by_times(terms, has_grace=has_grace)
    is_undecided = "ungrouped > 0 OR born < sure_from OR born > sure_until OR fate IN ('held', 'slow', 'untimed')"
    is_undecided += f" OR {_is_dropped(terms, 'born', 'last_seen + coalesce(most_lag, 0)')}"
    if has_grace:  # the limits then compare two clocks
        is_undecided += " OR is_skewed"
    if terms.promise.offsets == "sparse":  # the broker no longer knows whether an expired offset held a message
        is_undecided += " OR fate = 'expired'"
    status = f"""
        CASE kind
            WHEN 'lost' THEN CASE WHEN is_missing AND fate IS DISTINCT FROM 'overdue'
                THEN {_loss_status(terms, is_undecided)} END
            WHEN 'overdue' THEN CASE WHEN NOT is_aborted AND fate = 'overdue' THEN 'violated' END
            WHEN 'aborted' THEN CASE WHEN is_aborted AND acknowledgements > 0 THEN 'violated' END
            WHEN 'duplicate' THEN CASE WHEN {_is_duplicate(terms)} THEN
                CASE WHEN len(trail) = {TRAIL} OR {_is_duplicate(terms, _distinct_lines)} THEN 'violated'
                ELSE 'undecided' END END
            WHEN 'overlap' THEN CASE WHEN len(sure) > 0 THEN 'violated' WHEN len(possible) > 0 THEN 'undecided' END
        END"""
    case = case_columns(
        kind="kind",
        status=status,
        partition="partition_id",
        offset="log_offset",
        reason="""CASE WHEN kind = 'lost' THEN coalesce(edge, fate)
            WHEN kind = 'duplicate' AND publications >= greatest(acknowledgements, 2) THEN 'published-twice' END""",
        key="message_key",
        message="id",
        micros=f"CASE WHEN kind = 'duplicate' THEN {_REPEATED_AT} ELSE born END",
        evidence=f"CASE WHEN kind = 'overlap' THEN list_sort((sure || possible)[1]) ELSE trail[1:{EVIDENCE}] END",
    )
    kinds = "unnest(['lost', 'overdue', 'aborted', 'duplicate', 'overlap'])"
    return f"""
        FROM (SELECT {case} FROM (SELECT *, {kinds} AS kind FROM ({_overlaps(terms, placed)})))
        WHERE status IS NOT NULL
    """


def _lines_of(event: str) -> str:
    """Return the expression for the lines of one event in `trail`."""
    return f"list_filter(trail, lambda e: e.event = '{event}')"


_REPEATED_AT: Final = f"""coalesce(
    CASE WHEN reason = 'published-twice' THEN ({_lines_of("published")}[2]).micros END,
    ({_lines_of("acknowledged")}[2]).micros, ({_lines_of("received")}[2]).micros, born)"""
"""The time of the line that repeats a message."""


def _is_dropped(terms: CheckTerms, first: str, last: str) -> str:
    """Return the condition that a collector has dropped lines at some time between two."""
    overlaps = (
        f"({first} <= {until + terms.tolerance} AND ({first} = 0 OR {last} >= {since - terms.tolerance}))"
        for since, until in terms.dropped
    )
    return " OR ".join(overlaps) or "false"


def begun_again(most: int) -> str:
    """Return the query of some `receipts` among `suspects`: two of one process, with no line of it between them."""
    following = "list_filter(trail, lambda e: e.process = r.process AND e > r AND e.event <> 'published')[1]"
    pairs = f"list_transform({_lines_of('received')}, lambda r: [r, {following}])"
    return f"""
        FROM (
            SELECT list_filter({pairs}, lambda pair: (pair[2]).event = 'received')[1] AS receipts
            FROM suspects WHERE receipts > 1
        ) WHERE receipts IS NOT NULL ORDER BY receipts LIMIT {most}
    """


def _by_times(terms: CheckTerms, *, has_grace: bool) -> str:
    """Return `suspects` with `edge`, a reason not to judge a loss, and the `fate`: overdue, held, untimed or slow."""
    is_at_an_edge = "false"
    if terms.has_untimed:
        process, file, line = (
            f"coalesce(s.published.{name}, s.trail[-1].{name})" for name in ("process", "file", "line")
        )
        is_at_an_edge = f"""born = 0 AND NOT EXISTS (
            FROM passed p WHERE p.grp = s.grp AND p.is_published = (s.published IS NOT NULL)
                AND p.process = {process} AND p.file = {file} AND p.first_line < {line} AND {line} < p.last_line
        )"""
    is_held = "false"
    if terms.holders:
        is_held = """last_retry IS NULL AND EXISTS (
            FROM holders h WHERE h.process = s.trail[-1].process AND h.name = s.topic
                AND h.since // 1000 <= s.last_seen AND h.until // 1000 >= judged_until
        )"""
    is_waiting = "last_retry = last_seen"
    if terms.retry_delay is not None:  # Celery logs the receipt of a retry at once, and not when it is due
        is_waiting = f"last_retry + {terms.retry_delay} > coalesce(judged_until, 0)"
    return f"""
        SELECT s.*, sure_from, sure_until, is_skewed, most_lag,
            CASE WHEN published IS NULL THEN opens_alone ELSE opens END AS judged_from,
            CASE WHEN published IS NULL THEN closes_alone ELSE closes END AS judged_until,
            CASE WHEN {"false" if has_grace else is_waiting} THEN 'retry'
                WHEN born = 0 THEN NULL
                WHEN born > judged_until AND born >= judged_from AND last_seen <= usually_closes THEN NULL
                WHEN judged_until IS NULL OR {"last_seen" if has_grace else "born"} > judged_until THEN 'end'
                WHEN born < judged_from THEN 'start' END AS edge,
            CASE WHEN {_is_late(terms)} AND is_skewed IS NOT true AND (NOT is_missing OR edge = 'end')
                THEN 'overdue' WHEN {is_held} THEN 'held' WHEN {is_at_an_edge} THEN 'untimed'
                WHEN born > judged_until AND edge IS NULL THEN 'slow' END AS fate
        FROM suspects s LEFT JOIN limits USING (grp)
    """


def _by_commits(terms: CheckTerms) -> str:
    """Return `suspects` with `edge`, and with the `fate` that the broker shows: skipped, expired or overdue.

    `positions` has for each partition its `log_start`, the group's `committed` offset, and the first and last offset in
    the logs. A record that waits is overdue if it is older than `due`. Below `overtaken`, the logs alone show a gap
    that is not at their end. The group may have gone on since its logs were collected, so from there on a commit proves
    a loss only where the grace has passed.
    """
    return f"""
        SELECT s.*, sure_from, sure_until, is_skewed, most_lag,
            CASE WHEN NOT is_missing THEN CASE WHEN {_is_late(terms)} THEN 'overdue' END
                WHEN published IS NULL THEN NULL
                WHEN log_offset < last_logged AND last_seen <= usually_closes
                    AND (last_seen > closes OR log_offset >= coalesce(overtaken, 0)) THEN 'slow'
                WHEN log_offset < log_start THEN 'expired'
                WHEN log_offset < greatest(committed, overtaken) THEN 'skipped'
                WHEN born < due THEN 'overdue'
                WHEN due IS NULL AND receipts > 0 AND last_seen <= closes AND last_retry IS DISTINCT FROM last_seen
                    THEN 'slow' END AS fate,
            CASE WHEN published IS NULL THEN CASE WHEN last_seen > closes THEN 'end' END
                WHEN log_offset < first_logged AND born < opens THEN 'start'
                WHEN fate IS NULL THEN 'waiting'
                WHEN fate IN ('overdue', 'slow') THEN NULL
                WHEN receipts > 0 THEN CASE WHEN last_seen > closes THEN 'end' END
                WHEN log_offset < overtaken THEN NULL
                WHEN due IS NULL OR last_seen > closes THEN 'end' END AS edge
        FROM suspects s LEFT JOIN limits USING (grp) LEFT JOIN positions USING (partition_id)
    """


def _loss_status(terms: CheckTerms, is_undecided: str) -> str:
    """Return the expression for the status of a missing message. `is_undecided` is a condition in SQL."""
    if terms.promise.delivery == "at-most-once":
        return "CASE WHEN edge IS NOT NULL THEN 'not-judged' ELSE 'allowed' END"
    return f"CASE WHEN edge IS NOT NULL THEN 'not-judged' WHEN {is_undecided} THEN 'undecided' ELSE 'violated' END"


def _is_duplicate(terms: CheckTerms, lines_of: Callable[[str], str] | None = None) -> str:
    """Return the condition under which a delivery was repeated more often than the guarantee allows.

    `lines_of` gives the expression that counts the lines of an event, in place of the delivery's own counts.
    """
    acknowledgements, attempts, retries = ["acknowledgements", "attempts", "retries"]
    if lines_of is not None:
        acknowledgements, receipts, failures, retries = map(lines_of, ("acknowledged", "received", "failed", "retried"))
        attempts = f"greatest({receipts}, {acknowledgements} + greatest({failures}, {retries}))"
    return {
        "at-least-once": "false",
        "exactly-once": f"{acknowledgements} > 1",
        # A retry that the consumer asked for is no second delivery by the broker.
        "at-most-once": f"{acknowledgements} > 1 OR {attempts} - {retries} > 1",
    }[terms.promise.delivery]


def _distinct_lines(event: str) -> str:
    """Return the expression that counts an event in `trail`. Lines of one process and time may be one line, copied."""
    identity = "CASE WHEN e.micros > 0 THEN e.process || ' ' || e.micros ELSE CAST(i AS VARCHAR) END"
    return f"list_unique(list_transform(list_filter(trail, lambda e: e.event = '{event}'), lambda e, i: {identity}))"


def _overlaps(terms: CheckTerms, suspects: str) -> str:
    """Return some suspects with the lines of each two attempts that are `sure` or `possible` to have overlapped.

    An attempt is an array: the line of a receipt, and the next line of that process if it ends the attempt. An attempt
    without an end, as after a crash, is known to last only for the moment of its receipt.
    """
    following = f"list_filter(trail, lambda e: e.process = r.process AND e <> r AND (e > r OR {_is_tied('e', 'r')}))"
    # Rows without lines may have equal times. An end that could be that of another receipt is not taken.
    tied_receipts = f"list_filter(trail, lambda x: x.event = 'received' AND x <> r AND {_is_tied('x', 'e')})"
    is_end = f"e.event NOT IN ('published', 'aborted', 'received') AND len({tied_receipts}) = 0"
    end = f"list_filter(({following})[1:1], lambda e: {is_end})"
    receipts = "list_filter(trail, lambda r: r.event = 'received' AND r.micros > 0)"
    attempts = f"list_transform({receipts}, lambda r: [r] || {end})"
    are_competing = f"""
        a[1] < b[1] AND {_of("a", 1, "process")} <> {_of("b", 1, "process")}
        AND len(a) + len(b) > 2"""
    # Each attempt begins at least so long before the other ends.
    depth = f"""
        least({_of("a", -1, "micros")} - {_of("b", 1, "micros")}, {_of("b", -1, "micros")} - {_of("a", 1, "micros")})"""

    def pairs(condition: str) -> str:
        competing = f"list_filter(tries, lambda b: {are_competing} AND {condition})"
        return f"flatten(list_transform(tries, lambda a: list_transform({competing}, lambda b: a || b)))"

    # Within one process, two receipts followed by two acknowledgements are two attempts at once.
    own = f"list_filter(trail, lambda e: e.process = r.process AND e >= r AND e.event NOT IN {OF_PUBLISHER})"
    is_twice_at_once = """
        list_transform(q, lambda e: e.event) = ['received', 'received', 'acknowledged', 'acknowledged']
        AND (q[1]).micros < (q[2]).micros AND (q[2]).micros < (q[3]).micros AND (q[3]).micros < (q[4]).micros"""
    within = f"list_filter(list_transform({receipts}, lambda r: ({own})[1:4]), lambda q: {is_twice_at_once})"
    return f"""
        SELECT *, {pairs(f"{depth} > {terms.tolerance}")} || {within} AS sure,
            {pairs(f"{depth} >= -{terms.tolerance}")} AS possible
        FROM (SELECT *, {attempts} AS tries FROM ({suspects})) t
    """


def _is_tied(line: str, other: str) -> str:
    """Return the condition that neither time nor line number orders two lines of one process."""
    return " AND ".join(f"{line}.{field} = {other}.{field}" for field in ("process", "micros", "line"))


def _of(attempt: str, index: int, field: str) -> str:
    """Return the expression for a field of an attempt's first line (`index` 1) or last line (`index` -1)."""
    return f"({attempt}[{index}]).{field}"


# ------------------------------------------------------------------------------------------ checks of neighbours


def order_items(terms: CheckTerms, among: str) -> str:
    """Return the handled messages of `deliveries` as items, ordered by their publishing or else by their offset."""
    lane = LANES[terms.promise.order]
    if terms.orders_by_time:
        ordinal = "published.micros"
        sent = "published"
        whole_lane = lane
    else:
        ordinal = "log_offset"
        sent = "handled"
        whole_lane = f"coalesce(partition_id, '') || '/' || {lane}"  # offsets of two partitions say nothing
    return f"""
        SELECT topic, grp, lane, ordinal, {ITEM} AS item FROM (
            SELECT *, {whole_lane} AS lane, {ordinal} AS ordinal, {sent} AS sent, handled AS done,
                published IS NOT NULL AS is_published
            FROM deliveries WHERE {among}
        ) d WHERE done IS NOT NULL AND lane IS NOT NULL AND ordinal IS NOT NULL
    """


def breaks_order(terms: CheckTerms) -> str:
    """Return the condition that a pair is not known to have been handled in the order in which it was sent."""
    return f"{_agreement(terms)} < 1"


def of_order(terms: CheckTerms, pairs: str) -> str:
    """Return the cases `out-of-order` among pairs that meet `breaks_order`."""
    published = [line_with(f"{item}.sent", event="'published'", id=f"{item}.id") for item in ("earlier", "later")]
    handled = [line_with(f"{item}.done", event="'acknowledged'", id=f"{item}.id") for item in ("later", "earlier")]
    case = case_columns(
        kind="'out-of-order'",
        status=f"CASE WHEN {_agreement(terms)} < 0 THEN 'violated' ELSE 'undecided' END",
        key=_name_of_lane(terms.promise.order),
        partition="earlier.partition_id",
        message="earlier.id",
        other="later.id",
        micros="earlier.done.micros",
        evidence=f"[{', '.join(published + handled if terms.orders_by_time else handled)}]",
    )
    return f"SELECT {case} FROM {pairs}"


def _name_of_lane(lane: str) -> str:
    """Return the expression for the key or the partition of a pair."""
    return NO_TEXT if lane == "topic" else f"earlier.{LANES[lane]}"


def line_with(source: str, **given: str) -> str:
    """Return the expression for a line that has the `given` fields, and takes the others from the struct `source`."""
    names = ("micros", "file", "line", "event", "process", "id")
    fields = (f"{name} := {given.get(name, f'{source}.{name}')}" for name in names)
    return f"struct_pack({', '.join(fields)})"


def _agreement(terms: CheckTerms) -> str:
    """Return an expression that is 1 if a pair was handled in the order of sending, -1 if reversed, else 0."""
    by_publisher = _precedes(terms, "earlier.sent", "later.sent") if terms.orders_by_time else "0"
    is_reordered_by_producer = "false"
    if terms.orders_by_time and terms.promise.order != "partition":  # offsets tell only what reached the broker first
        is_reordered_by_producer = f"""
            earlier.sent.process = later.sent.process AND earlier.sent.micros > 0
            AND later.sent.micros - earlier.sent.micros > {terms.tolerance}"""
    sent = f"""
        CASE WHEN {is_reordered_by_producer} THEN {by_publisher}
        WHEN coalesce(earlier.partition_id, '') = coalesce(later.partition_id, '')
            AND earlier.log_offset <> later.log_offset THEN sign(later.log_offset - earlier.log_offset)
        ELSE {by_publisher} END"""
    return f"""
        CASE WHEN {_is_one_line("earlier.done", "later.done")} THEN 1
        ELSE ({sent}) * ({_precedes(terms, "earlier.done", "later.done")}) END"""


def _is_one_line(first: str, second: str) -> str:
    """Return the condition that two moments are one line, as for the messages of a batch."""
    return f"({first}.line <> 0 AND {first}.file = {second}.file AND {_is_tied(first, second)})"


def _precedes(terms: CheckTerms, first: str, second: str) -> str:
    """Return an expression that is 1 if the line `first` surely precedes `second`, -1 if it follows, else 0.

    One process is ordered by its clock and its lines, unless these contradict each other. Two are ordered by their
    clocks, beyond the tolerance.
    """
    apart = f"CASE WHEN {first}.micros > 0 AND {second}.micros > 0 THEN {second}.micros - {first}.micros ELSE 0 END"
    by_line = f"CASE WHEN {first}.file = {second}.file THEN sign({second}.line - {first}.line) ELSE 0 END"
    return f"""
        CASE WHEN {first}.process = {second}.process THEN sign(sign({apart}) + {by_line if terms.by_lines else 0})
        WHEN abs({apart}) > {terms.tolerance} THEN sign({apart}) ELSE 0 END"""


def attempt_items(terms: CheckTerms) -> str:
    """Return the attempts of `addressed` that have an end as items, ordered by the time of their receipt."""
    return f"""
        SELECT topic, grp, lane, ordinal, {ITEM} AS item FROM (
            SELECT *, {LANES[terms.promise.one_at_a_time]} AS lane, published IS NOT NULL AS is_published
            FROM (
                SELECT topic, grp, id, micros AS ordinal, {MOMENT} AS sent, lead({LINE}) OVER in_process AS done
                FROM addressed WHERE step NOT IN ('published', 'aborted', 'ungrouped')
                WINDOW in_process AS (
                    PARTITION BY topic, grp, id, process ORDER BY micros, file, line, step <> 'received', step)
                QUALIFY step = 'received' AND micros > 0
            ) JOIN deliveries USING (topic, grp, id)
        ) WHERE lane IS NOT NULL AND done.event <> 'received'
    """


def may_be_concurrent(terms: CheckTerms) -> str:
    """Return the condition that a pair of attempts at two messages is not known to have run one after the other.

    The attempts are sorted by their start. So if any two of a lane overlap, two neighbours do.
    """
    return f"""
        (earlier.id <> later.id AND NOT {_is_one_line("earlier.sent", "later.sent")}
            AND ({_precedes(terms, "earlier.done", "later.sent")}) < 1)"""


def of_concurrency(terms: CheckTerms, pairs: str) -> str:
    """Return the cases `concurrent` among pairs that meet `may_be_concurrent`."""
    receipts = [line_with(f"{item}.sent", event="'received'", id=f"{item}.id") for item in ("earlier", "later")]
    orders = (_precedes(terms, "later.sent", "earlier.done"), _precedes(terms, "earlier.sent", "later.done"))
    case = case_columns(
        kind="'concurrent'",
        status=f"CASE WHEN least({', '.join(orders)}) = 1 THEN 'violated' ELSE 'undecided' END",
        key=_name_of_lane(terms.promise.one_at_a_time),
        partition="earlier.partition_id",
        message="earlier.id",
        other="later.id",
        micros="later.sent.micros",
        evidence=f"list_sort([{', '.join(receipts)}, earlier.done, later.done])",
    )
    return f"SELECT {case} FROM {pairs}"


def offset_items() -> str:
    """Return the consumers' lines of `addressed` as items, ordered by their offset.

    These are the most numerous items. So they lack the texts that `of_gaps` does not read, or finds in `done`.
    """
    return f"""
        SELECT topic, grp, lane, ordinal, {ITEM} AS item FROM (
            SELECT topic, grp, partition_id, log_offset, coalesce(partition_id, '') AS lane, log_offset AS ordinal,
                struct_pack(micros, file, line, process := {NO_TEXT}) AS sent, {LINE} AS done,
                is_unpublished IS NULL AS is_published
            FROM addressed LEFT JOIN (
                SELECT topic, grp, id, true AS is_unpublished FROM deliveries WHERE published IS NULL
            ) USING (topic, grp, id)
            WHERE step NOT IN ('published', 'aborted', 'ungrouped') AND log_offset IS NOT NULL AND grp IS NOT NULL
        ), (SELECT {NO_TEXT} AS id, {NO_TEXT} AS message_key)
    """


LEAVES_GAP: Final = "later.ordinal - earlier.ordinal > 1 AND NOT (earlier.is_published AND later.is_published)"
"""Where the publisher is logged, its lines tell which messages are missing, and what else the offsets held."""


def of_gaps(terms: CheckTerms, pairs: str, *, has_grace: bool) -> str:
    """Return a case `lost` for each pair that meets `LEAVES_GAP`."""
    margin = 0 if has_grace else terms.tolerance
    is_slow = f"(earlier.done.micros > closes_alone - {margin} AND later.done.micros <= usually_closes)"
    # The missing offsets may have been handled just outside the logs.
    edge = f"""
        CASE WHEN later.done.micros = 0 OR {is_slow} THEN NULL
            WHEN closes_alone IS NULL OR earlier.done.micros > closes_alone - {margin} THEN 'end'
            WHEN later.done.micros < opens_alone + {margin} THEN 'start' END"""
    partition = "coalesce(earlier.partition_id || '/', '')"
    case = case_columns(
        kind="'lost'",
        status=_loss_status(terms, f"{is_slow} OR {_is_dropped(terms, 'earlier.done.micros', 'later.done.micros')}"),
        reason=f"coalesce(edge, CASE WHEN {is_slow} THEN 'slow' END)",
        partition="earlier.partition_id",
        message=f"{partition} || CAST(earlier.ordinal + 1 AS VARCHAR)",
        other=f"{partition} || CAST(later.ordinal - 1 AS VARCHAR)",
        offset="earlier.ordinal + 1",
        number="later.ordinal - earlier.ordinal - 1",
        micros="later.done.micros",
        evidence="[earlier.done, later.done]",
    )
    return f"SELECT {case} FROM (SELECT *, {edge} AS edge FROM {pairs} LEFT JOIN limits USING (grp))"


@dataclass(frozen=True, slots=True)
class LaneCheck:
    """A check of the neighbours in each lane."""

    name: str
    items: str
    """The query of the items, with `topic`, `grp`, `lane`, `ordinal` and `item`."""
    condition: str
    """The condition that a pair is a case."""
    cases: str
    """The query of the cases among the table `pairs`, whose rows all meet the condition."""
    ordinal: Literal["offset", "publishing", "receipt"] = "offset"
    """What orders the items: their offset, or the time of one of these lines."""
    is_of_messages: bool = False
    """Whether each message is one item."""
    least_step: int = 0
    """The least difference between the ordinals of a pair that meets the condition."""


def lane_checks(terms: CheckTerms, *, has_grace: bool) -> list[LaneCheck]:
    """Return the checks of neighbours that the terms allow."""
    found = []
    if terms.checks_order:
        disorder = _order_check("disorder", terms, "true")
        found.append(replace(disorder, ordinal="publishing") if terms.orders_by_time else disorder)
    if terms.checks_order and terms.orders_by_time and terms.has_offsets:
        found.append(_order_check("disorder_alone", replace(terms, has_publisher=False), "published IS NULL"))
    if terms.promise.one_at_a_time != "none":
        cases = of_concurrency(terms, "pairs")
        found.append(LaneCheck("concurrency", attempt_items(terms), may_be_concurrent(terms), cases, "receipt"))
    if terms.checks_gaps:
        cases = of_gaps(terms, "pairs", has_grace=has_grace)
        found.append(LaneCheck("gaps", offset_items(), LEAVES_GAP, cases, least_step=2))
    return found


def _order_check(name: str, terms: CheckTerms, among: str) -> LaneCheck:
    return LaneCheck(
        name, order_items(terms, among), breaks_order(terms), of_order(terms, "pairs"), is_of_messages=True
    )


def case_columns(  # noqa: PLR0913 - one for each column
    *,
    kind: str,
    status: str,
    message: str,
    micros: str,
    evidence: str,
    reason: str = NO_TEXT,
    key: str = NO_TEXT,
    other: str = NO_TEXT,
    number: str = "1",
    partition: str = NO_TEXT,
    offset: str = "CAST(NULL AS BIGINT)",
) -> str:
    """Return the columns of a case, and its `POSITION`, given the expression for each."""
    return f"""
        {kind} AS kind, {status} AS status, {reason} AS reason, grp AS "group", topic, {key} AS "key",
        {message} AS message, {other} AS other, CAST({number} AS BIGINT) AS "count", {micros} AS micros,
        {evidence} AS evidence, {partition} AS partition_id, {offset} AS log_offset"""
