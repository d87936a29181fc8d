"""P2 and P3: every owed message is delivered, and none before or without its causes."""

import numpy as np

from causalcast.audit.arrays import Bools, Ints
from causalcast.audit.broadcasts.checks.overtaking import first_per_cause, overtaking
from causalcast.audit.broadcasts.checks.view import ProcessView
from causalcast.audit.broadcasts.checks.violations import NO_REASON, STABLE_OUT_OF_ORDER, STABLE_SKIPPED
from causalcast.audit.result import FindingKind


def check_order(view: ProcessView, position: Ints, *, stable: bool) -> None:
    """Report messages that come before one of their causes, and those whose cause never comes.

    `position` has the row of each delivery, or with `stable` the row of each stability report.
    """
    topic = view.topic
    if topic.messages == 0 or not position.any():
        return
    late, cause = overtaking(topic, position)
    if late.size:
        root = first_per_cause(cause, position[late])
        if stable:
            view.add("stable-order", late, cause, position[late], position[cause], root, STABLE_OUT_OF_ORDER)
        else:
            fifo = (cause == late - 1) & (topic.owner[cause] == topic.owner[late])
            _add_late(view, "fifo-order", late[fifo], cause[fifo], root[fifo])
            _add_late(view, "causal-order", late[~fifo], cause[~fifo], root[~fifo])
    if not (stable and view.member.holes):
        _check_missing(view, position, stable=stable)


def _add_late(view: ProcessView, kind: FindingKind, rows: Ints, cause: Ints, root: Bools) -> None:
    view.add(kind, rows, cause, view.position[rows], view.position[cause], root)


def _check_missing(view: ProcessView, position: Ints, *, stable: bool) -> None:
    """Report the messages that the log has although an expected message in their past is absent."""
    topic = view.topic
    expected = (view.position > 0) & ~view.foreign_past() if stable else view.owed
    absent = expected & (position == 0)
    if not absent.any():
        return
    rows, cause = topic.first_absent(absent, np.flatnonzero(position > 0))
    if rows.size == 0:
        return
    explained = view.stable_owed[cause] if stable else (view.owed_to_the_end & topic.owed)[cause]
    root = first_per_cause(cause, position[rows]) & ~explained
    kind: FindingKind = "stable-order" if stable else "missing-cause"
    reason = STABLE_SKIPPED if stable else NO_REASON
    view.add(kind, rows, cause, position[rows], np.zeros(rows.size, dtype=np.int64), root, reason)


def check_undelivered(view: ProcessView) -> None:
    """Report what a correct process owes and never delivered."""
    gone = view.owed_to_the_end & view.topic.owed & (view.position == 0)
    rows = np.flatnonzero(gone)
    if rows.size == 0:
        return
    because = view.explain(gone, rows)
    view.add_absent("undelivered", rows, because)
