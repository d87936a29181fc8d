"""The indexing stage: sorts many logs at once, and splits them into what the driver needs and what the replay needs.

`Indices` are small and go to the driver: the broadcasts, the immediate dependencies of each, and which messages each
process saw. `Bodies` stay with the engine until the replay: deliveries, stability reports and tags, in the order of
their logs.

Every step is an array operation over all logs. Only a log with an irregularity is treated by itself.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np

from causalcast.audit.arrays import Bools, Ints, equal_ranges, heads_of, keys_of, order_of, range_members, starts_of
from causalcast.audit.broadcasts.logs.indices import Bodies, Indices, Marks, measured
from causalcast.audit.broadcasts.logs.links import count_links, spans_of
from causalcast.audit.columns import LogColumns
from causalcast.audit.events import BROADCAST, CRASH, DELIVER, FIRST_MEMBERSHIP, NO_VALUE, STABLE, SUBSCRIBE

MAX_RANGES: Final = 1000
"""Ranges of missing rows that are listed for one log; their total is always exact."""


def index_logs(processes: Sequence[str], rows: LogColumns, log: Ints) -> tuple[Indices, Bodies]:
    """Put the logs of `processes` in order and split them into the driver's part and the replay's.

    `log` is the process of each row, an index into `processes`; every process has a row.
    """
    return _Indexing(tuple(processes), rows, log).run()


class _Dependencies(NamedTuple):
    """The ranges of numbers that a sender delivered since its previous broadcast, as the `delta_*` of `Indices`."""

    starts: Ints
    origin: Ints
    first: Ints | None
    last: Ints
    seq: Ints


class _SeenRanges(NamedTuple):
    """The ranges of numbers that processes delivered or reported stable, sorted by section and origin."""

    section: Ints
    origin: Ints
    first: Ints
    last: Ints


class _TagColumns(NamedTuple):
    """The section and number of each broadcast with a tag. The dots of tag `t` begin at `dot_starts[t]`."""

    section: Ints
    counter: Ints
    dot_starts: Ints
    dot_origin: Ints
    dot_counter: Ints


class _Indexing:
    """One call of `index_logs`.

    In the methods, `messages` are indices into `rows`, sorted by log, topic and `seq`. `section` gives the section of
    each of those rows, and never falls.
    """

    def __init__(self, processes: tuple[str, ...], rows: LogColumns, log: Ints) -> None:
        self.processes = processes
        self.rows = rows
        self.log = log
        code_of = {name: code for code, name in enumerate(rows.names)}
        self.own = np.array([code_of.get(process, -1) for process in processes], dtype=np.int64)

    def run(self) -> tuple[Indices, Bodies]:
        """Sort the rows, drop repeats, group the messages into sections, and return the indices and the bodies."""
        rows = self.rows
        log = self.log
        count = len(self.processes)
        order = _in_order(rows, log)
        keep, repeated, conflicts = _one_row_per_seq(rows, log, order, count)
        owners = log[order]
        missing, missing_rows = _gaps(owners, rows.seq[order], count)
        traffic, links = count_links(self.own, rows, log, keep)
        messages = keep[rows.event[keep] <= STABLE]
        topic = rows.topic[messages]
        if (topic != topic[:1]).any():
            by_section = order_of(log[messages], topic)
            messages = messages[by_section]
            topic = topic[by_section]
        whose = log[messages]
        heads = heads_of(whose, topic)
        section = np.cumsum(heads) - 1
        at = np.flatnonzero(heads)
        sections = np.searchsorted(log[messages[at]], np.arange(count + 1))
        event = rows.event[messages]
        mine = rows.origin[messages] == self.own[whose]
        sent, first = self._sent(messages, section, (event == BROADCAST) & mine)
        foreign = (event == BROADCAST) & ~mine
        delivered = event == DELIVER
        stable = event == STABLE
        delta = self._deltas(messages, section, sent & first, delivered & ~mine, bool(conflicts))
        seen = delivered | stable
        seen_ranges = _seen_ranges(section[seen], rows.origin[messages[seen]], rows.counter[messages[seen]])
        tags = self._tags(messages[sent & first], section[sent & first])
        parts = _Parts(at.size, section)
        marks = self._marks(keep, count)
        broadcast_rows = messages[sent & first]
        others = messages[foreign]
        delivery_rows = messages[delivered]
        stable_rows = messages[stable]
        again = sent & ~first
        tagged = broadcast_rows[np.isin(broadcast_rows, rows.context_rows)] if tags.counter.size else broadcast_rows[:0]
        reused_section, reused = _once(section[again], rows.counter[messages[again]])
        indices = Indices(
            processes=self.processes,
            names=rows.names,
            rows=np.bincount(log, minlength=count) - repeated,
            repeated=repeated,
            missing_rows=missing_rows,
            missing=missing,
            conflicts=conflicts,
            spans=spans_of(owners, rows.time[order], count),
            traffic=traffic,
            marks=marks,
            sections=sections,
            topic=topic[at],
            starts=parts.starts(sent & first),
            counter=rows.counter[broadcast_rows],
            seq=rows.seq[broadcast_rows],
            time=rows.time[broadcast_rows],
            payload=rows.payload[broadcast_rows],
            overhead=rows.overhead[broadcast_rows],
            delta_starts=delta.starts,
            delta_origin=delta.origin,
            delta_first=delta.first,
            delta_last=delta.last,
            delta_seq=delta.seq,
            seen_starts=np.searchsorted(seen_ranges.section, np.arange(at.size + 1)),
            seen_origin=seen_ranges.origin,
            seen_first=seen_ranges.first,
            seen_last=seen_ranges.last,
            foreign_starts=parts.starts(foreign),
            foreign_origin=rows.origin[others],
            foreign_counter=rows.counter[others],
            reused_starts=np.searchsorted(reused_section, np.arange(at.size + 1)),
            reused=reused,
            stables=parts.sizes(stable),
            totals=np.stack(
                [
                    np.bincount(log[each], minlength=count)
                    for each in (broadcast_rows, delivery_rows, stable_rows, tagged)
                ],
                axis=1,
            ),
        )
        bodies = Bodies(
            processes=self.processes,
            names=rows.names,
            marks=marks,
            sections=sections,
            topic=topic[at],
            starts=parts.starts(delivered),
            origin=_narrow(rows.origin[delivery_rows]),
            counter=_narrow(rows.counter[delivery_rows]),
            seq=_narrow(rows.seq[delivery_rows]),
            time=measured(rows.time[delivery_rows]),
            payload=measured(rows.payload[delivery_rows]),
            stable_starts=parts.starts(stable),
            stable_origin=_narrow(rows.origin[stable_rows]),
            stable_counter=_narrow(rows.counter[stable_rows]),
            stable_seq=_narrow(rows.seq[stable_rows]),
            stable_time=measured(rows.time[stable_rows]),
            tag_starts=np.searchsorted(tags.section, np.arange(at.size + 1)),
            tag_counter=tags.counter,
            dot_starts=tags.dot_starts,
            dot_origin=tags.dot_origin,
            dot_counter=tags.dot_counter,
            links=links,
        )
        return indices, bodies

    def _marks(self, keep: Ints, count: int) -> Marks:
        """Return the membership events among the rows `keep`."""
        rows = self.rows
        members = keep[rows.event[keep] >= FIRST_MEMBERSHIP]
        log = self.log[members]
        event = rows.event[members]
        starts = np.searchsorted(log, np.arange(count + 1))
        opens = (event == SUBSCRIBE) & (rows.seq[members] == np.arange(members.size) - starts[log] + 1)
        closed = np.append(np.flatnonzero(~opens), members.size)
        opening = np.minimum(closed[np.searchsorted(closed, starts[:-1])], starts[1:]) - starts[:-1]
        named = enumerate(members.tolist()) if rows.peers else ()
        return Marks(
            names=rows.names,
            starts=starts,
            seq=rows.seq[members],
            event=event,
            topic=rows.topic[members],
            time=rows.time[members],
            peers={i: rows.peers[row] for i, row in named if row in rows.peers},
            opening=opening,
        )

    def _sent(self, messages: Ints, section: Ints, sent: Bools) -> tuple[Bools, Bools]:
        """Return `sent`, and a mask that is false for each broadcast that repeats a number within its section."""
        first = np.ones(messages.size, dtype=bool)
        at = np.flatnonzero(sent)
        counter = self.rows.counter[messages[at]]
        of = section[at]
        if not bool(((of[1:] != of[:-1]) | (counter[1:] > counter[:-1])).all()):
            again = np.ones(at.size, dtype=bool)
            again[np.unique(keys_of(of, counter), return_index=True)[1]] = False
            first[at[again]] = False
        return sent, first

    def _deltas(self, messages: Ints, section: Ints, sent: Bools, others: Bools, doubled: bool) -> _Dependencies:
        """Return the immediate dependencies of each broadcast: part starts, origins, ranges of numbers, delivery rows.

        `doubled` says that two rows of a log may have one number.
        """
        rows = self.rows
        number: Ints = np.cumsum(sent)
        total = int(number[-1]) if number.size else 0
        at = np.flatnonzero(others)
        owner = number[at]
        if doubled:
            both = keys_of(section, rows.seq[messages])
            owner = np.searchsorted(both[sent], both[at])
        counted = owner < total
        at = at[counted]
        owner = owner[counted]
        counted = section[np.flatnonzero(sent)[owner]] == section[at]
        at = at[counted]
        owner = owner[counted]
        row = messages[at]
        origin = rows.origin[row]
        counter = rows.counter[row]
        order = order_of(owner, origin, counter)
        owner = owner[order]
        origin = origin[order]
        counter = counter[order]
        heads = heads_of(owner, origin)
        heads[1:] |= counter[1:] > counter[:-1] + 1
        tails = np.append(heads[1:], True)[: heads.size]
        first = counter[heads]
        last = counter[tails]
        starts = starts_of(np.bincount(owner[heads], minlength=total))
        lone = None if np.array_equal(first, last) else _narrow(first)
        seq = rows.seq[row[order[tails]]]
        return _Dependencies(starts, _narrow(origin[tails]), lone, _narrow(last), _narrow(seq))

    def _tags(self, sent: Ints, section: Ints) -> _TagColumns:
        """Return the tags of broadcasts: sections, their numbers, starts of dots, origins and numbers of the dots."""
        rows = self.rows
        if rows.context_rows.size == 0 or sent.size == 0:
            none = np.zeros(0, dtype=np.int64)
            return _TagColumns(none, none, np.zeros(1, dtype=np.int64), none, none)
        number = np.full(rows.seq.size, -1, dtype=np.int64)
        number[sent] = np.arange(sent.size)
        mine = np.flatnonzero(number[rows.context_rows] >= 0)
        mine = mine[np.argsort(section[number[rows.context_rows[mine]]], kind="stable")]
        starts = np.concatenate((np.zeros(1, dtype=np.int64), rows.context_ends[:-1]))
        sizes = rows.context_ends[mine] - starts[mine]
        take = range_members(starts[mine], sizes)
        of = section[number[rows.context_rows[mine]]]
        return _TagColumns(
            of,
            rows.counter[rows.context_rows[mine]],
            starts_of(sizes),
            rows.context_origin[take],
            rows.context_counter[take],
        )


@dataclass(frozen=True, slots=True)
class _Parts:
    """Counts the rows of each section that a mask marks. `section` has the section of each row, and never falls."""

    number: int
    section: Ints

    def sizes(self, mask: Bools) -> Ints:
        return np.bincount(self.section[mask], minlength=self.number)

    def starts(self, mask: Bools) -> Ints:
        return starts_of(self.sizes(mask))


def _in_order(rows: LogColumns, log: Ints) -> Ints:
    """Return the indices of the rows, sorted by log and `seq`. Ties are broken in the same way for any input order."""
    if bool(((log[1:] > log[:-1]) | ((log[1:] == log[:-1]) & (rows.seq[1:] > rows.seq[:-1]))).all()):
        return np.arange(log.size)
    order = order_of(log, rows.seq)
    key = log[order]
    seq = rows.seq[order]
    if bool(((key[1:] != key[:-1]) | (seq[1:] > seq[:-1])).all()):
        return order
    # By names and not by their codes, which depend on how the files were split.
    rank = np.append(np.argsort(np.argsort(np.array(rows.names, dtype=object))), -1)
    return np.lexsort((rows.time, rank[rows.topic], rows.counter, rank[rows.origin], rows.event, rows.seq, log))


def _one_row_per_seq(
    rows: LogColumns, log: Ints, order: Ints, count: int
) -> tuple[Ints, Ints, dict[int, tuple[int, ...]]]:
    """Drop exact repeats of rows.

    Returns the rows to keep, the number of repeats in each log, and by log the `seq` values that unlike rows claim.
    """
    repeated = np.zeros(count, dtype=np.int64)
    conflicts: dict[int, tuple[int, ...]] = {}
    same = ~heads_of(log[order], rows.seq[order])
    if not same.any():
        return order, repeated, conflicts
    starts = np.searchsorted(log[order], np.arange(count + 1))
    kept: list[Ints] = []
    done = 0
    for log_index in np.unique(log[order[same]]).tolist():
        first = int(starts[log_index])
        last = int(starts[log_index + 1])
        mine, repeated[log_index], doubled = _without_repeats(rows, order[first:last])
        if doubled:
            conflicts[log_index] = doubled
        kept += [order[done:first], mine]
        done = last
    return np.concatenate((*kept, order[done:])), repeated, conflicts


def _without_repeats(rows: LogColumns, order: Ints) -> tuple[Ints, int, tuple[int, ...]]:
    """Do what `_one_row_per_seq` does, for one log in which a `seq` occurs twice.

    A `crash` row is written by whoever saw the crash, so its number says nothing and never conflicts.
    """
    crash = rows.event[order] == CRASH
    solid = order[~crash]
    seq = rows.seq[solid]
    same = np.zeros(solid.size, dtype=bool)
    same[1:] = seq[1:] == seq[:-1]
    equal = same.copy()
    for column in (rows.event, rows.origin, rows.counter, rows.topic):
        values = column[solid]
        equal[1:] &= values[1:] == values[:-1]
    # One broadcast at two times is two broadcasts; a copy that went through floats is still the same.
    time = rows.time[solid].astype(np.float64)
    equal[1:] &= (rows.event[solid[1:]] != BROADCAST) | (time[1:] == time[:-1]) | (time[:-1] == NO_VALUE)
    conflicts = np.unique(seq[same & ~equal])
    kept = np.concatenate((solid[~equal], order[crash]))
    kept = kept[np.argsort(rows.seq[kept], kind="stable")]
    return kept, int(equal.sum()), tuple(conflicts[:MAX_RANGES].tolist())


def _gaps(log: Ints, seqs: Ints, count: int) -> tuple[dict[int, tuple[tuple[int, int], ...]], Ints]:
    """Return the ranges of missing rows of each log that has any, and how many rows each log misses."""
    total = np.zeros(count, dtype=np.int64)
    before = np.append(np.zeros(1, dtype=np.int64), seqs[:-1])[: seqs.size]
    before[heads_of(log)] = 0
    holes = np.flatnonzero(seqs - before > 1)
    np.add.at(total, log[holes], seqs[holes] - before[holes] - 1)
    ranges: dict[int, tuple[tuple[int, int], ...]] = {}
    for part in equal_ranges(log[holes]):
        mine = holes[part][:MAX_RANGES]
        ranges[int(log[mine[0]])] = tuple(zip((before[mine] + 1).tolist(), (seqs[mine] - 1).tolist(), strict=True))
    return ranges, total


def _once(section: Ints, counter: Ints) -> tuple[Ints, Ints]:
    """Return the distinct pairs of a section and a number, in order."""
    first = np.unique(keys_of(section, counter), return_index=True)[1] if section.size else section
    return section[first], counter[first]


def _seen_ranges(section: Ints, origin: Ints, counter: Ints) -> _SeenRanges:
    """Return the ranges of consecutive numbers per section and origin: sections, origins, first and last numbers."""
    order = order_of(section, origin, counter)
    section = section[order]
    origin = origin[order]
    counter = counter[order]
    heads = heads_of(section, origin)
    heads[1:] |= counter[1:] - counter[:-1] > 1
    tails = np.append(heads[1:], True)[: heads.size]
    return _SeenRanges(section[heads], origin[heads], counter[heads], counter[tails])


def _narrow(values: Ints) -> Ints:
    """Return values in the narrowest integer type. These columns are most of an audit's memory and traffic."""
    low, high = (int(values.min()), int(values.max())) if values.size else (0, 0)
    for kind in (np.int8, np.int16, np.int32):
        if np.iinfo(kind).min <= low and high <= np.iinfo(kind).max:
            return values.astype(kind)
    return values
