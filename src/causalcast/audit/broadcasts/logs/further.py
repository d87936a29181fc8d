"""Properties beside P1 to P6. Each is a Python function of whole logs, so the driver judges them in its own memory."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Final

from causalcast.audit.errors import InputUnusable
from causalcast.audit.events import EVENT_CODES
from causalcast.audit.result import Finding
from causalcast.model.loading import LoadError
from causalcast.model.properties import Entry, History, breaches, further

if TYPE_CHECKING:
    import pyarrow as pa

MOST_ROWS: Final = 10_000_000
MOST_DESCRIBED: Final = 100
"""Findings of one property that are kept; all are counted."""

_EVENTS: Final = {EVENT_CODES[name]: name for name in ("broadcast", "deliver", "stable")}
_COLUMNS: Final = ("process", "seq", "event", "origin", "counter", "topic")


def check_names(names: Collection[str], rows: int = 0) -> None:
    """Raise `InputUnusable` if a property cannot be loaded, or if the trace has too many rows for the driver."""
    try:
        further(names)
    except LoadError as error:
        raise InputUnusable(str(error)) from error
    if names and rows > MOST_ROWS:
        raise InputUnusable(f"{min(names)} is judged on at most {MOST_ROWS:,} rows, not {rows:,}: audit a shorter run")


def judge_further(
    names: Collection[str], tables: Iterable[pa.Table], crashed: frozenset[str]
) -> tuple[list[Finding], int]:
    """Return the first findings of each property, and the number of all. Raises `InputUnusable` if a property fails."""
    logs: dict[str, dict[int, Entry]] = {}
    shared: dict[Entry, Entry] = {}
    for table in tables:
        columns = (table[name].to_pylist() for name in _COLUMNS)
        for process, seq, event, origin, counter, topic in zip(*columns, strict=True):
            log = logs.setdefault(process, {})
            if event in _EVENTS:
                entry = Entry(_EVENTS[event], origin, counter, topic or "")
                log[seq] = shared.setdefault(entry, entry)
    history = History({name: [log[seq] for seq in sorted(log)] for name, log in sorted(logs.items())}, crashed)
    counts = dict.fromkeys(names, 0)
    found = []
    try:
        for name, process, detail in breaches(further(names), history):
            counts[name] += 1
            if counts[name] <= MOST_DESCRIBED:
                found.append(Finding(name, "property", process, None, None, f"{process}: {detail}"))
    except LoadError as error:
        raise InputUnusable(str(error)) from error
    return found, sum(counts.values())
