"""Guesses a mapping from the first records of logs that were refused, for the user to check and save.

The guess tries the presets, then the fields of records, then patterns for sentences. A *flat* record has each value as
text under its dotted path.
"""

from __future__ import annotations

import contextlib
import csv
import itertools
import json
import re
from collections import Counter
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa

from causalcast.audit.errors import InputUnusable
from causalcast.audit.mapping import records
from causalcast.audit.mapping.file import FILE
from causalcast.audit.mapping.files import find_logs
from causalcast.audit.mapping.guessing import PUBLISHING, preset_for, queue_event_of, templates_for
from causalcast.audit.mapping.patterns import EVENT, compile_pattern, fields_of
from causalcast.audit.mapping.promise import QUEUE_EVENTS
from causalcast.audit.mapping.records import searched_text
from causalcast.audit.mapping.spans import span_records
from causalcast.audit.mapping.times import time_of
from causalcast.audit.mapping.unwrapping import Unwrapper
from causalcast.audit.reading import parquet_rows, reader
from causalcast.audit.reading.csv_rows import MOST_TITLE_LINES, SEPARATORS, CsvHeader
from causalcast.audit.reading.formats import TRACE_NAME, head_of
from causalcast.audit.reading.quarantine import Facts
from causalcast.audit.reading.values import FileRefused, field_named

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence
    from pathlib import Path

    from causalcast.audit.reading.formats import File

Flat = dict[str, str]

MOST_FILES: Final = 20
MOST_RECORDS: Final = 20_000
"""The most records that are looked at, in all files together."""
_MOST_PATHS: Final = 200
"""Values that are looked at in one record."""
_MOST_WORDS: Final = 6
"""The most words that the guess gives for one event."""
_LONGEST_WORD: Final = 60
_SHARED_AT_MOST: Final = 0.5
"""The share of messages with several consumers up to which logs without groups are taken for those of a queue."""
_POD_SUFFIX: Final = re.compile(r"-(?=[a-z]*\d)[a-z\d]{5,}\b")
"""The random part of the name of a pod."""
_LINE: Final = "$line"
"""In a flat record, the text of its line."""
_NO_FIELD: Final = "FIELD"
_VERBS: Final = {
    "unsubscribe": r"unsub",
    "subscribe": r"subscri|sub\b",
    "broadcast": PUBLISHING,
    "deliver": r"deliver|handl(e|ing)|consum(e|ing)|rec(ei)?v|process(ed|ing)|got\b",
}
_FAILURE: Final = re.compile(r"fail|error|cannot|could not|unable|retry|timeout|unhandled", re.IGNORECASE)
_NAMES: Final = {
    "event": r"event|action|op|operation|kind|type|msg|message|name",
    "process": r"process|instance|pod|container|service|svc|app|application|node|component|host|hostname|logger",
    "id": r"msg_?id|message_?id|event_?id|job_?id|task_?id|uuid|id|key|offset",
    "topic": r"topic|subject|channel|routing_?key|queue|stream|destination",
    "time": r"timestamp|time|ts|date|datetime|at",
    "group": r"group",
    "service": r"service|svc|app|application",
    "key": r"(?<!routing_)key",
    "partition": r"partition|shard",
    "offset": r"offset",
}
"""Words in the name of a field, the most telling first."""
_OPTIONS: Final = """
[options]  # keep what your system promises
members_throughout = true  # all ran and subscribed from start to end; else, with one clock: grace = SECONDS
across_topics = true  # a message is handled after its causes in other topics too
# window = true  # the logs are cut at both ends; needs grace
# This mapping expects every process to handle every message. If consumers share the work, as on a queue,
# rename broadcast to published and deliver to acknowledged, and remove [options].
"""
_PROMISE: Final = """
[promise]  # say what your queue promises
delivery = "exactly-once"  # or "at-least-once", "at-most-once"
order = "none"  # or "key", "partition"

[options]
tolerance = 1.0  # seconds by which the clocks of two processes may differ
# grace = 60  # seconds within which a message must be handled; 0 if the logs hold a whole run
"""
_FORM: Final = """\
[fields]
process = "$file"

[patterns]  # write the lines as your services log them, with {id} for the id of the message
published = "TEXT FOR PUBLISHING {id}"
acknowledged = "TEXT FOR HANDLING {id}"
"""


def add_offer(error: InputUnusable, offer: str) -> None:
    """Add a mapping file, if there is one, to a refusal."""
    if offer:
        advice = "Logs in their own shape need a mapping. Check this guess, save it, and give it with --mapping FILE:"
        reason = re.sub(r": no trace file in this folder .*", ": the files are not causalcast traces", str(error))
        error.args = (f"{reason.rstrip('.')}. {advice}",)
        error.offer = offer


def offer_for(sources: Sequence[str], without: str | Path | None = None) -> str:
    """Return a mapping file for the logs in `sources`; nothing where they are traces or no logs."""
    try:
        files = find_logs(None, sources, without).files
    except InputUnusable:
        return ""
    files = files[:: len(files) // MOST_FILES + 1]
    sample: list[Flat] = []
    for file in files:
        with contextlib.suppress(InputUnusable, FileRefused):
            for record, line in itertools.islice(_records(file), MOST_RECORDS // len(files)):
                if "resourceSpans" in record:
                    return 'preset = "opentelemetry"\n' if any(span_records(record)) else ""
                sample.append(_flat(record) | {FILE: file.path, _LINE: line})
    has_plain_logs = any(not TRACE_NAME.fullmatch(file.path) for file in files)
    return offer_from(sample, or_a_form=has_plain_logs)


def offer_for_rows(rows: Iterable[Any]) -> str:
    """Return a mapping file for records or an Arrow table, as `offer_for` does for files."""
    if isinstance(rows, pa.Table):
        rows = records.rows_of(rows.slice(0, MOST_RECORDS), rows.column_names)
    found = records.from_rows(map(reader.as_mapping, itertools.islice(rows, MOST_RECORDS)))
    with contextlib.suppress(FileRefused):
        return offer_from([_flat(record) for some in found for record in some.records])
    return ""


def offer_from(sample: Sequence[Flat], *, or_a_form: bool = False) -> str:
    """Return a mapping file for flat records. A field that they do not show is left for the user to fill in.

    With `or_a_form`, lines that allow no guess get a mapping in which the user fills in the patterns.
    """
    if {"origin", "counter", "seq"} <= {field_named(path) for record in sample for path in record}:
        return ""
    lines = [record.get(_LINE) or record.get("value", "") for record in sample]
    if preset := preset_for(lines):
        return f'preset = "{preset}"\n'
    by_fields = _guess(sample)
    if by_fields is not None and by_fields.is_whole:
        return _written(by_fields)
    patterns = tuple(compile_pattern(template, "") for template in templates_for(lines))
    matched = [record | fields_of(line, patterns) for record, line in zip(sample, lines, strict=True)]
    by_patterns = _guess([record for record in matched if EVENT in record], EVENT)
    guess = by_patterns if by_patterns is not None and _says_more(by_patterns, by_fields) else by_fields
    if guess is not None:
        return _written(guess)
    return _FORM if or_a_form and any(lines) else ""


@dataclass(frozen=True, slots=True)
class _Guess:
    """The tables of a mapping, and what of the logs they leave out."""

    fields: dict[str, list[str]]
    words: dict[str, list[str]]
    other_fields: list[str]
    other_words: list[str]
    is_queue: bool

    @property
    def has_id(self) -> bool:
        """Whether the guess knows what identifies a message."""
        return self.fields["id"] != [_NO_FIELD]

    @property
    def is_whole(self) -> bool:
        """Whether the user has nothing to fill in."""
        return self.has_id and bool(self.words.keys() & {"broadcast", "deliver", "acknowledged"})


def _says_more(by_patterns: _Guess, by_fields: _Guess | None) -> bool:
    """Return whether patterns are the better guess. Fields that give the id win unless the patterns show handling."""
    shows_handling = bool(by_patterns.words.keys() & {"deliver", "acknowledged"})
    fields_give_id = by_fields is not None and by_fields.has_id
    return by_patterns.is_whole and (shows_handling or not fields_give_id)


def _guess(sample: Sequence[Flat], event: str | None = None) -> _Guess | None:
    """Guess from the fields of records. `event` is the field that tells what happened, if that is known."""
    paths = Counter(path for record in sample for path in record if path not in (FILE, _LINE))
    values = {path: Counter(record[path] for record in sample if path in record) for path in _ranked(paths, "event")}
    event = event or _event_field(values)
    if event is None or event not in values:
        return None
    words = _meanings(values[event])
    queue_words = _queue_meanings(values[event])
    sent = [record for record in sample if record.get(event) in words.get("broadcast", ())]
    handling = words.get("deliver") or queue_words.get("acknowledged", [])
    got = [record for record in sample if record.get(event) in handling]
    if sent and not got:
        got = _with_unknown_words(sample, event, words, sent)
    known_words = {word for some in words.values() for word in some}.union(handling)
    known_words.update(record[event] for record in got)
    events = [record for record in sample if record.get(event) in known_words] or sample
    others = [path for path, _ in paths.most_common() if path != event]
    times = [path for path in _ranked(others, "time") if time_of(next(iter(values[path]))) is not None][:1]
    ids = ["id"] if event == EVENT else _ids([path for path in others if path not in times], sent, got)
    if not (ids or sent or got):
        return None
    rest = [path for path in others if path not in ids]
    varying_first = sorted(_named(rest, "process"), key=lambda path: len(values[path]) < 2)
    fields = {
        "process": _covering(varying_first, events) or [FILE],
        "event": [event],
        "id": ids or [_NO_FIELD],
        "topic": _covering(_named(rest, "topic"), events),
        "time": times,
    }
    of_queue = _queue_fields(fields, others, got)
    has_queue_fields = bool(of_queue["group"] or of_queue["offset"])
    is_queue = bool(ids and got) and (has_queue_fields or _shares_work(fields, sent, got))
    if is_queue:
        if of_queue["offset"] and set(ids) <= {*of_queue["offset"], *_named(others, "key")}:
            fields["id"] = []  # the partition and the offset are the id
        fields |= of_queue | {"key": [path for path in _named(others, "key") if path not in fields["id"]][:1]}
        words = _one_word_for_each_step(queue_words, sample, event, ids)
    other_fields = [path for path in paths if not any(path in selectors for selectors in fields.values())]
    other_words = [word for word, _ in values[event].most_common() if not any(word in some for some in words.values())]
    return _Guess(fields, words, other_fields, other_words, is_queue)


def _with_unknown_words(
    sample: Sequence[Flat], event: str, words: Mapping[str, list[str]], sent: Sequence[Flat]
) -> list[Flat]:
    """Return the records that may show handling in a service's own words, such as `sorted` or `billed`.

    Such a record has an event that is no known verb, and repeats a value that only one publication has.
    """
    known_words = {word for some in words.values() for word in some}
    published = Counter(value for record in sent for value in _named_values(record))
    return [
        record
        for record in sample
        if event in record and record[event] not in known_words and queue_event_of(record[event]) is None
        if any(published[value] == 1 for value in _named_values(record))
    ]


def _named_values(record: Flat) -> set[str]:
    """Return the values of a record's own fields, without its file, its line and its times."""
    return {value for path, value in record.items() if path not in (FILE, _LINE) and _rank(path, "time") is None}


def _event_field(values: Mapping[str, Counter[str]]) -> str | None:
    """Return the field whose values are most like publishing and handling; else one that is named like an event."""

    def main_events(path: str) -> int:
        meant = _meanings(values[path]).keys()
        is_handling = "deliver" in meant or "acknowledged" in _queue_meanings(values[path])
        return ("broadcast" in meant) + is_handling

    best = max(values, key=main_events, default=None)
    if best is not None and main_events(best):
        return best
    return next((path for path in values if _rank(path, "event") is not None), None)


def _queue_fields(fields: Mapping[str, list[str]], paths: Sequence[str], got: Sequence[Flat]) -> dict[str, list[str]]:
    found = {name: _covering(_named(paths, name), got) for name in ("group", "partition", "offset")}
    pods = {_first(record, fields["process"]) for record in got}
    for service in _named(paths, "service"):
        # The pods of one service are taken for a group.
        if not found["group"] and 0 < len({record[service] for record in got if service in record}) < len(pods):
            found["group"] = [service]
    return found


def _shares_work(fields: Mapping[str, list[str]], sent: Sequence[Flat], got: Sequence[Flat]) -> bool:
    """Return whether the consumers are pods of one service, or most messages were handled by only one of them."""
    publishers = {_first(record, fields["process"]) for record in sent}
    handlers = {_first(record, fields["process"]) for record in got}
    if len(publishers) == 2 and publishers == handlers:  # two peers, each of which gets all of the other's
        return False
    if len({_POD_SUFFIX.sub("", name or "") for name in handlers}) == 1:
        return True
    handlings = {(_first(record, fields["id"]), _first(record, fields["process"])) for record in got}
    consumers = Counter(message for message, _ in handlings)
    return sum(number > 1 for number in consumers.values()) <= _SHARED_AT_MOST * len(consumers)


def _first(record: Flat, paths: Iterable[str]) -> str | None:
    return next((record[path] for path in paths if path in record), None)


def _queue_meanings(values: Counter[str]) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for value, _ in values.most_common(_MOST_PATHS):
        if len(value) <= _LONGEST_WORD and (meant := queue_event_of(value)):
            found.setdefault(meant, []).append(value)
    return {name: words for name, words in found.items() if len(words) <= _MOST_WORDS}


def _one_word_for_each_step(
    meanings: Mapping[str, list[str]], sample: Sequence[Flat], event: str, ids: Sequence[str]
) -> dict[str, list[str]]:
    """Return the words of each event, without those whose lines have no id or repeat another word's messages.

    Two words for one step, such as `handled` and `done`, would count the step twice.
    """
    about: dict[str | None, set[tuple[str | None, str | None]]] = {}
    for record in sample:
        if (message := _first(record, ids)) is not None:
            about.setdefault(record.get(event), set()).add((record.get(FILE), message))
    words: dict[str, list[str]] = {}
    for name in QUEUE_EVENTS:
        covered: set[tuple[str | None, str | None]] = set()
        for word in meanings.get(name, ()):
            mine = about.get(word, set())
            if name == "subscribed" or 2 * len(mine - covered) > len(mine):
                words.setdefault(name, []).append(word)
                covered |= mine
    if "acknowledged" not in words and "received" in words:
        words["acknowledged"] = words.pop("received")
    return words


def _written(guess: _Guess) -> str:
    """Return a guess as the text of a mapping file."""
    by_patterns = guess.fields["event"] == [EVENT]
    implied = ("event", "id") if by_patterns else ()
    lines = ["[fields]"]
    lines += [
        f"{name} = {_toml(selectors)}" for name, selectors in guess.fields.items() if selectors and name not in implied
    ]
    if guess.other_fields:
        lines.append(f"# other fields: {_toml(guess.other_fields[: 2 * _MOST_WORDS])}")
    if guess.is_queue:
        words = guess.words if "acknowledged" in guess.words else guess.words | {"acknowledged": ["WORD_FOR_HANDLING"]}
    else:
        words = {"broadcast": ["WORD_FOR_PUBLISHING"], "deliver": ["WORD_FOR_HANDLING"]} | dict(
            sorted(guess.words.items())
        )
    lines += ["", "[patterns]" if by_patterns else "[events]"]
    lines += [f"{name} = {_toml(some)}" for name, some in words.items()]
    if guess.other_words:
        lines.append(f"# other events: {_toml([word[:_LONGEST_WORD] for word in guess.other_words[:_MOST_WORDS]])}")
    return "\n".join(lines) + "\n" + (_PROMISE if guess.is_queue else _OPTIONS)


def _records(file: File) -> Iterator[tuple[records.Record, str]]:
    """Yield each record with the text in which patterns would be looked for, if the file has lines."""
    span = reader.FileSpan(file, 0, file.size if file.appendable else -1)
    if file.form == "parquet":
        tables = parquet_rows.tables_of(file, 0, -1, lambda _: True)
        return ((row, "") for table in tables for row in records.rows_of(table, table.column_names))
    if file.form == "document":
        found = records.from_document(reader.text_of(span, Facts()))
        return ((record, "") for some in found for record in some.records)
    top = list(itertools.islice(records.lines_of([head_of(file.path, file.compression)]), MOST_TITLE_LINES))
    if (header := _header(top)) is None:
        found = map(Unwrapper().unwrapped, records.from_lines(reader.text_of(span, Facts())))
        pairs = (pair for some in found for pair in zip(some.records, some.texts, strict=True))
        return ((record, searched_text(record, text)) for record, text in pairs)
    below = itertools.islice(records.lines_of(reader.text_of(span, Facts())), header.line, None)
    return ((row, "") for row in _rows(below, header))


def _header(lines: Sequence[str]) -> CsvHeader | None:
    """Return the first of the lines with the most cells that could be titles, unless most lines are records."""
    headers = []
    for (number, line), separator in itertools.product(enumerate(lines, start=1), SEPARATORS):
        with contextlib.suppress(csv.Error):
            cells = [cell.strip() for cell in next(csv.reader([line], delimiter=separator, skipinitialspace=True), [])]
            is_sentence = any(cell.count(" ") >= _MOST_WORDS for cell in cells)
            if not is_sentence and all(re.fullmatch(r"([@_]?[^\W\d][\w .:/-]{0,60})?", cell) for cell in cells):
                headers.append(CsvHeader(number, separator, cells))
    best = max(headers, key=lambda header: sum(map(bool, header.titles)), default=None)
    if best is None or sum(map(bool, best.titles)) < 2:
        return None
    return best if 2 * sum(best.separator in line for line in lines[best.line :]) > len(lines) - best.line else None


def _rows(lines: Iterable[str], header: CsvHeader) -> Iterator[records.Record]:
    with contextlib.suppress(csv.Error):
        for cells in csv.reader(lines, delimiter=header.separator, skipinitialspace=True):
            yield {title: cell for title, cell in zip(header.titles, cells, strict=False) if title}


def _flat(record: records.Record) -> Flat:
    flat: Flat = {}
    waiting = [(str(key), value) for key, value in record.items() if key != "$envelope"]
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
        is_short_and_no_failure = len(value) <= _LONGEST_WORD and not _FAILURE.search(value)
        if meant is not None and is_short_and_no_failure:
            found.setdefault(meant, []).append(value)
    if handling := [word for word in found.get("deliver", ()) if not re.search("rec(ei)?v", word, re.IGNORECASE)]:
        found["deliver"] = handling
    return {name: words for name, words in found.items() if len(words) <= _MOST_WORDS}


def _ids(paths: Sequence[str], sent: Sequence[Flat], got: Sequence[Flat]) -> list[str]:
    """Return the fields whose values join the most deliveries to single broadcasts; else the one named like an id."""
    once = {}
    seen = {}
    for path in _ranked(paths, "id"):
        once[path] = {value for value, n in Counter(r[path] for r in sent if path in r).items() if n == 1}
        seen[path] = {record[path] for record in got if path in record}
    pairs = itertools.product(filter(once.get, once), filter(seen.get, seen))
    best = max(pairs, key=lambda pair: (len(once[pair[0]] & seen[pair[1]]), pair[0] == pair[1]), default=None)
    if best is not None and once[best[0]] & seen[best[1]]:
        return list(dict.fromkeys(reversed(best)))
    return _named(paths, "id")[:1]


def _rank(path: str, field: str) -> int | None:
    """Return how well a path's name fits a field, where 0 is best, or `None` if the name does not fit."""
    words = re.sub(r"(?<=[a-z])(?=[A-Z])|\W", "_", path).lower()
    hints = enumerate(_NAMES[field].split("|"))
    return next((rank for rank, hint in hints if re.search(rf"(^|_){hint}(_name|_id)?$", words)), None)


def _ranked(paths: Iterable[str], field: str) -> list[str]:
    ranks = {path: _rank(path, field) for path in paths}
    return sorted(ranks, key=lambda path: (ranks[path] is None, ranks[path]))


def _named(paths: Iterable[str], field: str) -> list[str]:
    return [path for path in _ranked(paths, field) if _rank(path, field) is not None]


def _covering(paths: Iterable[str], sample: Sequence[Flat]) -> list[str]:
    """Return the paths that cover a sample: each occurs in a record that has none of the earlier paths."""
    chosen = []
    for path in paths:
        if len(rest := [record for record in sample if path not in record]) < len(sample):
            chosen.append(path)
        sample = rest
    return chosen


def _toml(texts: Sequence[str]) -> str:
    quoted = (json.dumps(text, ensure_ascii=not text.isprintable()) for text in texts)
    return next(quoted) if len(texts) == 1 else f"[{', '.join(quoted)}]"
