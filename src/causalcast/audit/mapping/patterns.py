"""Patterns for lines of plain text: templates such as `Task {topic}[{id}] received`, or regular expressions."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from causalcast.audit.reading.values import shown

EVERY_LINE: Final = "every_line"
"""The key of `[patterns]` for patterns that mean no event, and only give fields to the lines of events."""
EVENT: Final = "$event"
"""The field with the text of the pattern that made a line an event."""
TIME: Final = "$time"
"""The field with the first time on a line."""
SEARCHED: Final = 4096
"""Characters at the start of a line in which patterns are looked for."""

_CLOCK: Final = r"\d\d:\d\d:\d\d(?:[.,]\d+)?"
TIMESTAMP: Final = re.compile(rf"\d{{4}}[-/]\d\d[-/]\d\d[T ]{_CLOCK}(?: ?(?:Z\b|UTC|[+-]\d\d:?\d\d\b))?|\b{_CLOCK}")
COLOUR: Final = re.compile(r"\x1b\[[0-9;]*m")
VALUE: Final = re.compile(r"(?<![\w-])(?=[\w.-]{0,80}?\d)\w(?:[\w.-]|(?<=\d)[:/](?=\d))*(?<=\w)")
"""A word with a digit in it, which is taken to vary from line to line."""
_OF_A_REPLICA: Final = re.compile(r"(?:[-_.@](?:[a-z]*\d[a-z\d]*|[bcdfghj-np-tv-xz]{5,10}|[a-z])|(?<=[a-z])\d+)$")
"""A number, a single letter, or a random part of a pod's name, in which Kubernetes uses no vowels."""
_NAMED_GROUP: Final = re.compile(r"\(\?P?<(?=[^\W\d])")
_TEMPLATE_PART: Final = re.compile(r"(\{[^\W\d]\w*\}|\*|\s+)")
_WORD_CHARACTER: Final = re.compile(r"\w")
_DELIMITERS: Final = "[]()<>'\""
_BARE_VALUE: Final = r"""[^\s,;"'()\[\]{}]*[^\s,;"'()\[\]{}.:]"""
"""A value with no literal text beside it. Punctuation around the value belongs to the sentence."""


@dataclass(frozen=True, slots=True)
class LinePattern:
    """One pattern of a mapping: its text, the event that it means or `EVERY_LINE`, and its compiled form."""

    text: str
    event: str
    expression: re.Pattern[str]
    literal: str
    """Text that each matching line has. Looking for it is much quicker than the expression."""

    def fields_in(self, line: str) -> dict[str, str] | None:
        """Return the named parts of a line, or `None` if the pattern is nowhere in the line."""
        if self.literal not in line:
            return None
        found = self.expression.search(line)
        if found is None:
            return None
        return {name: value for name, value in found.groupdict().items() if value}


def compile_pattern(text: str, event: str) -> LinePattern:
    """Compile a regular expression if `text` has a named group, and else a template.

    Raises:
        ValueError: the expression is malformed, or a name stands twice.
    """
    if _NAMED_GROUP.search(text):
        source = _NAMED_GROUP.sub("(?P<", text)  # Java and JavaScript write (?<name>...)
        literal = ""
    else:
        parts = [part for part in _TEMPLATE_PART.split(text.strip("* ")) if part]
        source = _template_expression(parts)
        literal = max((part for part in parts if not _TEMPLATE_PART.fullmatch(part)), key=len, default="")
    try:
        return LinePattern(text, event, re.compile(source), literal)
    except (re.error, RecursionError, OverflowError) as error:
        raise ValueError(f"the pattern {shown(text)} is malformed: {error}") from None


def _template_expression(parts: list[str]) -> str:
    """Return the regular expression for the parts of a template. A value's pattern depends on what follows it."""
    pieces = []
    for index, part in enumerate(parts):
        following = parts[index + 1] if index + 1 < len(parts) else ""
        if part == "*":
            pieces.append(".*?")
        elif part.isspace():
            pieces.append(r"\s+")
        elif part == "{time}":
            pieces.append(rf"(?P<time>{TIMESTAMP.pattern}|\d+(?:\.\d+)?)")
        elif not _TEMPLATE_PART.fullmatch(part):
            pieces.append(re.escape(part))
        elif index == 0:
            pieces.append(rf"""(?<![^\s"'(\[=])(?P<{part[1:-1]}>{_BARE_VALUE})""")
        elif following in ("", "*"):
            pieces.append(f"(?P<{part[1:-1]}>{_BARE_VALUE})")
        elif following[0] in _DELIMITERS:  # leaves one way to match, so that no line takes long
            pieces.append(rf"(?P<{part[1:-1]}>[^\s{re.escape(following[0])}]+)")
        else:
            pieces.append(rf"(?P<{part[1:-1]}>\S+?)")
    # "handled" must not match within "unhandled".
    if parts and _WORD_CHARACTER.match(parts[0][0]):
        pieces.insert(0, r"(?<!\w)")
    if parts and _WORD_CHARACTER.match(parts[-1][-1]):
        pieces.append(r"(?!\w)")
    return "".join(pieces)


def service_of(process: str) -> str:
    """Return the name of a process without what tells replicas apart: `billing` for `billing-7d9f8c6b5-x2x4z`."""
    parts = process.removesuffix(".service").split("/")
    for at in range(len(parts)):
        while (ending := _OF_A_REPLICA.search(parts[at])) and ending.start():
            parts[at] = parts[at][: ending.start()]
    return "/".join(parts)


def fields_of(line: str, patterns: tuple[LinePattern, ...]) -> dict[str, str]:
    """Return the fields that patterns find in a line. The first pattern of an event that matches gives `EVENT`."""
    line = line[:SEARCHED].replace("\N{NO-BREAK SPACE}", " ")  # as in a log that was copied from a web page
    if "\x1b" in line:
        line = COLOUR.sub("", line)
    common: dict[str, str] = {}
    of_event: dict[str, str] = {}
    for pattern in patterns:
        if pattern.event == EVERY_LINE:
            common = (pattern.fields_in(line) or {}) | common
        elif not of_event and (found := pattern.fields_in(line)) is not None:
            of_event = found | {EVENT: pattern.text}
    if time := TIMESTAMP.search(line):
        common[TIME] = time[0]
    return common | of_event
