"""Zipkin's JSON of API version 2: a list of spans, a list of traces, or one span a line.

Two of Zipkin's habits would look like reused identifiers. A server may *share* its client's span id, and a span may
be reported in parts, of which only one has a timestamp.
"""

import os
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from causalcast.trace.importers.items import ImportUnusable, Item, Rejected, rejected
from causalcast.trace.importers.spans import Spans, TracingSpan, documents, hexadecimal, period, process_of

_MOST_HALVES: Final = 100
"""The most spans of one id with which a further report is compared."""


class _Endpoint(msgspec.Struct, rename="camel"):
    service_name: str | None = None


class _Annotation(msgspec.Struct):
    endpoint: Any = None


class _ZipkinSpan(msgspec.Struct, rename="camel"):
    trace_id: str
    id: str
    parent_id: str | None = None
    name: str | None = None
    kind: str | None = None
    timestamp: int | float | None = None
    duration: int | float | None = None
    shared: bool | None = None
    local_endpoint: _Endpoint | None = None
    tags: dict[str, Any] | None = None
    annotations: list[_Annotation] | None = None
    binary_annotations: list[Any] | None = None


class _SpanReport(NamedTuple):
    """A span, or a part of one, with its file and line."""

    span: TracingSpan
    kind: str | None
    shared: bool
    path: Path
    line: int


def zipkin(*paths: str | os.PathLike[str], skipped: Counter[str] | None = None) -> Iterator[Item]:
    """Yield the spans of Zipkin's JSON files, as `opentelemetry` does those of OTLP.

    The server's half of a shared span is a span of its own, the child of the client's half.

    Raises:
        ImportUnusable: no JSON of Zipkin's version 2, or a document that is too large.
        OSError: the file cannot be read.
    """
    spans = Spans(skipped)
    reports: dict[str | None, list[_SpanReport]] = {}
    for source in map(Path, paths):
        for number, (line, raw) in enumerate(documents(source, _decoded), start=1):
            if isinstance(raw, Rejected):
                yield raw
                continue
            try:
                report = _report(msgspec.json.decode(raw, type=_ZipkinSpan, strict=False), source, line)
            except ImportUnusable:
                raise
            except (ValueError, OverflowError, msgspec.DecodeError, RecursionError) as error:
                yield rejected(source, line, f"span {number}: {error}", bytes(raw))
            else:
                reports.setdefault(report.span.identity, []).append(report)
    whole = [report for alike in reports.values() for report in _halves(_merged(alike, spans.skipped))]
    servers = {(each.span.parent, each.span.process): each.span.identity for each in reversed(whole) if each.shared}
    for span, _, shared, path, line in whole:
        parent = span.parent if shared else servers.get((span.parent, span.process), span.parent)
        yield from spans.add(span._replace(parent=parent), path, line)
    yield from spans.messages()


def _decoded(text: bytes) -> list[msgspec.Raw] | str:
    """Return the spans in a text, or why it has none."""
    try:
        if text.lstrip()[:1] != b"[":
            if "traceId" not in msgspec.json.decode(text, type=dict[str, msgspec.Raw]):
                return "no JSON of Zipkin: the object has no traceId, expected a span or a list of spans"
            return [msgspec.Raw(text)]
        items = msgspec.json.decode(text, type=list[msgspec.Raw])
        traces = (msgspec.json.decode(raw, type=list[msgspec.Raw]) if _is_list(raw) else [raw] for raw in items)
        return [raw for trace in traces for raw in trace]
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        return f"no JSON of Zipkin: {error}"


def _is_list(raw: msgspec.Raw) -> bool:
    return bytes(raw).startswith(b"[")


def _report(span: _ZipkinSpan, path: Path, line: int) -> _SpanReport:
    if span.binary_annotations is not None or any(each.endpoint for each in span.annotations or ()):
        raise ImportUnusable(path, "Zipkin's JSON of version 1: fetch the traces from /api/v2/traces", line)
    process = process_of((span.local_endpoint or _Endpoint()).service_name, span.tags or {})
    identity, parent = (hexadecimal(span.trace_id, each) for each in (span.id, span.parent_id))
    whole = TracingSpan(identity, process, parent, (), *period(span.timestamp, span.duration), span.name or "")
    return _SpanReport(whole, span.kind, bool(span.shared), path, line)


def _merged(reports: list[_SpanReport], skipped: Counter[str]) -> list[_SpanReport]:
    """Return the reports of one id with the parts of each span as one. Those that contradict each other remain."""
    merged: list[_SpanReport] = []
    for report in reports:
        for index, other in enumerate(merged[:_MOST_HALVES]):
            ours, theirs = ((r.span.process, r.span.parent, r.span.began, r.kind) for r in (report, other))
            if all(a == b or not (a and b) for a, b in zip(ours, theirs, strict=True)):
                span = other.span._replace(
                    parent=other.span.parent or report.span.parent,
                    began=other.span.began or report.span.began,
                    ended=max(other.span.ended, report.span.ended),
                    name=other.span.name or report.span.name,
                )
                shared = other.shared or report.shared
                merged[index] = other._replace(span=span, kind=other.kind or report.kind, shared=shared)
                skipped["spans that were sent again or in parts"] += 1
                break
        else:
            merged.append(report)
    return merged


def _halves(reports: list[_SpanReport]) -> Iterator[_SpanReport]:
    """Yield the spans of one id; `shared` is left only on a server's half that has its client's beside it.

    Some tracers do not mark that half. A call that is retried or fanned out has several; the earliest comes first.
    """
    reports = sorted(reports, key=lambda report: report.span.began)
    has_client = any(report.kind == "CLIENT" for report in reports)
    servers = [report.shared or (has_client and report.kind == "SERVER") for report in reports]
    whole = all(servers)
    for number, (report, server) in enumerate(zip(reports, servers, strict=True)):
        is_server_half = server and (number or not whole)
        if is_server_half and (identity := report.span.identity) is not None:
            span = report.span._replace(identity=f"{identity}/server-{number}", parent=identity)
            yield report._replace(span=span, shared=True)
        else:
            yield report._replace(shared=False)
