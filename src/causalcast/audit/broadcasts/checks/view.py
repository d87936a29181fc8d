"""One process in one topic: what its log says there, and what the checks find out about it on the way."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

import numpy as np

from causalcast.audit.arrays import Bools, Ints
from causalcast.audit.broadcasts.causality.topic_clock import LateOrigin, TopicClock
from causalcast.audit.broadcasts.checks.across_topics import AcrossView
from causalcast.audit.broadcasts.checks.violations import CODE, NO_REASON, ProcessViolations, Violations
from causalcast.audit.broadcasts.logs.indices import LogBody, MembershipMark, TopicBody
from causalcast.audit.broadcasts.logs.membership import Attendance, LoggedProcess
from causalcast.audit.events import NO_VALUE, SUBSCRIBE
from causalcast.audit.result import FindingKind

if TYPE_CHECKING:
    from causalcast.audit.broadcasts.causality.clock import Clock
    from causalcast.audit.broadcasts.measures.sums import Measures


class ProcessView:
    """The state of one process's replay in one topic, which the checks fill in one after the other.

    The masks and `position` have an entry for each message of `topic`. A position is a row of the process's log, and 0
    means that the process never delivered the message. After `entitle`, `owed` contains `owed_to_the_end`.
    """

    def __init__(
        self,
        body: LogBody,
        attendance: Attendance,
        clock: Clock,
        topic: TopicClock,
        log: TopicBody | None,
        result: ProcessViolations,
        sums: Measures,
        across: AcrossView | None,
    ) -> None:
        self.names = body.names
        self.clock = clock
        self.topic = topic
        self.log = log
        self.result = result
        self.sums = sums
        self.across = across
        self.process = body.process
        self.member: LoggedProcess = clock.members[body.process]
        self.arrivals = attendance.arrivals(topic.topic)
        self.first_delivery = None if log is None else _first_delivery(body, log)
        self.spans = attendance.intervals(topic.topic, self.first_delivery, throughout=clock.rules.members_throughout)
        """The intervals in which the process was a member of the topic."""
        self.shared = attendance.shares(topic.topic)
        self.own = topic.origin_index.get(body.process, -1)
        """The index of the process among the origins of the topic, or -1."""
        self.position = np.zeros(topic.messages, dtype=np.int64)
        self.explicit = False
        """Whether the process logs the delivery of its own messages."""
        self.delivered = np.zeros(0, dtype=np.int64)
        """The delivered messages in the order of the log, with repeats. `delivered_at` has their rows."""
        self.delivered_at = np.zeros(0, dtype=np.int64)
        self.owed = np.zeros(topic.messages, dtype=bool)
        """The messages that the process is entitled to."""
        self.owed_to_the_end = np.zeros(topic.messages, dtype=bool)
        """The messages that the process owes even if nothing that it delivered depends on them."""
        self.stable_owed = np.zeros(topic.messages, dtype=bool)
        """The messages that the process must report stable once it has delivered them."""

    def add(
        self,
        kind: FindingKind,
        message: Ints,
        cause: Ints | None = None,
        at: Ints | None = None,
        cause_at: Ints | None = None,
        root: Bools | None = None,
        reason: int = NO_REASON,
        unknown_dots: tuple[Ints, Ints] | None = None,
    ) -> None:
        """Add violations; `unknown_dots` are the origins and numbers of dots that are not in the universe."""
        size = message.size
        if size == 0:
            return
        zero = np.zeros(size, dtype=np.int64)
        self.result.violations.append(
            Violations(
                topic=self.topic.topic,
                kind=CODE[kind],
                reason=reason,
                message=message,
                cause=zero - 1 if cause is None else cause,
                at=zero if at is None else at.astype(np.int64),
                cause_at=zero if cause_at is None else cause_at.astype(np.int64),
                root=np.ones(size, dtype=bool) if root is None else root,
                origin=None if unknown_dots is None else unknown_dots[0].astype(np.int64),
                counter=None if unknown_dots is None else unknown_dots[1].astype(np.int64),
            )
        )

    def add_absent(self, kind: FindingKind, message: Ints, because: Ints, at: Ints | None = None) -> None:
        """Add violations for absent messages. `because` is the result of `explain` for those messages."""
        if message.size:
            self.add(kind, message, at=at, root=because < 0)
            self.result.violations[-1] = replace(self.result.violations[-1], because=because)

    def explain(self, absent: Bools, rows: Ints) -> Ints:
        """Return, for each of the rising `rows`, the first absent message in its past, -1 where there is none."""
        because = np.full(rows.size, -1, dtype=np.int64)
        explained, first = self.topic.first_absent(absent, rows)
        because[np.searchsorted(rows, explained)] = first
        return because

    def foreign_past(self) -> Bools:
        """Mark the messages that may have become stable before the process last joined or subscribed."""
        if self.arrivals:
            return ~self.owed | (self.position <= self.arrivals[-1])
        return np.zeros(self.topic.messages, dtype=bool)

    def after_joins(self, rows: Ints, joiners: Sequence[LateOrigin], *, last: bool = False) -> Bools:
        """Mark, for each joiner, the messages that are or follow its first message since its arrival.

        The result is a matrix of joiners by `rows`. With `last` the joiner's last arrival counts, and else its first.
        """
        topic = self.topic
        joiner = np.array([each.origin for each in joiners], dtype=np.int64)
        rank = np.array([each.last if last else each.first for each in joiners], dtype=np.int64)
        found: Bools = topic.owner[rows] == joiner[:, None]
        found &= rows - topic.starts[joiner][:, None] + 1 >= rank[:, None]
        found |= topic.past[np.ix_(joiner, rows)] >= rank[:, None]
        return found


def _first_delivery(body: LogBody, log: TopicBody) -> MembershipMark | None:
    """Return the first delivery of another process's message, as the `subscribe` event that it implies."""
    if log.origin.size == 0:
        return None
    at = 0
    if body.names[log.origin[0]] == body.process:
        at = int((log.origin != log.origin[0]).argmax())
        if at == 0:
            return None
    return MembershipMark(int(log.seq[at]), SUBSCRIBE, None, None, NO_VALUE if log.time is None else int(log.time[at]))
