"""The step between unwrapping and extraction: records get the fields that a mapping's patterns or preset find."""

from dataclasses import replace
from typing import Any, Final

from causalcast.audit.mapping.envelopes.entry import ENVELOPE
from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.mapping.patterns import EVENT, EVERY_LINE, TIME, fields_of
from causalcast.audit.mapping.presets import is_of_preset
from causalcast.audit.mapping.records import Record, RecordChunk, searched_text, without_colours
from causalcast.audit.mapping.spans import SENDER, SpanReader
from causalcast.audit.mapping.times import is_newest_first
from causalcast.audit.mapping.workers import IN_OTHER_FILE, WORKERS, JobTally, WorkerLines, may_be_about_a_job

ANY_DAY: Final = "1970-01-02"
"""The date of a time that has none, as RQ logs it. Midnight of the day before would be 0, which means no time."""
_NO_LINE: Final = 0
"""The line of a record of another file."""


class Enricher:
    """Adds the fields of patterns to the records of one span of a log. The records must come in their order."""

    def __init__(self, mapping: LogMapping) -> None:
        self._mapping = mapping
        of_preset = [pattern for pattern in mapping.patterns if is_of_preset(mapping.preset, pattern.text)]
        self._own_patterns = tuple(pattern for pattern in mapping.patterns if pattern not in of_preset)
        self._worker = WorkerLines(mapping.preset, of_preset, self._own_patterns) if mapping.preset in WORKERS else None
        self._of_every_line = tuple(pattern for pattern in self._own_patterns if pattern.event == EVERY_LINE)
        self._spans = SpanReader(
            by_context=SENDER in mapping.paths("id"),
            receiving_handles=not any(word.startswith("receive ") for word in mapping.events),
        )
        self.jobs = JobTally() if self._worker is None else self._worker.tally
        self.before = RecordChunk()
        self.after = RecordChunk()
        """The records around the span in a rotated log, which only help to settle those of the span."""

    def enriched(self, some: RecordChunk) -> RecordChunk:
        """Return records with the fields of patterns; for OpenTelemetry, the records of their spans."""
        before = self.before
        self.before = RecordChunk()
        after = self.after if some.is_last else RecordChunk()
        if self._mapping.preset == "opentelemetry":
            return self._spans_of(some, neighbours=before.records + after.records)
        if not self._mapping.patterns and TIME not in self._mapping.paths():
            return some
        records = self._with_fields(some)
        if self._worker is None:
            return replace(some, records=list(records))
        events = [record for record in records if EVENT in record]
        times = [
            record[ENVELOPE].time if ENVELOPE in record else record.get(TIME) for record in events[:1] + events[-1:]
        ]
        if is_newest_first(times):
            events.reverse()
        self._worker.settle([*self._of_other_file(before), *events, *self._of_other_file(after)])
        return replace(some, records=list(records), broken=[row for row in some.broken if may_be_about_a_job(row[2])])

    def _of_other_file(self, some: RecordChunk) -> list[dict[str, Any]]:
        return [record | {IN_OTHER_FILE: True} for record in self._with_fields(some)]

    def _with_fields(self, some: RecordChunk) -> list[dict[str, Any]]:
        lines = list(map(searched_text, some.records, some.texts))
        found = fields_of(lines, self._own_patterns) if self._own_patterns or not self._worker else [{} for _ in lines]
        if self._worker is not None:
            for fields, line in zip(found, lines, strict=True):
                if EVENT not in fields:
                    fields.update(self._worker.fields_of(without_colours(line)))
            self._worker.mark_last_line(lines, found)
        # A pattern may name parts of the envelope too.
        wrapped = [
            (record[ENVELOPE], each) for record, each in zip(some.records, found, strict=True) if ENVELOPE in record
        ]
        settled = [(entry, fields) for entry, fields in wrapped if EVENT in fields or entry.has_several_lines]
        others = [(entry, fields) for entry, fields in wrapped if not (EVENT in fields or entry.has_several_lines)]
        for pairs, patterns in ((settled, self._of_every_line), (others, self._own_patterns)):
            if patterns:
                in_envelopes = fields_of([entry.text for entry, _ in pairs], patterns)
                for (_, fields), around in zip(pairs, in_envelopes, strict=True):
                    around.pop(TIME, None)
                    fields.update(around | fields)
        return list(map(self._dated, some.records, found))

    def _dated(self, record: Record, fields: dict[str, str]) -> dict[str, Any]:
        """Return a record with the fields of its line, in which a time of day has got a date."""
        entry = record.get(ENVELOPE)
        for name in (TIME, "time"):
            if name in fields and fields[name][2:3] == ":":
                if entry is not None and entry.time is not None:
                    del fields[name]  # the envelope's time has a date
                elif self._mapping.promise is not None:
                    fields[name] = f"{ANY_DAY} {fields[name]}"
        return {**record, **fields}

    def _spans_of(self, some: RecordChunk, neighbours: list[Record]) -> RecordChunk:
        spans = replace(some, records=[], lines=[], texts=[], is_wrapped=False)
        exports = [*((_NO_LINE, each) for each in neighbours), *zip(some.lines, some.records, strict=True)]
        for line, record in self._spans.records(exports, is_last=some.is_last):
            if line != _NO_LINE:
                spans.add(line, record, None)
        return spans
