"""From new lines to what each bucket of the monitor is told: its own rows, and how far every log has come."""

from collections.abc import Iterable
from typing import Any, Final

import msgspec
import pyarrow as pa

from causalcast.audit.mapping.extraction import SpanTally
from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.queues import checks, reading
from causalcast.audit.queues.database import duck_database
from causalcast.audit.queues.monitor.terms import MonitorTerms

Case = dict[str, Any]
"""A row with the columns `checks.CASES`."""

LINES: Final = pa.schema([*(each for each in reading.ROWS if each.name != "piece"), ("file", pa.string())])
MOST_UNREADABLE: Final = 1000
"""The most unreadable lines of one arrival that are findings of their own. One more finding counts the others."""
_EARLIEST: Final = 10**15
"""Microseconds since 1970 of a day in 2001. An earlier time has no date, or does not count from 1970."""
_ODD_TIME: Final = "its time is missing, has no date, or lies in the future"
_IN_ROLES: Final = f"""
    FROM new WHERE grp IS NOT NULL OR event IN {checks.OF_PUBLISHER}
    UNION ALL
    SELECT * REPLACE (NULL AS grp) FROM new
    SEMI JOIN routes ON source = topic AND coalesce(forwarder = grp, true) AND event NOT IN {checks.OF_PUBLISHER}
"""
"""The lines that show how far a log has come. The consumer on a route is a publisher too."""


class LogNews(msgspec.Struct, array_like=True):
    """New lines of one process in one file or partition. `group` is `None` for those that publish."""

    process: str
    group: str | None
    file: str
    first: int
    reached: int
    """The time of the last line. That is not the highest time, so that one wrong time moves nothing for long."""


class DroppedStretch(msgspec.Struct, array_like=True):
    """The times between which a collector has dropped lines of a `unit`. `since` is 0 if the lines do not show it."""

    since: int
    until: int
    unit: str | None
    notice: str


class Arrival(msgspec.Struct):
    """What one bucket is told of some new lines. Only bucket 0 gets the counts and the `unreadable` lines."""

    rows: bytes
    """A table with the columns `LINES`."""
    news: list[LogNews]
    partitions: dict[str, int]
    """The time that each partition of Kafka, or file with more to read, has reached with these lines."""
    dropped: list[DroppedStretch] = []
    read: int = 0
    skipped: int = 0
    shapeless: int = 0
    """The skipped lines in which the mapping finds no event at all, not even one that it does not name."""
    unreadable: list[Case] = []


def notice(kind: str, reason: str, micros: int, **columns: Any) -> Case:
    """Return an undecided case about the logs or the monitor, with any further `columns`."""
    case = {"kind": kind, "status": "undecided", "reason": reason, "count": 1, "micros": micros, "evidence": []}
    return dict.fromkeys(checks.CASES.names) | case | columns


def packed(table: pa.Table) -> bytes:
    """Return a table in Arrow's format for streams."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema, options=pa.ipc.IpcWriteOptions(compression="lz4")) as writer:
        writer.write_table(table)
    data: bytes = sink.getvalue().to_pybytes()
    return data


def unpacked(data: bytes) -> pa.Table:
    """Return the table that `packed` was given."""
    return pa.ipc.open_stream(data).read_all()


class ArrivalMaker:
    """Gathers the events of some pieces of logs, and makes one `Arrival` for each bucket."""

    def __init__(self, mapping: LogMapping, terms: MonitorTerms) -> None:
        self._mapping = mapping
        self._terms = terms
        self._tables = [LINES.empty_table()]
        self._counts = Arrival(b"", [], {})
        self._bad = 0

    @property
    def read(self) -> int:
        """The number of lines so far."""
        return self._counts.read

    def add(self, file: str, lines: int, events: Iterable[pa.Table], tally: SpanTally) -> None:
        """Add so many `lines` of a file. The lines of `events` and `tally` must be those that evidence is to name."""
        for rows in (rows for table in events for rows in reading.as_rows(self._mapping, table, 0)):
            self._tables.append(rows.drop_columns("piece").append_column("file", pa.repeat(file, len(rows))))
        self._counts.read += lines
        self._counts.skipped += tally.skipped.total()
        self._counts.shapeless += tally.skipped[""]
        self._bad += tally.facts.bad
        for each in tally.dropped:
            since, until = ((time or 0) // 1000 for time in (each.since, each.until))
            self._counts.dropped.append(DroppedStretch(since, until, each.unit, f"{file}: {each.notice}"))
        for line, reason, text in tally.facts.sample[: MOST_UNREADABLE - len(self._counts.unreadable)]:
            evidence = {"micros": 0, "file": file, "line": line, "event": "unreadable", "process": None, "id": None}
            self._counts.unreadable.append(_unreadable(f"{reason}: {text}", evidence))

    def add_partition(self, name: str, stored: int) -> None:
        """Note that a partition or file may have more lines. It has reached its last event's time, or else `stored`."""
        self._counts.partitions[name] = stored

    def arrivals(self, now: int) -> list[Arrival]:
        """Return the arrival of each bucket. A line with an odd time is reported, and still counts for its message."""
        counts = self._counts
        for stretch in (each for each in counts.dropped if each.until < _EARLIEST):
            stretch.until = now
        is_timed = f"micros BETWEEN {_EARLIEST} AND {now + self._terms.lateness + self._terms.checks.tolerance}"
        with duck_database() as database:
            rows = pa.concat_tables(self._tables)
            database.put("new", rows.append_column("nth", pa.array(range(len(rows)), pa.int64())))
            odd = f"FROM new WHERE NOT {is_timed}"
            room = MOST_UNREADABLE - len(counts.unreadable)
            for line in database.rows(f"SELECT unnest({checks.LINE}) {odd} ORDER BY nth LIMIT {room}"):
                counts.unreadable.append(_unreadable(_ODD_TIME, line | {"event": "unreadable"}))
            if more := self._bad + database.value(f"SELECT count(*) {odd}") - len(counts.unreadable):
                counts.unreadable.append(notice("unreadable", "further such lines", 0, status="violated", count=more))
            database.put("routes", checks.stated_routes(self._terms.checks.promise))
            latest = database.rows(f"""
                SELECT process, grp AS "group", file, min(micros) AS "first", arg_max(micros, nth) AS reached
                FROM ({_IN_ROLES}) WHERE {is_timed} GROUP BY ALL
            """)
            news = [LogNews(**row) for row in latest]
            if counts.partitions:
                ends = f"SELECT file, arg_max(micros, nth) AS reached FROM new WHERE {is_timed} GROUP BY file"
                counts.partitions |= {row["file"]: row["reached"] for row in database.rows(ends)}
            micros = f"CASE WHEN {is_timed} THEN micros WHEN micros > {now} THEN {now} ELSE 0 END"
            usable = f"SELECT * EXCLUDE (nth) REPLACE ({micros} AS micros) FROM new WHERE event <> 'subscribed'"
            hashed = "md5_number_lower(concat(id))"  # DuckDB's own hash may change while a checkpoint lives
            blocks = [packed(block) for _, block in database.split(usable, hashed, self._terms.buckets)]
        first = msgspec.structs.replace(counts, rows=blocks[0], news=news)
        return [first, *(Arrival(block, news, counts.partitions, counts.dropped) for block in blocks[1:])]


def _unreadable(reason: str, line: dict[str, Any]) -> Case:
    return notice("unreadable", reason, line["micros"], status="violated", message=line["id"], evidence=[line])
