"""Matches a template such as `Billed order {id} {topic}-{partition}` against a column of lines.

A template runs on RE2, which Arrow includes, and which never backtracks: its time is linear in the line, however many
stars it has. But RE2 is seven times quicker where it need not search, and has only one way to go on at each character.
So a template without stars is first tried in such a *strict* form, from the first place at which a line has its first
word. There `{topic}` ends at the first `-`. That is also the shortest value, which the *general* form prefers: so a
strict match is the general one. Only the lines in which it fails, as for the topic `eu-orders`, need the general form.
"""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

_CLOCK: Final = r"\d\d:\d\d:\d\d(?:[.,]\d+)?"
TIME_EXPRESSION: Final = rf"\d{{4}}[-/]\d\d[-/]\d\d[T ]{_CLOCK}(?: ?(?:Z\b|UTC|[+-]\d\d:?\d\d\b))?|\b{_CLOCK}"
TEMPLATE_PART: Final = re.compile(r"(\{[^\W\d]\w*\}|\*|\s+)")
_WORD_CHARACTER: Final = re.compile(r"\w")
_DELIMITERS: Final = "[]()<>'\""
_PUNCTUATION: Final = r""",;"'()\[\]{}"""
"""What ends a value with no literal text beside it, since it belongs to the sentence."""
_NOT_ASCII: Final = r"\x7f-\x{10ffff}"
_MAY_PRECEDE_A_WORD: Final = np.array([code < 128 and not _WORD_CHARACTER.match(chr(code)) for code in range(256)])


class _Alphabet(NamedTuple):
    """The contents of RE2's character classes for what Python calls a space and a character of a word."""

    space: str
    word: str


_ASCII: Final = _Alphabet(r"\t-\r\x1c- ", r"\w")
_UNICODE: Final = _Alphabet(r"\t-\r\x1c- \x85\pZ", r"\pL\pN_")
"""These classes are large, and make RE2 several times slower. So they are used only on lines that need them."""


def values_in(lines: pa.Array, parts: Sequence[str]) -> pa.StructArray:
    """Return, for each line, the values of a template's names in their order, or null if the template is not in it."""
    strict = _strict_expression(parts)
    if strict is None or not len(lines):
        return _by_general_form(lines, parts)
    rows, tails, is_whole_word = _from_first(lines, parts[0])
    found = pc.extract_regex(tails, strict)
    is_settled = np.asarray(found.is_valid()) & (is_whole_word | (not _WORD_CHARACTER.match(parts[0])))
    places = np.full(len(lines), -1)
    places[rows] = np.arange(len(rows))
    if len(others := rows[~is_settled]):
        places[others] = len(rows) + np.arange(len(others))
        found = pa.concat_arrays([found, _by_general_form(lines.take(others), parts)])
    return found.take(pa.array(places, mask=places < 0))


def _by_general_form(lines: pa.Array, parts: Sequence[str]) -> pa.StructArray:
    _, data = _buffers(lines)
    return pc.extract_regex(lines, _general_expression(parts, _ASCII if data.max(initial=0) < 128 else _UNICODE))


def _buffers(lines: pa.Array) -> tuple[NDArray[np.int32], NDArray[np.uint8]]:
    """Return where each line begins and the last ends, and the bytes of all lines."""
    _, offsets, data = lines.buffers()
    if not len(lines) or data is None:
        return np.zeros(len(lines) + 1, np.int32), np.zeros(0, np.uint8)
    starts = np.frombuffer(offsets, np.int32, len(lines) + 1, 4 * lines.offset)
    return starts - starts[0], np.frombuffer(data, np.uint8)[starts[0] : starts[-1]]


def _from_first(lines: pa.Array, word: str) -> tuple[NDArray[np.intp], pa.Array, NDArray[np.bool_]]:
    """Return the rows that have a word, their text from its first place on, and whether no letter may precede it."""
    starts, data = _buffers(lines)
    wanted = word.encode()
    at = np.flatnonzero(data[: max(len(data) - len(wanted) + 1, 0)] == wanted[0])
    for distance, byte in enumerate(wanted[1:], start=1):
        at = at[data[at + distance] == byte]
    rows = np.searchsorted(starts, at, side="right") - 1
    is_first = np.diff(rows, prepend=-1) > 0
    at = at[is_first]
    rows = rows[is_first]
    # Between two tails lies what is not wanted, as every second text of one array over the same bytes.
    edges = np.column_stack([at, starts[rows + 1]]).ravel().astype(np.int32)
    pieces = pa.StringArray.from_buffers(len(edges), pa.py_buffer(np.append(np.int32(0), edges)), pa.py_buffer(data))
    is_whole_word = (at == starts[rows]) | _MAY_PRECEDE_A_WORD[data[at - 1]]
    return rows, pieces.take(np.arange(1, len(edges), 2)), is_whole_word


def _general_expression(parts: Sequence[str], alphabet: _Alphabet) -> str:
    """Return RE2's expression for the parts of a template. A value's expression depends on what follows it."""
    space, word = alphabet
    bare_value = f"[^{space}{_PUNCTUATION}]*[^{space}{_PUNCTUATION}.:]"
    pieces = []
    for index, part in enumerate(parts):
        following = parts[index + 1] if index + 1 < len(parts) else ""
        group = f"?P<part{index}>"  # RE2 takes fewer names than a template does
        if part == "*":
            pieces.append(".*?")
        elif part.isspace():
            pieces.append(f"[{space}]+")
        elif part == "{time}":
            pieces.append(rf"({group}{TIME_EXPRESSION}|\d+(?:\.\d+)?)")
        elif not TEMPLATE_PART.fullmatch(part):
            pieces.append(re.escape(part))
        elif index == 0:
            pieces.append(rf"""(?:^|[{space}"'(\[=])({group}{bare_value})""")
        elif following in ("", "*"):
            pieces.append(f"({group}{bare_value})")
        elif following[0] in _DELIMITERS:
            pieces.append(f"({group}[^{space}{re.escape(following[0])}]+)")
        else:
            pieces.append(f"({group}[^{space}]+?)")
    # "handled" must not match within "unhandled".
    if parts and _WORD_CHARACTER.match(parts[0][0]):
        pieces.insert(0, f"(?:^|[^{word}])")
    if parts and _WORD_CHARACTER.match(parts[-1][-1]):
        pieces.append(f"(?:[^{word}]|$)")
    return "".join(pieces)


def _strict_expression(parts: Sequence[str]) -> str | None:
    """Return the strict form of a template, whose values are ASCII, or `None` if it has no such form."""
    if not parts or TEMPLATE_PART.fullmatch(parts[0]) or not {"*", "{time}"}.isdisjoint(parts):
        return None
    no_value = _ASCII.space + _NOT_ASCII
    pieces = ["^"]
    for index, (part, following) in enumerate(zip(parts, (*parts[1:], ""), strict=True)):
        if part.isspace():
            pieces.append(" +")
        elif not TEMPLATE_PART.fullmatch(part):
            pieces.append(re.escape(part))
        elif not following:
            pieces.append(f"(?P<part{index}>[^{no_value}{_PUNCTUATION}.:]+)[.:]?(?:[ {_PUNCTUATION}]|$)")
        elif following.isspace() or not TEMPLATE_PART.fullmatch(following):
            pieces.append(f"(?P<part{index}>[^{no_value}{re.escape(following[0])}]+)")
        else:
            return None
    if _WORD_CHARACTER.match(parts[-1][-1]):
        pieces.append(rf"(?:[^\w{_NOT_ASCII}]|$)")
    return "".join(pieces)
