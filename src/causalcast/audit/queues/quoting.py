"""The text of the lines that prove findings, read again from the logs. The checks carry only files and lines."""

from __future__ import annotations

import bisect
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from causalcast.audit.mapping.envelopes.entry import ENVELOPE
from causalcast.audit.mapping.unwrapping import from_responses
from causalcast.audit.reading import reader
from causalcast.audit.reading.quarantine import MAX_TEXT, Facts
from causalcast.audit.reading.text import whole_lines

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from causalcast.audit.queues.reading import LocatedPiece
    from causalcast.audit.result import QueueFinding

MOST_SPANS: Final = 32
"""The most spans that are read again. A line in any further span is shown by its fields."""


def quoted(
    findings: Sequence[QueueFinding], pieces: Sequence[LocatedPiece], spans: Sequence[reader.FileSpan]
) -> tuple[QueueFinding, ...]:
    """Return findings whose evidence has its text. A piece's number is its index in `spans`."""
    of_file: dict[str, list[LocatedPiece]] = {}
    for piece in pieces:
        if spans[piece.receipt.piece].file.form in ("lines", "csv", "responses"):
            of_file.setdefault(piece.receipt.file, []).append(piece)
    wanted: dict[int, tuple[LocatedPiece, set[int]]] = {}
    for line in (line for finding in findings for line in finding.evidence):
        if line.line is not None and line.file in of_file:
            mine = of_file[line.file]
            piece = mine[bisect.bisect_left(mine, line.line, key=lambda each: each.lines_before) - 1]
            wanted.setdefault(piece.receipt.piece, (piece, set()))[1].add(line.line)
    texts: dict[tuple[str, int | None], str] = {}
    for number, (piece, lines) in list(wanted.items())[:MOST_SPANS]:
        for at, text in _texts(spans[number], piece.lines_before, lines):
            texts[piece.receipt.file, at] = text
    return tuple(
        replace(each, evidence=tuple(replace(line, text=texts.get((line.file, line.line))) for line in each.evidence))
        for each in findings
    )


def _texts(span: reader.FileSpan, lines_before: int, wanted: set[int]) -> Iterator[tuple[int, str]]:
    """Yield the number and the text of each wanted line of a span, which has `lines_before` lines before it."""
    if span.file.form == "responses":
        for some in from_responses(reader.text_of(span, Facts())):
            entries = zip(some.lines, (record[ENVELOPE] for record in some.records), strict=True)
            yield from (
                (at, (entry.line or str(entry.fields))[:MAX_TEXT].strip()) for at, entry in entries if at in wanted
            )
        return
    waiting = sorted(wanted, reverse=True)
    for before, after, data in whole_lines(reader.text_of(span, Facts())):
        # A last line without its end is not counted in `after`.
        last = lines_before + after + (not data.endswith(b"\n"))
        lines = data.split(b"\n") if waiting[-1] <= last else []
        while waiting and waiting[-1] <= last:
            number = waiting.pop()
            yield number, lines[number - lines_before - before - 1][:MAX_TEXT].decode(errors="replace").strip()
        if not waiting:
            return
