"""Sorts the lines of a sample into *kinds*: by the value of a field, or by the shape of their text.

The shape of a line is its tokens, with a hole for each that varies. A *slot* is a hole or a field, and may hold the id.
"""

from __future__ import annotations

import itertools
import re
from collections import Counter
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Final

from causalcast.audit.mapping.guess.words import LEVELS, event_meant_by, rank_of
from causalcast.audit.mapping.patterns import TIMESTAMP, VALUE, compile_pattern

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from causalcast.audit.mapping.guess.sample import SampleLine

Slot = int | str
"""The position of a hole, or the path of a field."""
_Shape = tuple[str, ...]
_Rows = list[tuple["SampleLine", list[str]]]

MOST_KINDS: Final = 100
_MOST_SHAPES: Final = 2000
_MOST_TOKENS: Final = 120
_MOST_EVENT_FIELDS: Final = 4
_LONGEST_WORD: Final = 60
_HOLE: Final = "\0"
_TOKEN: Final = re.compile(rf"{TIMESTAMP.pattern}|{VALUE.pattern}|\w(?:[\w.-]*\w)?|\s+|.")
_DIGIT: Final = re.compile(r"\d")
_VARIANTS: Final = 3
"""Words in one place of a shape from which on the place is a hole."""
_BEFORE_A_NAME: Final = ("from", "to", "on", "for", "by", "of", "topic", "queue", "group")
_MANY_VALUES: Final = 20
_EXAMPLES: Final = 5
_WORDS_WITHOUT_A_VERB: Final = 3
"""The words nearest to the id that a pattern has, if none of the line's words is a known verb."""


@dataclass(eq=False)
class LineKind:
    """Lines that mean the same. `word` is the value of their event field, and else they have a `shape` and `tokens`."""

    lines: list[SampleLine]
    word: str = ""
    shape: _Shape = ()
    tokens: list[list[str]] = field(default_factory=list)

    @cached_property
    def sentence(self) -> list[int]:
        """The positions of the shape's own words: without the level, loggers, keys and what stands in brackets."""
        positions = []
        depth = 0
        for at, token in enumerate(self.shape):
            depth = max(0, depth + (token == "[") - (token == "]"))
            is_logger = ("." in token and self.shape[at - 1] != "=") or self.shape[at + 1 : at + 2] == ("/",)
            is_key = "".join(self.shape[at + 1 : at + 3]).startswith(("=", '":'))
            if token[0].isalpha() and not (
                depth or is_logger or is_key or token in LEVELS or token in ("info", "debug")
            ):
                positions.append(at)
        return positions or [at for at, token in enumerate(self.shape) if token[0].isalpha() and token not in LEVELS]

    @cached_property
    def label(self) -> str:
        """The kind's words."""
        return self.word or " ".join(self.shape[at] for at in self.sentence)

    @cached_property
    def verb(self) -> str | None:
        """The event that the kind's words seem to mean."""
        return event_meant_by(self.label)

    @cached_property
    def slots(self) -> dict[Slot, list[str | None]]:
        """The value of each line in each slot that most lines have, without times and measures."""
        paths = Counter(path for line in self.lines for path in line.fields)
        found: dict[Slot, list[str | None]] = {
            path: [line.fields.get(path) for line in self.lines]
            for path, number in paths.items()
            if 2 * number > len(self.lines) and path != self.lines[0].time_path
        }
        found |= {at: [row[at] for row in self.tokens] for at, token in enumerate(self.shape) if token == _HOLE}
        return {slot: values for slot, values in found.items() if not _is_no_id(next(filter(None, values)))}

    def name_of(self, slot: Slot) -> str:
        """Return what the lines call a slot: the path of a field, or the word before a hole."""
        if isinstance(slot, str):
            return slot
        return next((token for token in self.shape[slot::-1][1:4] if token[0].isalpha()), "")


def _is_no_id(value: str) -> bool:
    return " " in value or bool(TIMESTAMP.fullmatch(value) or re.fullmatch(r"\d+\.\d+\w*|\d+[mµun]?s", value))


def ways_to_sort(sample: Sequence[SampleLine]) -> Iterator[tuple[str | None, list[LineKind]]]:
    """Yield the kinds by each field that may tell the event, with that field, and then those by shape, with `None`."""
    by_field: dict[str, dict[str, list[SampleLine]]] = {}
    for line in sample:
        for path, value in line.fields.items():
            by_field.setdefault(path, {}).setdefault(value, []).append(line)
    ways = []
    for path, by_value in by_field.items():
        words = [word for word, lines in by_value.items() if len(word) <= _LONGEST_WORD and not _DIGIT.search(word)]
        names_a_place = any(rank_of(path, name) is not None for name in ("process", "topic", "group"))
        if 0 < len(words) <= MOST_KINDS and not names_a_place and not LEVELS & {words[0].upper()}:
            ways.append((path, [LineKind(by_value[word], word) for word in words]))

    def promise(way: tuple[str, list[LineKind]]) -> tuple[int, bool, int]:
        return -len({kind.verb for kind in way[1]} - {None}), rank_of(way[0], "event") is None, len(way[1]) < 2

    yield from sorted(ways, key=promise)[:_MOST_EVENT_FIELDS]
    # An indented line continues another, as the settings of a client do.
    texts = (line for line in sample if line.text and not line.text[0].isspace())
    rows = [
        (line, [t[0] for t in itertools.islice(_TOKEN.finditer(line.text.rstrip()), _MOST_TOKENS)]) for line in texts
    ]
    literal = [_shape_of(tokens) for _, tokens in rows]
    general = {shape: _without_names(shape) for shape in literal}
    if any(shape != other for shape, other in general.items()):
        yield None, _by_shape(rows, [general[shape] for shape in literal])
    yield None, _by_shape(rows, literal)


def _by_shape(rows: _Rows, shape_of_each: Sequence[_Shape]) -> list[LineKind]:
    shapes: dict[_Shape, _Rows] = {}
    for row, shape in zip(rows, shape_of_each, strict=True):
        shapes.setdefault(shape, []).append(row)
    shapes = dict(sorted(shapes.items(), key=lambda item: -len(item[1]))[:_MOST_SHAPES])
    while _merge_variants(shapes):
        pass
    common = sorted(shapes.items(), key=lambda item: -len(item[1]))[:MOST_KINDS]
    return [LineKind([line for line, _ in some], "", shape, [tokens for _, tokens in some]) for shape, some in common]


def _shape_of(tokens: list[str]) -> _Shape:
    shape = []
    for at, token in enumerate(tokens):
        if token.isspace():
            shape.append(" ")
            continue
        is_value = at > 1 and tokens[at - 1] == "=" and token[0].isalpha() and rank_of(tokens[at - 2], "event") is None
        varies = len(token) > _LONGEST_WORD or _DIGIT.search(token) or (is_value and not event_meant_by(token))
        shape.append(_HOLE if varies else token)
    return tuple(shape)


def _without_names(shape: _Shape) -> _Shape:
    """Return a shape with a hole for each word that seems a name: by its brackets or quotes, or the word before it."""
    padded = ("", "", *shape, "")
    general = []
    depth = 0
    for far, near, token, after in zip(padded, padded[1:], shape, padded[3:], strict=False):
        depth = max(0, depth + (token == "[") - (token == "]"))
        seems_a_name = depth or far in _BEFORE_A_NAME or near == after in ('"', "'")
        is_word = token[0].isalpha() and token not in LEVELS and not event_meant_by(token)
        general.append(_HOLE if seems_a_name and is_word else token)
    return tuple(general)


def _merge_variants(shapes: dict[_Shape, _Rows]) -> bool:
    """Join shapes that differ in one word, such as a name, and have different ids. Return whether any were joined."""
    alike: dict[_Shape, list[_Shape]] = {}
    for shape in shapes:
        for at, token in enumerate(shape):
            if token[0].isalpha() and token not in LEVELS and not event_meant_by(token):
                alike.setdefault((*shape[:at], _HOLE, *shape[at + 1 :]), []).append(shape)
    words = {
        general: frozenset(token for shape in some for token, own in zip(shape, general, strict=True) if token != own)
        for general, some in alike.items()
    }
    uses = Counter(words.values())  # two words that alternate in several shapes are names too
    before = len(shapes)
    for general, variants in sorted(alike.items(), key=lambda item: -len(item[1])):
        present = [shape for shape in (general, *variants) if shape in shapes]
        is_varied = len(present) >= (2 if general in shapes or uses[words[general]] > 1 else _VARIANTS)
        if is_varied and not _share_messages(general, [shapes[shape] for shape in present]):
            shapes[general] = [row for shape in present for row in shapes.pop(shape)]
    return len(shapes) < before


def _share_messages(general: _Shape, variants: Sequence[_Rows]) -> bool:
    """Return whether a variant has mostly the ids of others, as the steps of one life do."""
    for at in (at for at, token in enumerate(general) if token == _HOLE):
        values = [{tokens[at] for _, tokens in rows} for rows in variants]
        uses = Counter(value for some in values for value in some)
        may_be_the_id = len(uses) > min(_MANY_VALUES, sum(map(len, variants)) / 5) and not _is_no_id(next(iter(uses)))
        if may_be_the_id and any(2 * sum(uses[value] > 1 for value in some) > len(some) for some in values):
            return True
    return False


def pattern_for(kind: LineKind, slot: Slot | None, others: Sequence[LineKind]) -> str | None:
    """Return the shortest telling pattern that finds the id in a kind's lines, and matches no line of `others`.

    A `slot` that is a field stays out of the pattern. Returns `None` if no pattern sets the kind apart.
    """
    shape = kind.shape
    hole = slot if isinstance(slot, int) else None
    words = [at for at, token in enumerate(shape) if token[0].isalpha()]
    needed = [at for at in kind.sentence if kind.verb and event_meant_by(shape[at]) == kind.verb][:1]
    needed = needed or sorted(kind.sentence, key=lambda at: abs(at - (hole or 0)))[:_WORDS_WITHOUT_A_VERB]
    if hole is not None:
        needed += [hole, *[at for at in kind.sentence if hole - 3 <= at < hole][-1:]]
    if not needed:
        return None
    starts = [min(needed), *(at for at in words if at < min(needed))]
    ends = [max(needed), *(at for at, token in enumerate(shape) if at > max(needed) and token not in (" ", _HOLE))]
    windows = sorted(itertools.product(starts, ends), key=lambda window: window[1] - window[0])
    templates = (_template(shape, hole, first, last) for first, last in windows[: 2 * MOST_KINDS])
    foreign = [line.text for other in others for line in other.lines[:_EXAMPLES]]
    step = len(kind.lines) // (4 * _EXAMPLES) + 1
    for text in itertools.chain(templates, [_expression(shape, hole, min(needed))]):
        pattern = compile_pattern(text, "")
        wanted = ({} if hole is None else {"id": tokens[hole]} for tokens in kind.tokens[::step])
        found = (pattern.fields_in(line.text) for line in kind.lines[::step])
        finds_own = all(
            got is not None and got.get("id") == own.get("id") for got, own in zip(found, wanted, strict=True)
        )
        if finds_own and all(pattern.fields_in(line) is None for line in foreign):
            return text
    return None


def is_a_case_of(special: LineKind, general: LineKind) -> bool:
    """Return whether a kind only has words where another has holes, as when an id happens to have no digit."""
    if len(special.shape) != len(general.shape):
        return False
    pairs = zip(special.shape, general.shape, strict=True)
    return all(own == other or (other == _HOLE and not event_meant_by(own)) for own, other in pairs)


def _template(shape: _Shape, hole: int | None, first: int, last: int) -> str:
    parts = ("{id}" if at == hole else re.sub(r"[\0{}]", "*", shape[at]) for at in range(first, last + 1))
    return re.sub(r"\*(?: ?\*)+", "*", "".join(parts)).replace("(?", "(*")


def _expression(shape: _Shape, hole: int | None, first: int) -> str:
    """Return a regular expression that reaches to the end of the line, for a kind with which another one begins."""
    plain = {_HOLE: r"\S+", " ": " +"}
    parts = (
        r"(?P<id>\S+)" if at == hole else plain.get(t) or re.escape(t) for at, t in enumerate(shape) if at >= first
    )
    return "".join(parts) + (r"(?P<end>\s*)$" if hole is None else r"\s*$")
