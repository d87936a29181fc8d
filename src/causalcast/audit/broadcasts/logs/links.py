"""What logs say of their links: sends, receptions, and how long a received message waits for its delivery."""

from dataclasses import dataclass
from typing import Final

import numpy as np

from causalcast.audit.arrays import Ints, keys_of
from causalcast.audit.columns import LogColumns
from causalcast.audit.events import DELIVER, NO_VALUE, RECEIVE, SEND

_OUTLYING: Final = 10
"""A log's span is that of the middle 98 % of its times, if all its times span so many times as much."""
_ENOUGH: Final = 100
"""The least number of times in a log at which outliers are looked for."""


@dataclass(frozen=True, slots=True)
class LinkCounts:
    """The numbers of a process's sends and receptions. A redundant reception brought a message that was known."""

    sends: int = 0
    receives: int = 0
    redundant: int = 0


@dataclass(frozen=True, slots=True)
class LinkTimes:
    """Times on the links of many logs, in nanoseconds, `NO_VALUE` where a row has none.

    `received` and `released` are of the messages received first: of the reception, and of the delivery after it.
    """

    received: Ints
    released: Ints
    redundant: Ints
    sent: Ints


def count_links(own: Ints, rows: LogColumns, log: Ints, keep: Ints) -> tuple[Ints, LinkTimes | None]:
    """Count the sends and receptions among the rows `keep`, which are by log and in each log's order.

    Args:
        own: the name of each log's process, as an index.
        rows: the rows of all logs.
        log: whose row each is.
        keep: the rows that count.

    Returns:
        The traffic of each log as a row of the numbers in `LinkCounts`, and the times.
    """
    event = rows.event[keep]
    sent = keep[event == SEND]
    received = keep[event == RECEIVE]
    traffic = np.zeros((own.size, 3), dtype=np.int64)
    if sent.size + received.size == 0:
        return traffic, None
    delivered = keep[event == DELIVER]
    both = np.concatenate((received, delivered))
    codes = keys_of(log[both], rows.topic[both], rows.origin[both], rows.counter[both])
    message = codes[: received.size]
    release = codes[received.size :]
    first = np.zeros(received.size, dtype=bool)
    first[np.unique(message, return_index=True)[1]] = True
    first &= rows.origin[received] != own[log[received]]
    fresh = received[first]
    again = received[~first]
    released = np.full(fresh.size, NO_VALUE, dtype=np.int64)
    if release.size:
        ordered = np.argsort(release, kind="stable")
        at = np.minimum(np.searchsorted(release[ordered], message[first]), release.size - 1)
        row = delivered[ordered[at]]
        hit = (release[ordered[at]] == message[first]) & (rows.seq[row] > rows.seq[fresh])
        released[hit] = rows.time[row[hit]]
    for column, part in enumerate((sent, received, again)):
        traffic[:, column] = np.bincount(log[part], minlength=own.size)
    time = rows.time
    return traffic, LinkTimes(time[fresh], released, time[again], time[sent])


def spans_of(log: Ints, times: Ints, logs: int) -> Ints:
    """Return the first and the last time of each log, leaving out a few that lie far from all others.

    `log` must not fall. A log without times has `NO_VALUE`.
    """
    spans = np.full((logs, 2), NO_VALUE, dtype=np.int64)
    known = times != NO_VALUE
    log = log[known]
    times = times[known]
    if times.size == 0:
        return spans
    heads = np.flatnonzero(np.append(True, log[1:] != log[:-1]))
    ends = np.append(heads[1:], times.size)
    spans[log[heads], 0] = np.minimum.reduceat(times, heads)
    spans[log[heads], 1] = np.maximum.reduceat(times, heads)
    falls = np.add.reduceat(np.append(False, (times[1:] < times[:-1]) & (log[1:] == log[:-1])), heads)
    for i in np.flatnonzero(ends - heads >= _ENOUGH).tolist():
        mine = times[heads[i] : ends[i]]
        at = [round(share * (mine.size - 1)) for share in (0.01, 0.99)]
        low, high = (int(time) for time in (np.partition(mine, at) if falls[i] else mine)[at])
        first, last = (int(time) for time in spans[log[heads[i]]])
        if last - first > _OUTLYING * max(high - low, 1):
            spans[log[heads[i]]] = low, high
    return spans
