"""This module turns a record into the plain values that are stored, together with what its class has not read.

`dump` takes the values as they are in the instance, and never as the class would serialize them: that would write
asterisks for a secret. `StoredLayout` then gives them their stored names, and adds the fields that the class lacks.
"""

import re
from collections import defaultdict, deque
from collections.abc import Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import PurePath
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec

from causalcast.datatypes.records.marks import ordered
from causalcast.datatypes.records.models import (
    REFUSALS,
    FieldError,
    Kind,
    RecordModel,
    is_pydantic_model,
    model_if_any,
    within,
)

_STORED_TYPES: Final = bytes, datetime, date, time, timedelta, UUID, Decimal
_PLAIN: Final = frozenset({type(None), bool, int, float, str, *_STORED_TYPES})


class Origin(NamedTuple):
    """What was stored for an instance, and is not in it. It keeps the instance alive, so that its `id` stays unique."""

    instance: object
    unknown: dict[Any, Any]
    """The stored fields that its class lacks."""
    names: dict[str, str]
    """The stored name of each field that was read by an alias."""


_NO_ORIGIN: Final = Origin(None, {}, {})


class Dumped(dict[Any, Any]):
    """The plain values of an `instance` of a `model`, or of a dict, by their names in Python."""

    __slots__ = ("instance", "model")

    def __init__(self, instance: object, model: RecordModel | None) -> None:
        self.instance = instance
        self.model = model


class StoredFields(dict[Any, Any]):
    """The plain values of an instance by their stored names. `kinds` has the data types that its class wants."""

    __slots__ = ("kinds",)

    def __init__(self) -> None:
        self.kinds: dict[Any, Kind] = {}


def dump(value: Any) -> Any:
    """Return a value as plain data, in which dicts and models are `Dumped`. Raises one of `REFUSALS`."""
    kind: Any = type(value)
    if kind in _PLAIN:
        return value
    if (model := model_if_any(kind)) is not None:
        return _dump_record(value, model)
    if isinstance(value, Mapping):
        dumped = Dumped(value, None)
        dumped.update({_dump_leaf(key): _dump_part(key, each) for key, each in value.items()})
        return dumped
    if isinstance(value, list | tuple | deque):
        return [each if type(each) in _PLAIN else _dump_part(index, each) for index, each in enumerate(value)]
    if isinstance(value, set | frozenset):
        return ordered(map(dump, value))
    return _dump_leaf(value)


def _dump_part(name: object, value: object) -> Any:
    try:
        return dump(value)
    except REFUSALS as error:
        raise within(name, error) from None


def _dump_record(record: Any, model: RecordModel) -> Dumped:
    dumped = Dumped(record, model)
    for name, value in (model.values_of(record) | (getattr(record, "__pydantic_extra__", None) or {})).items():
        try:
            dumped[name] = _dump_part(name, value)
        except FieldError as error:
            try:  # a type of the program's own, for which the class may have a serializer
                options = {"mode": "json", "include": {name}, "round_trip": True, "by_alias": False, "warnings": False}
                dumped[name] = record.__pydantic_serializer__.to_python(record, **options)[name]
            except REFUSALS:
                raise error from None
    return dumped


def _dump_leaf(value: object) -> Any:
    return msgspec.to_builtins(value, builtin_types=_STORED_TYPES, enc_hook=_to_plain)


def _to_plain(value: Any) -> Any:
    """Convert what msgspec does not know. Raises `TypeError`."""
    module = type(value).__module__
    if is_pydantic_model(type(value)):
        return value.root if value.__pydantic_root_model__ else dict(value)
    if hasattr(value, "get_secret_value"):
        return value.get_secret_value()
    if module == "numpy" and not value.shape:
        return value.item()
    if isinstance(value, PurePath) or module in ("ipaddress", "pydantic.networks", "zoneinfo"):
        return str(value)
    if isinstance(value, re.Pattern):
        return value.pattern
    raise TypeError(f"a {type(value).__name__} cannot be stored; use plain values, enums, sets and models")


class StoredLayout:
    """Gives dumped values their stored form. `origins` are those of a read, by the `id` of each instance.

    An instance that was read keeps its origin wherever it moves. A new instance takes that of the one which it
    replaces: under the same name, as an equal item of the same list, or as an item with the same index and first field.

    For example, a class reads the lines `[{sku: "tea", n: 1, discount: 5}]` and lacks `discount`. The discount stays if
    the line is changed, or replaced by `Line("tea", 2)`. `Line("milk", 2)` is another line. `Line("milk", 1)` may be
    either, so an edit is refused, and an assignment takes it for another line.
    """

    def __init__(self, origins: dict[int, Origin], *, is_edit: bool) -> None:
        self._origins = origins
        self._is_edit = is_edit

    def stored(self, new: Any, old: Any = None, *, as_map_of: RecordModel | None = None) -> Any:
        """Return the stored form of `new`, which replaces `old`. Raises `FieldError`.

        `as_map_of` is the declared model where `new` is stored as a map. An instance does not know the type arguments
        of its class, which can decide the data types of its fields.
        """
        if isinstance(new, list):
            if self._origins and isinstance(old, list):
                return list(map(self.stored, new, self._counterparts(new, old)))
            return [each if type(each) in _PLAIN else self.stored(each) for each in new]
        if not isinstance(new, Dumped):
            return new
        model = new.model
        if not (isinstance(old, Dumped) and old.model is model):
            old = new
        origin = self._origins.get(id(new.instance)) or self._origins.get(id(old.instance)) or _NO_ORIGIN
        is_map = as_map_of is not None
        if as_map_of is not None and model is not None and model.kind is as_map_of.kind:
            model = as_map_of
        fields = StoredFields()
        if model is not None and not is_map:
            fields.update(model.tag)
            fields.kinds.update(dict.fromkeys(model.tag, Kind.REGISTER))
        for name, value in new.items():
            key = name
            kind = Kind.REGISTER
            nested = None
            if model is not None and name in model.fields:
                key = origin.names.get(name, name if is_map else model.encoded[name])
                kind = model.fields[name].kind
                nested = model.fields[name].nested if is_map else None
            fields.kinds[key] = kind
            try:
                fields[key] = self.stored(value, old.get(name), as_map_of=nested)
            except FieldError as error:
                raise within(name, error) from None
        fields.update({key: value for key, value in origin.unknown.items() if key not in fields})
        return list(fields.values()) if model is not None and model.is_array and not is_map else fields

    def _counterparts(self, new: list[Any], old: list[Any]) -> list[Any]:
        """Return for each item of a list the old item that it replaces, or `None`."""
        by_identity = {id(each.instance): each for each in old if isinstance(each, Dumped)}
        found: list[Any] = [by_identity.get(id(each.instance)) if isinstance(each, Dumped) else None for each in new]
        kept = set(map(id, found))
        gone = {index: each for index, each in enumerate(old) if id(each) not in kept}
        if not any(map(self._has_unknown, gone.values())):
            return found
        by_value = defaultdict[str, deque[int]](deque)
        for index, each in gone.items():
            by_value[repr(each)].append(index)
        for index, each in enumerate(new):
            if found[index] is None and (equal := by_value[repr(each)]):
                found[index] = gone.pop(equal.popleft())
        for index, each in enumerate(new):
            if found[index] is None and index in gone and _is_same_item(each, gone[index]):
                found[index] = gone.pop(index)
        if self._is_edit:
            lost = {entry for each in gone.values() if self._has_unknown(each) for entry in _entries(each)}
            for index, each in enumerate(new):
                if found[index] is None and not lost.isdisjoint(_entries(each)):
                    advice = "change that item in place, or remove it in an edit of its own"
                    raise FieldError(str(index), f"it may replace an item with fields that this class lacks; {advice}")
        return found

    def _has_unknown(self, value: object) -> bool:
        if isinstance(value, Dumped):
            origin = self._origins.get(id(value.instance))
            return bool(origin and origin.unknown) or any(map(self._has_unknown, value.values()))
        return isinstance(value, list) and any(map(self._has_unknown, value))


def _is_same_item(new: object, old: object) -> bool:
    if isinstance(new, Dumped) and isinstance(old, Dumped):
        return new.model is old.model and _entries(new)[:1] == _entries(old)[:1]
    return isinstance(new, list) and isinstance(old, list)


def _entries(item: object) -> list[str]:
    """Return the fields of an item with their values, or those of the items that it holds."""
    if isinstance(item, list):
        return [entry for each in item for entry in _entries(each)]
    return list(map(repr, item.items())) if isinstance(item, Dumped) else []
