"""Patterns for lines of plain text: templates such as `Task {topic}[{id}] received`, or regular expressions.

Patterns are matched against a whole column of lines: a template by `templates`, and a regular expression of the user's
own by Python's `re`, whose syntax it is written in.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from causalcast.audit.mapping.templates import TEMPLATE_PART, TIME_EXPRESSION, values_in
from causalcast.audit.reading.values import any_true, shown
from causalcast.support.decoding import ESCAPED_BYTE

EVERY_LINE: Final = "every_line"
"""The key of `[patterns]` for patterns that mean no event, and only give fields to the lines of events."""
EVENT: Final = "$event"
"""The field with the text of the pattern that made a line an event."""
TIME: Final = "$time"
"""The field with the first time on a line."""
SEARCHED: Final = 4096
"""Characters at the start of a line in which patterns are looked for."""

TIMESTAMP: Final = re.compile(TIME_EXPRESSION)
COLOUR: Final = re.compile(r"\x1b\[[0-9;]*m")
VALUE: Final = re.compile(r"(?<![\w-])(?=[\w.-]{0,80}?\d)\w(?:[\w.-]|(?<=\d)[:/](?=\d))*(?<=\w)")
"""A word with a digit in it, which is taken to vary from line to line."""
_OF_A_REPLICA: Final = re.compile(r"(?:[-_.@](?:[a-z]*\d[a-z\d]*|[bcdfghj-np-tv-xz]{5,10}|[a-z])|(?<=[a-z])\d+)$")
"""A number, a single letter, or a random part of a pod's name, in which Kubernetes uses no vowels."""
_ANY_LETTER: Final = "\N{LATIN LETTER GLOTTAL STOP}"
"""Stands for a byte that is not UTF-8, which Arrow cannot hold. It is a letter, so that no value ends before it."""
_NAMED_GROUP: Final = re.compile(r"\(\?P?<(?=[^\W\d])")
_NO_MORE_TIME: Final = r"(?:$|[\t\]|)]| (?:$|[^UZ+-]))"
"""Matches text behind a time that cannot be a part of it."""


class PatternMatches(NamedTuple):
    """Which lines of a column a pattern is found in, and for each of its names a column with null for no value."""

    is_found: pa.Array
    fields: dict[str, pa.Array]


@dataclass(frozen=True, slots=True)
class LinePattern:
    """One pattern of a mapping: its text, the event that it means or `EVERY_LINE`, and the names of its fields."""

    text: str
    event: str
    names: tuple[str, ...]
    expression: re.Pattern[str] | None
    """`None` for a template, which has `parts` instead."""
    parts: tuple[str, ...] = ()

    def matches(self, lines: pa.Array) -> PatternMatches:
        """Look for the pattern in each of some lines, none of which is null."""
        if self.expression is not None:
            found = list(map(self.expression.search, lines.to_pylist()))
            fields = {name: [each and (each[name] or None) for each in found] for name in self.names}
            is_found = pa.array([each is not None for each in found], pa.bool_())
            return PatternMatches(is_found, {name: pa.array(values, pa.string()) for name, values in fields.items()})
        values = values_in(lines, self.parts)
        return PatternMatches(values.is_valid(), dict(zip(self.names, values.flatten(), strict=True)))


def compile_pattern(text: str, event: str) -> LinePattern:
    """Compile a regular expression if `text` has a named group, and else a template.

    Raises:
        ValueError: the expression is malformed, or a name stands twice.
    """
    try:
        if _NAMED_GROUP.search(text):
            expression = re.compile(_NAMED_GROUP.sub("(?P<", text))  # Java and JavaScript write (?<name>...)
            return LinePattern(text, event, tuple(expression.groupindex), expression)
        parts = tuple(part for part in TEMPLATE_PART.split(text.strip("* ")) if part)
        names = tuple(part[1:-1] for part in parts if part[0] == "{" and TEMPLATE_PART.fullmatch(part))
        if len(set(names)) < len(names):
            raise re.error(f"the name {max(names, key=names.count)} stands twice")
        pattern = LinePattern(text, event, names, None, parts)
        pattern.matches(pa.array([""]))
    except (re.error, RecursionError, OverflowError, UnicodeError, pa.ArrowInvalid) as error:
        raise ValueError(f"the pattern {shown(text)} is malformed: {error}") from None
    return pattern


def service_of(process: str) -> str:
    """Return the name of a process without what tells replicas apart: `billing` for `billing-7d9f8c6b5-x2x4z`."""
    parts = process.removesuffix(".service").split("/")
    for at in range(len(parts)):
        while (ending := _OF_A_REPLICA.search(parts[at])) and ending.start():
            parts[at] = parts[at][: ending.start()]
    return "/".join(parts)


def with_plain_spaces(line: str) -> str:
    """Return a line without the no-break spaces that it gets when it is copied from a web page."""
    return line.replace("\N{NO-BREAK SPACE}", " ")


def searched_lines(lines: Sequence[str]) -> pa.Array:
    """Return lines as patterns see them: their first `SEARCHED` characters, without colour codes."""
    starts = (with_plain_spaces(line[:SEARCHED]) for line in lines)
    plain = [COLOUR.sub("", line) if "\x1b" in line else line for line in starts]
    try:
        return pa.array(plain, pa.string())
    except UnicodeError:  # bytes that are not UTF-8, or half of a surrogate pair, which JSON can spell
        marked = (ESCAPED_BYTE.sub(_ANY_LETTER, line) for line in plain)
        return pa.array([line.encode(errors="backslashreplace").decode() for line in marked], pa.string())


def columns_of(lines: pa.Array, patterns: Sequence[LinePattern]) -> dict[str, pa.Array]:
    """Return a column for each field that patterns find in the `searched_lines`, with null where a line has none.

    The first pattern of an event that is found in a line gives `EVENT`, and its fields go before those of `EVERY_LINE`.
    """
    columns: dict[str, pa.Array] = {}

    def add(name: str, values: pa.Array) -> None:
        columns[name] = pc.coalesce(columns[name], values) if name in columns else values

    waiting = lines
    rows = np.arange(len(lines))
    for pattern in (each for each in patterns if each.event != EVERY_LINE):
        is_found, fields = pattern.matches(waiting)
        if not any_true(is_found) and columns.keys() >= {EVENT, *fields}:
            continue
        places = np.full(len(lines), -1)
        places[rows] = np.arange(len(rows))
        at = pa.array(places, mask=places < 0)
        for name, values in (fields | {EVENT: pc.if_else(is_found, pattern.text, None)}).items():
            add(name, values.take(at))
        is_left = pc.invert(is_found)
        waiting = waiting.filter(is_left)
        rows = rows[np.asarray(is_left)]
    for pattern in (each for each in patterns if each.event == EVERY_LINE):
        for name, values in pattern.matches(lines).fields.items():
            add(name, values)
    add(TIME, _first_times(lines))
    return columns


def _first_times(lines: pa.Array) -> pa.Array:
    """Return the first time in each line, or null. Lines that begin as the first one does are only cut."""
    expression = f"(?P<time>{TIME_EXPRESSION})"
    first = lines[0].as_py() if len(lines) else ""
    found = TIMESTAMP.search(first)
    if not found or first[: found.start()] not in ("", "["):
        return pc.extract_regex(lines, expression).flatten()[0]
    start = re.sub(r"\d", "[0-9]", re.escape(first[: found.end()]))
    is_unlike = pc.invert(pc.match_substring_regex(lines, f"^{start}{_NO_MORE_TIME}"))
    times = pc.utf8_slice_codeunits(lines, found.start(), found.end())
    if not any_true(is_unlike):
        return times
    return pc.replace_with_mask(times, is_unlike, pc.extract_regex(lines.filter(is_unlike), expression).flatten()[0])


def fields_of(lines: Sequence[str], patterns: Sequence[LinePattern]) -> list[dict[str, str]]:
    """Return, for each line, the fields that `columns_of` gives it. A field that is not UTF-8 remains so."""
    found: list[dict[str, str]] = [{} for _ in lines]
    for name, column in columns_of(searched_lines(lines), patterns).items() if lines else ():
        for fields, line, value in zip(found, lines, column.to_pylist(), strict=True):
            if value is not None:
                escape = _ANY_LETTER in value and ESCAPED_BYTE.search(line)
                fields[name] = value.replace(_ANY_LETTER, escape[0]) if escape else value
    return found
