"""A mapping made from the first records of logs that were refused, for the user to check and save."""

from __future__ import annotations

import contextlib
import csv
import itertools
import json
import re
from collections import Counter
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa

from causalcast.audit.errors import InputUnusable
from causalcast.audit.mapping import records
from causalcast.audit.mapping.file import FILE
from causalcast.audit.mapping.files import find_logs
from causalcast.audit.mapping.times import time_of
from causalcast.audit.reading import parquet_rows, reader
from causalcast.audit.reading.csv_rows import MOST_TITLE_LINES, SEPARATORS, Header
from causalcast.audit.reading.formats import head_of
from causalcast.audit.reading.quarantine import Facts
from causalcast.audit.reading.values import Refused, field_named

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence
    from pathlib import Path

    from causalcast.audit.reading.formats import File

Flat = dict[str, str]

MOST_FILES: Final = 20
MOST_RECORDS: Final = 20_000
"""Of all files together."""
_MOST_PATHS: Final = 200
"""Values that are looked at in one record."""
_MOST_WORDS: Final = 6
"""That the offer gives for one event."""
_LONGEST_WORD: Final = 60
_VERBS: Final = {
    "unsubscribe": r"unsub",
    "subscribe": r"subscri|sub\b",
    "broadcast": r"publish|pub\b|produc(e|ing)|sen[dt]|emit|broadcast|enqueu",
    "deliver": r"deliver|handl(e|ing)|consum(e|ing)|rec(ei)?v|process(ed|ing)|got\b",
}
_FAILURE: Final = re.compile(r"fail|error|cannot|could not|unable|retry|timeout|unhandled", re.IGNORECASE)
_NAMES: Final = {
    "event": r"event|action|op|operation|kind|type|msg|message|name",
    "process": r"process|instance|pod|container|service|svc|app|application|node|component|host|hostname|logger",
    "id": r"msg_?id|message_?id|event_?id|uuid|id|key|offset",
    "topic": r"topic|subject|channel|routing_?key|queue|stream|destination",
    "time": r"timestamp|time|ts|date|datetime|at",
}
"""Words in the name of a field, the most telling first."""
_OPTIONS: Final = """
[options]  # keep what your system promises
members_throughout = true  # all ran and subscribed from start to end; else, with one clock: grace = SECONDS
across_topics = true  # a message is handled after its causes in other topics too
"""


def add_offer(error: InputUnusable, offer: str) -> None:
    """Add a mapping file, if there is one, to a refusal."""
    if offer:
        advice = "Logs in their own shape need a mapping. Check this guess, save it, and give it with --mapping FILE:"
        error.args, error.offer = (f"{str(error).rstrip('.')}. {advice}",), offer


def offer_for(sources: Sequence[str], without: str | Path | None = None) -> str:
    """Return a mapping file for the logs in `sources`; nothing where they are traces or show no events."""
    try:
        files = find_logs(None, sources, without).files
    except InputUnusable:
        return ""
    files = files[:: len(files) // MOST_FILES + 1]
    sample: list[Flat] = []
    for file in files:
        with contextlib.suppress(InputUnusable, Refused):
            sample += map(_flat, itertools.islice(_records(file), MOST_RECORDS // len(files)))
    return offer_from(sample)


def offer_for_rows(rows: Iterable[Any]) -> str:
    """Return a mapping file for records or an Arrow table, as `offer_for` does for files."""
    if isinstance(rows, pa.Table):
        rows = records.rows_of(rows.slice(0, MOST_RECORDS), rows.column_names)
    found = records.from_rows(map(reader.as_mapping, itertools.islice(rows, MOST_RECORDS)))
    with contextlib.suppress(Refused):
        return offer_from([_flat(record) for some in found for record in some.records])
    return ""


def offer_from(sample: Sequence[Flat]) -> str:
    """Return a mapping file for flat records. A field that they do not show is left for the user to fill in."""
    paths = Counter(path for record in sample for path in record)
    if {"origin", "counter", "seq"} <= set(map(field_named, paths)):
        return ""
    values = {path: Counter(record[path] for record in sample if path in record) for path in _ranked(paths, "event")}
    meanings = {path: _meanings(values[path]) for path in values}
    event = max(meanings, key=lambda path: len(meanings[path].keys() & {"broadcast", "deliver"}), default=None)
    if event is None or not meanings[event].keys() & {"broadcast", "deliver"}:
        event = next((path for path in values if _rank(path, "event") is not None), None)
    if event is None:
        return ""
    words = meanings[event]
    sent, got = ([r for r in sample if r.get(event) in words.get(name, ())] for name in ("broadcast", "deliver"))
    events = [record for record in sample if any(record.get(event) in some for some in words.values())] or sample
    others = [path for path, _ in paths.most_common() if path != event]
    times = [path for path in _ranked(others, "time") if time_of(next(iter(values[path]))) is not None][:1]
    ids = _ids([path for path in others if path not in times], sent, got)
    if not (ids or sent or got):
        return ""
    others = [path for path in others if path not in ids]
    fields = {
        "process": _covering(sorted(_named(others, "process"), key=lambda p: len(values[p]) < 2), events) or [FILE],
        "event": [event],
        "id": ids or ["FIELD"],
        "topic": _covering(_named(others, "topic"), events),
        "time": times,
    }
    lines = ["[fields]", *(f"{name} = {_toml(places)}" for name, places in fields.items() if places)]
    if rest := [path for path in paths if not any(path in places for places in fields.values())]:
        lines.append(f"# other fields: {_toml(rest[: 2 * _MOST_WORDS])}")
    words = {"broadcast": ["WORD_FOR_PUBLISHING"], "deliver": ["WORD_FOR_HANDLING"]} | dict(sorted(words.items()))
    lines += ["", "[events]", *(f"{name} = {_toml(some)}" for name, some in words.items())]
    if rest := [word for word, _ in values[event].most_common() if not any(word in some for some in words.values())]:
        lines.append(f"# other events: {_toml([word[:_LONGEST_WORD] for word in rest[:_MOST_WORDS]])}")
    return "\n".join(lines) + "\n" + _OPTIONS


def _records(file: File) -> Iterator[records.Record]:
    span = reader.Span(file, 0, file.size if file.appendable else -1)
    if file.form == "parquet":
        tables = parquet_rows.tables_of(file, 0, -1, lambda _: True)
        return (row for table in tables for row in records.rows_of(table, table.column_names))
    if file.form == "document":
        found = records.from_document(reader.text_of(span, Facts()))
        return (record for some in found for record in some.records)
    top = list(itertools.islice(records.lines_of([head_of(file.path, file.compression)]), MOST_TITLE_LINES))
    if (header := _header(top)) is None:
        return (record for some in records.from_lines(reader.text_of(span, Facts())) for record in some.records)
    return _rows(itertools.islice(records.lines_of(reader.text_of(span, Facts())), header.line, None), header)


def _header(lines: Sequence[str]) -> Header | None:
    """Return the first of the lines with the most cells that could be titles, unless most lines are records."""
    headers = []
    for (number, line), separator in itertools.product(enumerate(lines, start=1), SEPARATORS):
        with contextlib.suppress(csv.Error):
            cells = [cell.strip() for cell in next(csv.reader([line], delimiter=separator, skipinitialspace=True), [])]
            if all(re.fullmatch(r"([@_]?[^\W\d][\w .:/-]{0,60})?", cell) for cell in cells):
                headers.append(Header(number, separator, cells))
    best = max(headers, key=lambda header: sum(map(bool, header.titles)), default=None)
    if best is None or sum(map(bool, best.titles)) < 2:
        return None
    return best if 2 * sum(best.separator in line for line in lines[best.line :]) > len(lines) - best.line else None


def _rows(lines: Iterable[str], header: Header) -> Iterator[records.Record]:
    with contextlib.suppress(csv.Error):
        for cells in csv.reader(lines, delimiter=header.separator, skipinitialspace=True):
            yield {title: cell for title, cell in zip(header.titles, cells, strict=False) if title}


def _flat(record: records.Record) -> Flat:
    flat: Flat = {}
    waiting = [(str(key), value) for key, value in record.items()]
    for path, value in itertools.islice(waiting, _MOST_PATHS):
        if inner := records.opened(value):
            waiting += [(f"{path}.{key}", each) for key, each in inner.items()]
        elif not isinstance(value, list | dict | bool | None) and (text := str(value).strip()):
            flat[path] = text
    return flat


def _meanings(values: Counter[str]) -> dict[str, list[str]]:
    """Return the values that seem to mean each event. Of several for a delivery, the one for handling is taken."""
    found: dict[str, list[str]] = {}
    for value, _ in values.most_common():
        spaced = re.sub(r"(?<=[a-z])(?=[A-Z])|_", " ", value[:_LONGEST_WORD]).lower()
        meant = next((name for name, verbs in _VERBS.items() if re.search(rf"\b({verbs})", spaced)), None)
        if meant is not None and len(value) <= _LONGEST_WORD and not _FAILURE.search(value):
            found.setdefault(meant, []).append(value)
    if handling := [word for word in found.get("deliver", ()) if not re.search("rec(ei)?v", word, re.IGNORECASE)]:
        found["deliver"] = handling
    return {name: words for name, words in found.items() if len(words) <= _MOST_WORDS}


def _ids(paths: Sequence[str], sent: Sequence[Flat], got: Sequence[Flat]) -> list[str]:
    """Return the fields whose values join the most deliveries to single broadcasts; else the one named like an id."""
    once, seen = {}, {}
    for path in _ranked(paths, "id"):
        once[path] = {value for value, n in Counter(r[path] for r in sent if path in r).items() if n == 1}
        seen[path] = {record[path] for record in got if path in record}
    pairs = itertools.product(filter(once.get, once), filter(seen.get, seen))
    best = max(pairs, key=lambda pair: (len(once[pair[0]] & seen[pair[1]]), pair[0] == pair[1]), default=None)
    if best is not None and once[best[0]] & seen[best[1]]:
        return list(dict.fromkeys(reversed(best)))
    return _named(paths, "id")[:1]


def _rank(path: str, field: str) -> int | None:
    words = re.sub(r"(?<=[a-z])(?=[A-Z])|\W", "_", path).lower()
    hints = enumerate(_NAMES[field].split("|"))
    return next((rank for rank, hint in hints if re.search(rf"(^|_){hint}(_name|_id)?$", words)), None)


def _ranked(paths: Iterable[str], field: str) -> list[str]:
    ranks = {path: _rank(path, field) for path in paths}
    return sorted(ranks, key=lambda path: (ranks[path] is None, ranks[path]))


def _named(paths: Iterable[str], field: str) -> list[str]:
    return [path for path in _ranked(paths, field) if _rank(path, field) is not None]


def _covering(paths: Iterable[str], sample: Sequence[Flat]) -> list[str]:
    """Return those of some fields that a record has which has none of the fields before."""
    chosen = []
    for path in paths:
        if len(rest := [record for record in sample if path not in record]) < len(sample):
            chosen.append(path)
        sample = rest
    return chosen


def _toml(texts: Sequence[str]) -> str:
    quoted = (json.dumps(text, ensure_ascii=not text.isprintable()) for text in texts)
    return next(quoted) if len(texts) == 1 else f"[{', '.join(quoted)}]"
