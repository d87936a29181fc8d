"""The state of one bucket of the monitor, and its step: take in new lines, judge what is due, and forget it.

A delivery is *due* when its group's frontier is `wait` beyond its last line. If no line shows its publishing, the
publishers' frontier must be there too. So the verdict on a message does not depend on how the logs are delayed.

The frontier cannot know of a pod whose log has not begun, or that was retired wrongly. So the lines of a delivery that
was missing or unpublished are *remembered*. A later line has it judged again, and a loss that was none is withdrawn.
A collector's notice of dropped lines has all remembered lines judged again, and may leave such a loss undecided.

Every part of the state has a bound. What the bound forces out is judged for what it shows, and never for what it lacks.
"""

import contextlib
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import msgspec
import pyarrow as pa

from causalcast.audit.queues import checks
from causalcast.audit.queues.checks import IS_REPORTED, MICROS, NEVER, PLACE, LaneCheck
from causalcast.audit.queues.database import SqlDatabase, duck_database
from causalcast.audit.queues.monitor.arrivals import LINES, Arrival, Case, notice, packed, unpacked
from causalcast.audit.queues.monitor.progress import LogProgress
from causalcast.audit.queues.monitor.terms import MonitorTerms
from causalcast.audit.queues.runs import LOGGED_ID
from causalcast.support.version import __version__

MOST_WAITING: Final = 1_000_000
"""The most lines of one bucket that wait for a verdict after a step."""
MOST_REMEMBERED: Final = 100_000
"""The most remembered lines of one bucket."""
MOST_ITEMS: Final = 200_000
"""The most items of one check of neighbours that wait, and also the most lanes whose last item is kept."""
MOST_TOPICS: Final = 1000
_FLAGS: Final = ("is_judged", "was_judged", "was_routed")
_HELD: Final = pa.schema([*LINES, ("owed_to", pa.string()), *((name, pa.bool_()) for name in _FLAGS)])
"""A line without a group is held once for each group that has yet to judge it, which `owed_to` then names.

A remembered line `is_judged`, until a new line of its id wakes it. Then it still `was_judged`. A line that `was_routed`
has given its lines on the next topics, which are held like any other.
"""
_REPORTED: Final = pa.schema([checks.CASES.field(name) for name in ("kind", "status", "group", "topic", "message")])
_MEMBERSHIPS: Final = pa.schema([("process", pa.string()), ("grp", pa.string())])
_AS_CASES: Final = f"SELECT * EXCLUDE {checks.POSITION}"
_LIMITS: Final = checks.LIMITS.append(pa.field("frontier", pa.int64()))


class BucketStatus(msgspec.Struct):
    """What a bucket tells the metrics. Only bucket 0 counts the lines that were read and skipped."""

    bucket: int
    read: int
    skipped: int
    waiting: int
    reached: dict[str, int]
    """The time of the last line of each process that is waited for."""
    topics: set[str]
    """The first `MOST_TOPICS` topics that lines have named."""


class MessageWindow(msgspec.Struct):
    """The state of one bucket. It is plain data, and its tables are `packed`."""

    layout: str
    """What must be the same for a monitor to go on from this state."""
    progress: LogProgress = msgspec.field(default_factory=LogProgress)
    tables: dict[str, bytes] = {}
    """`held` has the lines, `reported` the findings on remembered lines, and each check of neighbours its items."""
    blind_until: dict[str, int] = {}
    """By group: lines up to this time were forced out, so no earlier message is called lost."""
    frontiers: list[tuple[str | None, int]] = []
    """Those of the last step that judged."""
    stall_checks: dict[str, int] = {}
    """By silent group: the value of `progress.watched` from which to look again whether messages wait for it."""
    read: int = 0
    skipped: int = 0
    waiting: int = 0
    topics: set[str] = set()

    @classmethod
    def restored(cls, data: bytes | None, terms: MonitorTerms) -> tuple[MessageWindow, bool]:
        """Return the state that `saved` gave, or else a new one, and whether `data` had to be discarded."""
        lanes = [(check.name, check.items) for check in checks.lane_checks(terms.checks, has_grace=True)]
        layout = repr((__version__, terms.buckets, lanes))
        with contextlib.suppress(msgspec.MsgspecError):
            if data is not None and (window := msgspec.msgpack.decode(data, type=cls)).layout == layout:
                return window, False
        return cls(layout), data is not None

    def saved(self) -> bytes:
        """Return the state as bytes."""
        return msgspec.msgpack.encode(self)

    def status(self, bucket: int) -> BucketStatus:
        """Return the figures for the metrics."""
        reached: dict[str, int] = {}
        for (_, process), log in self.progress.logs.items():
            if not log.is_retired:
                reached[process] = max(log.reached, reached.get(process, 0))
        return BucketStatus(bucket, self.read, self.skipped, self.waiting, reached, self.topics)

    def step(self, bucket: int, arrivals: Sequence[Arrival], now: int, terms: MonitorTerms) -> list[Case]:
        """Take in all that has arrived since the last step, which may be nothing, and return the new findings."""
        of_logs = self.progress.advance(arrivals, now, terms)
        cases = [*(case for arrival in arrivals for case in arrival.unreadable), *(of_logs if bucket == 0 else ())]
        self.read += sum(arrival.read for arrival in arrivals)
        self.skipped += sum(arrival.skipped for arrival in arrivals)
        groups = sorted(terms.named_groups | self.progress.began.keys())
        frontiers = [(group, self.progress.frontier(group)) for group in (None, *groups)]
        quiet_groups = self._quiet_groups(groups, terms)
        new = pa.concat_tables([LINES.empty_table(), *(unpacked(arrival.rows) for arrival in arrivals)])
        self.topics.update(new["topic"].unique().drop_null().to_pylist()[: MOST_TOPICS - len(self.topics)])
        has_notice = any(arrival.dropped for arrival in arrivals)
        if not (len(new) or quiet_groups or has_notice or frontiers != self.frontiers):
            return cases
        self.frontiers = frontiers
        terms = replace(terms, checks=replace(terms.checks, dropped=tuple(self.progress.dropped)))
        with duck_database() as database:
            return cases + _Step(self, database, terms).run(new, quiet_groups, wakes_all=has_notice)

    def _quiet_groups(self, groups: Sequence[str], terms: MonitorTerms) -> list[str]:
        """Return the groups without lines for which to look, once in each grace, whether messages wait."""
        watched = self.progress.watched
        quiet = [group for group in groups if self.progress.unheard(group) >= terms.quiet]
        self.stall_checks = {group: self.stall_checks.get(group, 0) for group in quiet}
        due = [group for group in quiet if self.stall_checks[group] <= watched]
        self.stall_checks |= dict.fromkeys(due, watched + terms.quiet)
        return due


class _Step:
    """One step of a window, in a database of its own."""

    def __init__(self, window: MessageWindow, database: SqlDatabase, terms: MonitorTerms) -> None:
        self._window = window
        self._database = database
        self._terms = terms
        self._frontiers = {group: frontier for group, frontier in window.frontiers if group is not None}
        self._published_until = window.progress.frontier(None)
        self._furthest = max(self._frontiers.values(), default=0)
        self._lines = 0

    def run(self, new: pa.Table, quiet_groups: Sequence[str], *, wakes_all: bool) -> list[Case]:
        """Judge what is due, put the rest back into the window, and return the findings."""
        self._load(new, wakes_all=wakes_all)
        self._deliver(wants_all=bool(quiet_groups))
        cases = [*self._stalled(quiet_groups), *self._force_out()]
        self._put_limits()
        self._keep_only_due()
        cases += self._of_messages()
        self._forget()
        # A line that was woken has given its items already.
        self._database.view("addressed", "FROM marked WHERE is_remembered IS NOT NULL AND NOT was_judged")
        for check in checks.lane_checks(self._terms.checks, has_grace=True):
            cases += self._of_neighbours(check)
        return cases

    def _stored(self, name: str, schema: pa.Schema) -> pa.Table:
        tables = self._window.tables
        return unpacked(tables[name]) if name in tables else schema.empty_table()

    def _load(self, new: pa.Table, *, wakes_all: bool) -> None:
        """Define `held` with the new lines, and the small tables. A new line wakes the remembered lines of its id."""
        database = self._database
        database.put("new", new)
        old = self._stored("held", _HELD)
        database.put("old", old)
        self._lines = len(new) + len(old)
        database.view(
            "every", "SELECT *, false AS is_new FROM old UNION ALL SELECT *, NULL, false, false, false, true FROM new"
        )
        if self._terms.checks.has_offsets:
            database.keep("named", checks.named("every"))
        else:
            database.view("named", "FROM every")
        database.view(
            "held",
            f"""
            SELECT * EXCLUDE (is_new) REPLACE (
                is_judged AND NOT coalesce({wakes_all} OR id IN (SELECT id FROM named WHERE is_new), false) AS is_judged
            )
            FROM named
            """,
        )
        database.put("reported", self._stored("reported", _REPORTED))
        database.put("subscriptions", checks.stated_subscriptions(self._terms.groups))
        database.put("routes", checks.stated_routes(self._terms.checks.promise))
        members = [{"process": process, "grp": group} for process, group in self._window.progress.memberships().items()]
        database.put("memberships", pa.Table.from_pylist(members, _MEMBERSHIPS))
        self._put_limits()

    def _put_limits(self) -> None:
        """Define `limits` as the audit with a grace has them, but for logs that go on, and with each `frontier`."""
        window = self._window
        rows = []
        for group, frontier in self._frontiers.items():
            opens = max(window.progress.began.get(group, NEVER) + self._terms.grace, window.blind_until.get(group, 0))
            limits = {"opens": opens, "opens_alone": opens, "closes": NEVER, "closes_alone": NEVER}
            rows.append({"grp": group, "frontier": frontier, **limits})
        self._database.put("limits", pa.Table.from_pylist(rows, _LIMITS))

    def _deliver(self, *, wants_all: bool) -> None:
        """Define `addressed` and `deliveries` for the ids that may be due. The other lines are `untouched`."""
        database = self._database
        terms = self._terms
        forced_until = self._forced_until()
        may_be_due = f"micros + {terms.wait} <= coalesce(frontier, {self._furthest}) OR micros <= {forced_until}"
        database.keep(
            "sorted",
            f"""
            SELECT *, NOT is_judged AND coalesce(id, {PLACE}) IN (
                SELECT coalesce(id, {PLACE}) FROM held h LEFT JOIN limits l ON l.grp = coalesce(h.grp, owed_to)
                WHERE NOT is_judged AND ({may_be_due} OR ({wants_all} AND id IS NOT NULL))
            ) AS is_taken FROM held
            """,
        )
        database.view("untouched", "SELECT * EXCLUDE (is_taken) FROM sorted WHERE NOT is_taken")
        database.view("logged", f"SELECT * REPLACE (coalesce(id, {PLACE}) AS id) FROM sorted WHERE is_taken")
        checks.complete_events(database, terms.checks)
        every_topic = isinstance(terms.groups, tuple)
        owner = "coalesce(e.grp, e.owed_to)"
        database.keep(
            "taken", checks.addressed(terms.checks, every_topic=every_topic, owner=owner, forwards="NOT was_routed")
        )
        database.view("addressed", "FROM taken")
        awaits_publishers = f"published IS NULL AND last_seen + {terms.wait} > {self._published_until}"
        database.keep(
            "candidates",
            f"""
            SELECT d.*, first_seen <= {forced_until} AS is_oldest,
                last_seen + {terms.wait} <= coalesce(frontier, {self._furthest})
                    AND NOT ({terms.checks.has_publisher} AND {awaits_publishers}) AS is_due
            FROM ({checks.deliveries(terms.checks)}) d LEFT JOIN limits USING (grp)
            """,
        )

    def _forced_until(self) -> int:
        """Return the time up to which lines must go for the rest to be within `MOST_WAITING`, or -1."""
        # A line without a group may come to be held once for each group.
        most_copies = max(len(self._frontiers), 1)
        if self._lines * most_copies <= MOST_WAITING:
            return -1
        copies = f"CASE WHEN coalesce(grp, owed_to) IS NULL THEN {most_copies} ELSE 1 END"
        until: int = self._database.value(f"""
            SELECT coalesce(max(micros), -1) FROM (
                SELECT micros, sum({copies}) OVER (ORDER BY micros DESC) AS newer FROM held WHERE NOT is_judged
            ) WHERE newer > {MOST_WAITING}
        """)
        return until

    def _stalled(self, quiet_groups: Sequence[str]) -> list[Case]:
        """Return a case for each quiet group that has left messages waiting for longer than the grace."""
        if not quiet_groups:
            return []
        progress = self._window.progress
        cases = []
        for row in self._database.rows(f"""
            SELECT grp, count(*) AS messages, min(born) AS since, arg_min(id, born) AS oldest FROM candidates
            WHERE is_missing AND NOT is_due AND born + {self._terms.quiet} < {progress.now} GROUP BY grp
        """):
            if (group := row["grp"]) in quiet_groups:
                self._window.stall_checks[group] = NEVER
                reason = (
                    f"messages wait for {group}, of which no line has come for {progress.unheard(group) // MICROS} s"
                )
                columns = {"group": group, "message": row["oldest"], "count": row["messages"]}
                cases.append(notice("stalled", reason, row["since"], **columns))
        return cases

    def _force_out(self) -> list[Case]:
        """Stop calling messages lost that are judged before their time, and return a case for each group with any."""
        cases = []
        for row in self._database.rows("""
            SELECT grp, count(*) AS messages, max(born) AS until FROM candidates
            WHERE is_oldest AND NOT is_due AND grp IS NOT NULL GROUP BY grp
        """):
            self._blind(row["grp"], row["until"])
            reason = (
                f"more than {MOST_WAITING:,} lines wait for logs that are behind: the oldest are not judged for loss"
            )
            cases.append(notice("overflow", reason, row["until"], group=row["grp"], count=row["messages"]))
        return cases

    def _blind(self, group: str, until: int) -> None:
        blind_until = self._window.blind_until
        blind_until[group] = max(blind_until.get(group, 0), until + self._terms.checks.tolerance + 1)

    def _keep_only_due(self) -> None:
        """Narrow `deliveries` and `addressed` to what is judged now. `marked` has all lines that were taken."""
        database = self._database
        is_incomplete = f"is_missing OR ({self._terms.checks.has_publisher} AND published IS NULL)"
        is_remembered = f"grp IS NOT NULL AND ({is_incomplete})"
        database.view(
            "deliveries", f"SELECT *, {is_remembered} AS is_remembered FROM candidates WHERE is_due OR is_oldest"
        )
        database.keep(
            "marked",
            """
            SELECT t.*, is_remembered FROM taken t
            LEFT JOIN deliveries d ON d.id = t.id AND d.topic = t.topic AND d.grp IS NOT DISTINCT FROM t.grp
            """,
        )
        database.view("addressed", "FROM marked WHERE is_remembered IS NOT NULL")

    def _of_messages(self) -> list[Case]:
        """Return the findings on the due deliveries that are new, and withdraw the losses that were none."""
        database = self._database
        database.keep("suspects", checks.suspects(self._terms.checks))
        if not database.value("SELECT (SELECT count(*) FROM suspects) + (SELECT count(*) FROM reported)"):
            return []
        database.keep("cases", f"FROM ({checks.of_messages(self._terms.checks, has_grace=True)}) WHERE {IS_REPORTED}")
        columns = ", ".join(f'"{name}"' for name in _REPORTED.names)
        cases = database.rows(f"{_AS_CASES} FROM cases ANTI JOIN reported USING ({columns}) ORDER BY micros, message")
        same = 'r."group" = d.grp AND r.topic = d.topic AND r.message = d.id'
        for row in database.rows(f"""
            SELECT "group", r.topic, message, born, count(*) FILTER (status = 'violated') AS "count"
            FROM reported r JOIN deliveries d ON {same} WHERE kind = 'lost' AND NOT is_missing GROUP BY ALL
        """):
            cases.append(
                notice("withdrawn", "a line that came later shows that it was not lost", row.pop("born"), **row)
            )
        still_stands = f"FROM reported r ANTI JOIN (FROM deliveries WHERE NOT is_missing) d ON {same} AND kind = 'lost'"
        doubted = f"""
            SELECT {columns}, c.micros FROM (FROM reported WHERE kind = 'lost' AND status = 'violated')
            JOIN (SELECT * EXCLUDE (status) FROM cases WHERE status = 'undecided') c
            USING (kind, "group", topic, message)
        """
        for row in database.rows(f"SELECT * EXCLUDE (kind, status) FROM ({doubted})"):
            cases.append(notice("withdrawn", "its lines may have been dropped", row.pop("micros"), **row))
        still_stands += f" EXCEPT SELECT {columns} FROM ({doubted})"
        database.keep("reported", f"({still_stands}) UNION SELECT {columns} FROM cases")
        return cases

    def _forget(self) -> None:
        """Store the lines that wait or are remembered, without the oldest beyond `MOST_REMEMBERED`."""
        database = self._database
        # The runs of a job are numbered anew in each step, together with its new lines.
        logged_id = "id" if self._terms.checks.reused_ids == "none" else LOGGED_ID
        is_shared = "step IN ('published', 'aborted', 'ungrouped')"
        database.keep(
            "rest",
            f"""
            FROM untouched UNION ALL BY NAME
            SELECT * EXCLUDE (step, is_taken, is_remembered) REPLACE (
                {logged_id} AS id, nullif(topic, '') AS topic, CASE WHEN NOT {is_shared} THEN grp END AS grp,
                CASE WHEN {is_shared} THEN grp END AS owed_to, is_remembered IS NOT NULL AS is_judged,
                was_judged OR is_remembered IS NOT NULL AS was_judged, true AS was_routed)
            FROM marked WHERE is_remembered IS NOT false
            """,
        )
        if database.value("SELECT count(*) FROM rest WHERE is_judged") > MOST_REMEMBERED:
            oldest = f"SELECT id FROM rest WHERE is_judged ORDER BY micros DESC OFFSET {MOST_REMEMBERED}"
            database.keep("evicted", f"FROM rest WHERE is_judged AND id IN ({oldest})")
            # The publishing of these messages may yet come, and they would then seem lost.
            for row in database.rows("""
                SELECT grp, max(micros) AS until FROM evicted
                WHERE event IN ('acknowledged', 'dead_lettered') GROUP BY grp
            """):
                self._blind(row["grp"], row["until"])
            database.keep("rest", "FROM rest WHERE NOT (is_judged AND id IN (SELECT id FROM evicted))")
        window = self._window
        window.tables["held"] = packed(database.table("FROM rest").select(_HELD.names).cast(_HELD))
        window.tables["reported"] = packed(database.table("FROM reported WHERE message IN (SELECT id FROM rest)"))
        window.waiting = database.value("SELECT count(*) FROM rest WHERE NOT is_judged")

    def _of_neighbours(self, check: LaneCheck) -> list[Case]:
        """Judge each item against the one before it, once no item can come between them any more.

        An item is kept until it and both its neighbours are `is_paired`. The *horizon* of a group is the time before
        which all its deliveries were judged.
        """
        database = self._database
        terms = self._terms
        items = f"SELECT *, false AS is_paired FROM ({check.items})"
        if check.name in self._window.tables:
            database.put("kept", unpacked(self._window.tables[check.name]))
            items += " UNION ALL FROM kept"
        if check.is_of_messages:  # a message that is handled again keeps its first place
            items = (
                f"FROM ({items}) QUALIFY row_number() OVER (PARTITION BY topic, grp, item.id ORDER BY item.done) = 1"
            )
        is_final = {
            "offset": f"item.done.micros + {terms.quiet} < horizon",
            "publishing": f"ordinal < least(horizon, {self._published_until - terms.lateness})",
            "receipt": "ordinal < horizon",
        }[check.ordinal]
        database.keep(
            "neighbours",
            f"""
            SELECT *, item AS later, lag(item) OVER in_lane AS earlier,
                lag(is_final, 1, true) OVER in_lane AND lead(is_final, 1, false) OVER in_lane AS is_between_final
            FROM (
                SELECT i.*, is_paired OR {is_final}
                    OR row_number() OVER (PARTITION BY is_paired ORDER BY item.done.micros DESC) > {MOST_ITEMS}
                    AS is_final
                FROM ({items}) i JOIN (
                    SELECT l.grp, least(min(frontier) - {terms.wait}, min(since)) AS horizon FROM limits l LEFT JOIN (
                        SELECT coalesce(grp, owed_to) AS grp, min(micros) AS since FROM rest
                        WHERE NOT is_judged GROUP BY 1
                    ) w ON coalesce(w.grp = l.grp, true) GROUP BY l.grp
                ) USING (grp)
            ) WINDOW in_lane AS (PARTITION BY topic, grp, lane ORDER BY item)
            """,
        )
        is_new_case = f"is_final AND NOT is_paired AND earlier IS NOT NULL AND {check.condition}"
        database.view("pairs", f"SELECT topic, grp, earlier, later FROM neighbours WHERE {is_new_case}")
        kept = f"""
            SELECT topic, grp, lane, ordinal, item, is_final AS is_paired FROM neighbours
            WHERE NOT (is_final AND is_between_final)
            QUALIFY row_number() OVER (PARTITION BY is_final ORDER BY item.done.micros DESC) <= {MOST_ITEMS}
        """
        self._window.tables[check.name] = packed(database.table(kept))
        return database.rows(f"{_AS_CASES} FROM ({check.cases}) WHERE {IS_REPORTED} ORDER BY micros, message")
