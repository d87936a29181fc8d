"""The lines that may show the cause of an incident: those with the ids of its messages, and the rare ones near it.

The checks see only events, and a cause is mostly a line that the mapping skips: an error, or the banner of a restart.
So the logs are read again around the incident. Lines are compared by their *shape*, which is their text without the
words that have digits. A shape is a clue if

- its lines have ids of the incident, and it is rare or has few other lines; or
- it is rare, and a line of it lies within the incident or just beside it.

A clue is what the logs show, and no proof of a cause.
"""

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from causalcast.audit.mapping.extraction import Extractor
from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.mapping.files import events_in
from causalcast.audit.mapping.patterns import TIMESTAMP
from causalcast.audit.mapping.promise import QUEUE_EVENTS
from causalcast.audit.mapping.records import LineBlock, without_colours
from causalcast.audit.mapping.times import time_of
from causalcast.audit.queues.dates import dated_nanoseconds
from causalcast.audit.queues.quoting import TEXT_FORMS, lines_of, texts_of
from causalcast.audit.queues.reading import LocatedPiece
from causalcast.audit.reading.quarantine import MAX_TEXT
from causalcast.audit.reading.reader import FileSpan
from causalcast.audit.report.words import count
from causalcast.audit.result import IncidentClue, QueueScene

MOST_LOGS: Final = 8
"""The most logs that are searched for one incident."""
SEARCHED_LINES: Final = 2500
"""About the lines of each log that are looked at on each side of an incident's start."""
MOST_CLUES: Final = 6
_RARE: Final = 0.05
"""The share of the searched lines up to which a shape is rare."""
_ALWAYS_RARE: Final = 3
"""The number of lines up to which a shape is rare in any log."""
_LONGEST_SHAPE: Final = 160
_LONGEST_QUOTE: Final = 140
_USUAL_STEPS: Final = pa.array(map(QUEUE_EVENTS.index, ("published", "received", "acknowledged")), pa.int8())
_TRIED: Final = 20
"""The lines of a frequent shape that are tried for ids. It is a clue only if half of its lines have one."""
_WITH_A_DIGIT: Final = re.compile(r"(?<![\w.-])[\w.-]*?\d[\w.:-]*+")
_SAYS_SOMETHING: Final = re.compile(r"(?!\s).*?[^\W\d_]{2}")
"""Matches a line with a word, unless it continues another. The drawing in a banner has none."""
_TROUBLE: Final = re.compile(r"(?i)\b(?:error|warn(?:ing)?|critical|fatal|exception)\b")
_WORD: Final = re.compile(r"[\w][\w.:/-]*(?<=\w)")


_Rank = tuple[int, bool, bool, int]
"""What sorts clues: most ids first, then errors, then what occurs only near the incident, then the nearest."""


class Scope(NamedTuple):
    """Where to look for the clues of a scene: in the logs of some processes, for some ids."""

    scene: QueueScene
    processes: Collection[str]
    ids: frozenset[str]


class _SkippedLine(NamedTuple):
    """A line that is no usual step of a message, with the time of the event before it."""

    file: str
    number: int
    text: str
    time: int


@dataclass(frozen=True, slots=True)
class ClueFinder:
    """Reads the logs of one audit again. `margin` is how many nanoseconds beside an incident are still near it."""

    mapping: LogMapping
    pieces: Sequence[LocatedPiece]
    spans: Sequence[FileSpan]
    date_shift: int
    margin: int

    def with_clues(self, scope: Scope) -> QueueScene:
        """Return a scene with its clues, of which its sentence quotes the best."""
        scene = scope.scene
        shapes: dict[str, list[_SkippedLine]] = {}
        searched = 0
        for piece in self._nearest_pieces(scope)[:MOST_LOGS]:
            number, lines = self._lines_around(piece, scene.first_ns)
            searched += number
            for line in (each for each in lines if _SAYS_SOMETHING.match(each.text)):
                shapes.setdefault(_WITH_A_DIGIT.sub("*", line.text)[:_LONGEST_SHAPE], []).append(line)
        rare = max(_ALWAYS_RARE, _RARE * searched)
        found = (self._clue(lines, scope, is_rare=len(lines) <= rare) for lines in shapes.values())
        clues = tuple(clue for _, clue in sorted(filter(None, found), key=lambda each: each[0])[:MOST_CLUES])
        return replace(scene, clues=clues, sentence=f"{scene.sentence} {_told(clues[0])}") if clues else scene

    def _clue(self, lines: Sequence[_SkippedLine], scope: Scope, *, is_rare: bool) -> tuple[_Rank, IncidentClue] | None:
        """Return the lines of one shape as a clue, if they are one."""
        scene = scope.scene
        is_trouble = _TROUBLE.search(lines[0].text) is not None
        if not (is_rare or is_trouble or any(_ids_in(line, scope) for line in lines[:: len(lines) // _TRIED + 1])):
            return None
        times = {line: _time_of(line) for line in lines} if scene.first_ns else {}
        near = [
            line for line, time in times.items() if scene.first_ns - self.margin <= time <= scene.last_ns + self.margin
        ]
        with_ids = {line: found for line in lines if (found := _ids_in(line, scope))}
        ids = set().union(*with_ids.values())
        if all(map(str.isdecimal, ids)):  # a small number is among the values of many a line
            with_ids = {line: with_ids[line] for line in near if line in with_ids}
        if with_ids and (is_rare or 2 * len(with_ids) >= len(lines)):
            file, number, text, _ = next(iter(with_ids))
            messages = min(len(ids), len(with_ids))
            return (-messages, not is_trouble, False, 0), IncidentClue(file, number, text, len(with_ids), messages)
        if near and (is_rare or (is_trouble and len(near) == len(lines))):
            line = min(near, key=lambda each: abs(times[each] - scene.first_ns))
            rank = (0, not is_trouble, len(near) < len(lines), abs(times[line] - scene.first_ns))
            return rank, IncidentClue(line.file, line.number, line.text, len(near))
        return None

    def _nearest_pieces(self, scope: Scope) -> list[LocatedPiece]:
        """Return, for each process, the piece of text whose events are nearest to the start of a scene."""
        nearest: dict[str, tuple[int, int]] = {}
        start = scope.scene.first_ns
        for index, ((number, _, tally), _) in enumerate(self.pieces):
            for process in tally.periods.keys() & scope.processes if self.spans[number].file.form in TEXT_FORMS else ():
                first, last = (dated_nanoseconds(time, self.date_shift) for time in tally.periods[process] or (0, 0))
                found = (max(first - start, start - last, 0), index)
                nearest[process] = min(nearest.get(process, found), found)
        ranked = sorted(nearest, key=lambda process: (process != scope.scene.process, nearest[process]))
        return [self.pieces[index] for index in dict.fromkeys(nearest[process][1] for process in ranked)]

    def _lines_around(self, piece: LocatedPiece, moment: int) -> tuple[int, list[_SkippedLine]]:
        """Return how many lines of a piece are searched around a time, and those of them that are no usual steps."""
        (number, file, tally), before = piece
        span = self.spans[number]
        marked, _ = min(tally.marks, key=lambda mark: abs(dated_nanoseconds(mark[1], self.date_shift) - moment))
        wanted = range(before + max(marked - SEARCHED_LINES, 0) + 1, before + marked + SEARCHED_LINES)
        extractor = Extractor(self.mapping, file, span.file.partition)
        if span.file.form == "lines":
            raw = dict(lines_of(span, before, wanted))
            first = wanted.start - before - 1
            block = LineBlock(first, first + len(raw), b"\n".join([*raw.values(), b""]), is_last=True)
            events = extractor.events_of_block(block)
            texts = {at: line[:MAX_TEXT].decode(errors="replace").rstrip() for at, line in raw.items()}
        else:
            events = pa.concat_tables(events_in(span, extractor))
            texts = dict(texts_of(span, before, set(wanted)))
        lines = pc.add(events["line"], before)
        times = dict(zip(lines.to_pylist(), events["time"].fill_null(0).to_pylist(), strict=True))
        usual = set(lines.filter(pc.is_in(events["event"], _USUAL_STEPS)).to_pylist())
        time = next(iter(times.values()), 0)
        found = []
        for at, text in texts.items():
            time = times.get(at, time)
            if at not in usual:
                found.append(_SkippedLine(file, at, without_colours(text), dated_nanoseconds(time, self.date_shift)))
        return len(texts), found


def _ids_in(line: _SkippedLine, scope: Scope) -> frozenset[str]:
    return scope.ids.intersection(_WORD.findall(TIMESTAMP.sub(" ", line.text)))


def _time_of(line: _SkippedLine) -> int:
    """Return a line's own time, or that of the event before it where its own has no date."""
    own = TIMESTAMP.search(line.text)
    return (own and time_of(own[0])) or line.time


def _told(clue: IncidentClue) -> str:
    """Return the sentence that quotes a clue, from behind the line's time."""
    time = TIMESTAMP.match(clue.text)
    text = clue.text[time.end() if time else 0 :].strip(" -|")
    quote = text if len(text) <= _LONGEST_QUOTE else f"{text[: _LONGEST_QUOTE - 3]}..."
    where = f"{clue.file.rpartition('/')[2]}:{clue.line}"
    if clue.messages:
        return (
            f'{count(clue.messages)} of them {"is" if clue.messages == 1 else "are"} in lines like {where}: "{quote}".'
        )
    return f'A rare line near it is {where}: "{quote}".'
