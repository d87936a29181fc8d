"""Faulty runs as applications log them, each with its mapping and the findings that were planted."""

import gzip
import json
import re
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.log_envelopes import LoggedLine

RECORDED = Path(__file__).parent.parent / "queues" / "data"
START = (int(datetime.now(UTC).timestamp()) // 86_400 - 2) * 86_400_000 + 9 * 3_600_000
"""Milliseconds since 1970. The day is a recent one, since syslog has no year."""
VERBS = {"published": "Published", "received": "Received", "acknowledged": "Finished"}


class Application(NamedTuple):
    log: list[LoggedLine]
    mapping: Any
    counts: dict[str, int]


def orders(form) -> list[LoggedLine]:
    """Order 7 is lost, two pods work on order 10 at once, and 14 overtakes 12, which has the same key."""
    events = [(104, "w-1", "received", 10), (112, "w-1", "acknowledged", 10)]
    for n in range(20):
        began = n * 10 + (32 if n == 12 else 1)
        events.append((n * 10, "api", "published", n))
        if n != 7:
            events += [(began, f"w-{n % 2}", "received", n), (began + 8, f"w-{n % 2}", "acknowledged", n)]
    stamps = [(LoggedLine(pod, START + second * 1001, ""), event, n) for second, pod, event, n in sorted(events)]
    return [line._replace(text=form(line, VERBS[event], f"o-{n}", "ab"[n % 2])) for line, event, n in stamps]


def as_text(line: LoggedLine, verb: str, order: str, key: str) -> str:
    return f'{line.iso[:-1].replace("T", " ")} INFO {verb} order {order} for "{key}", in a café'


def as_json(line: LoggedLine, verb: str, order: str, key: str) -> str:
    return json.dumps({"ts": line.iso, "msg": verb.lower(), "id": order, "key": key})


def as_logfmt(line: LoggedLine, verb: str, order: str, key: str) -> str:
    return f"ts={line.iso} pod={line.pod} msg={verb.lower()} id={order} key={key}"


def chat() -> list[LoggedLine]:
    """A broadcast without times, in which c gets an answer before its question."""
    steps = [
        "a sent q1",
        "b got q1",
        "b sent r1",
        "a got r1",
        "c got r1",
        "c got q1",
        "c sent q2",
        "a got q2",
        "b got q2",
    ]
    return [LoggedLine(step[0], START + n * 1001, step[2:]) for n, step in enumerate(steps)]


def recorded(*names: str) -> list[LoggedLine]:
    """The logs of real workers, each as one pod. A line without a time has that of the line before it."""
    log = []
    for name in names:
        millis = 0
        for text in (RECORDED / f"{name}.log").read_text().splitlines():
            if clock := re.match(r".{0,30}?(\d\d):(\d\d):(\d\d)(?:[.,](\d{3}))?", text):
                hours, minutes, seconds, fraction = map(int, clock.groups("0"))
                millis = max(millis, ((hours * 60 + minutes) * 60 + seconds) * 1000 + fraction)
            log.append(LoggedLine(name, millis, text))
    first = min(line.millis for line in log if line.millis)
    moved = (restamped(line._replace(millis=START + max(line.millis - first, 0))) for line in log)
    return sorted(moved, key=lambda line: line.millis)


def restamped(line: LoggedLine) -> LoggedLine:
    """Give a line's text the time of its envelope, which stands in for the lines that have none."""
    stamp = rf"\g<1>{line.iso[:10]}\g<2>{line.iso[11:19]}\g<3>{line.iso[20:23]}"
    return line._replace(text=re.sub(r"^(\[?)\d{4}-\d\d-\d\d([ T])\d\d:\d\d:\d\d([.,])\d{3}", stamp, line.text))


def recorded_spans(client: str) -> list[LoggedLine]:
    """What an official instrumentation exported in a run that lost one message."""
    lines = gzip.decompress((RECORDED / f"spans-{client}-loss.jsonl.gz").read_bytes()).decode().splitlines()
    return [LoggedLine("collector", START + number, text) for number, text in enumerate(lines)]


WHOLE_RUN_OF_SPANS = {"preset": "opentelemetry", "options": {"grace": 0}}
_OF_ORDERS = {"lost": 1, "duplicate": 1, "overlap": 1, "out-of-order": 1}
_BY_FIELDS = {
    "fields": {"process": "$file", "event": "msg", "id": "id", "key": "key", "time": "ts"},
    "events": {event: verb.lower() for event, verb in VERBS.items()},
    "promise": {"order": "key"},
}
APPLICATIONS = {
    "text": Application(
        orders(as_text),
        {
            "patterns": {e: f'{verb} order {{id}} for "{{key}}"' for e, verb in VERBS.items()},
            "promise": {"order": "key"},
        },
        _OF_ORDERS,
    ),
    "json": Application(orders(as_json), _BY_FIELDS, _OF_ORDERS),
    "logfmt": Application(
        orders(as_logfmt), _BY_FIELDS | {"fields": _BY_FIELDS["fields"] | {"process": "pod"}}, _OF_ORDERS
    ),
    "broadcast": Application(
        chat(), {"patterns": {"broadcast": "sent {id}", "deliver": "got {id}"}}, {"causal-order": 1}
    ),
    "opentelemetry": Application(recorded_spans("pika"), WHOLE_RUN_OF_SPANS, {"lost": 1}),
    **{
        preset: Application(recorded(f"{preset}-killed", f"{preset}-next"), preset, {"lost": 1})
        for preset in ("celery", "rq", "dramatiq", "sidekiq")
    },
}
