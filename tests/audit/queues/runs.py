"""Runs of a queue as log records: written by hand, or drawn at random with every kind of fault."""

import random
from dataclasses import dataclass
from typing import Any

Record = dict[str, Any]

START = 1_700_000_000_000
"""Milliseconds since 1970."""
EVENTS = ("published", "received", "acknowledged", "failed", "retried", "dead_lettered", "subscribed", "aborted")
FIELDS = {name: name for name in ("process", "event", "id", "topic", "group", "key", "time")}
GROUPS = {"orders": ["billing", "mail"], "refunds": ["billing"]}
LIFETIME = 4_000
"""Milliseconds within which all lines about one message of a random run are logged."""


def mapping(fields: Record | None = None, *, grace: float | None = 0, tolerance: float = 0.1, **promise: Any) -> Record:
    """Return a mapping for these records; `None` removes a field."""
    changed = {name: place for name, place in (FIELDS | (fields or {})).items() if place is not None}
    options = {"grace": grace, "tolerance": tolerance}
    return {"fields": changed, "events": {event: event for event in EVENTS}, "promise": promise, "options": options}


def story(*lines: str) -> list[Record]:
    """Return the records of lines like `1.5 billing-a received m1 key=k`. A pod's group is the start of its name."""
    records = []
    for line in lines:
        seconds, process, event, message, *pairs = line.split()
        record = {"time": START + round(float(seconds) * 1000), "process": process, "event": event, "id": message}
        record |= {"topic": "orders", "group": process.partition("-")[0]}
        records.append(record | dict(pair.split("=") for pair in pairs))
    return records


@dataclass(frozen=True)
class Setting:
    """The promise and the logs of a random run."""

    delivery: str = "exactly-once"
    order: str = "key"
    has_publisher: bool = True
    has_offsets: bool = False
    tolerance_ms: int = 100

    @classmethod
    def draw(cls, chance: random.Random) -> Setting:
        has_publisher = chance.random() < 0.6
        has_offsets = not has_publisher or chance.random() < 0.4
        return cls(
            delivery=chance.choice(["at-least-once", "at-most-once", "exactly-once"]),
            order=chance.choice(["none", "key", "key", "partition" if has_offsets else "key"]),
            has_publisher=has_publisher,
            has_offsets=has_offsets,
            tolerance_ms=chance.choice([0, 100, 300]),
        )

    def mapping(self, grace: float | None) -> Record:
        fields = {"partition": "partition", "offset": "offset"} if self.has_offsets else {}
        tolerance = self.tolerance_ms / 1000
        made = mapping(
            fields, grace=grace, tolerance=tolerance, delivery=self.delivery, order=self.order, groups=GROUPS
        )
        if not self.has_publisher:
            del made["events"]["published"]
        return made


def faulty_run(chance: random.Random, setting: Setting, messages: int = 150) -> tuple[list[Record], list[Record]]:
    """Return what happened, with all fields, and the same as logs in which some lines lack topic, group and key.

    Times are multiples of 50 ms, so many are equal or exactly a tolerance apart.
    """
    happened: list[Record] = []
    offsets: dict[tuple[str, int], int] = {}
    now = START
    for number in range(messages):
        now += 50 * chance.randrange(5)
        topic = chance.choice(["orders", "orders", "refunds"])
        key = chance.randrange(4)
        message = {"id": f"m{number}", "topic": topic, "key": f"k{key}"}
        if setting.has_offsets:
            offsets[topic, key % 2] = offsets.get((topic, key % 2), 0) + 1
            message |= {"partition": key % 2, "offset": offsets[topic, key % 2]}
        if setting.has_publisher:
            happened.append(message | {"event": "published", "process": chance.choice(["api-1", "api-2"]), "time": now})
        for group in GROUPS[topic]:
            happened += _attempts(chance, message | {"group": group}, now)
    happened.sort(key=lambda record: record["time"])
    terse = dict.fromkeys(("topic", "group", "key"))
    logged = [each | terse if each["event"] in EVENTS[2:] and chance.random() < 0.3 else each for each in happened]
    return happened, logged


def _attempts(chance: random.Random, delivery: Record, published: int) -> list[Record]:
    records = []
    for _ in range(chance.choices([0, 1, 2, 3], [6, 70, 18, 6])[0]):
        began = published + 50 * chance.choice([-1, 0, 1, 1, 2, 2, 3, 12, 40])
        attempt = delivery | {"process": f"{delivery['group']}-{chance.choice('aabc')}"}
        records.append(attempt | {"event": "received", "time": began})
        end = chance.choice([*["acknowledged"] * 12, "failed", "retried", "dead_lettered", None])
        if end is not None:
            records.append(attempt | {"event": end, "time": began + 50 * chance.choice([0, 1, 1, 2, 10, 30])})
    return records


def healthy_run(chance: random.Random, messages: int = 600) -> list[Record]:
    """Return a run that keeps every promise: pods come and go, own their keys, and have clocks within 0.4 s."""
    skews: dict[str, int] = {}
    free_at: dict[tuple[str, int], int] = {}
    offsets = [0, 0, 0]
    records = []

    def log(process: str, event: str, time: int, message: Record) -> None:
        skew = skews.setdefault(process, chance.randrange(-200, 200))
        records.append(message | {"process": process, "event": event, "time": time + skew})

    for number in range(messages):
        now = START + 100 * number
        key = chance.randrange(9)
        offsets[key % 3] += 1
        message = {"id": f"m{number}", "topic": "orders", "key": f"k{key}"}
        message |= {"partition": key % 3, "offset": offsets[key % 3]}
        log("api", "published", now, message)
        for group in GROUPS["orders"]:
            pod = f"{group}-{key % 3}-{(number + 70 * (key % 3)) // 200}"
            began = max(now + chance.randrange(5, 400), free_at.get((group, key % 3), 0))
            free_at[group, key % 3] = began + chance.randrange(1, 200)
            log(pod, "received", began, message | {"group": group})
            log(pod, "acknowledged", free_at[group, key % 3], message | {"group": group})
    return sorted(records, key=lambda record: record["time"])
