"""The sections of many logs, which different tasks indexed, as flat columns with one list of names."""

from collections.abc import Sequence
from dataclasses import dataclass, fields

import numpy as np

from causalcast.audit.arrays import Bools, Ints, range_members, starts_of
from causalcast.audit.broadcasts.logs.indices import Columns, Indices, LogIndex


@dataclass(frozen=True, slots=True)
class SectionSource:
    """The output of one indexing task, and which of its `sections` are used.

    `log` has the log of each of those sections. `codes` translates the names of `columns` into those of the `Overview`.
    """

    columns: Indices
    sections: Ints
    log: Ints
    codes: Ints
    log_indices: Ints
    """The logs that are used, as indices into `columns`."""


@dataclass(frozen=True, slots=True)
class Overview:
    """What the logs have in each section. `topic` is an index into `names`, which are sorted and begin with \"\"."""

    names: list[str]
    code: dict[str, int]
    sources: list[SectionSource]
    log: Ints
    topic: Ints
    sent: Ints
    """The number of broadcasts in each section."""


def overview(logs: Sequence[LogIndex]) -> Overview:
    """List the sections of `logs`; `log` is an index into them."""
    by_source: dict[int, list[int]] = {}
    for number, log in enumerate(logs):
        by_source.setdefault(id(log.source), []).append(number)
    columns = [logs[numbers[0]].source for numbers in by_source.values()]
    names = sorted({""}.union(*(source.names for source in columns)))
    code = {name: i for i, name in enumerate(names)}
    sources = []
    for source, numbers in zip(columns, by_source.values(), strict=True):
        mine = np.array([logs[number].log_index for number in numbers], dtype=np.int64)
        sizes = source.sections[mine + 1] - source.sections[mine]
        codes = np.array([*(code[name] for name in source.names), 0], dtype=np.int64)
        sections = range_members(source.sections[mine], sizes)
        sources.append(
            SectionSource(source, sections, np.repeat(np.array(numbers, dtype=np.int64), sizes), codes, mine)
        )
    return Overview(
        names=names,
        code=code,
        sources=sources,
        log=_joined([source.log for source in sources]),
        topic=_joined([source.codes[source.columns.topic[source.sections]] for source in sources]),
        sent=_joined([np.diff(source.columns.starts)[source.sections] for source in sources]),
    )


@dataclass(frozen=True, slots=True)
class Sections(Columns):
    """Some sections, each of the log `log`; `seen_section` is the section of each range of numbers seen."""

    log: Ints
    seen_section: Ints


def gathered(seen: Overview, topics: Bools) -> Sections:
    """Return all sections of some of the topics."""
    parts: list[Columns] = []
    logs: list[Ints] = []
    done = 0
    for source in seen.sources:
        chosen = topics[seen.topic[done : done + source.sections.size]]
        done += source.sections.size
        parts.append(_part(source, source.sections[chosen]))
        logs.append(source.log[chosen])
    columns: dict[str, Ints] = {}
    for name in (field.name for field in fields(Columns)):
        values = [getattr(part, name) for part in parts]
        of_parts = name.endswith("starts")
        columns[name] = starts_of(_joined([np.diff(each) for each in values])) if of_parts else _joined(values)
    seen_section = np.repeat(np.arange(columns["topic"].size), np.diff(columns["seen_starts"]))
    return Sections(**columns, log=_joined(logs), seen_section=seen_section)


def _part(source: SectionSource, sections: Ints) -> Columns:
    """Return some sections of one source, with their names as codes of the overview."""
    of = source.columns
    codes = source.codes
    sizes = np.diff(of.starts)[sections]
    sent = range_members(of.starts[sections], sizes)
    deltas = of.delta_starts[sent + 1] - of.delta_starts[sent]
    delta = range_members(of.delta_starts[sent], deltas)
    range_counts = np.diff(of.seen_starts)[sections]
    ranges = range_members(of.seen_starts[sections], range_counts)
    return Columns(
        topic=codes[of.topic[sections]],
        starts=starts_of(sizes),
        counter=of.counter[sent],
        seq=of.seq[sent],
        time=of.time[sent],
        payload=of.payload[sent],
        overhead=of.overhead[sent],
        delta_starts=starts_of(deltas),
        delta_origin=codes[of.delta_origin[delta]],
        delta_last=of.delta_last[delta].astype(np.int64),
        seen_starts=starts_of(range_counts),
        seen_origin=codes[of.seen_origin[ranges]],
        seen_first=of.seen_first[ranges],
        seen_last=of.seen_last[ranges],
        foreign_starts=starts_of(np.diff(of.foreign_starts)[sections]),
        stables=of.stables[sections],
    )


def _joined(parts: list[Ints]) -> Ints:
    return np.concatenate((np.zeros(0, dtype=np.int64), *parts))
