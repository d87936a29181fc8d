"""Jaeger's JSON: what its UI downloads and `/api/traces` answers, or spans as it stores them, with their process."""

import os
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec

from causalcast.trace.importers.items import Item, Rejected, rejected
from causalcast.trace.importers.spans import Spans, TracingSpan, documents, hexadecimal, period, process_of


class _Tag(msgspec.Struct):
    key: str | None = None
    value: Any = None


class _JaegerProcess(msgspec.Struct, rename="camel"):
    service_name: str | None = None
    tags: list[_Tag] | None = None


class _Reference(msgspec.Struct):
    trace: str | None = msgspec.field(name="traceID")
    span: str | None = msgspec.field(name="spanID")
    kind: str | None = msgspec.field(name="refType", default=None)


class _JaegerSpan(msgspec.Struct, rename="camel"):
    trace: str = msgspec.field(name="traceID")
    span: str = msgspec.field(name="spanID")
    parent: str | None = msgspec.field(name="parentSpanID", default=None)
    process_id: str | None = msgspec.field(name="processID", default=None)
    process: _JaegerProcess | None = None
    operation_name: str | None = None
    references: list[_Reference] | None = None
    start_time: int | float | None = None
    duration: int | float | None = None


class _Trace(msgspec.Struct):
    spans: list[msgspec.Raw]
    processes: dict[str, _JaegerProcess] | None = None


class _Object(msgspec.Struct):
    """An answer with `data`, a trace with `spans`, or a span."""

    data: list[_Trace] | None = None
    errors: list[Any] | None = None
    spans: msgspec.Raw = msgspec.Raw()
    span: msgspec.Raw = msgspec.field(name="spanID", default=msgspec.Raw())


def jaeger(*paths: str | os.PathLike[str], skipped: Counter[str] | None = None) -> Iterator[Item]:
    """Yield the spans of Jaeger's JSON files, as `opentelemetry` does those of OTLP.

    A span's parent is its first `CHILD_OF` in its own trace, or else its first other reference there. All other
    references are links.

    Raises:
        ImportUnusable: no JSON of Jaeger, or a document that is too large.
        OSError: the file cannot be read.
    """
    spans = Spans(skipped)
    for source in map(Path, paths):
        for line, trace in documents(source, _decoded):
            if isinstance(trace, Rejected):
                yield trace
                continue
            for number, raw in enumerate(trace.spans, start=1):
                try:
                    span = _span(msgspec.json.decode(raw, type=_JaegerSpan, strict=False), trace.processes or {})
                except (ValueError, OverflowError, msgspec.DecodeError, RecursionError) as error:
                    yield rejected(source, line, f"span {number} of a trace: {error}", bytes(raw))
                else:
                    yield from spans.add(span, source, line)
    yield from spans.messages()


def _decoded(text: bytes) -> list[_Trace] | str:
    """Return the traces in a text, or why it has none."""
    traces: list[_Trace] = []
    try:
        items = msgspec.json.decode(text, type=list[msgspec.Raw]) if text.lstrip()[:1] == b"[" else [msgspec.Raw(text)]
        for raw in items:
            found = msgspec.json.decode(raw, type=_Object)
            if found.errors:
                return f"Jaeger answered with an error, so traces may be missing: {str(found.errors[0])[:200]}"
            if found.data is not None:
                traces += found.data
            elif found.spans or found.span:
                traces.append(msgspec.json.decode(raw, type=_Trace) if found.spans else _Trace([raw]))
            else:
                return "no JSON of Jaeger with data, spans or spanID; for resourceSpans use the format opentelemetry"
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        return f"no JSON of Jaeger: {error}"
    return traces


def _span(span: _JaegerSpan, processes: Mapping[str, _JaegerProcess]) -> TracingSpan:
    if (process := span.process or processes.get(span.process_id or "")) is None:
        raise ValueError(f"its processID is {span.process_id!r}, expected one of the trace's processes")
    references = sorted(span.references or (), key=lambda reference: reference.kind != "CHILD_OF")
    named = [hexadecimal(span.trace, span.parent), *(hexadecimal(each.trace, each.span) for each in references)]
    causes = list(dict.fromkeys(filter(None, named)))
    identity = hexadecimal(span.trace, span.span)
    parent = next((cause for cause in causes if cause.partition("/")[0] == (identity or "").partition("/")[0]), None)
    name = process_of(process.service_name, {tag.key: tag.value for tag in process.tags or ()})
    links = tuple(cause for cause in causes if cause != parent)
    return TracingSpan(
        identity, name, parent, links, *period(span.start_time, span.duration), span.operation_name or ""
    )
