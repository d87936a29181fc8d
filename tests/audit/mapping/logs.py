"""Random runs as traces, and the same runs as logs in the shapes that services and their collectors write."""

import csv
import gzip
import io
import json
import random
import uuid
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

Record = dict[str, Any]

WORDS = {"broadcast": "published", "deliver": "handled", "subscribe": "subscribed", "unsubscribe": "unsubscribed"}
FIELDS = {"process": "service.name", "event": "event", "id": "msg.id", "topic": ["msg.subject", "subject"]}
MAPPING = {"fields": FIELDS | {"time": "at"}, "events": WORDS}
START = 1_700_000_000


def mapping(fields: Record | None = None, events: Record | None = None, **options: object) -> Record:
    """Return `MAPPING` with changes; `None` removes a field."""
    changed = {name: place for name, place in (MAPPING["fields"] | (fields or {})).items() if place is not None}
    return {"fields": changed, "events": WORDS | (events or {}), "options": options}


def record(process: str, event: str, id_: object = None, topic: str | None = None, second: float = 0) -> Record:
    about = {"subject": topic} if id_ is None else {"msg": {"id": id_, "subject": topic}}
    at = datetime.fromtimestamp(START + second, UTC).isoformat(timespec="microseconds")
    return {"service": {"name": process}, "event": event, **about, "at": at}


def story(*lines: str) -> list[Record]:
    """Return records, a second apart, of lines like `shop published a orders`."""
    return [record(*(*line.split(), None, None)[:4], second) for second, line in enumerate(lines)]


def run(seed: int, steps: int = 120) -> tuple[list[Record], list[Record], dict[str, str]]:
    """Return a run with losses, duplicates and overtaking: its trace, its records, and the id of each dot."""
    chance = random.Random(seed)
    names = ["shop", "pay 1", "mail:8080", "größe"][: chance.randint(2, 4)]
    waiting: dict[str, list[tuple[str, int, str]]] = {name: [] for name in names}
    seqs, counters = dict.fromkeys(names, 0), dict.fromkeys(names, 0)
    rows, records, ids = [], [], {}

    def log(process: str, event: str, origin: str | None, counter: int | None, topic: str) -> None:
        seqs[process] += 1
        about = {"origin": origin, "counter": counter, "topic": topic, "time_ns": (START + len(rows)) * 10**9}
        records.append(record(process, WORDS[event], ids.get(f"{origin}:{counter}"), topic, len(rows)))
        rows.append({"process": process, "seq": seqs[process], "event": event, **about})

    for name in names if seed % 2 else ():
        for topic in "ab":
            log(name, "subscribe", None, None, topic)
    for step in range(steps):
        name, topic = chance.choice(names), chance.choice("ab")
        if step and waiting[name] and chance.random() < 0.9:
            at = chance.randrange(len(waiting[name])) if chance.random() < 0.2 else 0
            log(name, "deliver", *(waiting[name][at] if chance.random() < 0.05 else waiting[name].pop(at)))
        elif step and chance.random() < 0.2:
            records.append(record(name, "heartbeat", second=len(rows)))
        else:
            counters[name] += 1
            ids[f"{name}:{counters[name]}"] = str(uuid.UUID(int=chance.getrandbits(128)))
            log(name, "broadcast", name, counters[name], topic)
            for other in (other for other in names if other != name and chance.random() < 0.95):
                waiting[other].append((name, counters[name], topic))
    return rows, records, ids


def flat(each: Record) -> Record:
    inner = {key: value if isinstance(value, dict) else {"": value} for key, value in each.items()}
    return {f"{key}.{k}".rstrip("."): v for key, some in inner.items() for k, v in some.items() if v is not None}


def json_lines(records: list[Record]) -> str:
    return "".join(json.dumps(each) + "\n" for each in records)


def logfmt(records: list[Record]) -> str:
    pairs = ((f"{k}={json.dumps(v) if ' ' in str(v) else v}" for k, v in flat(each).items()) for each in records)
    return "".join(" ".join(some) + ' note="event=handled, \\"so\\""\n' for some in pairs)


def sheet(records: list[Record], separator: str = ",") -> str:
    text = io.StringIO()
    writer = csv.DictWriter(
        text, ["at", "service.name", "event", "msg.id", "msg.subject", "subject"], delimiter=separator
    )
    writer.writeheader()
    writer.writerows(map(flat, records))
    return text.getvalue()


def parquet(records: list[Record]) -> bytes:
    timed = [{"msg": None, "subject": None, **each, "at": datetime.fromisoformat(each["at"])} for each in records]
    pq.write_table(pa.Table.from_pylist(timed), sink := pa.BufferOutputStream(), row_group_size=30)
    return sink.getvalue().to_pybytes()


def noisy(records: list[Record]) -> str:
    trouble = 'Traceback (most recent call last):\n  log.info("handled", id=id)\n\nValueError: {unhandled}\n'
    return "starting\n" + "".join(json_lines([each]) + trouble * (n % 9 == 0) for n, each in enumerate(records))


SHAPES: dict[str, Callable[[list[Record]], str | bytes]] = {
    "nested.jsonl": json_lines,
    "dotted.log": lambda records: json_lines(list(map(flat, records))),
    "logfmt.log": logfmt,
    "noisy.out": noisy,
    "no-ending": logfmt,
    "kubelet.log": lambda records: "".join(f"2024-01-31T12:00:00Z stdout F {json.dumps(r)}\n" for r in records),
    "coloured.txt": lambda records: "".join(f"\x1b[36mapp-1  |\x1b[0m {json.dumps(r)}\r\n" for r in records),
    "inner.log": lambda records: json_lines([each | {"msg": json.dumps(each.get("msg"))} for each in records]),
    "table.csv": sheet,
    "excel.csv": lambda records: ("Export\n\n" + sheet(records, ";").replace("msg.id", "Msg ID", 1)).encode(
        "utf-8-sig"
    ),
    "unicode.txt": lambda records: sheet(records, "\t").encode("utf-16"),
    "packed.log.gz": lambda records: gzip.compress(logfmt(records).encode()),
    "array.json": lambda records: json.dumps(records, indent=1),
    "one-line.json": json.dumps,
    "table.parquet": parquet,
}


def write(path: Path, content: str | bytes | list[Record]) -> Path:
    content = json_lines(content) if isinstance(content, list) else content
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return path


def by_service(records: list[Record]) -> dict[str, list[Record]]:
    logs: dict[str, list[Record]] = {}
    for each in records:
        logs.setdefault(each["service"]["name"], []).append(each)
    return logs
