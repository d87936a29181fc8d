"""Which messages a process must deliver: the rules of `membership`, applied to one topic."""

from collections.abc import Sequence

import numpy as np

from causalcast.audit.arrays import Ints
from causalcast.audit.broadcasts.checks.view import ProcessView
from causalcast.audit.broadcasts.logs.membership import FOREVER, Interval, LoggedEviction
from causalcast.audit.events import NO_VALUE


def entitle(view: ProcessView) -> None:
    """Set `view.owed` and `view.owed_to_the_end`. `logs.membership` states the rules, and why they are sound."""
    topic = view.topic
    grace = view.clock.rules.grace_ns
    for span in view.spans:
        evictions = _evictions(view, span)
        correct = not (view.member.crashed or evictions or span.evicted)
        covers_whole_log = span.start == 0 and span.end == FOREVER
        if covers_whole_log and correct:
            view.owed[:] = True
            view.owed_to_the_end[:] = True
            continue
        rank = np.arange(1, topic.messages + 1) - topic.starts[topic.owner]
        came = rank >= np.minimum(_met(view, span), _followed(view, span))[topic.owner]
        if grace is not None and span.start_ns != NO_VALUE:
            came |= topic.time >= span.start_ns + grace
        if correct and span.end == FOREVER:
            view.owed_to_the_end |= came
            continue
        view.owed |= came & (rank <= _not_gone(view, span, evictions)[topic.owner])
        was_evicted = evictions or span.evicted
        if view.across is not None and not was_evicted:
            effect = view.across.first_effects(topic.topic, came & (view.position == 0))
            view.owed |= (effect > span.start) & (effect < span.end)
        if correct and grace is not None and span.end_ns != NO_VALUE:
            view.owed_to_the_end |= came & (topic.time != NO_VALUE) & (topic.time <= span.end_ns - grace)
    view.owed |= view.owed_to_the_end
    if view.own >= 0:
        block = topic.block(view.own)
        mine = topic.logged[block] if view.explicit else np.zeros(block.stop - block.start, dtype=bool)
        view.owed[block] &= mine
        view.owed_to_the_end[block] &= mine
    if view.member.holes:
        # Any delivery may be among the missing rows, so no absence counts against the process.
        view.owed[:] = False
        view.owed_to_the_end[:] = False


def _evictions(view: ProcessView, span: Interval) -> Sequence[LoggedEviction]:
    """Return the evictions that may have ended an interval: with one clock, not those before its join."""
    rules = view.clock.rules
    if rules.members_throughout:
        return ()
    if rules.grace is None:
        return view.member.evictions
    return [each for each in view.member.evictions if each.time == NO_VALUE or each.time >= span.joined_ns]


def _met(view: ProcessView, span: Interval) -> Ints:
    """Return, per origin, the first rank that the process delivered in an interval.

    The rank is 1 if the interval begins with the log, and `FOREVER` if the process delivered nothing of that origin.
    """
    topic = view.topic
    count = len(topic.origins)
    if span.start == 0:
        return np.ones(count, dtype=np.int64)
    first = np.full(count, FOREVER, dtype=np.int64)
    if view.log is not None:
        inside = (view.delivered_at >= span.start) & (view.delivered_at < span.end)
        rows = view.delivered[inside]
        np.minimum.at(first, topic.owner[rows], rows - topic.starts[topic.owner[rows]] + 1)
    return first


def _followed(view: ProcessView, span: Interval) -> Ints:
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


def _not_gone(view: ProcessView, span: Interval, evictions: Sequence[LoggedEviction]) -> Ints:
    """Return, per origin, the last rank whose broadcast surely comes before the end of the interval."""
    topic = view.topic
    inside = np.flatnonzero((view.position >= max(span.start, 1)) & (view.position < span.end))
    last: Ints = topic.past[:, topic.maximal(inside)].max(axis=1, initial=0).astype(np.int64)
    owners = topic.owner[inside]
    np.maximum.at(last, owners, inside - topic.starts[owners] + 1)
    for evictor, seq, _ in evictions:
        _before_eviction(view, last, evictor, seq)
    return last


def _before_eviction(view: ProcessView, last: Ints, evictor: str, seq: int) -> None:
    """Lower `last`, in place, to the messages that do not follow the evictor's first broadcast after row `seq`."""
    topic = view.topic
    who = topic.origin_index.get(evictor, -1)
    if who < 0:
        return
    block = topic.block(who)
    after = np.flatnonzero(topic.logged[block] & (topic.seq[block] > seq))
    if after.size == 0:
        return
    rank = int(after[0]) + 1
    np.minimum(last, topic.count_per_origin(topic.past[who] < rank), out=last)
    last[who] = min(last[who], rank - 1)
