"""The step before any mapping or preset: envelopes are taken apart into process, time and the application's own line.

Afterwards a record is what the application's plain file would have given, with its entry under the key `ENVELOPE`.
"""

import itertools
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from msgspec.structs import replace

from causalcast.audit.mapping.envelopes.entries import ENTRY_KEYS, entry_in
from causalcast.audit.mapping.envelopes.entry import ENVELOPE, CollectedEntry
from causalcast.audit.mapping.envelopes.prefixes import entry_on
from causalcast.audit.mapping.envelopes.responses import (
    EMPTY_PAGE,
    RESPONSE_KEYS,
    ResponsePage,
    may_begin_a_response,
    page_of_a_download,
    response_in,
)
from causalcast.audit.mapping.file import CONTAINER
from causalcast.audit.mapping.records import AT_ONCE, Record, RecordChunk, record_of, searched_text, without_colours
from causalcast.audit.mapping.times import time_of
from causalcast.audit.reading.json_rows import document_records, parsed
from causalcast.audit.reading.text import MAX_LINE
from causalcast.audit.reading.values import FileRefused, Unfit
from causalcast.support.decoding import escaped

MAX_RESPONSE_BYTES: Final = 128 * 2**20
"""The most bytes of a file with the responses of a search API. Such a file is parsed whole, to sort its entries."""
MAX_DEPTH: Final = 4
"""The most envelopes around one line, as when CloudWatch holds Fluent Bit's record of a line of Kubernetes."""
_OF_GRAFANA: Final = re.compile(rb'\s*\[\s*\{\s*"line":\s*"(?:[^"\\]|\\.)*+",\s*"timestamp":')
ENVELOPE_KEYS: Final = ENTRY_KEYS | RESPONSE_KEYS | {ENVELOPE}
"""A record without any of these keys is the application's own."""


def is_wrapped(record: Any) -> bool:
    """Return whether `Unwrapper` would change the value of a line."""
    return not isinstance(record, Mapping) or ENVELOPE in record or bool(entry_in(record) or response_in(record))


class Unwrapper:
    """Unwraps the records of one span of a log, which must come in their order. It holds the parts of split lines."""

    def __init__(self) -> None:
        self._parts: dict[tuple[str | None, str | None], tuple[int, CollectedEntry]] = {}

    @property
    def has_parts(self) -> bool:
        """Whether a split line waits for its rest."""
        return bool(self._parts)

    def unwrapped(self, some: RecordChunk) -> RecordChunk:
        """Return the application's records. A chunk without envelopes is returned as it is."""
        if not self._parts and ENVELOPE_KEYS.isdisjoint(set().union(*some.records)):
            return some
        inner = RecordChunk(end=some.end, broken=some.broken, is_last=some.is_last, pages=some.pages)
        for line, record, text in zip(some.lines, some.records, some.texts, strict=True):
            if entry := record.get(ENVELOPE) or entry_in(record):
                if not isinstance(entry, CollectedEntry):  # a field of that name in the log
                    inner.add(line, {key: value for key, value in record.items() if key != ENVELOPE}, text)
                    continue
                entry.text = searched_text(entry.fields or entry.outer, text)
                of_kafka = {key: value for key, value in record.items() if key[:1] == "$" and key != ENVELOPE}
                entry.outer = {**entry.outer, **of_kafka} if of_kafka else entry.outer
                self._add(inner, line, entry)
            elif response := response_in(record):
                inner.pages.append(response.page)
                for each in _oldest_first(response.entries):
                    self._add(inner, line, each)
            else:
                inner.add(line, record, text)
        while some.is_last and self._parts:
            line, entry = self._parts.pop(next(iter(self._parts)))
            entry.is_partial = False
            self._add(inner, line, entry)
        return inner

    def _add(self, inner: RecordChunk, line: int, entry: CollectedEntry) -> None:
        """Add the records of an entry, unless the entry waits for the rest of its line."""
        for depth in range(1, MAX_DEPTH + 1):
            if entry.stream is not None:
                if first := self._parts.pop((entry.process, entry.stream), None):
                    line = first[0]
                    entry.line = first[1].line + entry.line
                    entry.time = first[1].time
                if entry.is_partial and len(entry.line) <= MAX_LINE:
                    self._parts[entry.process, entry.stream] = line, entry
                    return
            text = without_colours(entry.line).rstrip("\r\n")
            deeper = entry_on(text)
            value = None if deeper else record_of(text)
            if isinstance(value, Mapping):
                deeper = entry_in(value)
            if deeper is None or depth == MAX_DEPTH:
                break
            entry = _within(entry, deeper)
        if entry.process is not None:
            entry.outer = {**entry.outer, CONTAINER: entry.process}
        inner.is_wrapped = True
        inner.withheld += entry.is_withheld
        found = _records_on(text, value)
        entry.has_several_lines = len(found) > 1
        for own_text, own in found:
            if isinstance(own, Unfit):
                inner.add(line, own, own_text)
            elif isinstance(own, Mapping) and (own_text or entry.fields):
                inner.add(line, {**entry.fields, **own, ENVELOPE: entry}, own_text or _written(entry.fields))
                if entry.has_several_lines:  # or each line of a stack trace would repeat the event in the fields
                    entry = replace(entry, outer={**entry.outer, **entry.fields}, fields={}, is_further_line=True)


def _records_on(text: str, value: Any) -> list[tuple[str, Any]]:
    """Return the lines of an entry's text, each with its record. `value` is the record of the whole text."""
    if isinstance(value, list):
        return [(_written(each), each) for each in value]
    if value is None or ("\n" in text and not text.startswith("{")):
        return [(line, record_of(line)) for line in text.split("\n")]
    return [(text, value)]


def _written(record: Any) -> str:
    return json.dumps(record, default=str, ensure_ascii=False)


def _within(outer: CollectedEntry, inner: CollectedEntry) -> CollectedEntry:
    """Return the inner of two envelopes, with what only the outer one says."""
    inner.process = inner.process or outer.process
    inner.time = inner.time or outer.time
    inner.tag = inner.tag or outer.tag
    inner.outer = {**inner.outer, **outer.outer}
    inner.fields = {**outer.fields, **inner.fields}
    inner.is_exported |= outer.is_exported
    inner.text = outer.text
    return inner


def _oldest_first(entries: list[CollectedEntry]) -> list[CollectedEntry]:
    """Return entries by their times. Equal times keep their order, or its reverse where the newest came first."""
    times = [time_of(entry.time) or 0 for entry in entries]
    balance = sum((later > earlier) - (later < earlier) for earlier, later in itertools.pairwise(times))
    places = range(len(entries))
    return [entries[place] for place in sorted(places[::-1] if balance < 0 else places, key=times.__getitem__)]


def holds_responses(head: bytes) -> bool:
    """Return whether a file that begins with `head` has responses, or an array of entries on one line."""
    first_line, has_more_lines, _ = head.strip().partition(b"\n")
    if b"".join(head.split()) == b"{}" or _OF_GRAFANA.match(head):
        return True
    if first_line.startswith(b"[{") and not has_more_lines:
        try:
            first, _ = json.JSONDecoder().raw_decode(first_line.decode(errors="replace"), 1)
        except ValueError, RecursionError:
            return False
        return entry_in(first) is not None
    if not may_begin_a_response(head):
        return False
    value = parsed(first_line)
    return not isinstance(value, Mapping) or response_in(value) is not None


def from_responses(text: Iterable[bytes]) -> Iterator[RecordChunk]:
    """Yield the entries of all responses in a text, from the oldest on. An entry's number in this order is its line.

    Raises:
        FileRefused: the text is not JSON, or has more than `MAX_RESPONSE_BYTES`.
    """
    pages, entries = _pages_and_entries(_whole(text))
    entries = _oldest_first(entries)
    for before in range(0, len(entries) or 1, AT_ONCE):
        records: list[Record] = [{ENVELOPE: entry} for entry in entries[:AT_ONCE]]
        del entries[:AT_ONCE]  # unwrapping makes an entry larger, so none is kept
        end = before + len(records)
        lines = list(range(before + 1, end + 1))
        some = RecordChunk(records, lines, [None] * len(records), end, is_last=not entries)
        some.pages = [] if before else pages
        yield some


def _whole(text: Iterable[bytes]) -> str:
    data = bytearray()
    for block in text:
        data += block
        if len(data) > MAX_RESPONSE_BYTES:
            limit = f"{MAX_RESPONSE_BYTES // 2**20} MiB"
            raise FileRefused(None, f"an export of more than {limit}: save each page in a file, or one entry a line")
    return escaped(data)


def _pages_and_entries(document: str) -> tuple[list[ResponsePage], list[CollectedEntry]]:
    pages: list[ResponsePage] = []
    entries: list[CollectedEntry] = []
    for _, value, written in document_records(iter([document])):
        if isinstance(value, Mapping) and (response := response_in(value)):
            pages.append(response.page)
            entries += response.entries
        elif value == {}:
            pages.append(EMPTY_PAGE)
        else:
            entries.append((entry_in(value) if isinstance(value, Mapping) else None) or CollectedEntry(written))
    download = None if pages else page_of_a_download(entries)
    return [download] if download else pages, entries
