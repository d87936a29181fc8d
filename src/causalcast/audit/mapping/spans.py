"""OpenTelemetry's messaging spans, in OTLP JSON, as flat records for the preset `opentelemetry`.

Most instrumentations give a sending span neither an id nor an offset, but all pass its context on with the message.
So a message is named by the span that sent it, which the consumer's span has as its link, or else as its parent.

A record has the attributes of the span and of its resource, and these fields:

- `$span`: `send` for a span that publishes; for `process` and `receive` spans, two records with the operation and
  `start`, and then `end` or `error`. Celery's tasks may also end in `retry` or `failure`;
- `$sender`: the id of the span that sent the message;
- `$time`: the start or end of the span;
- `$partition`, `$offset`: under whichever name a version of the semantic conventions gives them.

Spans are related to each other within two chunks of records, since related spans are exported close together.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

SENDER: Final = "$sender"
_OPERATIONS: Final = {
    "create": "send",
    "publish": "send",
    "send": "send",
    "deliver": "process",
    "process": "process",
    "receive": "receive",
}
_OPERATION_OF_KIND: Final = {"4": "send", "SPAN_KIND_PRODUCER": "send", "5": "process", "SPAN_KIND_CONSUMER": "process"}
_ERROR_CODES: Final = (2, "STATUS_CODE_ERROR")
_PARTITION: Final = (
    "messaging.destination.partition.id",
    "messaging.kafka.destination.partition",
    "messaging.kafka.source.partition",
    "messaging.kafka.partition",
)
_OFFSET: Final = ("messaging.kafka.offset", "messaging.kafka.message.offset")
DESTINATIONS: Final = ("messaging.destination.name", "messaging.source.name", "messaging.destination")
_ROUTING_KEYS: Final = ("messaging.rabbitmq.destination.routing_key", "messaging.rabbitmq.routing_key")
_BATCH: Final = "messaging.batch.message_count"


@dataclass(slots=True, eq=False)
class _MessagingSpan:
    """A span about messaging, with the line of its export."""

    line: int
    raw: Mapping[str, Any]
    resource: dict[str, Any]
    attributes: dict[str, Any]
    operation: str
    parent: _MessagingSpan | None = None
    """The parent, if that is a messaging span of the same process."""
    is_wrapper: bool = False
    """Whether a child does the span's work: it sends the message, or processes what the span has received."""

    def time(self, which: str) -> int:
        text = str(self.raw.get(f"{which}TimeUnixNano"))
        return int(text) if text.isdecimal() and len(text) < 20 else 0


class SpanReader:
    """Turns exports into records.

    Without `by_context`, only attributes name a message. With `receiving_handles`, a consumer's `receive` span counts
    as processing if it continues the sender's trace, as those of pika and aiokafka do.
    """

    def __init__(self, *, by_context: bool, receiving_handles: bool) -> None:
        self._by_context = by_context
        self._receiving_handles = receiving_handles
        self._waiting: list[_MessagingSpan] = []

    def records(
        self, exports: Iterable[tuple[int, Mapping[str, Any]]], *, is_last: bool
    ) -> Iterator[tuple[int, dict[str, Any]]]:
        """Yield the line and the record of all messaging spans in numbered exports. Malformed parts yield nothing.

        A span ends before its parent. So one whose parent is unknown waits for the next chunk, unless this `is_last`.
        """
        new = [span for line, export in exports for span in _messaging_spans(line, export)]
        spans = [*self._waiting, *new]
        by_id = {_id_in(span.raw): span for span in spans}
        for span in spans:
            parent = by_id.get(_id_in(span.raw, "parentSpanId") or "")
            if parent is not None and parent is not span and parent.resource == span.resource:
                span.parent = parent
                is_within = parent.time("start") <= span.time("start") and span.time("end") <= parent.time("end")
                steps = (parent.operation, span.operation)
                is_inner_send = steps == ("send", "send") and is_within and _BATCH not in parent.attributes
                parent.is_wrapper |= is_inner_send or (steps == ("receive", "process") and self._receiving_handles)
        self._waiting = [] if is_last else [span for span in new if span.parent is None and _has_parent(span)]
        consuming = {name for name, span in by_id.items() if name and span.operation != "send"}
        waiting = set(self._waiting)
        for span in (span for span in spans if not (span.is_wrapper or span in waiting)):
            for message in self._messages(span, consuming):
                yield from ((span.line, message | step) for step in self._steps(span))

    def _messages(self, span: _MessagingSpan, consuming: set[str]) -> Iterator[dict[str, Any]]:
        """Yield the attributes of each message of a span. The span of a batch has a link for each."""
        is_batch = _BATCH in span.attributes
        links = _objects(span.raw, "links")
        if span.operation == "send" and not is_batch and _kind(span.raw) == "send" and self._by_context:
            links = [] if _id_in(span.raw) else links
        linked = [
            self._message(span, _attributes(link), _id_in(link)) for link in links if _id_in(link) not in consuming
        ]
        if named := [message for message in linked if _names_a_message(message)]:
            yield from named
            return
        own = self._message(span, {}, None if is_batch else _sender_of(span))
        if _names_a_message(own) or not is_batch:
            yield own if _names_a_message(own) else own | {SENDER: _id_in(span.raw)}

    def _message(self, span: _MessagingSpan, of_link: dict[str, Any], sender: str | None) -> dict[str, Any]:
        message = span.resource | span.attributes | of_link
        message["$partition"] = next((message[name] for name in _PARTITION if name in message), None)
        message["$offset"] = next((message[name] for name in _OFFSET if name in message), None)
        if not (self._by_context and sender):
            return message
        message[SENDER] = sender
        routing_key = next((str(message[name]) for name in _ROUTING_KEYS if name in message), "")
        for name in message.keys() & DESTINATIONS:
            if span.operation != "send" and message["$offset"] is None:
                del message[name]  # the sender's counts: on RabbitMQ, a consumer's destination has its queue too
            elif routing_key not in str(message[name]):  # a queue may be bound to only some keys of an exchange
                message[name] = f"{message[name]}:{routing_key}"
        return message

    def _steps(self, span: _MessagingSpan) -> Iterator[dict[str, Any]]:
        """Yield `$span` and `$time` for each record of one of a span's messages."""
        status = span.raw.get("status")
        failed = "error.type" in span.attributes or (isinstance(status, Mapping) and status.get("code") in _ERROR_CODES)
        start = {"$time": span.raw.get("startTimeUnixNano")}
        end = {"$time": span.raw.get("endTimeUnixNano")}
        if span.operation == "send":
            yield start | {"$span": "send error" if failed else "send"}
            if self._by_context and span.parent and span.parent.attributes.get("celery.state") == "RETRY":
                yield end | {"$span": "process retry"}  # the task's next attempt, which may be due much later
            return
        is_of_one_message = _BATCH not in span.attributes and not _objects(span.raw, "links")
        continues_a_trace = _kind(span.raw) == "process" and is_of_one_message and _has_parent(span)
        operation = "process" if self._receiving_handles and continues_a_trace else span.operation
        outcome = "error" if failed else "end"
        state = span.attributes.get("celery.state")
        if state == "FAILURE":
            outcome = "failure"
        elif state == "RETRY":  # by its context, the retry is a message of its own
            outcome = "end" if self._by_context and _has_parent(span) else "retry"
        yield start | {"$span": f"{operation} start"}
        yield end | {"$span": f"{operation} {outcome}"}


def _messaging_spans(line: int, export: Mapping[str, Any]) -> Iterator[_MessagingSpan]:
    for resource in _objects(export, "resourceSpans"):
        of_resource = _attributes(resource.get("resource"))
        for scope in _objects(resource, "scopeSpans"):
            for span in _objects(scope, "spans"):
                attributes = _attributes(span)
                named = attributes.get("messaging.operation.type") or attributes.get("messaging.operation")
                operation = _OPERATIONS.get(str(named)) if named else _kind(span)
                if operation and any(name.startswith("messaging.") for name in (*attributes, *of_resource)):
                    yield _MessagingSpan(line, span, of_resource, attributes, operation)


def _sender_of(span: _MessagingSpan) -> str | None:
    """Return the span that sent the one message of a span without links."""
    if span.operation == "send":
        return _id_in(span.raw)
    if span.parent is None or span.parent.operation == "send":
        return _id_in(span.raw, "parentSpanId")
    received = span.parent
    links = _objects(received.raw, "links")
    if _BATCH in received.attributes or len(links) > 1:
        return None
    return _id_in(links[0]) if links else _id_in(received.raw, "parentSpanId")


def _has_parent(span: _MessagingSpan) -> bool:
    return _id_in(span.raw, "parentSpanId") is not None


def _kind(span: Mapping[str, Any]) -> str | None:
    return _OPERATION_OF_KIND.get(str(span.get("kind")))


def _id_in(span_or_link: Mapping[str, Any], key: str = "spanId") -> str | None:
    value = span_or_link.get(key)
    return value if isinstance(value, str) and value.strip("0") else None


def _names_a_message(message: Mapping[str, Any]) -> bool:
    """Return whether a record identifies one message: by its sender, its id or its offset."""
    has_id = not message.keys().isdisjoint((SENDER, "messaging.message.id", "messaging.message_id"))
    return has_id or message["$offset"] is not None


def _objects(parent: object, key: str) -> list[Mapping[str, Any]]:
    items = parent.get(key) if isinstance(parent, Mapping) else None
    return [item for item in items if isinstance(item, Mapping)] if isinstance(items, list) else []


def _attributes(owner: object) -> dict[str, Any]:
    """Return attributes by name. OTLP wraps each value in an object whose only key is its type."""
    found = {}
    for attribute in _objects(owner, "attributes"):
        wrapped = attribute.get("value")
        if isinstance(wrapped, Mapping):
            found[str(attribute.get("key"))] = next(iter(wrapped.values()), None)
    return found
