"""This module shows an encoder the containers of a value as the program sees them.

msgspec reads the storage of a `dict`, `list` or `tuple`, and calls no method of a subclass. But Django's `QueryDict`
stores a list for each value that `items` gives, and its `ErrorList` keeps its items elsewhere.
"""

import copy
import dataclasses
import marshal
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

import msgspec

_SCALARS: Final = frozenset({str, int, float, bool, bytes, type(None), date, datetime, time, timedelta, Decimal, UUID})


def plain_containers(value: Any) -> Any:
    """Return `value`, or a copy in which no container is of a subclass.

    For a cycle, either this or the encoder raises `RecursionError`.
    """
    try:
        # This refuses every subclass, and takes a small part of the time of a walk in Python. Formats before 3 have no
        # references, and would take exponential time for a cycle that branches.
        marshal.dumps(value)
    except ValueError:
        return _copy(value)
    return value


def _copy(value: Any) -> Any:
    if isinstance(value, dict):
        return {
            key if type(key) in _SCALARS else _copy(key): each if type(each) in _SCALARS else _copy(each)
            for key, each in value.items()
        }
    if isinstance(value, list | tuple | set | frozenset):
        return tuple([each if type(each) in _SCALARS else _copy(each) for each in value])
    if isinstance(value, msgspec.Struct):
        duplicate = copy.copy(value)
        for name in value.__struct_fields__:
            msgspec.structs.force_setattr(duplicate, name, plain_containers(getattr(value, name)))
        return duplicate
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        # As in msgspec, a field without a value is omitted.
        fields = ((field.name, getattr(value, field.name, msgspec.UNSET)) for field in dataclasses.fields(value))
        return {name: _copy(each) for name, each in fields if each is not msgspec.UNSET}
    return value
