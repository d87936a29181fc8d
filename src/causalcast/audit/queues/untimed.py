"""The edges of logs without times: the order of lines tells which missing messages a group has gone past.

If a publisher logs 1 to 100 and the consumer 11 to 90 without 50, then 50 is lost. The first and the last ten are
undecided, since the consumer's log may begin late and end early. A message that no publisher's line shows is lost if
its own consumer has handled another one in a later line.
"""

import bisect
import itertools
from collections.abc import Sequence
from typing import Final, NamedTuple

import pyarrow as pa

from causalcast.audit.queues.checks import NEVER
from causalcast.audit.queues.database import SqlDatabase

_SLICES: Final = 500
"""The most slices of one file's lines. They bound the driver's table `stretches`."""
_PASSED: Final = pa.schema(
    [
        ("grp", pa.string()),
        ("is_published", pa.bool_()),
        ("process", pa.string()),
        *((name, pa.int64()) for name in ("file", "first_line", "last_line")),
    ]
)


class _Stretch(NamedTuple):
    """The first and last line of the messages in one slice of a publisher's file, and of their handlings in a file."""

    first_sent: int
    last_sent: int
    first_handled: int
    last_handled: int


def stretches(most_lines: int) -> str:
    """Return the query of a bucket's rows of `stretches`, where no file has more than `most_lines`."""
    return f"""
        SELECT grp, handled.process AS consumer, handled.file AS consumer_file,
            CASE WHEN published.micros = 0 THEN published.process END AS publisher,
            CASE WHEN published.micros = 0 THEN published.file END AS publisher_file,
            CASE WHEN published.micros = 0 THEN published.line // {most_lines // _SLICES + 1} END AS nth,
            min(published.line) AS first_sent, max(published.line) AS last_sent,
            min(handled.line) AS first_handled, max(handled.line) AS last_handled
        FROM deliveries WHERE handled IS NOT NULL AND grp IS NOT NULL GROUP BY ALL
    """


def passed_lines(database: SqlDatabase) -> pa.Table:
    """Return the table `passed`: the lines of each process and file between which a group has gone past a message.

    Each consumer of the group must have handled an earlier and a later message of the publisher, or its share may be
    missing with its lines. Where messages overtake others, twice the farthest overtaking is left out at both ends.
    """
    publishers: dict[tuple[str, str, int], dict[str, dict[int, list[_Stretch]]]] = {}
    for row in database.rows("""
        SELECT grp, publisher, publisher_file, consumer, consumer_file, nth,
            min(first_sent) AS first_sent, max(last_sent) AS last_sent,
            min(first_handled) AS first_handled, max(last_handled) AS last_handled
        FROM stretches WHERE publisher IS NOT NULL GROUP BY ALL ORDER BY nth
    """):
        consumers = publishers.setdefault((row["grp"], row["publisher"], row["publisher_file"]), {})
        files = consumers.setdefault(row["consumer"], {})
        files.setdefault(row["consumer_file"], []).append(_Stretch(*(row[name] for name in _Stretch._fields)))
    rows = []
    for (group, publisher, file), consumers in publishers.items():
        logs = [list(files.values()) for files in consumers.values()]
        margin = 2 * max(_farthest_overtaking(some) for log in logs for some in log)
        first = max(min(some[0].first_sent for some in log) for log in logs)
        last = min(max(some[-1].last_sent for some in log) for log in logs)
        rows.append((group, True, publisher, file, first + margin, last - margin))
    for row in database.rows("""
        SELECT grp, consumer, consumer_file, max(last_handled) AS last_handled FROM stretches GROUP BY ALL
    """):
        rows.append((row["grp"], False, row["consumer"], row["consumer_file"], -NEVER, row["last_handled"]))
    return pa.Table.from_pylist([dict(zip(_PASSED.names, row, strict=True)) for row in rows], _PASSED)


def _farthest_overtaking(in_order: Sequence[_Stretch]) -> int:
    """Return the most lines of the publisher between a message and a later one that was handled before it."""
    handled_by = list(itertools.accumulate((each.last_handled for each in in_order), max))
    farthest = 0
    for at, stretch in enumerate(in_order):
        overtaken = bisect.bisect_right(handled_by, stretch.first_handled)
        if overtaken < at:
            farthest = max(farthest, stretch.last_sent - in_order[overtaken].first_sent)
    return farthest
