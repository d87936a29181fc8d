"""Schema 1 itself, JSON lines or Parquet: every row checked, bad ones set aside, the rest in one form."""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from causalcast.trace.importers.items import ImportUnusable, Item, Rejected, json_lines_of, rejected
from causalcast.trace.importers.text import open_log
from causalcast.trace.reader import TraceReadError, read_parquet, refusal_of
from causalcast.trace.schema import EVENTS, MESSAGE_EVENTS, TraceEvent

PARQUET_SUFFIXES: Final = (".parquet", ".pq")
_TABLE_NAME: Final = re.compile(r"\.[ct]sv(\.(gz|bz2|xz|zst))?$", re.IGNORECASE)


def schema1(*paths: str | os.PathLike[str]) -> Iterator[Item]:
    """Yield the events of traces of schema version 1 and their bad rows. `.parquet` and `.pq` are Parquet.

    `causalcast audit` reads both forms itself; an import checks a trace without Spark, or brings it into one form.

    Raises:
        ImportUnusable: a file is CSV, unreadable Parquet or Parquet with a bad row, or says another schema version.
        OSError: a file cannot be read.
    """
    for source in map(Path, paths):
        if _TABLE_NAME.search(source.name):
            raise ImportUnusable(source, "CSV and TSV need no import; give the file to `causalcast audit` as it is")
        if not source.name.lower().endswith(PARQUET_SUFFIXES):
            yield from _lines(source)
            continue
        try:
            yield from read_parquet(source)
        except TraceReadError as error:
            raise ImportUnusable(source, error.reason, error.line or None) from error


def _lines(path: Path) -> Iterator[Item]:
    decode = msgspec.json.Decoder(TraceEvent, strict=False).decode
    with open_log(path) as file:
        for line in json_lines_of(path, file):
            if isinstance(line, Rejected):
                yield line
                continue
            number, text = line
            if reason := refusal_of(text):
                raise ImportUnusable(path, reason, number)
            try:
                event = decode(text)
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
                yield rejected(path, number, str(error), text)
                continue
            reason = _wrong(event)
            yield event if reason is None else rejected(path, number, reason, text)


def _wrong(event: TraceEvent) -> str | None:
    """Return why a decoded event breaks the schema, or `None` if the event is valid."""
    if not event.process:
        return "no process"
    if event.event not in EVENTS:
        return f"{event.event[:50]!r} is no event; known are {', '.join(sorted(EVENTS))}"
    if event.seq < 1:
        return f"seq is {event.seq}; it counts from 1"
    lacks_dot = not event.origin or event.counter is None or event.counter < 1
    if event.event in MESSAGE_EVENTS and lacks_dot:
        return f"a {event.event} event needs an origin and a counter from 1"
    return None
