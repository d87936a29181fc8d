"""Happens-before across topics: the clock of the trace as if all its messages were in one topic.

Each sender's broadcasts are numbered anew, in the order of its log and over all topics. The logs are then indexed
again under these numbers, and ordered as one topic. A broadcast whose row is lost has no known position in its sender's
log, and is left out. This is a second clock, so an audit that does not ask for that order pays nothing for it.
"""

from dataclasses import dataclass, replace
from typing import Final

import numpy as np

from causalcast.audit.arrays import Ints, order_of, range_members
from causalcast.audit.broadcasts.causality.side_by_side import FlatClock, TopicClocks, side_by_side
from causalcast.audit.broadcasts.causality.topic_clock import TopicClock
from causalcast.audit.broadcasts.logs.indexing import index_logs
from causalcast.audit.broadcasts.logs.indices import Bodies, Indices
from causalcast.audit.columns import LogColumns
from causalcast.audit.events import BROADCAST, DELIVER, NO_VALUE

_NONE: Final[Ints] = np.zeros(0, dtype=np.int64)


@dataclass(frozen=True, slots=True)
class Numbering:
    """The messages of all topics in one sequence: by sender, then as they stand in the sender's log.

    A message's *merged index* is its index in that sequence.
    """

    flat: FlatClock
    merged: Ints
    """The merged index of each row of `flat`, or -1. A further -1 at the end answers for the row -1."""
    source: Ints
    """The row of `flat` for each merged index."""
    sender: Ints
    """The sender for each merged index, as an index into the origins of `flat`."""
    starts: Ints
    """The first merged index of each origin of `flat`."""

    @classmethod
    def of(cls, topics: TopicClocks) -> Numbering:
        """Number the logged broadcasts of all topics."""
        flat = side_by_side([replace(topic, predecessors=None) for topic in topics.values()])
        origin = np.repeat(flat.messages.origin, np.diff(flat.messages.starts))
        logged = np.flatnonzero(flat.logged)
        source = logged[order_of(origin[logged], flat.seq[logged])]
        merged = np.full(origin.size + 1, -1, dtype=np.int64)
        merged[source] = np.arange(source.size)
        starts = np.searchsorted(origin[source], np.arange(len(flat.messages.origins) + 1))
        return cls(flat, merged, source, origin[source], starts)

    def of_topic(self, topic: str) -> Ints:
        """Return the merged index of each message of a topic."""
        number = self.flat.number[topic]
        first = self.flat.messages.first
        return self.merged[first[number] : first[number + 1]]

    def origin_of(self, merged: Ints) -> tuple[Ints, Ints]:
        """Return, for merged indices, the number of the topic in `flat`, and the row in that topic's clock."""
        first = self.flat.messages.first
        row = self.source[merged]
        topic = np.searchsorted(first, row, side="right") - 1
        return topic, row - first[topic]

    def name(self, merged: int) -> str:
        """Return `origin:counter@topic` for a merged index."""
        messages = self.flat.messages
        topic = self.flat.topics[int(self.origin_of(np.array([merged]))[0][0])]
        dot = f"{messages.origins[self.sender[merged]]}:{messages.counters[self.source[merged]]}"
        return f"{dot}@{topic}" if topic else dot

    def delivered(self, bodies: Bodies) -> Ints:
        """Return the merged index of each delivery's message in some logs, or -1 if the message has none."""
        flat = self.flat
        messages = self.flat.messages
        codes = {name: code for code, name in enumerate(messages.origins)}
        origins = np.array([*(codes.get(name, -1) for name in bodies.names), -1], dtype=np.int64)
        topics = np.array([flat.number.get(name, -1) for name in (*bodies.names, "")], dtype=np.int64)
        group = messages.groups_of(np.repeat(topics[bodies.topic], np.diff(bodies.starts)), origins[bodies.origin])
        return self.merged[messages.rows_of(group, bodies.counter.astype(np.int64))]

    def indexed(self, bodies: Bodies) -> Indices | None:
        """Index the logs that broadcast anything as if they had one topic. Return `None` if no log does."""
        names = self.flat.messages.origins
        codes = {name: code for code, name in enumerate(names) if self.starts[code] < self.starts[code + 1]}
        senders = [log_index for log_index, process in enumerate(bodies.processes) if process in codes]
        if not senders:
            return None
        own = np.array([codes[bodies.processes[log_index]] for log_index in senders], dtype=np.int64)
        sizes = np.diff(self.starts)[own]
        sent = range_members(self.starts[own], sizes)
        bounds = bodies.starts[bodies.sections]
        lengths = np.diff(bounds)[senders]
        rows = range_members(bounds[senders], lengths)
        log = np.repeat(np.arange(own.size), lengths)
        got = self.delivered(bodies)[rows]
        known = got >= 0
        message = np.concatenate((sent, got[known]))
        nothing = np.full(message.size, NO_VALUE, dtype=np.int64)
        columns = LogColumns(
            names=names,
            seq=np.concatenate((self.flat.seq[self.source[sent]], bodies.seq[rows[known]])),
            event=np.where(np.arange(message.size) < sent.size, BROADCAST, DELIVER).astype(np.int8),
            origin=self.sender[message],
            counter=message - self.starts[self.sender[message]] + 1,
            topic=np.full(message.size, -1, dtype=np.int64),
            time=nothing,
            payload=nothing,
            overhead=nothing,
            peers={},
            context_rows=_NONE,
            context_ends=_NONE,
            context_origin=_NONE,
            context_counter=_NONE,
        )
        whose = np.concatenate((np.repeat(np.arange(own.size), sizes), log[known]))
        return index_logs([bodies.processes[log_index] for log_index in senders], columns, whose)[0]


@dataclass(frozen=True, slots=True)
class AcrossTopics:
    """The order of all messages. The rows of `topic` are the merged indices of `numbering`."""

    numbering: Numbering
    topic: TopicClock
