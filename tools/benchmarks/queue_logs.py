"""Logs of a queue of any size, with known faults, and the plainest queries that find these."""

from pathlib import Path
from typing import Any, Final

import duckdb

MAPPING: Final[dict[str, Any]] = {
    "fields": {"event": "kind", "group": "grp"} | {name: name for name in ("process", "id", "topic", "key", "time")},
    "events": {"published": "publish", "acknowledged": "handle"},
    "promise": {"delivery": "exactly-once", "order": "key"},
    "options": {"order": "time", "grace": 0, "tolerance": 0.001},
}
PLAIN_QUERIES: Final = (
    """select count(*) from (select id from events where kind = 'publish') p
        cross join (select distinct grp from events where kind = 'handle') g
        where not exists (select 1 from events h where h.id = p.id and h.grp = g.grp)""",
    "select count(*) from (select 1 from events where kind = 'handle' group by grp, id having count(*) > 1) t",
    """select count(*) from (
        select p.line sent, max(p.line) over (partition by h.process, p.process, p.key order by h.line) latest
        from events h join events p on h.id = p.id and h.kind = 'handle' and p.kind = 'publish') t
        where sent < latest""",
)
"""They count what is lost, handled twice and late within one pod, with neither evidence, edges, measures nor clocks."""
MESSAGES_IN_A_FILE: Final = 250_000
_LOST_EVERY: Final = 10_007
_REPEATED_EVERY: Final = 9973


def lost_among(events: int) -> int:
    """Return how many messages `write_logs` loses. One that is dropped and also repeated is handled once."""
    return sum(number % _REPEATED_EVERY != 2 for number in range(1, events // 3, _LOST_EVERY))


def write_logs(folder: Path, events: int, *, form: str = "parquet", keys: int = 1000, topics: int = 1) -> None:
    """Write a thousand messages a second for two groups, of which one loses, repeats and delays a few."""
    folder.mkdir(parents=True)
    messages = events // 3
    for first in range(0, messages, MESSAGES_IN_A_FILE):
        duckdb.sql(f"""
            copy (
                with message as (
                    select range n, md5(range::text) id, 'k' || n % {keys} "key", 't' || n % {topics} topic
                    from range({first}, {min(first + MESSAGES_IN_A_FILE, messages)})
                ), event as (
                    select 'shop' process, null grp, 'publish' kind, id, "key", topic, n * 2 line from message
                    union all select 'mail-' || n % {keys} % 7, 'mail', 'handle', id, "key", topic, n * 2 from message
                    union all select 'pay-' || n % {keys} % 5, 'pay', 'handle', id, "key", topic,
                        n * 2 + if(n % 20011 = 3, 2001, 0) from message where n % {_LOST_EVERY} <> 1
                    union all select 'pay-9', 'pay', 'handle', id, "key", topic, n * 2 from message
                        where n % {_REPEATED_EVERY} = 2
                )
                select *, make_timestamp(1700000000000000 + line * 500) "time" from event order by line
            ) to '{folder}/part-{first:09}.{form}' (format {form})
        """)
