"""The text of lines, read again from the logs: those that prove findings, and a pod's own around an incident.

The checks carry only files and lines.
"""

import bisect
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

import numpy as np
import pyarrow.compute as pc

from causalcast.audit.mapping.envelopes.entry import ENVELOPE
from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.mapping.unwrapping import from_responses
from causalcast.audit.queues.dates import dated_nanoseconds
from causalcast.audit.queues.reading import LocatedPiece, Receipt, read_spans
from causalcast.audit.reading import reader
from causalcast.audit.reading.quarantine import MAX_TEXT
from causalcast.audit.reading.text import whole_lines
from causalcast.audit.result import LogLine, OwnLine, QueueFinding, QueueScene

MOST_SPANS: Final = 32
"""The most spans that are read again. A line in any further span is shown by its fields."""
LINES_BEFORE: Final = 6
LINES_AFTER: Final = 10
"""The pod's own lines that are shown before and after the moment of an incident."""
SEARCHED_LINES: Final = 5000
"""How far to each side of that moment a file that several processes share is searched for the pod's lines."""
TEXT_FORMS: Final = ("lines", "csv", "responses")


def quoted(
    findings: Sequence[QueueFinding], pieces: Sequence[LocatedPiece], spans: Sequence[reader.FileSpan]
) -> tuple[QueueFinding, ...]:
    """Return findings whose evidence has its text. A piece's number is its index in `spans`."""
    evidence = with_texts([each.evidence for each in findings], pieces, spans)
    return tuple(replace(each, evidence=lines) for each, lines in zip(findings, evidence, strict=True))


def with_texts(
    groups: Sequence[Sequence[LogLine]], pieces: Sequence[LocatedPiece], spans: Sequence[reader.FileSpan]
) -> list[tuple[LogLine, ...]]:
    """Return groups of lines in which each line has its text, if it is of a text file."""
    of_file: dict[str, list[LocatedPiece]] = {}
    for piece in pieces:
        if spans[piece.receipt.piece].file.form in TEXT_FORMS:
            of_file.setdefault(piece.receipt.file, []).append(piece)
    wanted: dict[int, tuple[LocatedPiece, set[int]]] = {}
    for line in (line for group in groups for line in group):
        if line.line is not None and line.file in of_file:
            mine = of_file[line.file]
            piece = mine[bisect.bisect_left(mine, line.line, key=lambda each: each.lines_before) - 1]
            wanted.setdefault(piece.receipt.piece, (piece, set()))[1].add(line.line)
    texts: dict[tuple[str, int | None], str] = {}
    for number, (piece, lines) in list(wanted.items())[:MOST_SPANS]:
        for at, text in texts_of(spans[number], piece.lines_before, lines):
            texts[piece.receipt.file, at] = text.lstrip()
    return [tuple(replace(line, text=texts.get((line.file, line.line))) for line in group) for group in groups]


def with_own_lines(
    scene: QueueScene, mapping: LogMapping, pieces: Sequence[LocatedPiece], spans: Sequence[reader.FileSpan], shift: int
) -> QueueScene:
    """Return a scene with the lines of its pod around its moment. That reads one span of the logs twice.

    In a file of several processes, a line that is no event is the pod's if it has the pod's name, or is indented below
    a line of the pod, as a stack trace is. `shift` is the result of `date_shift`.
    """
    process = scene.process or ""
    starts = [
        (dated_nanoseconds(period[0], shift), index)
        for index, piece in enumerate(pieces)
        if (period := piece.receipt.tally.periods.get(process)) and spans[piece.receipt.piece].file.form in TEXT_FORMS
    ]
    if not starts:
        return scene
    moment = scene.moment_ns + 999  # the checks know only microseconds
    _, index = max((each for each in starts if each[0] <= moment), default=min(starts))
    (number, file, tally), lines_before = pieces[index]
    times: dict[int, int] = {}
    event_lines: set[int] = set()
    for rows in read_spans(mapping, [(number, spans[number])]):
        if not isinstance(rows, Receipt):
            event_lines.update(pc.add(rows["line"], lines_before).to_pylist())
            own = rows.filter(pc.equal(rows["process"], process))
            times.update(zip(pc.add(own["line"], lines_before).to_pylist(), own["micros"].to_pylist(), strict=True))
    direction = -1 if tally.backward > tally.forward else 1  # an export may have its newest line first
    so_far = [
        (micros, line * direction)
        for line, micros in times.items()
        if 0 < dated_nanoseconds(micros * 1000, shift) <= moment
    ]
    anchor = direction * (max(so_far)[1] if so_far else min(line * direction for line in times) - 1)
    has_file_alone = tally.periods.keys() | tally.bystanders == {process}
    name = re.compile(rf"(?<![\w-]){re.escape(process)}(?![\w-])")
    searched = range(max(anchor - SEARCHED_LINES, lines_before) + 1, anchor + SEARCHED_LINES)
    lines: list[OwnLine] = []
    is_own = False
    for line, text in texts_of(spans[number], lines_before, set(searched)):
        if line in event_lines:
            is_own = line in times
        else:
            is_own = has_file_alone or bool(name.search(text)) or (is_own and text[:1].isspace())
        if is_own and text:
            lines.append(OwnLine(file, line, text, (line - anchor) * direction > 0))
    lines = lines[::direction]
    earlier = sum(not each.is_later for each in lines)
    return replace(scene, lines=tuple(lines[max(earlier - LINES_BEFORE, 0) : earlier + LINES_AFTER]))


def texts_of(span: reader.FileSpan, lines_before: int, wanted: set[int]) -> Iterator[tuple[int, str]]:
    """Yield the number and the text of each wanted line of a span, which has `lines_before` lines before it."""
    if span.file.form == "responses":
        for some in from_responses(reader.text_of(span)):
            entries = zip(some.lines, (record[ENVELOPE] for record in some.records), strict=True)
            yield from (
                (at, (entry.line or str(entry.fields))[:MAX_TEXT].strip()) for at, entry in entries if at in wanted
            )
        return
    yield from (
        (at, line[:MAX_TEXT].decode(errors="replace").rstrip()) for at, line in lines_of(span, lines_before, wanted)
    )


def lines_of(span: reader.FileSpan, lines_before: int, wanted: Iterable[int]) -> Iterator[tuple[int, bytes]]:
    """Do what `texts_of` does, for whole lines of a file that is no response."""
    waiting = sorted(wanted, reverse=True)
    for before, after, data in whole_lines(reader.text_of(span)):
        # A last line without its end is not counted in `after`.
        last = lines_before + after + (not data.endswith(b"\n"))
        ends = np.flatnonzero(np.frombuffer(data, np.uint8) == ord("\n")) if waiting[-1] <= last else np.zeros(0)
        edges = [-1, *ends.tolist(), len(data)]
        while waiting and waiting[-1] <= last:
            number = waiting.pop()
            at = number - lines_before - before
            yield number, data[edges[at - 1] + 1 : edges[at]]
        if not waiting:
            return
