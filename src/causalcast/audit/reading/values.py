"""These rules give the meaning of each value in a row, whatever its type, and say why a row is unusable.

All formats share these rules and their messages. `tables` applies the same rules to whole columns.

Spreadsheets and data frames change titles and types, so a trace may also have these:

* column titles, `event`: any letter case, and titles with any separators: `Time ns`, `timeNs`.
* names: also numbers, so that `1` and `1.0` are the name `1`.
* numbers: `12.0`, `"12"`, `1.2e1`, `1,234,567`. `1.000` and `1,000` are ambiguous and not read.
* absent values: null, NaN, an empty cell; for numbers also `NA`, `NULL`, `None`.
* `time_ns`: timestamps and ISO 8601. Regional dates are ignored, and other units are not converted; both get a note.
* `context`: pairs, structs with `origin` and `counter`, or either as text.
"""

import ast
import contextlib
import math
import re
import reprlib
import unicodedata
import warnings
from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final
from uuid import UUID

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from causalcast.support.decoding import SAVE_AS_UTF8
from causalcast.trace.schema import EVENTS, MESSAGE_EVENTS, SCHEMA_FIELD, other_schema

NAMES: Final = ("process", "origin", "topic", "peer")
WORDS: Final = ("process", "event", "origin", "topic", "peer")
NUMBERS: Final = ("seq", "counter", "time_ns", "payload_bytes", "overhead_bytes")
FIELDS: Final = (*WORDS, *NUMBERS, "context", SCHEMA_FIELD)
REQUIRED: Final = ("process", "seq", "event")
EXACT_FLOAT: Final = 2**53
"""Below this number, a float represents every whole number exactly."""
NULL_WORDS: Final = frozenset({"", "na", "n/a", "<na>", "nan", "nat", "null", "none", "\\n"})
"""The spellings of an absent number or context in text, in lower case."""

_FOLDED: Final = {name.replace("_", ""): name for name in FIELDS}
_DECIMAL: Final = re.compile(r"[+-]?\d{1,30}([.,]\d{0,30})?([eE][+-]?\d{1,3})?")
_AMBIGUOUS: Final = re.compile(r"[+-]?[1-9]\d{0,2}[.,]\d{3}")
_GROUPED: Final = re.compile(r"[+-]?[1-9]\d{0,2}([., '])\d{3}(\1\d{3}){0,5}")
_BARE_NAME: Final = re.compile(r"(\[|'origin': )([^\[\]{}()'\",\s][^\[\]{}()'\",]*)(?=[,}])")
_PAIRS: Final = msgspec.json.Decoder(list[tuple[str, int]])
_CONTEXT: Final = 'a list of [origin, counter] with counters from 1, like [["paris", 1]]'
_SHORT: Final = reprlib.Repr()
_SHORT.maxstring = 60
_SHORT.maxother = 60


class Unfit(ValueError):  # noqa: N818
    """A value or a row cannot be used. For a value, the message says what was expected instead."""


class FileRefused(Exception):  # noqa: N818
    """A whole file cannot be used; `line` counts from the start of the part that is being read."""

    def __init__(self, line: int | None, reason: str) -> None:
        super().__init__(line, reason)
        self.line = line
        self.reason = reason


@lru_cache(maxsize=1024)
def field_named(title: str) -> str | None:
    """Return the field that a column title names: `Time ns`, `timeNs` and `TIME_NS` name `time_ns`."""
    return _FOLDED.get(re.sub(r"[\W_]", "", title).lower())


def columns_of(titles: Sequence[str]) -> dict[str, int]:
    """Return the index of each field's column. An exact title wins over one in another spelling.

    Raises:
        Unfit: two columns name one field.
    """
    found: dict[str, int] = {}
    for index, title in enumerate(titles):
        name = title if title in FIELDS else field_named(title)
        has_exact_match = name != title and name in titles
        if name is None or has_exact_match:
            continue
        if found.setdefault(name, index) != index:
            raise Unfit(f"two columns of one name, {name}: remove one")
    return found


def name_of(value: Any) -> str | None:
    """Return the name of a process or topic. The numbers 1 and 1.0 are the name `1`."""
    if isinstance(value, str | bytes):
        try:
            return (value.decode() if isinstance(value, bytes) else value.encode().decode()) or None
        except UnicodeError:
            raise Unfit(f"text in UTF-8: {SAVE_AS_UTF8}") from None
    if _absent(value):
        return None
    if isinstance(value, float) and abs(value) >= EXACT_FLOAT:
        raise Unfit("text or an integer: a float of this size has lost digits")
    if isinstance(value, float | Decimal):
        return str(int(value) if value == int(value) else value)
    if isinstance(value, int | UUID | date) and not isinstance(value, bool):
        return str(value)
    raise Unfit("text or a whole number")


def event_of(value: Any) -> str | None:
    """Return an event's name, in whatever letter case it was written."""
    if isinstance(value, str) and value in EVENTS:
        return value
    word = unicodedata.normalize("NFKC", name_of(value) or "").strip().lower()
    if word and word not in EVENTS:
        raise Unfit(f"one of {', '.join(sorted(EVENTS))}")
    return word or None


def number_of(value: Any, *, exact: bool = True) -> int | None:
    """Return a whole number of 64 bits. Unless it must be `exact`, a float may have lost its last digits."""
    if type(value) is not int:
        if _absent(value):
            return None
        if isinstance(value, str):
            value = _spelled(unicodedata.normalize("NFKC", value).strip())
        whole = isinstance(value, float | Decimal | int) and math.isfinite(value) and value == int(value)
        if not whole or isinstance(value, bool):
            raise Unfit("a whole number")
        if exact and isinstance(value, float) and abs(value) >= EXACT_FLOAT:
            raise Unfit("an integer: a float of this size has lost digits")
    if not -(2**63) < value < 2**63:
        raise Unfit("a whole number of at most 64 bits")
    return int(value)


def time_of(value: Any) -> int | None:
    """Return a time in nanoseconds: a whole number, a timestamp, or ISO 8601 text (UTC unless it has a zone)."""
    with contextlib.suppress(Unfit):
        return number_of(value, exact=False)
    if isinstance(value, str | datetime | timedelta):
        for kind in (pa.timestamp("ns", "UTC"), pa.timestamp("ns"), pa.duration("ns")):
            with contextlib.suppress(pa.ArrowException, ValueError, OverflowError):
                return number_of(pa.array([value], from_pandas=True).cast(kind).cast(pa.int64())[0].as_py())
    raise Unfit("whole nanoseconds of at most 64 bits (seconds times 10^9), or a time like 2024-01-31T12:00:00Z")


def context_of(value: Any) -> str | None:
    """Return a tag as JSON text, a list of pairs of strings. It may come as lists, as structs, or as text of those."""
    if isinstance(value, str | bytes):
        try:
            pairs = _PAIRS.decode(value)
            if all(origin and 1 <= counter < 2**63 for origin, counter in pairs):
                return msgspec.json.encode([(origin, str(counter)) for origin, counter in pairs]).decode()
        except msgspec.MsgspecError, UnicodeError:
            value = _literal(name_of(value) or "")
    if _absent(value):
        return None
    if not isinstance(value, list | tuple | set | frozenset):
        raise Unfit(_CONTEXT)
    return msgspec.json.encode([_dot(dot) for dot in value]).decode()


def version_refusal(value: Any) -> str | None:
    """Return why a row with this value of `schema` is not read, `None` for version 1."""
    with contextlib.suppress(Unfit):
        value = number_of(value)
    return other_schema(value)


CONVERTERS: Final[dict[str, Callable[[Any], Any]]] = {
    **dict.fromkeys(WORDS, name_of),
    **dict.fromkeys(NUMBERS, number_of),
    "event": event_of,
    "time_ns": time_of,
    "context": context_of,
}


def checked(record: Mapping[str, Any]) -> dict[str, Any]:
    """Return a row in the schema's types.

    Raises:
        Unfit: the row cannot be used; the message has the field, its value and what was expected.
    """
    row: dict[str, Any] = {}
    for name, convert in CONVERTERS.items():
        value = record.get(name)
        if value is not None and isinstance(value, np.generic | np.ndarray):
            value = value.tolist()
        try:
            row[name] = None if value is None else convert(value)
        except Unfit as error:
            raise Unfit(f"{name} is {shown(value)}, expected {error}") from None
    for name in REQUIRED:
        if row[name] is None:
            raise Unfit(f"no {name}: every row needs process, seq and event")
    event = row["event"]
    for name in ("origin", "counter") if event in MESSAGE_EVENTS else ("peer",) if event == "evict" else ():
        if row[name] is None:
            raise Unfit(f"no {name}: the event {event} needs one")
    for name, least in (("seq", 1), ("counter", 1), ("payload_bytes", 0), ("overhead_bytes", 0)):
        is_used = name != "counter" or event in MESSAGE_EVENTS
        if row[name] is not None and row[name] < least and is_used:
            raise Unfit(f"{name} is {row[name]}, expected a whole number from {least}")
    return row


def shown(value: Any) -> str:
    """Return a value as short, printable text."""
    return _SHORT.repr(value)


def _absent(value: Any) -> bool:
    if isinstance(value, str):
        return value.strip().lower() in NULL_WORDS
    return value is None or (isinstance(value, float | Decimal) and math.isnan(value))


def _spelled(text: str) -> Decimal | None:
    """Return the number that a text spells, with or without separators, or `None`. An ambiguous text is `Unfit`."""
    if _AMBIGUOUS.fullmatch(text):
        raise Unfit("digits only: the separator may mark thousands or a fraction")
    if grouped := _GROUPED.fullmatch(text):
        return Decimal(text.replace(grouped[1], ""))
    return Decimal(text.replace(",", ".")) if _DECIMAL.fullmatch(text) else None


def _literal(text: str) -> Any:
    """Return the value of JSON, of Python's `repr` (pandas) or of DuckDB's list syntax, which has bare names."""
    if _absent(text):
        return None
    with contextlib.suppress(msgspec.MsgspecError, RecursionError):
        return msgspec.json.decode(text)
    listed = re.sub(r"\}\s+\{", "}, {", text.strip())  # NumPy prints no commas
    for spelling in (_BARE_NAME.sub(lambda found: found[1] + repr(found[2]), listed), listed):
        failures = (ValueError, TypeError, SyntaxError, RecursionError, MemoryError)
        with contextlib.suppress(*failures), warnings.catch_warnings(action="ignore"):
            return [_textual(dot) for dot in ast.literal_eval(spelling)]
    raise Unfit(_CONTEXT)


def _textual(dot: Any) -> Any:
    return [dot[0], str(dot[1])] if isinstance(dot, list) and len(dot) == 2 else dot


def _dot(dot: Any) -> tuple[str, str]:
    """Return one dot of a tag as an origin and a counter, both as text. Raise `Unfit` if the value is no dot."""
    if isinstance(dot, Mapping):
        dot = (dot["origin"], dot["counter"]) if "origin" in dot and "counter" in dot else tuple(dot.values())
    if isinstance(dot, list | tuple) and len(dot) == 2:
        with contextlib.suppress(Unfit, UnicodeError, msgspec.MsgspecError):
            # An old pyarrow gives Parquet's type JSON as bytes.
            origin, counter = (each.decode() if isinstance(each, bytes) else each for each in dot)
            if isinstance(counter, str) and isinstance(origin, str) and origin[:1] == origin[-1:] == '"':
                origin = msgspec.json.decode(origin)  # DuckDB keeps the items of a mixed list as JSON text
            name = name_of(origin)
            number = number_of(counter)
            if name is not None and number is not None and number >= 1:
                return name, str(number)
    raise Unfit(_CONTEXT)


def any_true(column: pa.Array) -> bool:
    """Return whether a column of truth values has a true one. Its `true_count` may crash in pyarrow 15."""
    return bool(pc.any(column).as_py())
