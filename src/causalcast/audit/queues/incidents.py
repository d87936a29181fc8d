"""Groups the findings of a queue into incidents, and says of each what its findings share and what happened then.

An incident is the findings of one kind, group and topic in one stretch of time. If most of them lie on one partition,
those are an incident of their own. The sentences state what the logs show, and never that one thing caused another.
Messages are placed by the time of their publishing, so that neither a lag nor a consumer's clock moves them.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from causalcast.audit.queues.checks import MICROS
from causalcast.audit.queues.clues import Scope
from causalcast.audit.queues.database import SqlDatabase
from causalcast.audit.queues.dates import dated
from causalcast.audit.queues.edges import RAGGED, LogDoubt
from causalcast.audit.queues.runs import logged_id
from causalcast.audit.queues.stages import LAG_SLICES, LogExtent
from causalcast.audit.report.words import date_and_time, plural
from causalcast.audit.result import GroupFlow, PodLife, QueueScene, TimeSeries

MOST_INCIDENTS: Final = 5
MOST_PARTITIONS: Final = 4
"""The most partitions that a sentence names."""
MOST_FLOWS: Final = 12
"""The most groups with a chart of their messages."""
MOST_PODS: Final = 16
"""The most pods in one chart."""
APART: Final = 0.1
"""The share of the logs' time without a like finding after which another incident begins."""
FEW: Final = 10
SCATTERED: Final = 3
"""So many stretches with fewer than `FEW` findings each are one incident: a fault that strikes now and then."""
MOST_OF: Final = 0.8
"""The share of a stretch's findings from which those of one partition are an incident of their own."""
_NANOSECONDS_IN_A_MICROSECOND: Final = 1000
_WHAT: Final = {
    "lost": ("message", "lost"),
    "overdue": ("message", "overdue"),
    "aborted": ("aborted message", "handled"),
    "duplicate": ("message", "repeated"),
    "overlap": ("message", "worked on twice at once"),
    "concurrent": ("message", "worked on together with the next"),
    "out-of-order": ("message", "out of order"),
}


class _Pod(NamedTuple):
    """The times of a consumer's first and last event, and that of the latest message that it handled."""

    process: str
    first: int
    last: int
    reached: int


class _Server(NamedTuple):
    """A pod's work on a partition: the times of its `earliest` and `latest` message, and when it handled any."""

    partition: str
    process: str
    earliest: int
    latest: int
    first_handled: int
    last_handled: int


@dataclass(frozen=True, slots=True)
class IncidentTeller:
    """Tells the incidents of one audit, from the tables `clusters`, `servers`, `flow`, `lags` and `writers`."""

    database: SqlDatabase
    extent: LogExtent
    tolerance: int
    date_shift: int

    @property
    def _apart(self) -> int:
        return round((self.extent.usual_last - self.extent.usual_first) * APART)

    @property
    def _near(self) -> int:
        return max(2 * self.tolerance, round((self.extent.usual_last - self.extent.usual_first) * RAGGED))

    @property
    def margin_ns(self) -> int:
        """The time beside an incident in which a line may belong to it."""
        return _nanoseconds(self._near)

    def incidents(self) -> list[Scope]:
        """Return the largest incidents, each with the processes and the first ids that it concerns."""
        shared = ", ".join(
            f'''CASE WHEN min(least_{name}) = max(most_{name}) THEN nullif(min(least_{name}), '') END AS "{name}"'''
            for name in ("key", "process")
        )
        alike = 'kind, is_republished, "group", topic'
        self.database.keep(
            "incidents",
            f"""
            WITH marked AS (
                SELECT *,
                    CAST(coalesce(earliest - max(latest) OVER before > {self._apart}, true) AS INTEGER) AS is_first
                FROM clusters WINDOW before AS (
                    PARTITION BY {alike} ORDER BY earliest ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)
            ), numbered AS (
                SELECT *, sum(is_first) OVER (PARTITION BY {alike} ORDER BY earliest) AS stretch FROM marked
            ), sized AS (
                SELECT *, sum(cases) OVER (PARTITION BY {alike}, stretch) < {FEW} AS is_small FROM numbered
            ), in_stretches AS (
                SELECT * REPLACE (
                    CASE WHEN is_small AND sum(is_first) OVER (PARTITION BY {alike}, is_small) >= {SCATTERED}
                    THEN 0 ELSE stretch END AS stretch)
                FROM sized
            ), in_incidents AS (
                SELECT *, sum(cases) OVER (PARTITION BY {alike}, stretch, partition_id)
                    >= {MOST_OF} * sum(cases) OVER (PARTITION BY {alike}, stretch) AS is_main
                FROM in_stretches
            )
            SELECT {alike}, sum(cases) AS cases, min(earliest) AS earliest, max(latest) AS latest, {shared},
                CASE WHEN count(partition_id) = count(*) AND count(DISTINCT partition_id) <= {MOST_PARTITIONS}
                    THEN list(DISTINCT partition_id) ELSE [] END AS partitions,
                min(first_offset) AS first_offset, max(last_offset) AS last_offset, sum(unseen) AS unseen,
                row_number() OVER (ORDER BY sum(cases) DESC, min(earliest), {alike}, is_main) AS place
            FROM in_incidents GROUP BY {alike}, stretch, is_main QUALIFY place <= {MOST_INCIDENTS}
            """,
        )
        return [self._scope(row) for row in self.database.rows("FROM incidents ORDER BY place")]

    def _scope(self, row: Mapping[str, Any]) -> Scope:
        ids = self.database.rows(f"""
            SELECT message FROM first_cases c JOIN incidents i USING (kind, "group", topic)
            WHERE place = {row["place"]} AND status = 'violated' AND micros BETWEEN earliest AND latest
        """)
        logged_ids = frozenset(logged_id(each["message"]) for each in ids)
        return Scope(self._incident(row), self.processes_of(row["group"]), logged_ids)

    def processes_of(self, group: str) -> set[str]:
        """Return the consumers of a group, and the publishers."""
        self.database.put_text("chosen", group)
        rows = self.database.rows("SELECT process FROM writers, chosen WHERE coalesce(grp = text, true)")
        return {row["process"] for row in rows}

    def doubt(self, doubt: LogDoubt, sentence: str) -> QueueScene:
        """Return the scene of a log that begins late or ends early, or of a backlog: then with the last pod at work."""
        pods = self._pods(doubt.group)
        pod = max((each for each in pods if doubt.process in (None, each.process)), key=lambda each: each.last)
        if doubt.kind == "late-start":
            return _scene(sentence, doubt.group, (self.extent.usual_first, doubt.micros), pod.process, pod.first)
        return _scene(sentence, doubt.group, (doubt.micros, self.extent.usual_last), pod.process, pod.last)

    def flows(self, scenes: Sequence[QueueScene], groups: Sequence[str]) -> tuple[GroupFlow, ...]:
        """Return the messages over time of the groups of some scenes, and then of the first other `groups`."""
        named = {scene.process for scene in scenes}
        found = []
        for group in list(dict.fromkeys((*(scene.group for scene in scenes), *groups)))[:MOST_FLOWS]:
            self.database.put_text("chosen", group)
            slices = {row.pop("nth"): row for row in self.database.rows(_FLOW)}
            if not slices:
                continue
            columns = {
                name: tuple(slices[nth][name] if nth in slices else 0 for nth in range(LAG_SLICES))
                for name in ("published", "handled")
            }
            series = TimeSeries(_nanoseconds(self.extent.usual_first), _nanoseconds(self.extent.lag_width), columns)
            pods = self._pods(group)
            shown = sorted(pods, key=lambda pod: pod.process not in named)[:MOST_PODS]
            lives = (
                PodLife(pod.process, _nanoseconds(pod.first), _nanoseconds(pod.last)) for pod in pods if pod in shown
            )
            found.append(GroupFlow(group, series, tuple(lives), len(pods)))
        return tuple(found)

    def _pods(self, group: str) -> list[_Pod]:
        """Return the consumers of a group whose events have times, by their first event."""
        self.database.put_text("chosen", group)
        rows = self.database.rows(f"""
            WITH handling AS (SELECT process, max(latest) AS reached FROM lags JOIN chosen ON grp = text GROUP BY ALL)
            SELECT process, min({dated("earliest", self.date_shift)}) AS "first",
                max({dated("latest", self.date_shift)}) AS "last", coalesce(max(reached), 0) AS reached
            FROM writers LEFT JOIN handling USING (process)
            WHERE earliest > 0 AND process IN (SELECT process FROM writers JOIN chosen ON grp = text)
            GROUP BY process ORDER BY "first", process
        """)
        return [_Pod(**row) for row in rows]

    def _incident(self, row: Mapping[str, Any]) -> QueueScene:
        partitions = sorted(row["partitions"], key=lambda name: (len(name), name))
        sentences = [_summary(row, partitions, goes_on=self.extent.usual_last - row["latest"] <= self._apart)]
        began = row["earliest"]
        stretch = (began, row["latest"])
        if not began or row["is_republished"]:
            return _scene(sentences[0], row["group"], stretch, row["process"] if began else None, began)
        servers = [_Server(**each) for each in self.database.rows(_SERVERS.format(place=row["place"]))]
        subject = "that partition" if len(partitions) == 1 else "these partitions"
        services = [self._service(row, [s for s in servers if s.partition == name], subject) for name in partitions]
        process = row["process"]
        if services and all(each and services[0] and each[:2] == services[0][:2] for each in services):
            served_by, words, moved_at = min(filter(None, services))
            process = process or served_by
            sentences.append(f"{words}{f' at {date_and_time(moved_at, began)}' if moved_at else ''}.")
        goes_beyond = any(each.latest >= row["latest"] or each.last_handled >= row["latest"] for each in servers)
        is_one_range = len(partitions) == 1 and row["unseen"] == row["cases"]
        if is_one_range and goes_beyond and row["last_offset"] - row["first_offset"] + 1 == row["cases"]:
            before = f" from {row['first_offset'] - 1}" if row["first_offset"] else ""
            sentences.append(f"The group's offsets jump{before} to {row['last_offset'] + 1}.")
        pods = self._pods(row["group"])
        if (ended := self._ended(row, pods, process)) is not None:
            sentences.insert(1, f"The last event of {ended.process} is at {date_and_time(ended.last, began)}.")
            return _scene(" ".join(sentences), row["group"], stretch, ended.process, ended.last)
        at_work = [pod.process for pod in pods if pod.first <= row["earliest"] <= pod.last]
        if process is None and len(at_work) == 1:
            process = at_work[0]
        return _scene(" ".join(sentences), row["group"], stretch, process, row["earliest"])

    def _service(self, row: Mapping[str, Any], servers: Sequence[_Server], subject: str) -> tuple[str, str, int] | None:
        """Return the pod that had a partition when an incident began, what to say of it, and the time of a move."""
        earlier = [each for each in servers if each.earliest <= row["earliest"]]
        going_on = [each for each in earlier if each.latest > row["latest"]]
        if not earlier or len(going_on) > 1:
            return None
        if going_on:
            return going_on[0].process, f"{going_on[0].process} served {subject} before and after", 0
        last = max(earlier, key=lambda each: each.last_handled)
        later = [each for each in servers if each not in earlier]
        if not later:
            return last.process, f"{last.process} served {subject} last", 0
        heir = min(later, key=lambda each: each.first_handled)
        if heir.first_handled < last.last_handled - self.tolerance:  # both had the partition at once
            return None
        words = f"{subject.capitalize()} moved from {last.process} to {heir.process}"
        return last.process, words, heir.first_handled

    def _ended(self, row: Mapping[str, Any], pods: Sequence[_Pod], suspect: str | None) -> _Pod | None:
        """Return the pod whose events end where an incident begins. With a `suspect`, only that pod can be it."""
        began: int = row["earliest"]

        def distance(pod: _Pod) -> int:
            return min(abs(time - began) for time in (pod.reached, pod.last))

        reach = self._near if suspect is None else max(self._near, self._apart)
        ending = (
            pod for pod in pods if pod.last < self.extent.usual_last - self._near and suspect in (None, pod.process)
        )
        return min((pod for pod in ending if distance(pod) <= reach), key=distance, default=None)


_SERVERS: Final = """
    SELECT partition_id AS "partition", s.process, min(s.earliest) AS earliest, max(s.latest) AS latest,
        min(first_handled) AS first_handled, max(last_handled) AS last_handled
    FROM servers s JOIN incidents i ON grp = "group" AND s.topic = i.topic AND list_contains(partitions, partition_id)
    WHERE place = {place} GROUP BY ALL ORDER BY ALL
"""
_FLOW: Final = f"""
    SELECT nth, CAST(sum(owed) AS BIGINT) AS published, CAST(sum(finished) AS BIGINT) AS handled FROM (
        FROM flow UNION ALL SELECT "group", nth, in_gaps, 0 FROM clusters WHERE earliest > 0
    ) JOIN chosen ON grp = text WHERE nth BETWEEN 0 AND {LAG_SLICES - 1} GROUP BY nth
"""
"""The messages of the group in the table `chosen`. Those of a gap count where the gap ends."""


def _summary(row: Mapping[str, Any], partitions: Sequence[str], *, goes_on: bool) -> str:
    """Say how many findings an incident has, what they share, and when it was."""
    noun, verb = ("message", "published twice and repeated") if row["is_republished"] else _WHAT[row["kind"]]
    parts = [f"{plural(row['cases'], noun)} {verb} in {row['group']}{' on ' + row['topic'] if row['topic'] else ''}"]
    named = (("key", "with the key"), ("process", "published again by" if row["is_republished"] else "last seen at"))
    shared = [f"{words} {row[name]}" for name, words in named if row[name] is not None]
    if partitions[1:]:
        shared.insert(0, f"on partitions {', '.join(partitions[:-1])} and {partitions[-1]}")
    elif partitions:
        shared.insert(0, f"on partition {partitions[0]}")
    if shared:
        parts.append(("all " if row["cases"] > 1 else "") + " and ".join(shared))
    if row["earliest"] > 0:
        begins = date_and_time(row["earliest"])
        ends = date_and_time(row["latest"], row["earliest"])
        if row["earliest"] // MICROS == row["latest"] // MICROS:
            parts.append(f"at {begins}")
        else:
            parts.append(f"since {begins}" if goes_on else f"from {begins} to {ends}")
    return f"{', '.join(parts)}."


def _scene(sentence: str, group: str, stretch: tuple[int, int], process: str | None, moment: int) -> QueueScene:
    return QueueScene(
        sentence, group, _nanoseconds(stretch[0]), _nanoseconds(stretch[1]), process, _nanoseconds(moment)
    )


def _nanoseconds(micros: int) -> int:
    return micros * _NANOSECONDS_IN_A_MICROSECOND
