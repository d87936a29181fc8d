"""OpenTelemetry spans as OTLP JSON: one document, or an object a line as the collector's file exporter writes.

A process is a service instance: those of `service.namespace`, `service.name` and `service.instance.id` that are given,
joined by slashes. The only order between processes is what the spans say: a parent began before its child began,
and a linked span began before the one with the link ended. Time stamps of different processes are never compared.
"""

from __future__ import annotations

import itertools
import re
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from causalcast.trace.importers.items import (
    MAX_COUNT,
    MAX_TEXT,
    ClockedEvent,
    ImportUnusable,
    Item,
    Rejected,
    lines_of,
    rejected,
)
from causalcast.trace.importers.text import open_log
from causalcast.trace.schema import TraceEvent

if TYPE_CHECKING:
    import os
    from collections.abc import Iterator

MAX_DOCUMENT_BYTES: Final = 1 << 28
"""A larger document, or line of a file of documents, is refused."""
UNKNOWN_SERVICE: Final = "unknown_service"
"""OpenTelemetry's own name for a resource that has none."""
_NO_ID: Final = re.compile(r"0*|A+=+")
"""Empty or all zeros, in hexadecimal or Base64."""


# In the JSON of Protocol Buffers every field may be absent or null, which both mean its default.
class _Value(msgspec.Struct, rename="camel"):
    string_value: str | None = None
    int_value: str | int | None = None


class _Attribute(msgspec.Struct):
    key: str | None = None
    value: _Value | None = None


class _Resource(msgspec.Struct):
    attributes: list[_Attribute] | None = None


class _ScopeSpans(msgspec.Struct):
    spans: list[msgspec.Raw] | None = None


class _ResourceSpans(msgspec.Struct, rename="camel"):
    resource: _Resource | None = None
    scope_spans: list[_ScopeSpans] | None = None
    instrumentation_library_spans: list[_ScopeSpans] | None = None
    """The name of `scope_spans` in early versions of the protocol."""


class _Document(msgspec.Struct, rename="camel"):
    resource_spans: list[_ResourceSpans] | msgspec.UnsetType | None = msgspec.UNSET
    resource_metrics: msgspec.Raw = msgspec.Raw()
    resource_logs: msgspec.Raw = msgspec.Raw()
    resource_profiles: msgspec.Raw = msgspec.Raw()

    @property
    def other_signal(self) -> str | None:
        return next((name for name in ("metrics", "logs", "profiles") if getattr(self, f"resource_{name}")), None)

    def __post_init__(self) -> None:
        if self.resource_spans is msgspec.UNSET and self.other_signal is None:
            raise ValueError("the object has no such field")


class _Link(msgspec.Struct, rename="camel", frozen=True):
    trace_id: str | None = None
    span_id: str | None = None


class _Span(msgspec.Struct, rename="camel", frozen=True):
    trace_id: str | None
    span_id: str | None
    start_time_unix_nano: str | int | float | None = None
    end_time_unix_nano: str | int | float | None = None
    parent_span_id: str | None = None
    name: str | None = None
    links: tuple[_Link, ...] | None = None


_Moment: TypeAlias = tuple[int, int, int]
"""Time, begin or end, and a number that keeps equal times in the order of the file."""


@dataclass(frozen=True, slots=True)
class _Known:
    process: str
    began: _Moment
    ended: _Moment
    parent: str | None
    links: tuple[str, ...]


def opentelemetry(*paths: str | os.PathLike[str], skipped: Counter[str] | None = None) -> Iterator[Item]:
    """Yield the spans of OTLP JSON files.

    Each span is a `ClockedEvent` without a clock: it sends its own context, and receives its parent's and its links'.
    Where these come from another process there are `send` and `receive` rows too: the message is the parent (or
    linked) span, numbered per process by its begin; a child receives it at its begin, a link at the end of the span
    that has it. Rows of one process are numbered by that process's own clock. All spans are held in memory.

    Spans that an exporter sent again, and lines of metrics and logs, are left out and counted in `skipped`.

    Raises:
        ImportUnusable: no OTLP JSON, or larger than `MAX_DOCUMENT_BYTES`.
        OSError: the file cannot be read.
    """
    spans = _Spans(Counter() if skipped is None else skipped)
    for source in map(Path, paths):
        for line, document in _documents(source):
            if isinstance(document, Rejected):
                yield document
                continue
            if not document.resource_spans and document.other_signal:
                spans.skipped[f"lines of {document.other_signal}"] += 1
            for part in document.resource_spans or ():
                yield from spans.items(part, source, line)
    yield from _messages(spans.known)


class _Spans:
    """The spans of all files so far."""

    def __init__(self, skipped: Counter[str]) -> None:
        self.skipped = skipped
        self.known: dict[str, _Known] = {}
        self._seen: set[tuple[object, ...]] = set()

    def items(self, part: _ResourceSpans, path: Path, line: int) -> Iterator[Item]:
        process = _process(part.resource or _Resource())
        scopes = part.scope_spans or part.instrumentation_library_spans or ()
        for number, raw in enumerate((raw for scope in scopes for raw in scope.spans or ()), start=1):
            try:
                yield from self._add(msgspec.json.decode(raw, type=_Span), process, path, line)
            except (ValueError, msgspec.DecodeError, RecursionError) as error:
                yield rejected(path, line, f"span {number} of {process}: {error}", bytes(raw))

    def _add(self, span: _Span, process: str, path: Path, line: int) -> Iterator[ClockedEvent]:
        identity, parent = _identity(span.trace_id, span.span_id), _identity(span.trace_id, span.parent_span_id)
        links = tuple(filter(None, (_identity(link.trace_id, link.span_id) for link in span.links or ())))
        began = _time("startTimeUnixNano", span.start_time_unix_nano)
        ended = max(began, _time("endTimeUnixNano", span.end_time_unix_nano))
        content = (identity, process, parent, links, began, ended, span.name or "")
        if content in self._seen:
            self.skipped["spans that were sent again"] += 1
            return
        self._seen.add(content)
        if identity is not None:
            order = len(self.known)
            self.known.setdefault(identity, _Known(process, (began, 0, order), (ended, 1, order), parent, links))
        receives = (() if parent is None else (parent,)) + links
        yield ClockedEvent(
            process, str(path), line, None, identity, receives, text=(span.name or "")[:MAX_TEXT] or None
        )


def _documents(path: Path) -> Iterator[tuple[int, _Document | Rejected]]:
    with open_log(path) as file:
        # The first line may be torn, by a rotation for example.
        first = itertools.islice(lines_of(path, file, MAX_DOCUMENT_BYTES), 2)
        by_line = any(isinstance(line, tuple) and not isinstance(_decoded(line[1]), str) for line in first)
        file.seek(0)
        if not by_line:
            text = file.read(MAX_DOCUMENT_BYTES + 1)
            if len(text) > MAX_DOCUMENT_BYTES:
                raise ImportUnusable(path, f"a document of more than {MAX_DOCUMENT_BYTES:,} bytes; export by line")
            if isinstance(found := _decoded(text), str):
                raise ImportUnusable(path, found)
            yield from ((1, document) for document in found)
            return
        for line in lines_of(path, file, MAX_DOCUMENT_BYTES):
            if isinstance(line, Rejected):
                yield line.line, line
            elif not isinstance(found := _decoded(line[1]), str):
                yield from ((line[0], document) for document in found)
            elif line[1].strip() != b"{}":  # an export of nothing
                yield line[0], rejected(path, line[0], found, line[1])


def _decoded(text: bytes) -> list[_Document] | str:
    """Return the documents in a text, or why it has none."""
    try:
        found = msgspec.json.decode(text, type=_Document | list[_Document])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        return f"no OTLP JSON with resourceSpans: {error}"
    return found if isinstance(found, list) else [found]


def _process(resource: _Resource) -> str:
    given = {a.key: a.value.string_value or a.value.int_value for a in resource.attributes or () if a.value is not None}
    name = given.get("service.name") or UNKNOWN_SERVICE
    parts = (given.get("service.namespace"), name, given.get("service.instance.id"))
    return "/".join(str(part) for part in parts if part is not None)


def _identity(trace: str | None, span: str | None) -> str | None:
    return None if _NO_ID.fullmatch(trace or "") or _NO_ID.fullmatch(span or "") else f"{trace}/{span}".lower()


def _time(field: str, value: str | float | None) -> int:
    time = -1 if isinstance(value, str) and not value.strip().isdecimal() else int(value or 0)
    if not 0 <= time <= MAX_COUNT:
        raise ValueError(f"{field} is {str(value)[:MAX_TEXT]!r}, expected nanoseconds from 1970 to 2262")
    return time


def _messages(known: dict[str, _Known]) -> Iterator[TraceEvent]:
    """Yield what went from one process to another, per process in the order of its own clock."""
    moments: dict[str, list[tuple[_Moment, str, str, str]]] = {}
    sent: dict[str, set[str]] = {}
    for span in known.values():
        causes = [] if span.parent is None else [(span.parent, span.began)]
        causes.extend((link, span.ended) for link in span.links)
        for cause, moment in causes:
            sender = known.get(cause)
            if sender is None or sender.process == span.process:
                continue
            moments.setdefault(span.process, []).append((moment, "receive", cause, sender.process))
            receivers = sent.setdefault(cause, set())
            if span.process not in receivers:
                receivers.add(span.process)
                moments.setdefault(sender.process, []).append((sender.began, "send", cause, span.process))
    counters: dict[str, int] = {}
    for rows in moments.values():
        rows.sort()
        number = 0
        for _, kind, message, _ in rows:
            if kind == "send" and message not in counters:
                number += 1
                counters[message] = number
    for process, rows in moments.items():
        for seq, (moment, kind, message, peer) in enumerate(rows, start=1):
            origin = known[message].process
            yield TraceEvent(process, seq, kind, origin, counters[message], peer=peer, time_ns=moment[0])
