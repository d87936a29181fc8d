"""Times of day that were logged without a date, as RQ logs them.

The reading puts such a time on 2 January 1970. That is good enough while no line has a date. Beside lines that have
one, those times would seem decades old, and would move the edges of the logs: so they get the date of the others.
"""

from collections.abc import Iterable
from typing import Final

from causalcast.audit.errors import InputUnusable
from causalcast.audit.mapping.extraction import SpanTally
from causalcast.audit.queues.checks import MICROS

_HOUR: Final = 3600 * MICROS
_DAY: Final = 24 * _HOUR
_UNDATED_UNTIL: Final = 2 * _DAY
"""Microseconds since 1970 below which a time was logged without a date."""
_NANOSECONDS_IN_A_MICROSECOND: Final = 1000


def dated(column: str, shift: int) -> str:
    """Return the expression for a column of times, with the undated ones moved by the result of `date_shift`."""
    return f"{column} + CASE WHEN {column} > 0 AND {column} < {_UNDATED_UNTIL} THEN {shift} ELSE 0 END"


def dated_nanoseconds(time: int, shift: int) -> int:
    """Do what `dated` does, to one time in nanoseconds."""
    is_undated = 0 < time < _UNDATED_UNTIL * _NANOSECONDS_IN_A_MICROSECOND
    return time + is_undated * shift * _NANOSECONDS_IN_A_MICROSECOND


def last_time(times: Iterable[int], tallies: Iterable[SpanTally], shift: int) -> int:
    """Return the latest of some times in nanoseconds, as microseconds, or 0.

    A time is left out if it has a date and the events have none, since it cannot be compared with them.
    """
    ends = (dated_nanoseconds(period[1], shift) for tally in tallies for period in tally.periods.values() if period)
    has_dates = max(ends, default=0) // _NANOSECONDS_IN_A_MICROSECOND >= _UNDATED_UNTIL
    micros = (dated_nanoseconds(time, shift) // _NANOSECONDS_IN_A_MICROSECOND for time in times)
    return max((each for each in micros if has_dates or each < _UNDATED_UNTIL), default=0)


def date_shift(tallies: Iterable[SpanTally], sources: str) -> int:
    """Return the microseconds that give the undated rows the date of the other rows, or 0 unless there are both kinds.

    Raises:
        InputUnusable: the day of an undated row cannot be told. The message calls the logs `sources`.
    """
    periods = (period for tally in tallies for period in tally.periods.values() if period)
    times = [time // _NANOSECONDS_IN_A_MICROSECOND for period in periods for time in period]
    undated = [time for time in times if time < _UNDATED_UNTIL]
    days = {time // _DAY for time in times if time >= _UNDATED_UNTIL}
    if not undated:
        return 0
    if max(undated) - min(undated) > 23 * _HOUR:
        raise InputUnusable(f"{sources}: the times have no date and cross midnight: log the date too")
    if len(days) > 1:
        raise InputUnusable(f"{sources}: some times have no date, and the others are of several days: log the date too")
    if not days:
        return 0
    return (days.pop() - 1) * _DAY
