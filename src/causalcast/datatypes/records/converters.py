"""This module turns stored values into values of a field's type, without the constraints and validators of that type.

A *converter* is a function of a `Loader`, a plain value and its path, which raises one of `REFUSALS`. It walks through
collections and unions, hands each model to the loader, and leaves all else to the library of the field's class.
"""

import sys
import types
import typing
from collections import OrderedDict, abc, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime
from functools import cache, lru_cache, partial
from pathlib import PurePath
from typing import Annotated, Any, Final, Protocol

import msgspec

from causalcast.datatypes.records.models import (
    REFUSALS,
    REMEMBERED_MODELS,
    RecordModel,
    is_pydantic_model,
    model_if_any,
    within,
)
from causalcast.datatypes.records.type_hints import without_metadata

ITEM: Final = "/*"
"""The part of a path that stands for any item of a list."""
SEARCHED_LEVELS: Final = 8
"""A type is searched so deep for models and constraints. The bound ends the search in a recursive alias."""

_COLLECTIONS: Final[dict[Any, Callable[[Any], Any]]] = {
    **{kind: kind for kind in (list, set, frozenset, deque)},
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Collection), list),
    abc.Set: frozenset,
    abc.MutableSet: set,
}
_MAPPINGS: Final = dict, abc.Mapping, abc.MutableMapping, defaultdict, OrderedDict
_UNIONS: Final = typing.Union, types.UnionType
_BOUND_TO_NOW: Final = {"FutureDatetime": datetime, "PastDatetime": datetime, "FutureDate": date, "PastDate": date}
"""Pydantic's types that are constraints."""


class Loader(Protocol):
    """What converters need of a `RecordReader`."""

    is_checked: bool

    def record(self, model: RecordModel, stored: Any, path: str) -> Any:
        """Return an instance of a model."""

    def keep(self, instance: object, unknown: dict[Any, Any], names: dict[str, str]) -> None:
        """Note what was stored for an instance, and is not in it."""


type Converter = Callable[[Loader, Any, str], Any]


@lru_cache(REMEMBERED_MODELS)
def converters_of(model: RecordModel) -> dict[str, Converter]:
    """Return the converter of each field."""
    return {name: _converter(field.annotation, model.is_pydantic) for name, field in model.fields.items()}


def _converter(annotation: Any, is_pydantic: bool) -> Converter:
    bare, metadata = without_metadata(annotation)
    metadata = tuple(each for each in metadata if each is not None)
    is_union = typing.get_origin(bare) in _UNIONS
    convert = _union(annotation, is_pydantic) if is_union else _unannotated(bare, is_pydantic)
    if is_pydantic and metadata:
        return _either(convert, _leaf(annotation, is_pydantic))  # the metadata may be all that can read the type
    constraints = [each for each in metadata if isinstance(each, msgspec.Meta)]
    return _constrained(convert, constraints) if constraints else convert


def _unannotated(bare: Any, is_pydantic: bool) -> Converter:
    origin = typing.get_origin(bare)
    arguments = typing.get_args(bare)
    if (model := _model(bare)) is not None:
        return lambda loader, value, path: loader.record(model, value, path)
    if _is_bound_to_now(bare):
        return _leaf(_BOUND_TO_NOW[bare.__name__], is_pydantic)
    if _has_forward_reference(bare) or not (_has_parts(bare) or origin is deque):
        return _leaf(bare, is_pydantic)
    if (wrapped := _wrapped(bare)) is not None:
        lazily = cache(partial(_converter, wrapped, is_pydantic))  # an alias may be recursive
        return lambda loader, value, path: lazily()(loader, value, path)  # noqa: PLW0108
    if _is_typed_dict(bare):
        return _typed_dict(bare, is_pydantic)
    parts = [_converter(each, is_pydantic) for each in arguments if each is not ...]
    if origin in _COLLECTIONS or (origin is tuple and ... in arguments):
        return _collection(_COLLECTIONS.get(origin, tuple), lambda items: parts * len(items))
    if origin is tuple:
        return _collection(tuple, lambda _: parts)
    if origin in _MAPPINGS:
        return _mapping(OrderedDict if origin is OrderedDict else dict, *parts)
    return _leaf(bare, is_pydantic)


def _model(bare: Any) -> RecordModel | None:
    kind = typing.get_origin(bare) or bare
    is_candidate = any(hasattr(kind, f"__{each}_fields__") for each in ("dataclass", "struct", "pydantic"))
    return model_if_any(bare) if is_candidate else None


def _is_bound_to_now(bare: Any) -> bool:
    return getattr(bare, "__module__", "") == "pydantic.types" and getattr(bare, "__name__", "") in _BOUND_TO_NOW


def _is_typed_dict(bare: Any) -> bool:
    return isinstance(bare, type) and hasattr(bare, "__required_keys__")


def _wrapped(bare: Any) -> Any:
    """Return the type that an alias, a `NewType` or a qualifier stands for, or `None`."""
    if typing.get_origin(bare) in (typing.Final, typing.Required, typing.NotRequired):
        return typing.get_args(bare)[0]
    return None if typing.get_origin(bare) else getattr(bare, "__value__", getattr(bare, "__supertype__", None))


def _has_parts(annotation: Any, levels: int = SEARCHED_LEVELS) -> bool:
    """Return whether a type holds a model or a constraint, so that its library cannot be left to convert it."""
    if typing.get_origin(annotation) is typing.Literal or not levels:
        return False
    if typing.get_origin(annotation) is Annotated or _is_bound_to_now(annotation):
        return True
    if _is_typed_dict(annotation) or _model(annotation) is not None:
        return True
    wrapped = _wrapped(annotation)
    return any(_has_parts(each, levels - 1) for each in (typing.get_args(annotation) if wrapped is None else [wrapped]))


def _has_forward_reference(annotation: Any, levels: int = SEARCHED_LEVELS) -> bool:
    """Return whether a type names another in a string, as a recursive alias may. Only its library can look that up."""
    bare = without_metadata(annotation)[0]
    if typing.get_origin(bare) is typing.Literal or not levels:
        return False
    parts = typing.get_args(bare) if (wrapped := _wrapped(bare)) is None else [wrapped]
    return isinstance(bare, str | typing.ForwardRef) or any(_has_forward_reference(each, levels - 1) for each in parts)


def _part(name: object, convert: Converter, loader: Loader, value: object, path: str) -> Any:
    try:
        return convert(loader, value, path)
    except REFUSALS as error:
        raise within(name, error) from None


def _require(value: object, *kinds: type) -> None:
    """Raise `TypeError` unless a stored value has one of these types."""
    if not isinstance(value, kinds):
        raise TypeError(f"it is a {type(value).__name__}, and not a {kinds[0].__name__}")


def _collection(make: Callable[[Any], Any], parts_for: Callable[[list[Any]], list[Converter]]) -> Converter:
    def convert(loader: Loader, value: Any, path: str) -> Any:
        _require(value, list, tuple)
        parts = parts_for(value)
        if len(parts) != len(value):
            raise ValueError(f"it has {len(value)} items, and not {len(parts)}")
        return make(_part(index, parts[index], loader, each, path + ITEM) for index, each in enumerate(value))

    return convert


def _mapping(make: Callable[[Any], Any], keys: Converter, values: Converter) -> Converter:
    def convert(loader: Loader, value: Any, path: str) -> Any:
        _require(value, dict)
        return make(
            (_part(key, keys, loader, key, path), _part(key, values, loader, each, f"{path}/{key}"))
            for key, each in value.items()
        )

    return convert


def _typed_dict(kind: Any, is_pydantic: bool) -> Converter:
    @cache
    def parts() -> dict[str, Converter]:
        hints = typing.get_type_hints(kind, include_extras=True)
        return {name: _converter(hint, is_pydantic) for name, hint in hints.items()}

    def convert(loader: Loader, value: Any, path: str) -> Any:
        _require(value, dict)
        known = parts()
        if missing := kind.__required_keys__ - value.keys():
            raise ValueError(f"it lacks the key {min(missing)!r}")
        result = {
            key: _part(key, known[key], loader, each, f"{path}/{key}") for key, each in value.items() if key in known
        }
        loader.keep(result, {key: each for key, each in value.items() if key not in known}, {})
        return result

    return _either(convert, _leaf(kind, is_pydantic))  # only its library may know the names in its annotations


def _union(annotation: Any, is_pydantic: bool) -> Converter:
    """Return a converter that takes the member which the library takes, or else the one that knows most fields."""
    every = typing.get_args(without_metadata(annotation)[0])
    members = [each for each in every if each not in (type(None), msgspec.UnsetType)]
    choices = [(_model(without_metadata(each)[0]), _converter(each, is_pydantic)) for each in members]
    by_library = _leaf(annotation, is_pydantic)
    has_parts = any(map(_has_parts, members))

    def convert(loader: Loader, value: Any, path: str) -> Any:
        if value is None and type(None) in every:
            return None
        candidates = choices
        if len(choices) > 1:
            names = value.keys() if isinstance(value, dict) else set()
            candidates = sorted(choices, key=lambda choice: -len(names & choice[0].fields.keys()) if choice[0] else 0)
            with suppress(*REFUSALS):
                found = by_library(loader, value, path)
                if not has_parts or not isinstance(value, dict | list):
                    return found
                chosen = [each for each in choices if each[0] is not None and each[0].kind is type(found)]
                if not chosen:
                    return _first_alike(found, [each for model, each in choices if model is None], loader, value, path)
                candidates = chosen
        errors = []
        for _, member in candidates:
            try:
                return member(loader, value, path)
            except REFUSALS as error:
                errors.append(error)
        raise errors[0]

    return convert


def _first_alike(found: object, members: list[Converter], loader: Loader, value: object, path: str) -> Any:
    """Return what the library has `found`, but made by a converter if one can, since that keeps unknown fields."""
    for member in members:
        with suppress(*REFUSALS):
            if (converted := member(loader, value, path)) == found:
                return converted
    return found


def _either(first: Converter, second: Converter) -> Converter:
    def convert(loader: Loader, value: Any, path: str) -> Any:
        try:
            return first(loader, value, path)
        except REFUSALS:
            with suppress(*REFUSALS):
                return second(loader, value, path)
            raise

    return convert


def _constrained(inner: Converter, constraints: list[msgspec.Meta]) -> Converter:
    """Return a converter that checks msgspec's constraints on a write. Pydantic's are checked by the class."""

    def convert(loader: Loader, value: Any, path: str) -> Any:
        converted = inner(loader, value, path)
        if loader.is_checked and converted is not None:
            msgspec.convert(converted, Annotated[type(converted), *constraints], dec_hook=_from_plain)
        return converted

    return convert


def _leaf(annotation: Any, is_pydantic: bool) -> Converter:
    adapter = cache(partial(_adapter, annotation))

    def convert(_loader: Loader, value: Any, _path: str) -> Any:
        if type(value) is annotation:
            return value
        if is_pydantic:
            return adapter().validate_python(value, strict=False, by_alias=False, by_name=True)
        return msgspec.convert(value, annotation, dec_hook=_from_plain)

    return convert


def _adapter(annotation: Any) -> Any:
    pydantic = sys.modules["pydantic"]
    try:
        try:
            adapter = pydantic.TypeAdapter(annotation)
        except pydantic.PydanticSchemaGenerationError:
            adapter = pydantic.TypeAdapter(annotation, config={"arbitrary_types_allowed": True})
        adapter.rebuild()  # which raises for a name that only the class can look up
    except (pydantic.PydanticUserError, NameError) as error:
        raise TypeError(error) from None
    return adapter


def _from_plain(kind: Any, value: Any) -> Any:
    """Convert to what msgspec does not know. Raises `TypeError` and `ValueError`."""
    if is_pydantic_model(kind):
        return kind.__pydantic_validator__.validate_python(value, strict=False, by_alias=False, by_name=True)
    if isinstance(kind, type) and (issubclass(kind, PurePath) or kind.__module__ in ("ipaddress", "zoneinfo")):
        return kind(value)
    raise TypeError(f"a {getattr(kind, '__name__', kind)} cannot be read; use plain values, enums, sets and models")
