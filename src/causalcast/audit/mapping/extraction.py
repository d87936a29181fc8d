"""From records to events: the mapped fields of the lines that matter, and an account of all other lines."""

import os
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from causalcast.audit.arrays import heads_of
from causalcast.audit.events import EVICT, NO_VALUE, RECEIVE, SEND
from causalcast.audit.mapping import columnar
from causalcast.audit.mapping.blocks import columns_in
from causalcast.audit.mapping.enrichment import Enricher
from causalcast.audit.mapping.envelopes.entry import ENVELOPE, CollectedEntry
from causalcast.audit.mapping.envelopes.notices import MOST_NOTICES, NOTICE, WORD_OF_NOTICES, DroppedLines, is_unit_of
from causalcast.audit.mapping.envelopes.prefixes import pod_in
from causalcast.audit.mapping.envelopes.responses import ResponsePage
from causalcast.audit.mapping.file import FILE, FOLDER, PARENT, PLACEHOLDER, SERVICE, LogMapping
from causalcast.audit.mapping.patterns import TIME, VALUE, service_of
from causalcast.audit.mapping.ranges import RANGE_FIELDS, unfit_ranges
from causalcast.audit.mapping.records import (
    LineBlock,
    Record,
    RecordChunk,
    from_block,
    from_rows,
    from_texts,
    rows_of,
    values_at,
    without_colours,
    without_separators,
)
from causalcast.audit.mapping.times import nanoseconds
from causalcast.audit.mapping.unwrapping import Unwrapper
from causalcast.audit.mapping.workers import FRESH_START, LAST_LINE, WORKERS, JobTally
from causalcast.audit.reading import rotation
from causalcast.audit.reading.quarantine import MAX_QUARANTINED, MAX_TEXT, Facts
from causalcast.audit.reading.values import Unfit, name_of, number_of, shown
from causalcast.support.decoding import ESCAPED_BYTE, NOT_UTF8, SAVE_AS_UTF8

TEXT: Final = pa.large_string()
EVENTS: Final = pa.schema(
    [
        *((name, TEXT) for name in ("process", "id", "topic", "peer")),
        ("event", pa.int8()),
        *((name, pa.int64()) for name in ("time", "size", "line")),
    ]
)
QUEUE_ROWS: Final = pa.schema(
    [
        *EVENTS,
        ("group", TEXT),
        ("key", TEXT),
        ("partition", TEXT),
        *((name, pa.int64()) for name in ("offset", *RANGE_FIELDS)),
    ]
)
"""The columns of events under the mapping of a queue."""
_NAME_FIELDS: Final = ("process", "id", "topic", "peer", "group", "key", "partition")
MOST_WORDS: Final = 200
"""The most unmapped events, and processes of skipped lines, that a tally tells apart."""
MARKED: Final = 1000
_MOST_KEYS: Final = 12
_ERROR_LEVELS: Final = "ERROR|CRITICAL|FATAL"
_ERROR: Final = re.compile(rf"(?<![A-Z_])(?:{_ERROR_LEVELS})\b")
_LONGEST_SHAPE: Final = 120
_BESIDE_A_NOTICE: Final = 10**9
"""Nanoseconds before a notice of dropped lines within which an event may be the first after those lines."""
_PLAIN: Final = {str, type(None)}


@dataclass(slots=True)
class SpanTally:
    """What was found and what was skipped in one span of a log."""

    facts: Facts = field(default_factory=Facts)
    words: Counter[str] = field(default_factory=Counter)
    """Lines by the word of the mapping that they match."""
    skipped: Counter[str] = field(default_factory=Counter)
    """The other lines by their event. Lines without an event count under the empty word."""
    keys: list[str] = field(default_factory=list)
    """The fields of the first record that has no event."""
    mention: int = 0
    """The first line that is no event although its text has the word of a mapped event, or 0."""
    bystanders: set[str] = field(default_factory=set)
    """The processes that skipped lines name. A line that names none adds nothing, not even the name of its file."""
    skipped_groups: set[tuple[str, str]] = field(default_factory=set)
    """The process and the consumer group of the skipped lines that have both."""
    event_groups: set[tuple[str, str]] = field(default_factory=set)
    """The same for the events, including publications."""
    present: set[str] = field(default_factory=set)
    """The optional fields that any event has."""
    periods: dict[str, tuple[int, int] | None] = field(default_factory=dict)
    """The first and last time of each process with events."""
    marks: list[tuple[int, int]] = field(default_factory=list)
    """The line and the time of every `MARKED`th event, by which a time is found again. An unknown time is 0."""
    forward: int = 0
    backward: int = 0
    """How often the time falls from one event of a process to its next. `forward` counts how often it rises."""
    untimed: tuple[int, str] | None = None
    """Line and value of the first time that could not be read."""
    undecodable: tuple[int, str] | None = None
    """Line and reason of the first whole record in which a mapped field is not UTF-8."""
    is_exported: bool = False
    """Whether the lines are the result of a search. `forward` and `backward` then go by the collector's times."""
    pages: list[ResponsePage] = field(default_factory=list)
    withheld: int = 0
    """The number of lines that `journalctl` has left out."""
    dropped: list[DroppedLines] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)
    """The skipped lines that have the level of an error, by their text without its values."""
    jobs: JobTally = field(default_factory=JobTally)


class Extractor:
    """Turns the records of one span of the file `path` into tables of events.

    `tally` accounts for every line so far: as an event, as skipped, or as set aside. Records must come in their order.
    """

    def __init__(self, mapping: LogMapping, path: str, partition: Iterable[tuple[str, str]] = ()) -> None:
        self.tally = SpanTally()
        self.mapping = mapping
        self._unwrapper = Unwrapper()
        self._enricher = Enricher(mapping)
        self.tally.jobs = self._enricher.jobs
        self._is_wrapped = False
        self._has_accents = not "".join([*mapping.events, *(each.text for each in mapping.patterns)]).isascii()
        self._json_keys: list[str] = []
        self._pod = pod_in(rotation.log_of(path))
        self._schema = EVENTS if mapping.promise is None else QUEUE_ROWS
        folder, name = os.path.split(rotation.log_of(path))
        above, folder = os.path.split(folder)
        of_the_path = {FILE: os.path.splitext(name)[0], FOLDER: folder, PARENT: os.path.basename(above)}
        self._constants = dict(partition) | of_the_path
        self._named_by = FILE if FILE in mapping.paths("process") else FOLDER

    def surround(self, before: RecordChunk, after: RecordChunk) -> None:
        """Give the unwrapped records that precede and follow the span in other files. These yield no events."""
        self._enricher.before = before
        self._enricher.after = after

    def events(self, some: RecordChunk) -> pa.Table:
        """Return the events among some records. A list of ids or topics gives an event for each."""
        mapping = self.mapping
        facts = self.tally.facts
        some = self._enricher.enriched(self._unwrapper.unwrapped(some))
        self._is_wrapped = some.is_wrapped
        self.tally.pages += some.pages
        self.tally.withheld += some.withheld
        facts.lines = some.end
        bad: list[tuple[int, str, str, str | None]] = [(*broken, None) for broken in some.broken]
        chosen, codes = self._chosen(some, bad)
        records = [some.records[index] for index in chosen]
        given = {name: self._values(name, records) for name in mapping.fields if name != "event"}
        given |= {"event": codes, "index": chosen, "line": [some.lines[index] for index in chosen]}
        for name in ("id", "topic"):
            if list in set(map(type, given.get(name, ()))):
                given = _spread(given, name)
        reasons: dict[int, str] = {}
        columns = self._columns(given, reasons)
        table = self._table(columns)
        for row, name in self._lacking(table):
            reasons.setdefault(row, self._lack(name, given, row, some))
        reasons |= unfit_ranges(table)
        if reasons:
            for row, reason in reasons.items():
                index = given["index"][row]
                bad.append((some.lines[index], reason, some.text(index), columns["process"][row].as_py()))
            table = table.filter(pa.array(~np.isin(np.arange(table.num_rows), list(reasons))))
        bad.sort(key=lambda each: each[0])
        _set_aside(bad, facts)
        for line, reason, _, _ in bad:
            if reason.endswith(SAVE_AS_UTF8) and line <= some.end:
                self.tally.undecodable = self.tally.undecodable or (line, _printable(reason))
        self._count_events(table, self._collected_times(some, table))
        self._note_dropped_lines(some, chosen, table)
        if mapping.preset in WORKERS:
            jobs = self.tally.jobs
            self._note_times(jobs.fresh_starts, [record for record in some.records if FRESH_START in record])
            self._note_times(jobs.last_lines, [record for record in some.records if LAST_LINE in record])
        return table

    def _note_dropped_lines(self, some: RecordChunk, chosen: Sequence[int], events: pa.Table) -> None:
        """Add the collectors' notices to the tally. Lines are missing from the last event of their unit until then."""
        dropped = self.tally.dropped
        for index in sorted(set(range(len(some.lines))).difference(chosen)):
            if WORD_OF_NOTICES in (text := some.text(index)) and (notice := NOTICE.search(text)):
                record = some.records[index]
                times = self._values("time", [record]) if "time" in self.mapping.fields else [None]
                until = nanoseconds(times, self.mapping.options.time_unit)[0].as_py()
                names = [name for name in self.tally.periods if is_unit_of(notice["unit"], name)]
                own = events["time"].filter(pc.is_in(events["process"], pa.array(names, TEXT)))
                # The unit's first line after the pause has the notice's time, or nearly so.
                since = until and pc.max(own.filter(pc.less(own, until - _BESIDE_A_NOTICE))).as_py()
                dropped.append(DroppedLines(some.lines[index], notice[0][:MAX_TEXT], since, until, notice["unit"]))
                if len(dropped) > MOST_NOTICES:
                    dropped[MOST_NOTICES - 1 :] = [dropped[-2]._replace(since=None, until=None)]

    def _note_times(self, latest: dict[str, int], records: Sequence[Record]) -> None:
        """Raise the `latest` time of each process to that of its records."""
        processes = _names(self._values("process", records), {})
        times = nanoseconds(self._values("time", records), self.mapping.options.time_unit).to_pylist()
        for process, time in zip(processes, times, strict=True):
            if process and time:
                latest[process] = max(latest.get(process, 0), time)

    def _collected_times(self, some: RecordChunk, events: pa.Table) -> pa.Array | None:
        """Return the envelopes' times of events, if these tell the order of the lines better than their own."""
        if not some.is_wrapped:
            return None
        entries = [record.get(ENVELOPE) for record in some.records]
        self.tally.is_exported |= any(entry and entry.is_exported for entry in entries)
        if "time" in self.mapping.fields and not self.tally.is_exported:
            return None
        time_at = {line: entry.time for line, entry in zip(some.lines, entries, strict=True) if entry}
        return nanoseconds([time_at.get(line) for line in events["line"].to_pylist()], None)

    def events_of_table(self, table: pa.Table) -> Iterator[pa.Table]:
        """Yield the events among the rows of a table, whose numbers go on from the lines so far.

        Raises:
            FileRefused: as `rows_of` does.
        """
        before = self.tally.facts.lines
        try:
            yield self._events_of_plain_table(table)
        except columnar.NotPlain:
            paths = self.mapping.paths_in(table.column_names)
            yield from map(self.events, from_rows(rows_of(table, paths), before))

    def _events_of_plain_table(self, table: pa.Table) -> pa.Table:
        """Return what `events` would, or raise `NotPlain` before anything is counted."""
        mapping = self.mapping
        if mapping.patterns or mapping.preset or TIME in mapping.paths() or not table.num_rows:
            raise columnar.NotPlain
        table = columnar.flattened(table)
        values = columnar.texts(table, mapping.fields["event"], self._constants).combine_chunks()
        if values.null_count:
            raise columnar.NotPlain
        first_line = self.tally.facts.lines + 1
        events = self._events_of_columns(table, values, pa.array(np.arange(first_line, first_line + table.num_rows)))
        self.tally.facts.lines += table.num_rows
        return events

    def events_of_block(self, block: LineBlock) -> pa.Table:
        """Return the events in a block of lines: by columns if it is regular, and else record by record."""
        try:
            return self._events_of_regular_block(block)
        except columnar.NotPlain:
            return self.events(from_block(block))

    def _events_of_regular_block(self, block: LineBlock) -> pa.Table:
        """Return what `events` would, or raise `NotPlain` before anything is counted."""
        mapping = self.mapping
        if self._unwrapper.has_parts:
            raise columnar.NotPlain
        texts, numbers, table = columns_in(block.data, mapping, self._json_keys)
        lines = pc.add(numbers, block.before)
        values = columnar.texts(table, mapping.fields["event"], self._constants).combine_chunks()
        others = pa.table({"line": lines, "text": texts}).filter(values.is_null())
        words = "|".join(map(re.escape, mapping.mentioned))
        notable = others.filter(pc.match_substring_regex(others["text"], f"{_ERROR_LEVELS}|(?i:{words})")).to_pylist()
        if any(mapping.assignment.search(each["text"]) for each in notable):
            raise columnar.NotPlain
        events = self._events_of_columns(table, values, lines)
        for each in notable:
            self._note_line_without_event(each["line"], each["text"])
        # The first line nearly always has fields, if only a time.
        for some in (others["text"][:1], others["text"][1:]):
            if not self.tally.keys and len(some):
                records = self._enricher.enriched(from_texts(some.cast(pa.binary()).to_pylist())).records
                self.tally.keys = next(filter(None, map(keys_of, records)), [])
        self.tally.facts.lines = block.after
        return events

    def _events_of_columns(self, table: pa.Table, values: pa.Array, lines: pa.Array) -> pa.Table:
        """Count rows, and return their events. `values` is their field `event`. Raises `NotPlain` before it counts."""
        mapping = self.mapping
        counts = {each["values"]: each["counts"] for each in pc.value_counts(values).to_pylist()}
        words = {value: value and mapping.word_for(value) for value in counts}
        codes = [None if word is None else mapping.codes[mapping.events[word]] for word in words.values()]
        event = pa.array(codes, pa.int8()).take(pc.index_in(values, pa.array(list(counts), pa.string())))
        bystanders = []
        groups = []
        if event.null_count and len(self.tally.bystanders) < MOST_WORDS:
            skipped = table.filter(event.is_null())
            processes = columnar.texts(skipped, mapping.fields["process"], self._constants)
            bystanders = processes.unique().to_pylist()
            groups = self._groups_in(skipped, processes)
        columns = {"event": event, "line": lines}
        if event.null_count:
            table = table.filter(event.is_valid())
            columns = {name: column.filter(event.is_valid()) for name, column in columns.items()}
        if SERVICE in mapping.paths():
            table = columnar.with_services(table, mapping.fields["process"], self._constants)
        for name, selectors in mapping.fields.items():
            if name in _NAME_FIELDS:
                columns[name] = columnar.texts(table, selectors, self._constants).cast(TEXT)
            elif name == "time":
                columns[name] = columnar.times(table, selectors, self._constants, mapping.options.time_unit)
            elif name != "event":
                columns[name] = columnar.whole_numbers(table, selectors, self._constants)
        events = self._table(columns)
        if any(self._lacking(events)) or any(unfit_ranges(events)):
            raise columnar.NotPlain
        for value, number in counts.items():
            self._count(value, words[value], number)
        self._add_bystanders(bystanders)
        self._add_skipped_groups(groups)
        self._count_events(events)
        return events

    def _groups_in(self, rows: pa.Table, processes: pa.ChunkedArray) -> list[tuple[str | None, str | None]]:
        """Return the distinct pairs of a process and a consumer group in some rows. Raises `NotPlain`."""
        fields = self.mapping.fields
        if "group" not in fields:
            return []
        if SERVICE in self.mapping.paths("group"):
            rows = columnar.with_services(rows, fields["process"], self._constants)
        pairs = pa.table({"process": processes, "group": columnar.texts(rows, fields["group"], self._constants)})
        distinct = pairs.group_by(pairs.column_names, use_threads=False).aggregate([])
        return [(each["process"], each["group"]) for each in distinct.to_pylist()]

    def _note_line_without_event(self, line: int, text: str) -> None:
        """Add a skipped line to the tally if it is an error, or has the word of an event."""
        tally = self.tally
        if len(tally.errors) < MOST_WORDS and (shape := _shape_of_error(text)):
            tally.errors[shape] += 1
        if not tally.mention and self.mapping.mention.search(text):
            tally.mention = line

    def _count(self, value: str | None, word: str | None, number: int) -> None:
        """Count lines that have a value in the field `event`, and the word of the mapping that it matches."""
        tally = self.tally
        if word is not None:
            tally.words[word] += number
        else:
            known = value in tally.skipped or len(tally.skipped) < MOST_WORDS
            tally.skipped[(value or "") if known else ""] += number

    def _table(self, columns: Mapping[str, pa.Array]) -> pa.Table:
        """Return columns as a table of events, with nulls for the fields that the mapping lacks."""
        rows = len(columns["event"])
        filled = [columns[each.name] if each.name in columns else pa.nulls(rows, each.type) for each in self._schema]
        return pa.table(filled, schema=self._schema)

    def _values(self, name: str, records: Sequence[Record]) -> list[Any]:
        """Return each record's value for a field, from the first of the field's selectors that has a value."""
        found: list[Any] = []
        for selector in self.mapping.fields[name]:
            if found and all(found):
                break
            if len(parts := PLACEHOLDER.split(selector)) == 1:
                values = self._at(selector, records, name)
            else:
                rows = zip(*(self._at(path, records, name) for path in parts[1::2]), strict=True)
                values = [_filled(parts, row) for row in rows]
            found = [b if a is None or a == "" else a for a, b in zip(found, values, strict=True)] if found else values
        if name == "time" and self._is_wrapped and not self.mapping.options.time_unit:
            entries = (record.get(ENVELOPE) for record in records)
            return [time or (entry and entry.time) for time, entry in zip(found, entries, strict=True)]
        return found

    def _at(self, path: str, records: Sequence[Record], name: str) -> list[Any]:
        """Return the values at a path for the field `name`: the application's, or else the envelope's or file's."""
        if path == SERVICE and name != "process":
            processes = _names(self._values("process", records), {})
            services = {process: process and service_of(process) for process in set(processes)}
            return [services[process] for process in processes]
        values = values_at(records, path)
        if self._is_wrapped and None in values:
            entries = [record.get(ENVELOPE) for record in records]
            if name == "event":
                entries = [None if entry is None or entry.is_further_line else entry for entry in entries]
            if name == "process" and path == self._named_by:
                around = [entry and self._process_of(entry) for entry in entries]
            else:
                around = values_at([{} if entry is None else entry.outer for entry in entries], path)
            values = [other if value is None else value for value, other in zip(values, around, strict=True)]
        if (constant := self._constants.get(path)) is not None:
            return [constant if value is None else value for value in values]
        return values

    def process_of_file(self) -> str:
        """Return the process of a line that names none: what the mapping makes of the path, or the file's name."""
        return _names(self._values("process", [{}]), {})[0] or self._constants[FILE]

    def group_of_file(self) -> str | None:
        """Return the consumer group that the mapping makes of the path alone, if any."""
        return _names(self._values("group", [{}]), {})[0] if "group" in self.mapping.fields else None

    def _add_skipped_groups(self, pairs: Iterable[tuple[str | None, str | None]]) -> None:
        if len(self.tally.skipped_groups) < MOST_WORDS:
            self.tally.skipped_groups.update((process, group) for process, group in pairs if process and group)

    def _add_bystanders(self, names: Iterable[str | None]) -> None:
        self.tally.bystanders |= set(filter(None, names)) - {self.process_of_file()}

    def origin_of(self, entry: CollectedEntry | None) -> str:
        """Return the process that `$file` gives for a record with an entry, or without one."""
        return (entry and self._process_of(entry)) or self._constants[FILE]

    def _process_of(self, entry: CollectedEntry) -> str | None:
        """Return the process of an envelope, which takes the place of the file that the process would have written."""
        own = self._constants[self._named_by]
        options = self.mapping.options
        if own in options.crashed or (isinstance(options.processes, tuple) and own in options.processes):
            return None  # the user knows the process by the name of its file
        return entry.process or self._pod or entry.outer.get(FILE) or (entry.tag and f"{own}/{entry.tag}")

    def _chosen(self, some: RecordChunk, bad: list[tuple[int, str, str, str | None]]) -> tuple[list[int], list[int]]:
        """Return the indices of the records that are mapped events, and their codes; account for the others."""
        mapping = self.mapping
        tally = self.tally
        given = self._values("event", some.records)
        values = _names([_printable(value) if type(value) is str else value for value in given], {})
        codes: dict[str | None, int] = {}
        for value, number in Counter(values).items():
            word = None if value is None else mapping.word_for(value)
            if word is not None:
                codes[value] = mapping.codes[mapping.events[word]]
            self._count(value, word, number)
        others = [index for index, value in enumerate(values) if value not in codes]
        for index in (index for index in others if values[index] is None):
            tally.keys = tally.keys or keys_of(some.records[index])
            text = some.text(index)
            self._note_line_without_event(some.lines[index], text)
            if mapping.assignment.search(text):
                reason = f"it seems to be an event, but {_has_no(mapping.spelled('event'), some.records[index])}"
                bad.append((some.lines[index], reason, text, None))
        if self._has_accents:  # a word of the mapping may be in the line, in another encoding
            for index in others:
                searched = some.text(index) if values[index] is None else str(given[index])
                if ESCAPED_BYTE.search(searched) and (values[index] is not None or mapping.patterns):
                    bad.append((some.lines[index], f"it may be an event, but is {NOT_UTF8}", some.text(index), None))
        if len(tally.bystanders) < MOST_WORDS:
            skipped = [some.records[index] for index in others]
            processes = _names(self._values("process", skipped), {})
            self._add_bystanders(processes)
            if "group" in mapping.fields:
                self._add_skipped_groups(zip(processes, _names(self._values("group", skipped), {}), strict=True))
        chosen = [index for index, value in enumerate(values) if value in codes]
        return chosen, [codes[values[index]] for index in chosen]

    def _columns(self, given: Mapping[str, list[Any]], reasons: dict[int, str]) -> dict[str, pa.Array]:
        """Convert the given values to typed columns. `reasons` gets, by row, why a value cannot be used."""
        columns = {"event": pa.array(given["event"], pa.int8()), "line": pa.array(given["line"], pa.int64())}
        for name in (name for name in _NAME_FIELDS if name in given):
            unfit: dict[int, str] = {}
            columns[name] = pa.array(_names(given[name], unfit), TEXT)
            for row, expected in unfit.items():
                if name != "id" or given["event"][row] <= self.mapping.last_message_code:
                    reasons[row] = f"{self.mapping.spelled(name)} is {shown(given[name][row])}, expected {expected}"
        if "time" in given:
            columns["time"] = nanoseconds(given["time"], self.mapping.options.time_unit)
            if columns["time"].null_count and self.tally.untimed is None:
                rows = np.flatnonzero(np.asarray(columns["time"].is_null())).tolist()
                odd = (row for row in rows if given["time"][row] not in (None, ""))
                self.tally.untimed = next(((given["line"][row], shown(given["time"][row])) for row in odd), None)
        if "size" in given:
            columns["size"] = pa.array(list(map(_size, given["size"])), pa.int64())
        for name in (name for name in ("offset", *RANGE_FIELDS) if name in given):
            offsets = list(map(_size, given[name]))
            columns[name] = pa.array(offsets, pa.int64())
            for row, (value, offset) in enumerate(zip(given[name], offsets, strict=True)):
                # A producer of Kafka logs -1 while it does not know the offset.
                if offset is None and value not in (None, "", -1, "-1"):
                    reasons[row] = f"{self.mapping.spelled(name)} is {shown(value)}, expected a whole number"
        return columns

    def _lacking(self, table: pa.Table) -> Iterable[tuple[int, str]]:
        """Yield a row and a field for each field that a row's event needs and the row lacks."""
        event = np.asarray(table["event"])
        needs_id = event <= self.mapping.last_message_code
        if "offset" in self.mapping.fields:  # an offset names a message too
            needs_id &= np.asarray(table["offset"].is_null())
        needs = {"process": True, "id": needs_id, "peer": (event == EVICT) & (self.mapping.promise is None)}
        for name, needed in (needs | {"time": self.mapping.options.order == "time"}).items():
            if table[name].null_count:
                yield from ((row, name) for row in np.flatnonzero(needed & np.asarray(table[name].is_null())).tolist())

    def _lack(self, name: str, given: Mapping[str, list[Any]], row: int, some: RecordChunk) -> str:
        spelled = self.mapping.spelled(name)
        if name == "time" and given[name][row] not in (None, ""):
            return f"{spelled} is {shown(given[name][row])}, {EXPECTED_TIME}"
        return f"the event needs its {name}, but {_has_no(spelled, some.records[given['index'][row]])}"

    def _count_events(self, table: pa.Table, collected: pa.Array | None = None) -> None:
        """Add usable events to the tally: their number, fields and peers, and the period of each process."""
        tally = self.tally
        if not table.num_rows:
            return
        marked = table.select(["line", "time"]).take(np.arange(-tally.facts.rows % MARKED, table.num_rows, MARKED))
        tally.marks += zip(marked["line"].to_pylist(), marked["time"].fill_null(0).to_pylist(), strict=True)
        tally.facts.rows += table.num_rows
        tally.present.update(name for name in table.column_names if table[name].null_count < table.num_rows)
        on_links = np.isin(np.asarray(table["event"]), (SEND, RECEIVE))
        tally.facts.peers.update(table["peer"].filter(pa.array(on_links)).unique().drop_null().to_pylist())
        if "group" in self.mapping.fields and len(tally.event_groups) < MOST_WORDS:
            pairs = table.group_by(["process", "group"], use_threads=False).aggregate([]).drop_null()
            tally.event_groups.update((each["process"], each["group"]) for each in pairs.to_pylist())
        process, names = codes_of(table["process"])
        for name in names.to_pylist():
            tally.periods.setdefault(name, None)
        own = _by_process(process, numbers_of(table["time"]))
        _, time, heads = own if collected is None else _by_process(process, numbers_of(pa.chunked_array([collected])))
        tally.forward += int(((time[1:] > time[:-1]) & ~heads[1:]).sum())
        tally.backward += int(((time[1:] < time[:-1]) & ~heads[1:]).sum())
        process, time, heads = own
        at = np.flatnonzero(heads)
        ends = (np.minimum.reduceat(time, at).tolist(), np.maximum.reduceat(time, at).tolist())
        for name, first, last in zip(names.take(process[at]).to_pylist(), *ends, strict=True):
            tally.periods[name] = joined(tally.periods[name], (first, last))


EXPECTED_TIME: Final = "expected a time like 2024-01-31T12:00:00.123Z, or a number with time_unit in [options]"


def _by_process(process: NDArray[np.int64], time: NDArray[np.int64]) -> tuple[NDArray[Any], NDArray[Any], NDArray[Any]]:
    """Return the processes and times of the timed rows by process, and whether each row is its process's first."""
    timed = np.flatnonzero(time != NO_VALUE)
    timed = timed[np.argsort(process[timed], kind="stable")]
    return process[timed], time[timed], heads_of(process[timed])


def joined(one: tuple[int, int] | None, other: tuple[int, int] | None) -> tuple[int, int] | None:
    """Return the shortest period that covers both periods. `None` is no period."""
    return (min(one[0], other[0]), max(one[1], other[1])) if one and other else one or other


def codes_of(column: pa.ChunkedArray) -> tuple[NDArray[np.int64], pa.Array]:
    """Return each row's index among the distinct texts of a column, -1 for null, and these texts."""
    encoded = column.combine_chunks().dictionary_encode()
    return np.asarray(encoded.indices.fill_null(-1)).astype(np.int64), encoded.dictionary


def numbers_of(column: pa.ChunkedArray) -> NDArray[np.int64]:
    """Return a column of whole numbers, with `NO_VALUE` for null."""
    return np.asarray(column.cast(pa.int64()).fill_null(NO_VALUE))


def keys_of(record: Record) -> list[str]:
    """Return the first paths of a record, two levels deep."""
    inner = {key: value if isinstance(value, dict) else () for key, value in record.items() if key != ENVELOPE}
    return [path for key, keys in inner.items() for path in [f"{key}.{k}" for k in keys] or [str(key)]][:_MOST_KEYS]


def _shape_of_error(line: str) -> str | None:
    """Return a line from its level on, with `*` for each value, if that level is one of an error."""
    has_the_word = "ERROR" in line or "CRITICAL" in line or "FATAL" in line  # far quicker than the expression
    if not has_the_word or (level := _ERROR.search(line, endpos=_LONGEST_SHAPE)) is None:
        return None
    rest = without_colours(line[level.start() :][: 2 * _LONGEST_SHAPE])
    return _printable(VALUE.sub("*", rest)[:_LONGEST_SHAPE].strip())


def _has_no(spelled: str, record: Record) -> str:
    keys = keys_of(record)
    return f"has no {spelled}; its fields are {', '.join(keys)}" if keys else "is neither JSON nor logfmt"


def _names(values: list[Any], unfit: dict[int, str]) -> list[str | None]:
    """Return values as stripped text. `unfit` gets, by row, what was expected instead of a value that is no name."""
    if _PLAIN.issuperset(map(type, values)) and "".join(filter(None, values)).isascii():
        return [(value.strip() or None) if value else None for value in values]
    names: list[str | None] = []
    for row, value in enumerate(values):
        try:
            names.append((name_of(value) or "").strip() or None)
        except Unfit as error:
            names.append(None)
            unfit[row] = str(error)
    return names


def _filled(parts: list[str], values: Sequence[Any]) -> str | None:
    """Return a template with its values put in, or `None` if any value is absent."""
    names = _names(list(values), {})
    if undecodable := [value for value in values if type(value) is str and ESCAPED_BYTE.search(value)]:
        return undecodable[0]  # the row is then set aside with the cause
    return None if None in names else "".join(f"{a}{b}" for a, b in zip(parts[::2], (*names, ""), strict=True))


def _spread(given: Mapping[str, list[Any]], name: str) -> dict[str, list[Any]]:
    """Return columns with a row for each item of the lists in one of them."""
    items = [value if isinstance(value, list) else [value] for value in given[name]]
    rows = [row for row, some in enumerate(items) for _ in some]
    spread = {key: [values[row] for row in rows] for key, values in given.items()}
    return spread | {name: [item for some in items for item in some]}


def _size(value: Any) -> int | None:
    try:
        size = number_of(without_separators(value))
    except Unfit:
        return None
    return size if size is not None and size >= 0 else None


def _set_aside(bad: Sequence[tuple[int, str, str, str | None]], facts: Facts) -> None:
    facts.bad += len(bad)
    facts.unnamed += sum(process is None for *_, process in bad)
    facts.incomplete.update(process for *_, process in bad if process is not None)
    for line, reason, text, _ in bad[: MAX_QUARANTINED - len(facts.sample)]:
        facts.sample.append((line, _printable(reason), _printable(text[:MAX_TEXT])))


def _printable(text: str) -> str:
    return text.encode(errors="replace").decode()
