"""P3 across topics: no delivery before a cause that lies in another topic, or that acts through another topic.

Only deliveries count here. A broadcast that stood for its own delivery would overtake what the sender published
just before in a topic that it subscribes to, and gets back from the broker later.
"""

from collections.abc import Sequence

import numpy as np

from causalcast.audit.arrays import Bools, Ints, equal_ranges, order_of
from causalcast.audit.broadcasts.causality.across_topics import AcrossTopics
from causalcast.audit.broadcasts.checks.overtaking import first_per_cause, overtaking
from causalcast.audit.broadcasts.checks.violations import CODE, KINDS, NO_REASON, ProcessViolations, Violations
from causalcast.audit.broadcasts.logs.membership import FOREVER
from causalcast.audit.result import FindingKind


class AcrossView:
    """One process in all topics at once. Costs a few passes over all messages, and deliveries times senders."""

    def __init__(self, across: AcrossTopics, delivered: Ints, seq: Ints) -> None:
        """Take the merged index and the row of each delivery. Repeats of a message must be in the order of the log."""
        self._numbering = across.numbering
        self._topic = across.topic
        known = delivered >= 0
        self._position = np.zeros(self._topic.messages, dtype=np.int64)
        self._position[delivered[known][::-1]] = seq[known][::-1]
        self._present = np.flatnonzero(self._position)
        self._present = self._present[np.argsort(self._position[self._present], kind="stable")]
        self._lacking = np.zeros(self._topic.messages + 1, dtype=bool)
        """The messages that the process is entitled to and never delivered. The last entry absorbs the index -1."""

    def first_effects(self, topic: str, absent: Bools) -> Ints:
        """Return, for the `absent` messages of a topic, the row of the first delivery that follows from each.

        All others have `FOREVER`.
        """
        merged = self._numbering.of_topic(topic)
        clock = self._topic
        found = np.full(merged.size, FOREVER, dtype=np.int64)
        rows = np.flatnonzero(absent & (merged >= 0))
        at = np.append(self._position[self._present], FOREVER)
        for part in equal_ranges(clock.owner[merged[rows]].astype(np.int64)):
            mine = merged[rows[part]]
            origin = int(clock.owner[mine[0]])
            reached = np.maximum.accumulate(clock.past[origin][self._present])
            found[rows[part]] = at[np.searchsorted(reached, mine - clock.starts[origin] + 1)]
        return found

    def lacks(self, topic: str, messages: Bools) -> None:
        """Record messages of a topic that the process is entitled to and never delivered."""
        self._lacking[self._numbering.of_topic(topic)[messages]] = True

    def check(self, result: ProcessViolations) -> None:
        """Add the violations across topics, except for messages that have a like violation within their own topic."""
        late, cause = overtaking(self._topic, self._position)
        self._add(result, "causal-order", late, cause, ("causal-order", "fifo-order"))
        if self._lacking[:-1].any():
            effect, cause = self._topic.first_absent(self._lacking[:-1], self._present)
            self._add(result, "missing-cause", effect, cause, ("missing-cause",))

    def _add(
        self, result: ProcessViolations, kind: FindingKind, message: Ints, cause: Ints, alike: Sequence[str]
    ) -> None:
        """Add violations of a kind, except for messages that already have a violation of a kind in `alike`."""
        if message.size == 0:
            return
        fresh = ~np.isin(message, self._reported(result, alike, "message"))
        message = message[fresh]
        cause = cause[fresh]
        explained = (self._reported(result, alike, "cause"), self._reported(result, ("undelivered",), "message"))
        at = self._position[message]
        root = first_per_cause(cause, at) & ~np.isin(cause, np.concatenate(explained))
        (topic, row), (cause_topic, cause_row) = map(self._numbering.origin_of, (message, cause))
        order = order_of(cause_topic, topic, at)
        names = self._numbering.flat.topics
        for part in equal_ranges(cause_topic[order], topic[order]):
            some = order[part]
            result.violations.append(
                Violations(
                    topic=names[cause_topic[some[0]]],
                    kind=CODE[kind],
                    reason=NO_REASON,
                    message=row[some],
                    cause=cause_row[some],
                    at=at[some],
                    cause_at=self._position[cause[some]],
                    root=root[some],
                    message_topic=names[topic[some[0]]],
                )
            )

    def _reported(self, result: ProcessViolations, kinds: Sequence[str], column: str) -> Ints:
        """Return the merged indices of the messages, or of the causes, of the violations within topics."""
        parts = (part for part in result.violations if KINDS[part.kind] in kinds and part.message_topic is None)
        found = (self._numbering.of_topic(part.topic)[getattr(part, column)] for part in parts)
        return np.concatenate((np.zeros(0, dtype=np.int64), *found))
