"""Groups the findings of a queue into incidents, and says of each in one sentence what its findings share."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from causalcast.audit.report.words import clock_time, plural

if TYPE_CHECKING:
    from collections.abc import Mapping

    from causalcast.audit.queues.database import SqlDatabase

MOST_INCIDENTS: Final = 5
APART: Final = 0.1
"""The share of the logs' time without a like finding after which another incident begins."""
_WHAT: Final = {
    "lost": ("message", "lost"),
    "overdue": ("message", "overdue"),
    "aborted": ("aborted message", "handled"),
    "duplicate": ("message", "repeated"),
    "overlap": ("message", "worked on by two consumers at once"),
    "concurrent": ("message", "worked on together with the next"),
    "out-of-order": ("message", "out of order"),
}


def incidents(database: SqlDatabase, first: int, last: int) -> tuple[str, ...]:
    """Return the sentences of the largest incidents in logs from the time `first` to `last`.

    An incident is the findings of one kind, group and topic in one stretch of time. `clusters` has their sums.
    """
    gap = (last - first) * APART
    shared = ", ".join(
        f'''CASE WHEN min(least_{name}) = max(most_{name}) THEN nullif(min(least_{name}), '') END AS "{name}"'''
        for name in ("partition", "key", "process")
    )
    rows = database.rows(f"""
        SELECT kind, "group", topic, sum(cases) AS cases, min(earliest) AS earliest, max(latest) AS latest,
            {shared}
        FROM (
            SELECT *, sum(is_first) OVER (PARTITION BY kind, "group", topic ORDER BY earliest) AS incident FROM (
                SELECT *, CAST(coalesce(earliest - max(latest) OVER before > {gap}, true) AS INTEGER) AS is_first
                FROM clusters WINDOW before AS (
                    PARTITION BY kind, "group", topic ORDER BY earliest
                    ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)
            )
        ) GROUP BY kind, "group", topic, incident ORDER BY cases DESC, earliest, kind, "group", topic
        LIMIT {MOST_INCIDENTS}
    """)
    servers = (
        database.rows("""
        SELECT grp, topic, partition_id, process, min(earliest) AS earliest, max(latest) AS latest FROM servers
        GROUP BY ALL ORDER BY latest, process
    """)
        if any(row["partition"] for row in rows)
        else []
    )
    return tuple(_sentence(row, servers, goes_on=last - row["latest"] <= gap) for row in rows)


def _sentence(row: Mapping[str, Any], servers: list[dict[str, Any]], *, goes_on: bool) -> str:
    noun, verb = _WHAT[row["kind"]]
    parts = [f"{plural(row['cases'], noun)} {verb} in {row['group']}{' on ' + row['topic'] if row['topic'] else ''}"]
    shared = [
        f"{words} {row[name]}"
        for name, words in (("partition", "on partition"), ("key", "with the key"), ("process", "last seen at"))
        if row[name] is not None
    ]
    if shared:
        parts.append(("all " if row["cases"] > 1 else "") + " and ".join(shared))
    if row["earliest"] > 0:
        begins, ends = (clock_time(row[name]) for name in ("earliest", "latest"))
        if begins == ends:
            parts.append(f"at {begins}")
        else:
            parts.append(f"since {begins}" if goes_on else f"from {begins} to {ends}")
    lane = (row["group"], row["topic"], row["partition"])
    earlier = [
        each["process"]
        for each in servers
        if (each["grp"], each["topic"], each["partition_id"]) == lane and each["latest"] <= row["earliest"]
    ]
    around = [
        each["process"]
        for each in servers
        if (each["grp"], each["topic"], each["partition_id"]) == lane
        and each["earliest"] <= row["earliest"] < each["latest"]
    ]
    sentence = f"{', '.join(parts)}."
    if len(around) == 1:
        return f"{sentence} {around[0]} served that partition before and after."
    return f"{sentence} {earlier[-1]} served that partition last before." if earlier and not around else sentence
