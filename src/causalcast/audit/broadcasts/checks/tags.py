"""P4: a tag names only messages that happened before, and these with their pasts cover the whole past."""

from collections.abc import Sequence

import numpy as np

from causalcast.audit.arrays import AT_ONCE, Bools, Ints, portions, range_members
from causalcast.audit.broadcasts.causality.topic_clock import TopicClock
from causalcast.audit.broadcasts.checks.view import ProcessView
from causalcast.audit.broadcasts.checks.violations import TAG_OVER, TAG_UNDER, TAG_UNKNOWN
from causalcast.audit.broadcasts.logs.indices import TopicBody


def check_tags(view: ProcessView, log: TopicBody) -> None:
    """Judge the tags of the process's own broadcasts."""
    if log.context_counter_of.size == 0 or view.own < 0:
        return
    topic = view.topic
    message, of, dots = located(topic, view.names, view.process, log)
    sure = (of >= 0) & ~topic.uncertain_past[of]
    unknown = sure & (dots < 0)
    known = sure & (dots >= 0)
    rank = dots - topic.starts[topic.owner[dots]] + 1
    over = np.zeros(of.size, dtype=bool)
    over[known] = rank[known] > topic.past[topic.owner[dots[known]], of[known]]
    if view.arrivals:
        # What a joiner's tag names of the time before came with the state that it joined with.
        inherited = ~view.owed[dots] & (view.position[dots] == 0)
        over &= ~inherited
        unknown[:] = False
    suspects = np.flatnonzero((over | unknown) & (of >= 0))
    if suspects.size:
        # The same may be true of a message that follows a message of another late origin.
        others = [each for each in topic.joiners if each.origin != view.own]
        for some in portions(suspects.size, len(others)):
            at = suspects[some]
            came = view.after_joins(of[at], others)
            over[at] &= ~(came & ~view.after_joins(dots[at], others, last=True)).any(axis=0)
            unknown[at] &= ~came.any(axis=0)
    wrong = np.zeros(topic.messages, dtype=bool)
    for mask, reason in ((over, TAG_OVER), (unknown, TAG_UNKNOWN)):
        at = np.flatnonzero(mask)
        rows, first = np.unique(of[at], return_index=True)
        fresh = ~wrong[rows]
        rows = rows[fresh]
        first = first[fresh]
        wrong[rows] = True
        cause = dots[at[first]]
        if reason == TAG_UNKNOWN:
            part = at[first]
            view.add(
                "tag-mismatch",
                rows,
                at=topic.seq[rows],
                reason=reason,
                unknown_dots=(log.context_origin[part], log.context_counter[part]),
            )
        else:
            view.add("tag-mismatch", rows, cause, topic.seq[rows], topic.seq[cause], reason=reason)
    _check_cover(view, message, of, dots, wrong)


def located(topic: TopicClock, names: Sequence[str], process: str, log: TopicBody) -> tuple[Ints, Ints, Ints]:
    """Return three arrays of clock rows: the process's tagged messages, each dot's message, and each dot's target.

    What is not in the universe is -1.
    """
    own = np.full(log.context_counter_of.size, names.index(process), dtype=np.int64)
    message = topic.locate(names, own, log.context_counter_of)
    of = np.repeat(message, np.diff(log.context_ends, prepend=0))
    return message, of, topic.locate(names, log.context_origin, log.context_counter)


def _check_cover(view: ProcessView, message: Ints, of: Ints, dots: Ints, wrong: Bools) -> None:
    """Report tags whose down-closure leaves out part of the past."""
    topic = view.topic
    rows = np.unique(message[message >= 0])
    rows = rows[~topic.uncertain_past[rows] & ~wrong[rows]]
    use = (dots >= 0) & (of >= 0)
    of = of[use]
    dots = dots[use]
    order = np.argsort(of, kind="stable")
    of = of[order]
    dots = dots[order]
    ends = np.searchsorted(of, rows, side="right")
    step = max(AT_ONCE // max(len(topic.origins), 1), 1)
    start = 0
    done = 0
    while start < rows.size:
        stop = max(start + 1, min(int(np.searchsorted(ends, done + step, side="right")), start + step))
        _check_cover_of(view, rows[start:stop], of, dots)
        start = stop
        done = int(ends[stop - 1])


def _check_cover_of(view: ProcessView, rows: Ints, of: Ints, dots: Ints) -> None:
    """Do what `_check_cover` does, for the messages `rows`. `of` must be sorted."""
    topic = view.topic
    covered = _covered(topic, rows, of, dots)
    origin, column = np.nonzero(topic.past[:, rows] > covered)
    last = topic.starts[origin] + topic.past[origin, rows[column]] - 1
    if last.size and topic.joiners:
        # A tag may reach what a joiner's message follows by the state it joined with, which no log shows.
        touched = np.stack([covered[joiner.origin] >= joiner.first for joiner in topic.joiners])
        keep = np.ones(last.size, dtype=bool)
        for part in portions(last.size, len(topic.joiners)):
            keep[part] = ~(touched[:, column[part]] & ~view.after_joins(last[part], topic.joiners, last=True)).any(
                axis=0
            )
        column = column[keep]
        last = last[keep]
    cause = np.full(rows.size, -1, dtype=np.int64)
    cause[column] = last
    short = rows[cause >= 0]
    if short.size:
        cause = cause[cause >= 0]
        view.add("tag-mismatch", short, cause, topic.seq[short], topic.seq[cause], reason=TAG_UNDER)


def _covered(topic: TopicClock, rows: Ints, of: Ints, dots: Ints) -> Ints:
    """Return, per origin and message of `rows`, how far the down-closure of its tag reaches: origins x rows."""
    first = np.searchsorted(of, rows)
    end = np.searchsorted(of, rows, side="right")
    covered = np.zeros((len(topic.origins), rows.size), dtype=np.int64)
    some = np.flatnonzero(end > first)
    if not some.size:
        return covered
    chosen = range_members(first[some], (end - first)[some])
    mine = dots[chosen]
    reach = topic.past[:, mine].astype(np.int64)
    owner = topic.owner[mine]
    reach[owner, np.arange(mine.size)] = mine - topic.starts[owner] + 1
    starts = np.cumsum((end - first)[some]) - (end - first)[some]
    covered[:, some] = np.maximum.reduceat(reach, starts, axis=1)
    return covered
