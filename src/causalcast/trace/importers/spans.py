"""What the importers of tracing systems share: the order that spans imply, and the reading of JSON documents.

The only order between processes is what the spans say: a parent began before its child began, and a linked span began
before the one with the link ended. Timestamps of different processes are never compared.

* `opentelemetry` reads OTLP JSON, as one document or one on each line; also the `result` of Jaeger's API v3. Causes:
  the parent and the links.
* `jaeger` reads a download from the UI, an answer of `/api/traces`, bare traces, or spans that carry their `process`.
  Causes: the first `CHILD_OF` in the same trace is the parent, else the first `FOLLOWS_FROM` there; other references
  are links.
* `zipkin` reads API v2: a list of spans, a list of traces, or one span a line. Causes: `parentId`. Each server's half
  of a shared span is the child of the client's.

A document has up to 256 MiB, and all spans are held in memory. A parent or link in another process becomes a `send` and
a `receive`. Re-sent spans, metrics and logs are counted and skipped.
"""

import itertools
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias

from causalcast.trace.importers.items import (
    MAX_COUNT,
    MAX_TEXT,
    ClockedEvent,
    ImportUnusable,
    Rejected,
    lines_of,
    rejected,
)
from causalcast.trace.importers.text import open_log
from causalcast.trace.schema import TraceEvent

MAX_DOCUMENT_BYTES: Final = 1 << 28
"""A larger document, or line of a file of documents, is refused."""
UNKNOWN_SERVICE: Final = "unknown_service"
"""OpenTelemetry's own name for a resource that has none."""


class TracingSpan(NamedTuple):
    """A span of any tracing system. Times are nanoseconds. `identity`, `parent` and `links` are `trace/span`."""

    identity: str | None
    process: str
    parent: str | None
    links: tuple[str, ...]
    began: int
    ended: int
    name: str


_Moment: TypeAlias = tuple[int, int, int]
"""Time, begin or end, and a number that keeps equal times in the order of the file."""


@dataclass(frozen=True, slots=True)
class _Known:
    process: str
    began: _Moment
    ended: _Moment
    parent: str | None
    links: tuple[str, ...]


class Spans:
    """Collects the spans of all files in memory, to find the messages between processes.

    `skipped` counts what is left out.
    """

    def __init__(self, skipped: Counter[str] | None) -> None:
        self.skipped = Counter[str]() if skipped is None else skipped
        self._known: dict[str, _Known] = {}
        self._seen: set[TracingSpan] = set()

    def add(self, span: TracingSpan, path: Path, line: int) -> Iterator[ClockedEvent]:
        """Yield a span as an event that sends its own context, and receives its parent's and its links'."""
        if span in self._seen:
            self.skipped["spans that were sent again"] += 1
            return
        self._seen.add(span)
        if span.identity is not None:
            order = len(self._known)
            moments = (span.began, 0, order), (span.ended, 1, order)
            self._known.setdefault(span.identity, _Known(span.process, *moments, span.parent, span.links))
        receives = (() if span.parent is None else (span.parent,)) + span.links
        text = span.name[:MAX_TEXT] or None
        yield ClockedEvent(span.process, str(path), line, None, span.identity, receives, text=text)

    def messages(self) -> Iterator[TraceEvent]:
        """Yield `send` and `receive` rows for the causes in other processes, in the order of each process's clock."""
        return _messages(self._known)


def documents[T](path: Path, decoded: Callable[[bytes], list[T] | str]) -> Iterator[tuple[int, T | Rejected]]:
    """Yield each document of a file with its line. The file is one document, or has one document a line.

    `decoded` returns the documents in a text, or the reason why the text has none.

    Raises:
        ImportUnusable: the file has no document, or one larger than `MAX_DOCUMENT_BYTES`.
    """
    with open_log(path) as file:
        # The first line may be torn, by a rotation for example. In an array, the second may be a whole item.
        first = list(itertools.islice(lines_of(path, file, MAX_DOCUMENT_BYTES), 2))
        whole = [line[1].strip() for line in first if isinstance(line, tuple)]
        by_line = whole[:1] != [b"["] and any(not isinstance(decoded(line), str) for line in whole)
        file.seek(0)
        if not by_line:
            text = file.read(MAX_DOCUMENT_BYTES + 1)
            if len(text) > MAX_DOCUMENT_BYTES:
                raise ImportUnusable(path, f"a document of more than {MAX_DOCUMENT_BYTES:,} bytes; export by line")
            if isinstance(found := decoded(text), str):
                raise ImportUnusable(path, found)
            yield from ((1, document) for document in found)
            return
        for line in lines_of(path, file, MAX_DOCUMENT_BYTES):
            if isinstance(line, Rejected):
                yield line.line, line
            elif not isinstance(found := decoded(line[1]), str):
                yield from ((line[0], document) for document in found)
            elif line[1].strip() != b"{}":  # an export of nothing
                yield line[0], rejected(path, line[0], found, line[1])


def process_of(name: object, attributes: Mapping[Any, object]) -> str:
    """Return the process of a service: its namespace, name and instance, as far as given, joined by slashes."""
    parts = (attributes.get("service.namespace"), name or UNKNOWN_SERVICE, attributes.get("service.instance.id"))
    return "/".join(str(part) for part in parts if part is not None)


def hexadecimal(trace: str | None, span: str | None) -> str | None:
    """Return the identity of a span whose ids may lack their leading zeros; `None` if either is empty or zero."""
    trace, span = ((each or "").lower().lstrip("0") for each in (trace, span))
    return f"{trace:0>16}/{span:0>16}" if trace and span else None


def period(start: float | None, duration: float | None) -> tuple[int, int]:
    """Return the begin and the end, in nanoseconds, of a start and a duration in microseconds.

    Raises:
        ValueError: they are out of range.
    """
    began = int(start or 0) * 1000
    ended = (int(start or 0) + max(0, int(duration or 0))) * 1000
    if not 0 <= began <= ended <= MAX_COUNT:
        raise ValueError(f"its start is {start} and its duration {duration}, expected microseconds from 1970 to 2262")
    return began, ended


def _messages(known: dict[str, _Known]) -> Iterator[TraceEvent]:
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
