"""Which messages stand in a log before one of their causes.

With `past[a, m]` messages of origin `a` before message `m`, and `position[i]` the row where the process
delivered message `i` (0: never), the highest position among the causes of `m` that `a` sent is
`running_maximum(position of a's messages)[past[a, m]]`. One gather per origin therefore judges every message of a
topic at once, however indirect the dependency and whether or not what lies between was delivered.
"""

from typing import Final

import numpy as np
from numpy.typing import NDArray

from causalcast.audit.arrays import Bools, Ints
from causalcast.audit.broadcasts.causality.topic_clock import TopicClock

_CELLS: Final = 1_000_000
"""Cells of the clock that are looked up at once."""


def overtaking(topic: TopicClock, position: Ints) -> tuple[Ints, Ints]:
    """Return the messages that come before one of their causes, and for each the cause that comes last."""
    present = np.flatnonzero(position)
    if present.size == 0 or _in_order_by_predecessors(topic, position):
        return present[:0], present[:0]
    latest = np.zeros_like(position)
    if 2 * present.size < position.size:
        latest[present] = _latest_cause(topic, position, present)
    else:
        latest = _latest_cause(topic, position)
    late = np.flatnonzero((latest > position) & (position > 0))
    if late.size == 0:
        return late, late
    by_position = np.argsort(position, kind="stable")
    return late, by_position[np.searchsorted(position, latest[late], sorter=by_position)]


def _in_order_by_predecessors(topic: TopicClock, position: Ints) -> bool:
    """Return whether no message comes before one of its causes, as far as immediate predecessors show it at once.

    A message after its predecessors is after all its past: go back along any path from a cause to it. A predecessor
    that is nowhere in the log stands for its own past, whose highest position is looked up.
    """
    edges = topic.predecessors
    if edges is None:
        return False
    after = position[edges.effect]
    before = position[edges.cause]
    if bool(((after > 0) & (before > after)).any()):
        return False
    passed = np.flatnonzero((after > 0) & (before == 0))
    if passed.size == 0:
        return True
    absent, at = np.unique(edges.cause[passed], return_inverse=True)
    return not bool((_latest_cause(topic, position, absent.astype(np.int64))[at] > after[passed]).any())


def _latest_cause(topic: TopicClock, position: Ints, messages: Ints | None = None) -> Ints:
    """Return the highest position among the causes of each of `messages`, or 0. The default is all messages."""
    size = topic.messages if messages is None else messages.size
    latest = np.zeros(size, dtype=position.dtype)
    step = max(1, _CELLS // size)
    for first in range(0, len(topic.origins), step):
        chosen = slice(first, min(len(topic.origins), first + step))
        running, offsets = _running_maxima(position, topic.starts[chosen.start : chosen.stop + 1])
        past = topic.past[chosen] if messages is None else topic.past[chosen, messages]
        here = running[past + offsets[:, None]]
        np.maximum(latest, here.max(axis=0), out=latest)
    return latest


def _running_maxima(values: Ints, starts: Ints) -> tuple[Ints, NDArray[np.int32]]:
    """Return, block after block, the maxima of the first 0, 1, 2, ... values, and where each block's part begins."""
    blocks = starts.size - 1
    sizes = np.diff(starts)
    offsets = np.cumsum(sizes + 1) - (sizes + 1)
    running = np.zeros(int(sizes.sum()) + blocks, dtype=np.int64)
    within = np.arange(int(sizes.sum())) + np.repeat(np.arange(1, blocks + 1), sizes)
    running[within] = values[starts[0] : starts[-1]]
    if blocks > 1:
        # A step that no value reaches keeps the blocks apart in one running maximum.
        steps = np.repeat(np.arange(blocks, dtype=np.int64), sizes + 1) * (int(running.max()) + 1)
        running = np.maximum.accumulate(running + steps) - steps
    else:
        np.maximum.accumulate(running, out=running)
    return running.astype(values.dtype), offsets.astype(np.int32)


def first_per_cause(cause: Ints, position: Ints) -> Bools:
    """Mark the first violation of each cause. The later ones count as its consequences."""
    order = np.lexsort((position, cause))
    first = np.zeros(cause.size, dtype=bool)
    heads = np.r_[True, cause[order][1:] != cause[order][:-1]] if order.size else np.zeros(0, dtype=bool)
    first[order[heads]] = True
    return first
