"""The trace, schema version 1: one event a row, as each process saw it.

| field | type | on | meaning |
|---|---|---|---|
| process | string | all | who logged it; a process that lost its state returns under a new identity |
| seq | int64 | all | 1, 2, 3, ... without gaps in the process, in the order in which its application saw things |
| event | string | all | one of `EVENTS` |
| origin, counter | string, int64 | `MESSAGE_EVENTS` | the message: its broadcaster and its number there, from 1 |
| topic | string | where topics are used | default: one topic, the group |
| peer | string | send, receive, evict | the other process; on deliver, `VOID` marks a lost payload |
| time_ns | int64 | any | local clock, for latency only, never for order |
| payload_bytes, overhead_bytes | int64 | broadcast, send | bytes of the application; everything else on the wire |
| context | list of [origin, counter] | broadcast | the tag as sent, if there is one |
| schema | int64 | any | the version of this table, 1; what does not say it is of version 1 |

Our writers say the version once: JSON lines in their first row, Parquet in the file's metadata (`SCHEMA_KEY`).
"""

from typing import Final

import msgspec

from causalcast.model import Gap

SCHEMA_VERSION: Final = 1
SCHEMA_FIELD: Final = "schema"
"""The field of a row, or the column, that says the version."""
SCHEMA_KEY: Final = b"causalcast.schema"
"""The key in a Parquet file's metadata that gives the version."""
OTHER_SCHEMA: Final = "trace schema "
"""What every refusal of another version begins with; the version follows."""
WHAT_IS_READ: Final = f", and what is read here is schema {SCHEMA_VERSION}"
MAX_VERSION: Final = 50
"""Characters of a version that are shown."""

VOID: Final = "(void)"
"""The `peer` of a `deliver` row whose payload was lost: the application got only the message's position in the order.
"""
GAP: Final = "(gap)"
"""The `peer` of the two rows that record a gap, see `gap_rows`."""

MESSAGE_EVENTS: Final = frozenset({"broadcast", "deliver", "stable", "send", "receive"})
MEMBERSHIP_EVENTS: Final = frozenset({"join", "leave", "evict", "crash", "recover", "subscribe", "unsubscribe"})
EVENTS: Final = MESSAGE_EVENTS | MEMBERSHIP_EVENTS


class TraceEvent(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """One row of a trace. Fields that do not apply are `None` and are left out of the JSON."""

    process: str
    """The process that logs. A process that has lost its state needs a new name."""
    seq: int
    """The row's number within the process: 1, 2, 3, ... without gaps."""
    event: str
    """What happened, such as `broadcast` or `deliver`."""
    origin: str | None = None
    """The sender of the message. `origin`, `counter` and `topic` identify a message in all logs."""
    counter: int | None = None
    """The message's number at its sender, from 1 without gaps."""
    topic: str | None = None
    """The topic, if topics are used. By default it is the whole group."""
    peer: str | None = None
    """The other process of `send`, `receive` or `evict`. On `deliver`, `(void)` says that the payload was lost."""
    time_ns: int | None = None
    """The local clock, for latency and grace periods. It never decides the order of a broadcast's events."""
    payload_bytes: int | None = None
    """On `broadcast` and `send`: the size of the application's payload."""
    overhead_bytes: int | None = None
    """On `broadcast` and `send`: the size of all other bytes on the wire."""
    context: tuple[tuple[str, int], ...] | None = None
    """On `broadcast`: the origin and counter of each direct cause, if the system sends them with the message."""


def gap_rows(process: str, seq: int, gap: Gap, time_ns: int | None = None) -> tuple[TraceEvent, TraceEvent]:
    """Return the rows `seq` and `seq + 1`, which say that `process` was told of a gap in a topic.

    The subscription ends with the first missed message, and begins again with the last. So every reader of schema 1
    excuses these messages. For the topic without a name, the membership ends and begins.
    """
    ends, begins = ("unsubscribe", "subscribe") if gap.topic else ("leave", "join")
    return (
        TraceEvent(process, seq, ends, gap.origin, gap.first, gap.topic or None, GAP, time_ns),
        TraceEvent(process, seq + 1, begins, gap.origin, gap.last, gap.topic or None, GAP, time_ns),
    )


def other_schema(version: object) -> str | None:
    """Return why a trace that declares `version` is not read, or `None` for version 1 and for no declaration."""
    text = version.decode("utf-8", "replace") if isinstance(version, bytes) else str(version)
    if version is None or text in (f"{SCHEMA_VERSION}", f"{SCHEMA_VERSION}.0"):
        return None
    return f"{OTHER_SCHEMA}{text[:MAX_VERSION]}{WHAT_IS_READ}"
