"""OpenTelemetry spans as OTLP JSON: one document, or an object a line as the collector's file exporter writes.

A process is a service instance: those of `service.namespace`, `service.name` and `service.instance.id` that are given,
joined by slashes.
"""

import os
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from causalcast.trace.importers.items import MAX_COUNT, MAX_TEXT, Item, Rejected, rejected
from causalcast.trace.importers.spans import Spans, TracingSpan, documents, process_of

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


class _OtlpSpan(msgspec.Struct, rename="camel", frozen=True):
    trace_id: str | None
    span_id: str | None
    start_time_unix_nano: str | int | float | None = None
    end_time_unix_nano: str | int | float | None = None
    parent_span_id: str | None = None
    name: str | None = None
    links: tuple[_Link, ...] | None = None


def opentelemetry(*paths: str | os.PathLike[str], skipped: Counter[str] | None = None) -> Iterator[Item]:
    """Yield the spans of OTLP JSON files.

    Each span is a `ClockedEvent` without a clock: it sends its own context, and receives its parent's and its links'.
    Where these come from another process there are `send` and `receive` rows too: the message is the parent (or
    linked) span, numbered per process by its begin; a child receives it at its begin, a link at the end of the span
    that has it. Rows of one process are numbered by that process's own clock. All spans are kept in memory.

    Spans that an exporter sent again, and lines of metrics and logs, are left out and counted in `skipped`.

    Raises:
        ImportUnusable: no OTLP JSON, or larger than `MAX_DOCUMENT_BYTES`.
        OSError: the file cannot be read.
    """
    spans = Spans(skipped)
    for source in map(Path, paths):
        for line, document in documents(source, _decoded):
            if isinstance(document, Rejected):
                yield document
                continue
            if not document.resource_spans and document.other_signal:
                spans.skipped[f"lines of {document.other_signal}"] += 1
            for part in document.resource_spans or ():
                yield from _items(spans, part, source, line)
    yield from spans.messages()


def _items(spans: Spans, part: _ResourceSpans, path: Path, line: int) -> Iterator[Item]:
    process = _process(part.resource or _Resource())
    scopes = part.scope_spans or part.instrumentation_library_spans or ()
    for number, raw in enumerate((raw for scope in scopes for raw in scope.spans or ()), start=1):
        try:
            yield from spans.add(_span(msgspec.json.decode(raw, type=_OtlpSpan), process), path, line)
        except (ValueError, msgspec.DecodeError, RecursionError) as error:
            yield rejected(path, line, f"span {number} of {process}: {error}", bytes(raw))


def _span(span: _OtlpSpan, process: str) -> TracingSpan:
    identity = _identity(span.trace_id, span.span_id)
    parent = _identity(span.trace_id, span.parent_span_id)
    links = tuple(filter(None, (_identity(link.trace_id, link.span_id) for link in span.links or ())))
    began = _time("startTimeUnixNano", span.start_time_unix_nano)
    ended = max(began, _time("endTimeUnixNano", span.end_time_unix_nano))
    return TracingSpan(identity, process, parent, links, began, ended, span.name or "")


def _decoded(text: bytes) -> list[_Document] | str:
    """Return the documents in a text, or why it has none."""
    try:
        found = msgspec.json.decode(text, type=_Document | list[_Document])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        return f"no OTLP JSON with resourceSpans: {error}"
    return found if isinstance(found, list) else [found]


def _process(resource: _Resource) -> str:
    given = {a.key: a.value.string_value or a.value.int_value for a in resource.attributes or () if a.value is not None}
    return process_of(given.get("service.name"), given)


def _identity(trace: str | None, span: str | None) -> str | None:
    return None if _NO_ID.fullmatch(trace or "") or _NO_ID.fullmatch(span or "") else f"{trace}/{span}".lower()


def _time(field: str, value: str | float | None) -> int:
    time = -1 if isinstance(value, str) and not value.strip().isdecimal() else int(value or 0)
    if not 0 <= time <= MAX_COUNT:
        raise ValueError(f"{field} is {str(value)[:MAX_TEXT]!r}, expected nanoseconds from 1970 to 2262")
    return time
