"""Checks of what users pass in. They run at the author, so that applying an operation cannot fail elsewhere."""

from __future__ import annotations

import math
import reprlib
from typing import Any, TypeAlias

import msgspec

from causalcast.datatypes.base import encode
from causalcast.datatypes.errors import InvalidValueError

MAX_DEPTH = 64
"""Levels of maps within maps, and of lists and dicts within one value."""
MIN_INTEGER, MAX_INTEGER = -(2**63), 2**63 - 1

Element: TypeAlias = str | bytes | int | tuple[str | bytes | int, ...]

unpack = msgspec.msgpack.Decoder().decode


def refusal(value: object, role: str, wanted: str) -> InvalidValueError:
    """The error for a value that cannot play `role`."""
    huge = isinstance(value, int) and value.bit_length() > 128  # Python refuses to print very long integers
    shown = "an integer of more than 128 bits" if huge else reprlib.repr(value)
    return InvalidValueError(f"{shown} cannot be {role}; use {wanted}")


def checked_text(value: object, role: str) -> str:
    """A string that UTF-8 can encode; of a subclass such as `StrEnum`, the plain string."""
    if type(value) is str and value.isascii():
        return value
    if not isinstance(value, str):
        raise refusal(value, role, "a str")
    try:
        return value.encode().decode()
    except UnicodeEncodeError:
        raise refusal(value, role, "a str without lone surrogates") from None


def checked_integer(value: object, role: str) -> int:
    """A signed integer of 64 bits."""
    if type(value) is int and MIN_INTEGER <= value <= MAX_INTEGER:
        return value
    raise refusal(value, role, "an int of at most 64 bits")


def checked_number(value: object, role: str) -> float:
    """A signed integer of 64 bits, or a float other than NaN."""
    if type(value) is int:
        return checked_integer(value, role)
    if isinstance(value, float) and not math.isnan(value):
        return float(value)
    raise refusal(value, role, "an int or a float other than NaN")


def checked_element(value: object) -> Element:
    """An element of a set. Floats and booleans are refused: members would differ on which of 1 and 1.0 they hold."""
    if type(value) is str and value.isascii():
        return value
    return tuple(map(_atom, value)) if isinstance(value, tuple) else _atom(value)


def pack(value: object) -> bytes:
    """A plain value as bytes, out of reach of later changes by the caller. Tuples become lists."""
    waiting: list[tuple[Any, int]] = [(value, 0)]
    while waiting:
        item, depth = waiting.pop()
        if depth > MAX_DEPTH:
            raise refusal(value, "a value", f"at most {MAX_DEPTH} levels of lists and dicts")
        if isinstance(item, dict):
            waiting += [(part, depth + 1) for entry in item.items() for part in entry]
        elif isinstance(item, (list, tuple)):
            waiting += [(part, depth + 1) for part in item]
        elif item is not None and not isinstance(item, (int, float, str, bytes)):
            raise refusal(item, "a value", "None, bool, int, float, str, bytes, or lists and dicts of these")
    try:
        return encode(value)
    except (TypeError, OverflowError, UnicodeEncodeError) as error:
        raise InvalidValueError(f"the value cannot be sent ({error}); use plain types, and ints of 64 bits") from None


def _atom(value: object) -> str | bytes | int:
    if type(value) is int:
        return checked_integer(value, "an element")
    if isinstance(value, str):
        return checked_text(value, "an element")
    if type(value) is bytes:
        return value
    raise refusal(value, "an element", "a str, bytes, an int, or a tuple of these")
