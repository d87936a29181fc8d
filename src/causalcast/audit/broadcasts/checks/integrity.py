"""P1, integrity: each delivered message was broadcast, is delivered once, and is not altered."""

import numpy as np

from causalcast.audit.arrays import Bools, Ints
from causalcast.audit.broadcasts.checks.view import ProcessView
from causalcast.audit.broadcasts.checks.violations import EARLY_DELIVERY
from causalcast.audit.broadcasts.logs.indices import TopicBody
from causalcast.audit.broadcasts.measures.histogram import logarithm
from causalcast.audit.events import NO_VALUE
from causalcast.audit.result import FindingKind


def locate_deliveries(view: ProcessView, log: TopicBody) -> None:
    """Set `view.position` to the first delivery of each message. Report unknown messages and duplicates."""
    topic = view.topic
    rows = topic.locate(view.names, log.origin, log.counter)
    known = rows >= 0
    if not known.all():
        _report_unknown(view, log, ~known)
        rows = rows[known]
        seq = log.seq[known].astype(np.int64)
    else:
        seq = log.seq.astype(np.int64)
    view.delivered = rows
    view.delivered_at = seq
    # Of several assignments to one index the last wins, so the reversal keeps the first delivery.
    view.position[rows[::-1]] = seq[::-1]
    again = view.position[rows] != seq
    if again.any():
        at = np.flatnonzero(again)
        view.add("duplicate", rows[at], at=seq[at], cause_at=view.position[rows[at]])
    _measure_latency(view, log, rows, known, again)
    if view.own >= 0:
        _locate_own(view, log)


def _locate_own(view: ProcessView, log: TopicBody) -> None:
    """Set the positions of the process's own messages, and report those delivered before their broadcast.

    If the process logs no delivery of an own message, each broadcast stands for its delivery.
    """
    block = view.topic.block(view.own)
    logged = view.topic.logged[block]
    here = view.position[block]
    sent = view.topic.seq[block]
    view.explicit = bool(((here > 0) & logged).any())
    if not view.explicit:
        here[logged] = sent[logged]
        return
    early = np.flatnonzero((here > 0) & logged & (here < sent)) + block.start
    if early.size:
        view.add(
            "not-broadcast",
            early,
            at=view.position[early],
            cause_at=view.topic.seq[early],
            reason=EARLY_DELIVERY,
        )


def _report_unknown(view: ProcessView, log: TopicBody, is_unknown: Bools) -> None:
    """Report the deliveries of messages that nobody broadcast. A repeat of such a delivery is a duplicate."""
    at = np.flatnonzero(is_unknown)
    origin = log.origin[at].astype(np.int64)
    counter = log.counter[at].astype(np.int64)
    first = np.sort(np.unique(np.stack((origin, counter)), axis=1, return_index=True)[1])
    again = np.setdiff1d(np.arange(at.size), first)
    both: tuple[tuple[FindingKind, Ints], ...] = (("not-broadcast", first), ("duplicate", again))
    for kind, pick in both:
        if pick.size:
            view.add(
                kind,
                np.full(pick.size, -1, dtype=np.int64),
                at=log.seq[at[pick]].astype(np.int64),
                unknown_dots=(origin[pick], counter[pick]),
                root=np.full(pick.size, kind == "not-broadcast"),
            )


def check_payloads(view: ProcessView, log: TopicBody) -> None:
    """Report deliveries of another size than their broadcast."""
    if log.payload is None:
        return
    rows = view.topic.locate(view.names, log.origin, log.counter)
    known = (rows >= 0) & (log.payload != NO_VALUE)
    rows = rows[known]
    payload = log.payload[known]
    seq = log.seq[known].astype(np.int64)
    sent = view.topic.payload[rows]
    bad = (sent != NO_VALUE) & (sent != payload)
    if bad.any():
        rows, first = np.unique(rows[bad], return_index=True)
        view.add("altered", rows, at=seq[bad][first])


def _measure_latency(view: ProcessView, log: TopicBody, rows: Ints, known: Bools, again: Bools) -> None:
    """Add the time from broadcast to first delivery to the measures, for the messages of other processes."""
    if log.time is None:
        return
    time = log.time if known.all() else log.time[known]
    sent = view.topic.time[rows]
    use = (time != NO_VALUE) & (sent != NO_VALUE) & ~again
    if view.own >= 0:
        use &= view.topic.owner[rows] != view.own
    took = time[use] - sent[use]
    bins = logarithm(took)
    view.sums.latency.add(took, bins)
    view.sums.timeline.add_deliveries(view.clock.grid, sent[use], time[use], bins)
