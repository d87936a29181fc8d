"""The step between parsing and extraction: records get the fields that a mapping's patterns or preset find."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from causalcast.audit.mapping.envelopes.entry import ENVELOPE
from causalcast.audit.mapping.patterns import EVENT, EVERY_LINE, TIME, fields_of
from causalcast.audit.mapping.records import RecordChunk, searched_text
from causalcast.audit.mapping.spans import span_records

if TYPE_CHECKING:
    from causalcast.audit.mapping.file import LogMapping
    from causalcast.audit.mapping.records import Record

_ANY_DAY: Final = "1970-01-02"
"""The date of a time that has none, as RQ logs it. Midnight of the day before would be 0, which means no time."""


class Enricher:
    """Adds the fields of patterns to the records of one span of a log. The records must come in their order."""

    def __init__(self, mapping: LogMapping) -> None:
        self._mapping = mapping
        self._event_of = {pattern.text: pattern.event for pattern in mapping.patterns}
        self._own_patterns = mapping.patterns
        self._of_every_line = tuple(pattern for pattern in self._own_patterns if pattern.event == EVERY_LINE)
        self._being_retried: set[str | None] = set()

    def enriched(self, some: RecordChunk) -> RecordChunk:
        """Return records with the fields of patterns; for OpenTelemetry, the records of their spans."""
        if self._mapping.preset == "opentelemetry":
            return _spans_of(some)
        if not self._mapping.patterns and TIME not in self._mapping.paths():
            return some
        return replace(some, records=list(map(self._with_fields, some.records, some.texts)))

    def _with_fields(self, record: Record, text: bytes | str | None) -> Record:
        fields = fields_of(searched_text(record, text), self._mapping.patterns)
        entry = record.get(ENVELOPE)
        # A pattern may name parts of the envelope too.
        is_settled = entry is not None and (EVENT in fields or entry.has_several_lines)
        if entry is not None and (patterns := self._of_every_line if is_settled else self._own_patterns):
            around = fields_of(entry.text, patterns)
            around.pop(TIME, None)
            fields = around | fields
        if self._mapping.preset == "dramatiq" and self._acknowledges_a_retry(fields):
            del fields[EVENT]
        for name in (TIME, "time"):
            if name in fields and fields[name][2:3] == ":":
                if entry is not None and entry.time is not None:
                    del fields[name]  # the envelope's time has a date
                elif self._mapping.promise is not None:
                    fields[name] = f"{_ANY_DAY} {fields[name]}"
        return {**record, **fields}

    def _acknowledges_a_retry(self, fields: dict[str, str]) -> bool:
        """Dramatiq retries a message by publishing it again and acknowledging the attempt that failed."""
        event = self._event_of.get(fields.get(EVENT, ""))
        message = fields.get("id")
        if event == "retried":
            self._being_retried.add(message)
        elif event == "acknowledged" and message in self._being_retried:
            self._being_retried.remove(message)
            return True
        return False


def _spans_of(some: RecordChunk) -> RecordChunk:
    spans = replace(some, records=[], lines=[], texts=[], is_wrapped=False)
    for line, export in zip(some.lines, some.records, strict=True):
        for record in span_records(export):
            spans.add(line, record, None)
    return spans
