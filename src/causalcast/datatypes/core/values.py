"""This module checks and packs what users pass in. It runs at the author, so that applying cannot fail elsewhere."""

import math
import reprlib
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple, TypeAlias
from uuid import UUID

import msgspec

from causalcast.datatypes.core.errors import InvalidValueError
from causalcast.support.containers import plain_containers

MAX_DEPTH = 64
"""Levels of maps within maps, and of lists and dicts within one value."""
MIN_INTEGER = -(2**63)
MAX_INTEGER = 2**63 - 1
MAX_ELEMENT = 2**64 - 1
"""The greatest integer in a set. It is that of a plain value, since a record's field may be stored as either."""

EXTENDED = b"\xc1"
"""The first byte of a packed value that has a type which MessagePack lacks. No MessagePack begins so."""

_SCALARS = frozenset((str, int, float, bool, bytes, type(None)))
_MODEL_ATTRIBUTES = "__dataclass_fields__", "__struct_fields__", "__pydantic_fields__"

Element: TypeAlias = str | bytes | int | UUID | date | tuple[str | bytes | int, ...]


class _Extension(NamedTuple):
    """A type that is stored as text in a MessagePack extension."""

    kind: type
    write: Callable[[Any], str]
    read: Callable[[str], Any]


_EXTENSIONS = (  # the index is the extension's code; a datetime is a date too
    _Extension(datetime, datetime.isoformat, datetime.fromisoformat),
    _Extension(date, date.isoformat, date.fromisoformat),
    _Extension(time, time.isoformat, time.fromisoformat),
    _Extension(
        timedelta,
        lambda span: str(span // timedelta.resolution),
        lambda text: timedelta(microseconds=int(text)),
    ),
    _Extension(UUID, lambda value: value.hex, UUID),
    _Extension(Decimal, Decimal.__str__, Decimal),
)
_EXTENSION_TYPES = tuple(each.kind for each in _EXTENSIONS)
_decode = msgspec.msgpack.Decoder(ext_hook=lambda code, text: _EXTENSIONS[code].read(str(text, "ascii"))).decode


def _plain(value: Any) -> Any:
    """Return the plain value of an instance of a subclass, without calling any method that the subclass defines."""
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    return bytes(memoryview(value))


def _is_integer(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)


_encode = msgspec.msgpack.Encoder(enc_hook=_plain).encode


def refusal(value: object, role: str, wanted: str) -> InvalidValueError:
    """Return the error for a value that cannot play `role`."""
    huge = isinstance(value, int) and value.bit_length() > 128  # Python refuses to print very long integers
    shown = "an integer of more than 128 bits" if huge else reprlib.repr(value)
    return InvalidValueError(f"{shown} cannot be {role}; {_advice(value, role)}use {wanted}")


def _advice(value: object, role: str) -> str:
    """Return what to write in place of a value that programs often have, if anything is known."""
    kind = type(value)
    if isinstance(value, Enum):
        return "write its `.value`, or keep it in a field of records(name, Model); otherwise "
    if kind.__module__ == "numpy":
        return "write its `.tolist()`; otherwise " if getattr(value, "shape", ()) else "write its `.item()`; otherwise "
    if role == "a value" and isinstance(value, set | frozenset):
        return "write `sorted(value)`, or add its elements to set(name); otherwise "
    if role == "a value" and any(hasattr(kind, each) for each in _MODEL_ATTRIBUTES):
        return f"keep it in records(name, {kind.__name__}); otherwise "
    return ""


def checked_text(value: object, role: str) -> str:
    """Return a string that UTF-8 can encode; of a subclass such as `StrEnum`, the plain string."""
    if type(value) is str and value.isascii():
        return value
    if not isinstance(value, str):
        raise refusal(value, role, "a str")
    try:
        return str.encode(value).decode()
    except UnicodeEncodeError:
        raise refusal(value, role, "a str without lone surrogates") from None


def checked_integer(value: object, role: str) -> int:
    """Return a signed integer of 64 bits; of a subclass such as `IntEnum`, the plain integer. A bool is refused."""
    if type(value) is int and MIN_INTEGER <= value <= MAX_INTEGER:
        return value
    if _is_integer(value) and MIN_INTEGER <= (plain := _plain(value)) <= MAX_INTEGER:
        return int(plain)
    raise refusal(value, role, "an int of at most 64 bits")


def checked_number(value: object, role: str) -> float:
    """Return a signed integer of 64 bits, or a float other than NaN."""
    if _is_integer(value):
        return checked_integer(value, role)
    if isinstance(value, float) and not math.isnan(value):
        return float.__float__(value)
    raise refusal(value, role, "an int or a float other than NaN")


def checked_element(value: object) -> Any:
    """Return an element of a set as it is stored: a UUID or a date becomes `(None, code, text)`.

    Floats, booleans, decimals and datetimes are refused: members would differ on which of 1 and 1.0 they hold.
    """
    if type(value) is str and value.isascii():
        return value
    if isinstance(value, UUID | date) and not isinstance(value, datetime):
        return None, *_extension(value)
    return tuple(map(_atom, value)) if isinstance(value, tuple) else _atom(value)


def _is_extended(element: Any) -> bool:
    """Return whether a stored element is a UUID or a date."""
    return type(element) is tuple and len(element) == 3 and element[0] is None


def plain_element(element: Any) -> Any:
    """Return an element of a set as the application gave it to `checked_element`."""
    return _EXTENSIONS[element[1]].read(element[2]) if _is_extended(element) else element


def pack(value: object) -> bytes:
    """Return a plain value as bytes, out of reach of later changes by the caller. Tuples become lists.

    An instance of a subclass of `str`, `bytes`, `int` or `float` becomes its plain value. One of a subclass of `dict`,
    `list` or `tuple` becomes what its `items` or its iteration gives.
    """
    waiting: list[tuple[Any, int]] = [(value, 0)]
    extended = False
    has_subclass = False
    while waiting:
        item, depth = waiting.pop()
        if depth > MAX_DEPTH:
            raise refusal(value, "a value", f"at most {MAX_DEPTH} levels of lists and dicts")
        kind = type(item)
        if kind in _SCALARS:
            continue
        if isinstance(item, dict):
            has_subclass |= kind is not dict
            waiting += [(part, depth + 1) for entry in item.items() for part in entry]
        elif isinstance(item, (list, tuple)):
            has_subclass |= kind is not list and kind is not tuple
            waiting += [(part, depth + 1) for part in item]
        elif not isinstance(item, (int, float, str, bytes)):
            if not isinstance(item, _EXTENSION_TYPES):
                wanted = "None, bool, int, float, str, bytes, dates, times, UUID, Decimal, or lists and dicts of these"
                raise refusal(item, "a value", wanted)
            extended = True
    try:
        if has_subclass:
            value = plain_containers(value)
        return _pack_extended(value) if extended else _encode(value)
    except (TypeError, OverflowError, UnicodeEncodeError) as error:
        raise InvalidValueError(f"the value cannot be sent ({error}); use plain types, and ints of 64 bits") from None


def unpack(packed: bytes) -> Any:
    """Return a new plain value from what `pack` has made."""
    return _decode(packed.removeprefix(EXTENDED))


def _pack_extended(value: object) -> bytes:
    """Pack a value with the types of format 2. The encoder has no hook for these, and would write them as strings."""
    parts = [EXTENDED]
    waiting = [value]
    while waiting:
        item = waiting.pop()
        if isinstance(item, dict):
            parts.append(b"\xdf" + len(item).to_bytes(4))  # map 32
            waiting += reversed([part for entry in item.items() for part in entry])
        elif isinstance(item, (list, tuple)):
            parts.append(b"\xdd" + len(item).to_bytes(4))  # array 32
            waiting += reversed(item)
        elif isinstance(item, _EXTENSION_TYPES):
            code, text = _extension(item)
            parts.append(_encode(msgspec.msgpack.Ext(code, text.encode())))
        else:
            parts.append(_encode(item))
    return b"".join(parts)


def _extension(value: object) -> tuple[int, str]:
    return next((code, each.write(value)) for code, each in enumerate(_EXTENSIONS) if isinstance(value, each.kind))


def _atom(value: object) -> str | bytes | int:
    if _is_integer(value):
        if MAX_INTEGER < (plain := _plain(value)) <= MAX_ELEMENT:
            return int(plain)
        return checked_integer(value, "an element")
    if isinstance(value, str):
        return checked_text(value, "an element")
    if isinstance(value, bytes):
        return bytes(memoryview(value))
    raise refusal(value, "an element", "a str, bytes, an int, a tuple of these, a UUID or a date")
