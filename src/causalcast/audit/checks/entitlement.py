"""Which messages a process must deliver: the rules of `membership`, applied to one topic."""

from __future__ import annotations

from typing import TYPE_CHECKING

import numpy as np

from causalcast.audit.logs.membership import FOREVER

if TYPE_CHECKING:
    from numpy.typing import NDArray

    from causalcast.audit.checks.view import View
    from causalcast.audit.logs.membership import Interval

    Ints = NDArray[np.int64]


def entitle(view: View) -> None:
    """Find, per origin, the ranges of numbers that the process is entitled to; see `membership`."""
    topic = view.topic
    for span in view.spans:
        if span.start == 0 and span.end == FOREVER and view.member.correct:
            view.owed[:] = True
            view.owed_to_the_end[:] = True
            continue
        first, last = np.minimum(_met(view, span), _followed(view, span)), _not_gone(view, span)
        rank = np.arange(1, topic.messages + 1) - topic.starts[topic.owner]
        entitled = (rank >= first[topic.owner]) & (rank <= last[topic.owner])
        view.owed |= entitled
        if span.end == FOREVER and view.member.correct:
            view.owed_to_the_end |= entitled
    if view.own >= 0:
        block = topic.block(view.own)
        mine = topic.logged[block] if view.explicit else np.zeros(block.stop - block.start, dtype=bool)
        view.owed[block] &= mine
        view.owed_to_the_end[block] &= mine
    absent = view.position == 0
    view.sums.excused += int((absent & ~view.owed).sum())
    if view.member.holes:
        view.sums.unproven += int((absent & view.owed).sum())
        view.owed[:] = False
        view.owed_to_the_end[:] = False


def _met(view: View, span: Interval) -> Ints:
    """Return, per origin, the first rank that the process delivered in an interval, or the first of all."""
    topic = view.topic
    count = len(topic.origins)
    if span.start == 0:
        return np.ones(count, dtype=np.int64)
    first = np.full(count, FOREVER, dtype=np.int64)
    if view.log is not None:
        inside = (view.delivered_at > span.start) & (view.delivered_at < span.end)
        rows = view.delivered[inside]
        np.minimum.at(first, topic.owner[rows], rows - topic.starts[topic.owner[rows]] + 1)
    return first


def _followed(view: View, span: Interval) -> Ints:
    """Return, per origin, the first rank that follows, or is, the first message of the process in an interval."""
    topic = view.topic
    first = np.full(len(topic.origins), FOREVER, dtype=np.int64)
    if view.own >= 0:
        block = topic.block(view.own)
        inside = (topic.seq[block] > span.start) & (topic.seq[block] < span.end)
        mine = np.flatnonzero(topic.logged[block] & inside)
        if mine.size:
            needed = int(mine[0]) + 1
            since = 1 + topic.count_per_origin(topic.past[view.own] < needed)
            since[view.own] = needed
            first = np.minimum(first, since)
    return first


def _not_gone(view: View, span: Interval) -> Ints:
    """Return, per origin, the last rank whose broadcast surely comes before the end of the interval."""
    topic = view.topic
    count = len(topic.origins)
    start, end = span.start, span.end
    last = np.full(count, FOREVER, dtype=np.int64)
    if end == FOREVER and view.member.correct:
        return last
    inside = np.flatnonzero((view.position > start) & (view.position < end))
    last[:] = topic.past[:, topic.maximal(inside)].max(axis=1, initial=0)
    owners = topic.owner[inside]
    np.maximum.at(last, owners, inside - topic.starts[owners] + 1)
    for evictor, seq in view.member.evictions:
        _before_eviction(view, last, evictor, seq)
    return last


def _before_eviction(view: View, last: Ints, evictor: str, seq: int) -> None:
    topic = view.topic
    who = topic.place.get(evictor, -1)
    if who < 0:
        return
    block = topic.block(who)
    after = np.flatnonzero(topic.logged[block] & (topic.seq[block] > seq))
    if after.size == 0:
        return
    rank = int(after[0]) + 1
    np.minimum(last, topic.count_per_origin(topic.past[who] < rank), out=last)
    last[who] = min(last[who], rank - 1)
