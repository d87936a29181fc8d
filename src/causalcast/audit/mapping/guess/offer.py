"""Proposes a mapping file: a preset if one fits, and else the reading under which most ids have a sensible life."""

from __future__ import annotations

import contextlib
import itertools
import json
import math
import re
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa

from causalcast.audit.errors import InputUnusable
from causalcast.audit.mapping import records
from causalcast.audit.mapping.enrichment import Enricher
from causalcast.audit.mapping.file import FILE, PLACEHOLDER, load_mapping, mapping_in
from causalcast.audit.mapping.files import find_logs
from causalcast.audit.mapping.guess.bare import add_whole_lines, kinds_by_file
from causalcast.audit.mapping.guess.choices import open_choices
from causalcast.audit.mapping.guess.combined import add_combined_id
from causalcast.audit.mapping.guess.evidence import (
    ENOUGH_IDS,
    are_drawn_from_few,
    crossing_ids,
    is_worth_proposing,
    lacking_evidence,
    may_collide,
    says_what_is_sent,
)
from causalcast.audit.mapping.guess.kinds import ShapeSorter, event_fields, is_a_case_of, kinds_by_word, pattern_for
from causalcast.audit.mapping.guess.lives import readings_of
from causalcast.audit.mapping.guess.sample import (
    MOST_RECORDS,
    PLACE,
    around,
    first_of,
    first_records,
    last_records,
    records_around,
    sample_lines,
)
from causalcast.audit.mapping.guess.shared import ValueForm, id_candidates, says_sent
from causalcast.audit.mapping.guess.system import (
    add_sentence_fields,
    name_origins,
    name_processes,
    place_paths,
    system_of,
)
from causalcast.audit.mapping.patterns import EVENT, EVERY_LINE, TIME, compile_pattern
from causalcast.audit.mapping.presets import PRESETS
from causalcast.audit.mapping.promise import QUEUE_EVENTS
from causalcast.audit.mapping.spans import SENDER
from causalcast.audit.reading import reader
from causalcast.audit.reading.formats import TRACE_NAME
from causalcast.audit.reading.values import FileRefused, field_named

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence
    from pathlib import Path

    from causalcast.audit.mapping.file import LogMapping
    from causalcast.audit.mapping.guess.kinds import LineKind
    from causalcast.audit.mapping.guess.lives import Reading
    from causalcast.audit.mapping.guess.sample import SampleAround, SampleLine
    from causalcast.audit.mapping.guess.system import GuessedSystem
    from causalcast.audit.mapping.records import RecordChunk
    from causalcast.audit.reading.formats import File

GUESS: Final = "guess"
"""The name of the mapping that is guessed from the logs."""
_LINES_FOR_A_PRESET: Final = 3000
_LONGEST_SAMPLE: Final = 160
_AS_GOOD: Final = 0.95
"""The share of the best score from which on the plainer id is chosen."""
_MOST_ATTEMPTS: Final = 3
"""The readings that are written out, until patterns set all events of one apart."""
_MOST_QUOTED: Final = 60
_RIVAL: Final = 0.5
"""The share of the best score from which on a reading of other lines raises a doubt."""
_OF_BROADCAST: Final = {
    "published": "broadcast",
    "acknowledged": "deliver",
    "subscribed": "subscribe",
    "unsubscribed": "unsubscribe",
}
_HINTS: Final = {"delivery": 'or "at-least-once", "at-most-once"', "order": 'one of "none", "key", "partition"'}
_OF_A_QUEUE: Final = """
[options]
tolerance = 1.0  # seconds by which the clocks of two processes may differ
# grace = 60  # seconds within which a message must be handled; 0 if the logs hold a whole run"""
_OF_A_BROADCAST: Final = """\
across_topics = true  # a message is handled after its causes in other topics too
# This mapping expects every process to handle every message. If consumers share the work, as on a queue,
# rename broadcast to published and deliver to acknowledged, and remove [options]."""
_TO_FILL_IN: Final = "TEXT FOR "
_FORM: Final = """\
[fields]
process = "$file"

[patterns]  # write the lines as your services log them, with {id} for the id of the message
published = "TEXT FOR PUBLISHING {id}"
acknowledged = "TEXT FOR HANDLING {id}"
"""


@dataclass(frozen=True, slots=True)
class MappingGuess:
    """The text of a mapping file, which is empty for traces and for what is no log, and what is in doubt about it."""

    text: str = ""
    doubts: tuple[str, ...] = ()
    crossing: int = 0
    """The ids that leave one process and reach another."""
    is_set_apart: bool = True
    """Whether each kind of line that is an event has its pattern."""

    @property
    def is_complete(self) -> bool:
        """Whether the text is a mapping in which nothing is left to fill in."""
        return bool(self.text) and f'"{_TO_FILL_IN}' not in self.text

    def mapping(self, sources: str) -> LogMapping:
        """Return the mapping for an audit, which is inconclusive while there are doubts.

        Raises:
            InputUnusable: the mapping is not complete. The message calls the logs `sources`.
        """
        if self.is_complete:
            doubts = tuple(f"the guess is in doubt: {each}" for each in self.doubts)
            return replace(mapping_in(self.text, "the guessed mapping"), guessed_text=self.text, doubts=doubts)
        reason = f"the guess is in doubt: {self.doubts[0]}" if self.doubts else "no lines seem to be about messages"
        advice = "Complete this mapping, and give it with --mapping FILE:"
        if not self.text:
            advice = "An export must have the lines' text and time. A trace needs no --guess."
        error = InputUnusable(f"{sources}: {reason}. {advice}")
        error.offer = self.text
        raise error


def add_offer(error: InputUnusable, offer: str) -> None:
    """Add a mapping file, if there is one, to a refusal."""
    if offer:
        advice = (
            "Logs in their own shape need a mapping. Check this guess, then audit by it with --guess, "
            "or save it and give it with --mapping FILE:"
        )
        reason = re.sub(r": no trace file in this folder .*", ": the files are not causalcast traces", str(error))
        error.args = (f"{reason.rstrip('.')}. {advice}",)
        error.offer = offer


def guess_for(sources: Sequence[str], without: str | Path | None = None, known: str | None = None) -> MappingGuess:
    """Guess from the logs in `sources`: from their first lines, or from those around the `known` id of one message.

    Raises:
        InputUnusable: the sources cannot be listed, have no log, or no line has the id.
    """
    files = find_logs(None, sources, without).files
    if known is not None:
        return _guess_around(records_around(files, known), known)
    first = list(first_records(files))
    guess = _guess(first)
    # Logs that begin at different times may share no message at first. But they were collected at one time.
    is_cut = any(len(some.lines) >= MOST_RECORDS // len(first) for _, some in first)
    if guess.doubts and guess.crossing < ENOUGH_IDS and is_cut:
        with contextlib.suppress(InputUnusable):
            guess = max(guess, _guess(list(last_records(files))), key=lambda each: each.crossing)
    has_plain_logs = any(not TRACE_NAME.fullmatch(file.path) for file in files)
    return MappingGuess() if guess.text == _FORM and not has_plain_logs else guess


def guess_for_rows(rows: Iterable[Any], known: str | None = None) -> MappingGuess:
    """Guess from the first records, or rows of an Arrow table, as `guess_for` does. A column `value` is a line."""
    with contextlib.suppress(FileRefused):
        if isinstance(rows, pa.Table):
            rows = records.rows_of(rows.slice(0, MOST_RECORDS), rows.column_names)
        first = list(map(reader.as_mapping, itertools.islice(rows, MOST_RECORDS)))
        lines = [
            row.get("value") if isinstance(row, dict) and (len(row) == 1 or "offset" in row) else None for row in first
        ]
        chunks: Iterable[RecordChunk] = records.from_rows(first)
        if lines and all(isinstance(line, str | bytes) for line in lines):
            chunks = [records.from_texts([line.encode() if isinstance(line, str) else line or b"" for line in lines])]
        if known is not None:
            return _guess_around([around("rows", chunks, known)], known)
        guess = _guess([("rows", first_of(chunks))])
        return MappingGuess() if guess.text == _FORM else guess
    return MappingGuess()


def fitted_to_spans(mapping: LogMapping, files: Sequence[File]) -> LogMapping:
    """Return a mapping of spans that goes by their attributes alone, if these match more messages than contexts do.

    That is so where only consumers are traced, where no context travels with a message, or where one span sends many.
    """
    if SENDER not in mapping.fields["id"] or len(mapping.fields["id"]) == 1:
        return mapping
    ids = tuple(selector for selector in mapping.fields["id"] if selector != SENDER)
    by_attributes = replace(mapping, fields=mapping.fields | {"id": ids})
    sample = [some for _, some in first_records(files)]

    def matches(candidate: LogMapping, *paths: str) -> tuple[int, int]:
        sent: set[tuple[str, ...]] = set()
        taken: set[tuple[str, ...]] = set()
        for record in (record for some in sample for record in Enricher(candidate).enriched(some).records):
            name = tuple(str(record.get(path)) for path in paths)
            if record.get(paths[-1]) is not None:
                (sent if record["$span"] == "send" else taken).add(name)
        return len(sent & taken), 0 if sent else len(taken)

    named = (("messaging.message.id",), ("messaging.message_id",), ("$partition", "$offset"))
    matched, consumed_alone = max(matches(by_attributes, *paths) for paths in named)
    by_context, has_no_sender = matches(mapping, SENDER)
    return by_attributes if matched > by_context or (consumed_alone and has_no_sender) else mapping


def _guess_around(samples: Sequence[SampleAround], known: str) -> MappingGuess:
    """Return the guess from some samples, with the lines of the known id above it."""
    if not any(each.quoted for each in samples):
        raise InputUnusable(f"no line has the id {known!r}: give it as the logs write it, with all its characters")
    guess = _guess([(each.path, each.records) for each in samples], known)
    quoted = [f"{each.path}:{line}: {_comment(text)}" for each in samples for line, text in each.quoted]
    lines = [f"The lines with {known}:", *quoted[:_MOST_QUOTED]]
    lines += [f"No line with it in {each.path}" for each in samples if not each.quoted][:_MOST_QUOTED]
    head = "".join(f"# {_comment(line, 3 * _LONGEST_SAMPLE)}\n" for line in lines)
    return replace(guess, text=f"{head}\n{guess.text or _FORM}")


def _readings(sample: Sequence[SampleLine], known: str | None) -> Iterator[tuple[Reading, tuple[int, ...]]]:
    """Yield each reading that is worth proposing, with its rank among those of nearly the same score."""
    fields = event_fields(sample)
    sorter = ShapeSorter(sample)
    for mentions, is_called_id, form in id_candidates(sample, known):
        ways: list[tuple[str | None, list[LineKind]]] = [
            (path, kinds_by_word(words, mentions)) for path, words in fields
        ]
        ways += [(None, kinds) for kinds in sorter.ways(mentions)]
        ways.append((FILE, kinds_by_file(sample, mentions)))
        for reading in (each for way in ways for each in readings_of(*way) if each.score):
            has_known = any(known in step.lines for step in reading.steps)
            if not has_known and (known is not None or not is_worth_proposing(reading, form, sample)):
                continue
            if known is None and (form < ValueForm.PAYLOAD or (not is_called_id and are_drawn_from_few(reading))):
                example = _comment(reading.lines("acknowledged")[0][0])
                reading.doubts.append(f"the id {example!r} may not be unique: check that it names one message")
            if reading.event_field == FILE:
                reading.doubts.append("only the names of the files tell the events: check them")
            is_safe = form >= ValueForm.PHRASE and not may_collide(reading)
            yield reading, (reading.event_field != FILE, is_safe, is_called_id, form)


def _best_readings(sample: Sequence[SampleLine], known: str | None) -> list[Reading]:
    """Return the readings of a sample, with the best first.

    Of nearly equal ones, that is the one whose id is least likely to collide, is called an id, or looks most like one.
    """
    found = list(_readings(sample, known))
    # However many lines one side has about a value, those that both sides have count first.
    found = [each for each in found if crossing_ids(each[0])] or found
    if any(says_what_is_sent(reading) for reading, _ in found):
        found = [each for each in found if each[0].event_field != FILE]
    if not found:
        return []
    best = max((reading for reading, _ in found), key=lambda reading: reading.score)
    # More lines about a value do not make up for its naming two messages alike.
    to_beat = len(crossing_ids(best)) if may_collide(best) else math.inf

    def is_good(reading: Reading) -> bool:
        tells_more_apart = len(crossing_ids(reading)) > to_beat
        return reading.score >= (_RIVAL if tells_more_apart else _AS_GOOD) * best.score

    found.sort(key=lambda each: (is_good(each[0]), each[1], each[0].score), reverse=True)
    return [reading for reading, _ in found]


def _readings_of_numbers(sample: Sequence[SampleLine]) -> list[Reading]:
    """Return the readings in which one side has `order-17` where the other has `17`. The sample keeps such tokens."""
    whole = {line: line.tokens.texts for line in sample}
    for line in sample:
        line.tokens = line.tokens.with_numbers_apart()
    readings = [
        reading
        for reading in filter(says_what_is_sent, _best_readings(sample, None))
        # `job-17` and `mail-17` are two counters.
        if any(message in whole[line] for message, line in reading.lines("published", "acknowledged"))
    ]
    for reading in readings:
        reading.doubts.append("the id is only the number within a name: check that it names one message")
    return readings


def _guess(chunks: Sequence[tuple[str, RecordChunk]], known: str | None = None) -> MappingGuess:
    if preset := _preset([some for _, some in chunks]):
        return preset
    size = sum(len(some.lines) for _, some in chunks)
    by_file = [(path, sample_lines(path, some, size)) for path, some in chunks]
    sample = [line for _, lines in by_file for line in lines]
    paths = {path for line in sample for path in line.fields}
    if not sample or {"origin", "counter", "seq"} <= set(map(field_named, paths)) or _has_spans(chunks):
        return MappingGuess()
    probes = add_whole_lines(sample)
    probes |= add_sentence_fields(sample)
    process = name_processes(sample, name_origins(by_file))
    probes |= add_combined_id(sample)
    readings = _best_readings(sample, known)
    has_sender = len({line.process for line in sample}) > 1 and any(map(says_sent, sample))
    if known is None and has_sender and not any(map(crossing_ids, readings)):
        readings = _readings_of_numbers(sample) or readings
    if not readings or len(sample) == 1:  # one line shows no life of a message
        return MappingGuess(_FORM)
    good = [each for each in readings if each.score >= _RIVAL * readings[0].score][:_MOST_ATTEMPTS]
    guesses = (_written(_with_rival(each, readings), system_of(each), process, probes) for each in good)
    first = next(guesses)
    return next((each for each in itertools.chain([first], guesses) if each.is_set_apart), first)


def _with_rival(best: Reading, readings: Sequence[Reading]) -> Reading:
    """Return a reading, with a doubt if a good one is about other lines."""
    mapped = {line for _, line in best.lines(*QUEUE_EVENTS)}
    for rival in (each for each in readings if each.score >= _RIVAL * best.score):
        if mapped.isdisjoint(line for _, line in rival.lines(*QUEUE_EVENTS)):
            label = rival.of("acknowledged")[0].kind.label
            doubt = f"the lines {label!r} seem to be about other messages: choose which are audited"
            return replace(best, doubts=[*best.doubts, doubt])
    return best


def _has_spans(chunks: Sequence[tuple[str, RecordChunk]]) -> bool:
    return any("resourceSpans" in record for _, some in chunks for record in some.records)


def _preset(chunks: Sequence[RecordChunk]) -> MappingGuess | None:
    """Return the preset that knows the most lines, with one line for each of its events."""
    most = _LINES_FOR_A_PRESET // max(len(chunks), 1) + 100
    best: list[tuple[str, str]] = []
    chosen = None
    for name in PRESETS:
        mapping = load_mapping({"preset": name})
        found = []
        for some in chunks:
            first = replace(some, records=some.records[:most], lines=some.lines[:most], texts=some.texts[:most])
            enriched = Enricher(mapping).enriched(first)
            for index, record in enumerate(enriched.records):
                if word := mapping.word_for(record.get(EVENT) or record.get("$span") or ""):
                    found.append((mapping.events[word], record.get("$span") or enriched.text(index)))
        is_telling = name != "rq" or "acknowledged" in dict(found)  # its start of a job looks like many a line
        if is_telling and len(found) > len(best):
            best = found
            chosen = name
    if chosen is None:
        return None
    examples = dict(reversed(best))
    comments = (f"# {event}: {_comment(examples[event])}\n" for event in QUEUE_EVENTS if event in examples)
    return MappingGuess(f'preset = "{chosen}"\n{"".join(comments)}')


def _written(
    reading: Reading,
    system: GuessedSystem,
    process: list[str],
    probes: dict[str, list[str]],
) -> MappingGuess:
    """Return a reading as a mapping file. `probes` has the patterns that give fields to sentences."""
    doubts = [*reading.doubts, *open_choices(reading), *system.doubts]
    events = list(_events(reading, is_broadcast=system.promise is None))
    fields = {"process": process, "event": [reading.event_field] if reading.event_field else []}
    fields |= {"id": _id_selectors(reading), **system.fields}
    if reading.event_field is None and fields["time"] == [TIME]:
        del fields["time"]
    lines = ["[fields]", *(f"{name} = {_toml(selectors)}" for name, selectors in fields.items() if selectors)]
    used = {path for selectors in fields.values() for each in selectors for path in (each, *PLACEHOLDER.findall(each))}
    paths = dict.fromkeys(path for _, line in reading.lines(*QUEUE_EVENTS) for path in line.fields)
    if others := [path for path in paths if path not in {*used, *probes} and "{" not in path]:
        lines.append(f"# other fields: {_toml(others[:12])}")
    lines += ["", "[events]" if reading.event_field else "[patterns]"]
    patterns = []
    is_set_apart = True
    for event, kinds in events:
        rest = [kind for kind in reading.kinds if not any(is_a_case_of(kind, own) for own in kinds)]
        words = {kind: kind.word or pattern_for(kind, rest) for kind in kinds}
        is_set_apart &= all(words.values())
        doubts[:0] = [
            f"no pattern sets {kind.label!r} apart: write one for {event}" for kind in kinds if not words[kind]
        ]
        texts = list(dict.fromkeys(filter(None, words.values())))
        if not texts and event not in ("acknowledged", *_OF_BROADCAST.values()):
            continue
        texts = texts or [f"{_TO_FILL_IN}{event.upper()} {{id}}"]
        lines += [f"# {_comment(kinds[0].lines[0].shown)}", f"{event} = {_toml(texts)}"]
        patterns += [] if reading.event_field else [compile_pattern(text, event) for text in texts]
    doubts += lacking_evidence(reading, patterns)
    named = {kind for _, kinds in events for kind in kinds}
    if unmapped := [kind.label[:60] for kind in reading.kinds if kind not in named and kind.label]:
        lines.append(f"# other lines: {_toml(unmapped[:6])}")
    # A pattern fills every field that it names, so one that names a field which was rejected is left out.
    rejected = {text for name in probes.keys() & fields.keys() if name not in used for text in probes[name]}
    if every_line := list(
        dict.fromkeys(t for name in probes if name in used for t in probes[name] if t not in rejected)
    ):
        lines += [*(["", "[patterns]"] if reading.event_field else []), f"{EVERY_LINE} = {_toml(every_line)}"]
    lines += _promises(system)
    head = "".join(f"# IN DOUBT: {_comment(doubt, 2 * _LONGEST_SAMPLE)}\n" for doubt in doubts)
    return MappingGuess(head + "\n".join(lines) + "\n", tuple(doubts), len(crossing_ids(reading)), is_set_apart)


def _events(reading: Reading, *, is_broadcast: bool) -> Iterator[tuple[str, list[LineKind]]]:
    """Yield each event that the mapping names, with its kinds."""
    stepping = {step.kind for step in reading.steps if step.event}
    for event in _OF_BROADCAST if is_broadcast else QUEUE_EVENTS:
        kinds = [step.kind for step in reading.of(event)]
        if event.endswith("subscribed") and reading.event_field:
            kinds = [kind for kind in reading.kinds if kind.verb == event and kind not in stepping]
        if kinds:
            yield _OF_BROADCAST[event] if is_broadcast else event, kinds


def _id_selectors(reading: Reading) -> list[str]:
    """Return the selectors of the id, in an order in which each kind of line finds its own first."""
    steps = [step for step in reading.steps if step.event]
    paths = list(dict.fromkeys(step.kind.path or "id" for step in steps))
    if paths == ["id"] and not any(step.kind.path for step in steps):
        return []
    paths.sort(key=lambda path: sum(step.kind.path != path and path in step.kind.lines[0].fields for step in steps))
    placed = (step.kind.lines[0] for step in steps if step.kind.path == PLACE)
    places = dict.fromkeys("/".join(f"{{{path}}}" for path in place_paths(line)) for line in placed)
    return [selector for path in paths for selector in (places if path == PLACE else [path])]


def _promises(system: GuessedSystem) -> Iterator[str]:
    if system.promise is not None:
        yield "\n[promise]  # say what your queue promises"
        for key, value in system.promise.items():
            yield f"{key} = {_toml(value)}" + (f"  # {_HINTS[key]}" if key in _HINTS else "")
        yield _OF_A_QUEUE
        return
    yield "\n[options]  # keep what your system promises"
    if system.grace is None:
        yield "members_throughout = true  # all ran and subscribed from start to end; else: grace = SECONDS"
        yield "# window = true  # the logs are cut at both ends; needs grace"
    else:
        yield f"window = true  # the logs are cut at both ends\ngrace = {system.grace}  # seconds under way, at most"
    yield _OF_A_BROADCAST


def _comment(line: str, longest: int = _LONGEST_SAMPLE) -> str:
    printable = "".join(each if each.isprintable() else " " for each in records.without_colours(line)[: longest + 1])
    return printable.strip() if len(printable) <= longest else f"{printable[: longest - 3]}..."


def _toml(value: str | Sequence[str] | dict[str, Any]) -> str:
    if isinstance(value, dict):
        return f"{{ {', '.join(f'{_toml(key)} = {_toml(each)}' for key, each in value.items())} }}"
    if not isinstance(value, str):
        return _toml(value[0]) if len(value) == 1 else f"[{', '.join(map(_toml, value))}]"
    if "\\" in value and "'" not in value and value.isprintable():
        return f"'{value}'"
    return json.dumps(value.encode(errors="replace").decode(), ensure_ascii=False).replace("\x7f", "\\u007f")
