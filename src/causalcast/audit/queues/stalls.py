"""Finds a consumer group that has begun messages and finishes none any more. This needs no publisher's log.

Such messages lie at the end of the logs, where nothing counts as lost. So each is given the time for which its group
has finished nothing since it began that message, and the group's lags tell how many should still be open after that.
Suppose that a worker needs one second for a task, then receives 40 over 400 s, and finishes none. The first four are
then already too many. But tasks that wait while their worker finishes others have no such time, and neither have those
that a worker has just received when the logs end.

A worker that hangs falls silent once it has prefetched its tasks. So the time runs until the end of all given logs,
such as that of a scheduler, and not of the worker's own.

Celery tasks are no sign of a hang if no task of their name has run, because they may be waiting for an ETA.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from causalcast.audit.queues.checks import MICROS, CheckTerms
from causalcast.audit.queues.database import SqlDatabase
from causalcast.audit.queues.edges import BLIND, SLOWDOWN, LogDoubt, Period, exceeds_the_lags

LONGEST_PAUSE: Final = 60 * MICROS
"""How long a group may finish nothing whatever its lags are, without a grace. In short logs it is the share `BLIND`."""
_ENDINGS: Final = """
    SELECT grp, min(began) AS began, max(finished) AS finished, max(latest) AS latest,
        any_value(least(closes, closes_alone)) AS closes
    FROM endings JOIN limits USING (grp) WHERE grp IN (SELECT grp FROM begun WHERE topic IS NOT NULL)
    GROUP BY grp HAVING max(finished) > 0 ORDER BY grp
"""


def find_stalls(database: SqlDatabase, terms: CheckTerms, last_event: int) -> Iterator[LogDoubt]:
    """Yield a doubt for each such group, from the tables `begun`, `endings`, `lag_counts` and `limits`.

    `last_event` is the time of the last event of any process.
    """
    for group in database.rows(_ENDINGS):
        database.put_text("chosen", group["grp"])
        lag_counts = database.rows("""
            SELECT max(lag) AS lag, sum(messages) AS n FROM lag_counts, chosen WHERE grp = text GROUP BY nth
        """)
        rows = database.rows("SELECT * EXCLUDE (grp, text) FROM begun, chosen WHERE grp = text ORDER BY nth")
        periods = [each for each in _periods(rows, terms) if each.latest > (group["closes"] or 0)]
        usual_pause = min(max(round(BLIND * (group["latest"] - group["began"])), 2 * terms.tolerance), LONGEST_PAUSE)
        end = max(group["latest"], last_event, terms.last_line) - (terms.deadline or usual_pause)
        ages = ((each, (end - max(each.latest, group["finished"])) / SLOWDOWN) for each in periods)
        lags = [(row["lag"], row["n"]) for row in lag_counts]
        if lags and exceeds_the_lags([(each, age) for each, age in ages if age > 0], lags):
            yield LogDoubt("stall", group["grp"], None, group["finished"], sum(each.unfinished for each in periods))


def _periods(rows: Sequence[dict[str, Any]], terms: CheckTerms) -> list[Period]:
    """Return the rows of `begun` as periods, without the open tasks that may be waiting for their ETA."""
    periods: dict[int, Period] = {}
    for row in (each for each in rows if each["topic"] not in terms.delayed_topics):
        known = periods.get(row["nth"], Period(row["earliest"], row["latest"], 0, 0))
        periods[row["nth"]] = Period(
            min(known.earliest, row["earliest"]),
            max(known.latest, row["latest"]),
            known.owed + row["messages"],
            known.unfinished + row["messages"] * (row["topic"] is not None),
        )
    return list(periods.values())
