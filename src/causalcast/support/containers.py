"""This module shows an encoder the containers of a value as the program sees them.

msgspec reads the storage of a `dict`, `list` or `tuple`, and calls no method of a subclass. But Django's `QueryDict`
stores a list for each value that `items` gives, and its `ErrorList` keeps its items elsewhere.
"""

from __future__ import annotations

import copy
import dataclasses
import marshal
from typing import Any

import msgspec


def plain_containers(value: Any) -> Any:
    """Return `value`, or a copy in which no container is of a subclass. Raises `RecursionError` for a cycle."""
    try:
        # This refuses every subclass, and takes a small part of the time of a walk in Python.
        marshal.dumps(value, 2)
    except ValueError:
        return _copy(value)
    return value


def _copy(value: Any) -> Any:
    if isinstance(value, dict):
        return {_copy(key): _copy(each) for key, each in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return tuple([_copy(each) for each in value])
    if isinstance(value, msgspec.Struct):
        duplicate = copy.copy(value)
        for name in value.__struct_fields__:
            msgspec.structs.force_setattr(duplicate, name, plain_containers(getattr(value, name)))
        return duplicate
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: _copy(getattr(value, field.name)) for field in dataclasses.fields(value)}
    return value
