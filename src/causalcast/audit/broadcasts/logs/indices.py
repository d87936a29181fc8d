"""The output of the indexing stage: flat columns over many logs at once, and views of one log in one topic.

A *section* is what one log says in one topic. Ten thousand processes, or as many topics, have few rows in each of many
sections, so the columns of all sections stand one behind the other, and nothing but a view is made for one of them.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import override

import numpy as np
from numpy.typing import NDArray

from causalcast.audit.arrays import Ints, range_members
from causalcast.audit.broadcasts.logs.links import LinkCounts, LinkTimes
from causalcast.audit.events import NO_VALUE, SUBSCRIBE, UNSUBSCRIBE


@dataclass(frozen=True, slots=True)
class MembershipMark:
    """A membership event in a log: its row, its event code, and the topic and the peer that it names."""

    seq: int
    event: int
    topic: str | None
    peer: str | None
    time: int = NO_VALUE


@dataclass(frozen=True, slots=True)
class Marks:
    """The membership events of many logs; those of log `i` are `starts[i]:starts[i + 1]`, in its order.

    `topic` is an index into `names`, -1 where there is none. `opening` is how many of a log's first rows subscribe.
    """

    names: Sequence[str]
    starts: Ints
    seq: Ints
    event: NDArray[np.int8]
    topic: Ints
    time: Ints
    peers: dict[int, str]
    opening: Ints

    def of(self, log: int, *, turns: bool = False) -> tuple[MembershipMark, ...]:
        """Return the marks of one log; with `turns`, without its subscriptions."""
        rows = np.arange(self.starts[log], self.starts[log + 1])
        if turns:
            event = self.event[rows]
            rows = rows[(event != SUBSCRIBE) & (event != UNSUBSCRIBE)]
        return tuple(
            MembershipMark(
                seq=int(self.seq[i]),
                event=int(self.event[i]),
                topic=self.names[self.topic[i]] if self.topic[i] >= 0 else None,
                peer=self.peers.get(i),
                time=int(self.time[i]),
            )
            for i in rows.tolist()
        )


def measured(values: Ints | None, part: slice = slice(None)) -> Ints | None:
    """Return a part of a column, or `None` if every value in that part is absent."""
    if values is None:
        return None
    mine = values[part]
    return mine if bool((mine != NO_VALUE).any()) else None


@dataclass(frozen=True, slots=True)
class TopicIndex:
    """What a process did in one topic, as far as the driver needs to know.

    Broadcasts are `b` rows in log order. `delta_*` are the immediate dependencies: for each broadcast, of each
    other origin, the ranges of numbers delivered since the broadcast before it, and the row where the highest of
    a range was delivered; the part of broadcast `i` is `delta_ends[i - 1]:delta_ends[i]`. `seen_*` are the ranges of
    numbers, per origin, that the process delivered or reported stable. Origins are indices into
    `LogIndex.names`.
    """

    counter: Ints
    seq: Ints
    time: Ints
    payload: Ints
    overhead: Ints
    delta_ends: Ints
    delta_origin: Ints
    delta_first: Ints | None
    """`None` where every range has one number."""
    delta_last: Ints
    delta_seq: Ints
    seen_origin: Ints
    seen_first: Ints
    seen_last: Ints
    foreign_origin: Ints
    foreign_counter: Ints
    reused: Ints
    """Counters that this process broadcast more than once."""
    stables: int


@dataclass(frozen=True, slots=True)
class TopicBody:
    """A process's deliveries, stability reports and tags in one topic, each in the order of its log."""

    origin: Ints
    counter: Ints
    seq: Ints
    time: Ints | None
    payload: Ints | None
    stable_origin: Ints
    stable_counter: Ints
    stable_seq: Ints
    stable_time: Ints | None
    context_counter_of: Ints
    """The broadcast's own number, for each broadcast with a tag."""
    context_ends: Ints
    context_origin: Ints
    context_counter: Ints


class SectionsByTopic[Section](Mapping[str, Section]):
    """The sections of one log by the names of their topics. A view is made only when it is asked for."""

    def __init__(self, names: Sequence[str], topics: Ints, first: int, make: Callable[[int], Section]) -> None:
        self._names = names
        self._codes = topics
        self._first = first
        self._make = make
        self._numbers: dict[str, int] | None = None

    @property
    def sections(self) -> dict[str, int]:
        """The number of each topic's section."""
        if self._numbers is None:
            words = [self._names[code] if code >= 0 else "" for code in self._codes.tolist()]
            self._numbers = dict(zip(words, range(self._first, self._first + len(words)), strict=True))
        return self._numbers

    @override
    def __getitem__(self, topic: str) -> Section:
        return self._make(self.sections[topic])

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self.sections)

    @override
    def __len__(self) -> int:
        return int(self._codes.size)


@dataclass(frozen=True, slots=True)
class Columns:
    """The broadcasts, dependencies and seen messages of many sections, one section after the other.

    `topic` is the section's, an index into a list of names (-1: none). The part of section `k` in a column is
    `*_starts[k]:*_starts[k + 1]`, of broadcast `b` in a delta column `delta_starts[b]:delta_starts[b + 1]`.
    """

    topic: Ints
    starts: Ints
    counter: Ints
    seq: Ints
    time: Ints
    payload: Ints
    overhead: Ints
    delta_starts: Ints
    delta_origin: Ints
    delta_last: Ints
    seen_starts: Ints
    seen_origin: Ints
    seen_first: Ints
    seen_last: Ints
    foreign_starts: Ints
    stables: Ints


@dataclass(frozen=True, slots=True)
class Indices(Columns):
    """The indices of many logs; section `k` is of the log `i` with `sections[i] <= k < sections[i + 1]`."""

    processes: tuple[str, ...]
    names: Sequence[str]
    rows: Ints
    repeated: Ints
    missing_rows: Ints
    missing: dict[int, tuple[tuple[int, int], ...]]
    conflicts: dict[int, tuple[int, ...]]
    spans: Ints
    """First and last time of each log, `NO_VALUE` where it has none; see `links.spans_of`."""
    traffic: Ints
    marks: Marks
    sections: Ints
    delta_first: Ints | None
    delta_seq: Ints
    foreign_origin: Ints
    foreign_counter: Ints
    reused_starts: Ints
    reused: Ints
    totals: Ints
    """For each log, the numbers of its broadcasts, deliveries, stability reports and tags."""

    def log(self, log_index: int) -> LogIndex:
        """Return the index of one log."""
        first, last = self.sections_of(log_index)
        span = self.spans[log_index]
        return LogIndex(
            process=self.processes[log_index],
            names=self.names,
            rows=int(self.rows[log_index]),
            missing=self.missing.get(log_index, ()),
            missing_rows=int(self.missing_rows[log_index]),
            repeated=int(self.repeated[log_index]),
            conflicts=self.conflicts.get(log_index, ()),
            topics=SectionsByTopic(self.names, self.topic[first:last], first, self._section),
            span=None if span[0] == NO_VALUE else (int(span[0]), int(span[1])),
            traffic=LinkCounts(*self.traffic[log_index].tolist()),
            source=self,
            log_index=log_index,
        )

    def sections_of(self, log_index: int) -> tuple[int, int]:
        """Return the number of a log's first section, and the number after that of its last."""
        return int(self.sections[log_index]), int(self.sections[log_index + 1])

    def _section(self, k: int) -> TopicIndex:
        """Return a view of section `k`."""
        sent = slice(self.starts[k], self.starts[k + 1])
        ends = self.delta_starts[sent.start : sent.stop + 1]
        delta = slice(ends[0], ends[-1])
        seen = slice(self.seen_starts[k], self.seen_starts[k + 1])
        foreign = slice(self.foreign_starts[k], self.foreign_starts[k + 1])
        return TopicIndex(
            counter=self.counter[sent],
            seq=self.seq[sent],
            time=self.time[sent],
            payload=self.payload[sent],
            overhead=self.overhead[sent],
            delta_ends=ends[1:] - ends[0],
            delta_origin=self.delta_origin[delta],
            delta_first=None if self.delta_first is None else self.delta_first[delta],
            delta_last=self.delta_last[delta],
            delta_seq=self.delta_seq[delta],
            seen_origin=self.seen_origin[seen],
            seen_first=self.seen_first[seen],
            seen_last=self.seen_last[seen],
            foreign_origin=self.foreign_origin[foreign],
            foreign_counter=self.foreign_counter[foreign],
            reused=self.reused[self.reused_starts[k] : self.reused_starts[k + 1]],
            stables=int(self.stables[k]),
        )


@dataclass(frozen=True, slots=True)
class LogIndex:
    """What the driver knows of one log.

    `missing` has the ranges of `seq` that no row has. `conflicts` has the values of `seq` that unlike rows claim.
    """

    process: str
    names: Sequence[str]
    rows: int
    missing: tuple[tuple[int, int], ...]
    missing_rows: int
    repeated: int
    conflicts: tuple[int, ...]
    topics: SectionsByTopic[TopicIndex]
    span: tuple[int, int] | None
    traffic: LinkCounts
    source: Indices
    log_index: int
    """The index of this log in `source`, whose columns it shares with other logs."""

    @property
    def marks(self) -> tuple[MembershipMark, ...]:
        """The log's membership events."""
        return self.source.marks.of(self.log_index)

    @property
    def turns(self) -> tuple[MembershipMark, ...]:
        """The log's membership events, without `subscribe` and `unsubscribe`."""
        return self.source.marks.of(self.log_index, turns=True)

    @property
    def broadcasts(self) -> int:
        """The number of the log's broadcasts, in all topics."""
        return int(self.source.totals[self.log_index, 0])

    @property
    def deliveries(self) -> int:
        """The number of the log's deliveries, in all topics."""
        return int(self.source.totals[self.log_index, 1])

    @property
    def stables(self) -> int:
        """The number of the log's stability reports, in all topics."""
        return int(self.source.totals[self.log_index, 2])

    @property
    def tags(self) -> int:
        """The number of the log's broadcasts that carry a tag."""
        return int(self.source.totals[self.log_index, 3])

    def odd_topics(self) -> Iterator[tuple[str, TopicIndex]]:
        """Yield the topics in which the process reused a number, or broadcast under another's name."""
        first, last = self.source.sections_of(self.log_index)
        odd = np.diff(self.source.reused_starts[first : last + 1]) + np.diff(
            self.source.foreign_starts[first : last + 1]
        )
        if odd.any():
            for (topic, _), number in zip(self.topics.sections.items(), odd.tolist(), strict=True):
                if number:
                    yield topic, self.topics[topic]


@dataclass(frozen=True, slots=True)
class Bodies:
    """The deliveries, stability reports and tags of many logs, for the replay.

    Sections are numbered as in `Indices`. The dots of tag `t` are `dot_starts[t]:dot_starts[t + 1]`.
    """

    processes: tuple[str, ...]
    names: Sequence[str]
    marks: Marks
    sections: Ints
    topic: Ints
    starts: Ints
    origin: Ints
    counter: Ints
    seq: Ints
    time: Ints | None
    payload: Ints | None
    stable_starts: Ints
    stable_origin: Ints
    stable_counter: Ints
    stable_seq: Ints
    stable_time: Ints | None
    tag_starts: Ints
    tag_counter: Ints
    dot_starts: Ints
    dot_origin: Ints
    dot_counter: Ints
    links: LinkTimes | None
    """`None` where no log has sends or receptions."""

    def log(self, log_index: int) -> LogBody:
        """Return the body of one log."""
        first = int(self.sections[log_index])
        last = int(self.sections[log_index + 1])
        return LogBody(
            process=self.processes[log_index],
            names=self.names,
            topics=SectionsByTopic(self.names, self.topic[first:last], first, self._section),
            source=self,
            log_index=log_index,
        )

    def of(self, chosen: Ints) -> tuple[Ints, Ints]:
        """Return the rows of deliveries in the `chosen` sections, one section after the other, and how many in each."""
        sizes = self.starts[chosen + 1] - self.starts[chosen]
        return range_members(self.starts[chosen], sizes), sizes

    def _section(self, k: int) -> TopicBody:
        """Return a view of section `k`."""
        part = slice(self.starts[k], self.starts[k + 1])
        stable = slice(self.stable_starts[k], self.stable_starts[k + 1])
        tags = slice(self.tag_starts[k], self.tag_starts[k + 1])
        ends = self.dot_starts[tags.start : tags.stop + 1]
        dots = slice(ends[0], ends[-1])
        return TopicBody(
            origin=self.origin[part],
            counter=self.counter[part],
            seq=self.seq[part],
            time=measured(self.time, part),
            payload=measured(self.payload, part),
            stable_origin=self.stable_origin[stable],
            stable_counter=self.stable_counter[stable],
            stable_seq=self.stable_seq[stable],
            stable_time=measured(self.stable_time, stable),
            context_counter_of=self.tag_counter[tags],
            context_ends=ends[1:] - ends[0],
            context_origin=self.dot_origin[dots],
            context_counter=self.dot_counter[dots],
        )


@dataclass(frozen=True, slots=True)
class LogBody:
    """What a replay needs of one log; origins are indices into `names`."""

    process: str
    names: Sequence[str]
    topics: SectionsByTopic[TopicBody]
    source: Bodies
    log_index: int
