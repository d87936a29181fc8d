"""This module tells whether a value was read back as it was given, and where it was not.

It is stricter than `==` about classes and time zones, and takes NaN to equal NaN. It never shows a value, which may be
a secret.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from causalcast.datatypes.records.marks import zone_of
from causalcast.datatypes.records.models import (
    ABSENT,
    REFUSALS,
    FieldError,
    RecordModel,
    declares_one_type,
    model_if_any,
    within,
)

_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes, date, datetime, time, timedelta, UUID, Decimal})
_COLLECTIONS: Final = list, tuple, set, frozenset, deque


def difference(
    given: Any, found: Any, *, may_convert: bool = False, only_to_declared: bool = False
) -> FieldError | None:
    """Return where `found` first differs from `given`, if it does.

    With `may_convert`, plain data may have become anything, as the arguments of a constructor do: "A" may be "a" or an
    enum's member, and a dict may be a model. Any other object must still be what it was.

    `only_to_declared` limits that to the fields that declare one type or have their default. Under `Any` or a union,
    the type is a part of the value.
    """
    if given is found:
        return None
    kind: Any = type(given)
    if kind in _SCALARS:
        return None if may_convert or _is_same_scalar(given, found) else _changed(given, found)
    if (model := model_if_any(kind)) is not None:
        if type(found) is not kind:
            return _changed(given, found)
        return _record_difference(model, given, found, may_convert and not only_to_declared, only_to_declared)
    if isinstance(given, Mapping) and isinstance(found, Mapping) and given.keys() == found.keys():
        return _first(((key, value, found[key]) for key, value in given.items()), may_convert, only_to_declared)
    if isinstance(given, list | tuple | deque) and isinstance(found, list | tuple | deque):
        is_alike = len(given) == len(found) and (isinstance(given, type(found)) or isinstance(found, kind))
        if is_alike or may_convert:
            return _first(zip(range(len(given)), given, found, strict=False), may_convert, only_to_declared)
    elif _is_equal(given, found) or (may_convert and _is_convertible(given, found)):
        return None
    return _changed(given, found)


def _record_difference(
    model: RecordModel, given: Any, found: Any, converts_all: bool, only_to_declared: bool
) -> FieldError | None:
    for name, field in model.fields.items():
        value = getattr(given, name, ABSENT)
        result = getattr(found, name, ABSENT)
        may_convert = converts_all
        if only_to_declared:
            may_convert = declares_one_type(field.annotation) or difference(value, field.default) is None
        if error := difference(value, result, may_convert=may_convert, only_to_declared=only_to_declared):
            return within(name, error)
    extras = (getattr(each, "__pydantic_extra__", None) for each in (given, found))
    return difference(*extras, may_convert=converts_all) or (
        None if converts_all else _private_difference(given, found)
    )


def _first(pairs: Iterable[tuple[object, Any, Any]], may_convert: bool, only_to_declared: bool) -> FieldError | None:
    for name, given, found in pairs:
        if given is found:
            continue
        if error := difference(given, found, may_convert=may_convert, only_to_declared=only_to_declared):
            return within(name, error)
    return None


def _is_same_scalar(given: Any, found: Any) -> bool:
    if isinstance(given, datetime) and isinstance(found, datetime):
        return given.isoformat() == found.isoformat() and zone_of(given) == zone_of(found)
    try:
        return bool(given == found or (given != given and found != found))  # noqa: PLR0124 - NaN
    except REFUSALS:
        return False


def _is_equal(given: Any, found: Any) -> bool:
    kind = type(given)
    if type(found) is kind and hasattr(given, "tolist"):  # the `==` of an array gives an array
        return difference(given.tolist(), found.tolist()) is None
    has_own_equality = any("__eq__" in vars(base) for base in kind.__mro__[:-1])
    if type(found) is kind and not has_own_equality and hasattr(given, "__dict__"):
        return not isinstance(given, Enum) and difference(vars(given), vars(found)) is None
    return _is_same_scalar(given, found)


def _is_convertible(given: Any, found: Any) -> bool:
    """Return whether `given` is input that a class may turn into `found` without dropping an object."""
    if isinstance(given, Enum):
        return type(found) is type(given) or (not isinstance(found, Enum) and given.value == found)
    return given is ABSENT or _is_plain(given)


def _is_plain(value: object) -> bool:
    if isinstance(value, dict):
        return all(map(_is_plain, value.values()))
    if isinstance(value, _COLLECTIONS):
        return all(map(_is_plain, value))
    return type(value) in _SCALARS or isinstance(value, Enum | PurePath)


def _private_difference(given: Any, found: Any) -> FieldError | None:
    """Return which private attribute of a Pydantic model holds data that is lost. A lock or a client is no data."""
    for name, value in (getattr(given, "__pydantic_private__", None) or {}).items():
        is_data = type(value) in _SCALARS and given.__private_attributes__[name].default_factory is None
        if is_data and not _is_same_scalar(value, found.__pydantic_private__.get(name)):
            return FieldError(name, "a private attribute is not stored; make it a field")
    return None


def _changed(given: object, found: object) -> FieldError:
    if type(given) is type(found):
        return FieldError("", "it would be read back as another value")
    names = ("nothing" if each is ABSENT else type(each).__name__ for each in (given, found))
    reason = "its {} would be read back as {}; declare its exact type, and tag the classes of a union".format(*names)
    return FieldError("", reason)
