"""This module refuses a class of records whose fields would not merge as their annotations say."""

import typing
from functools import lru_cache
from typing import Any, Final, Literal

from causalcast.datatypes.core.values import refusal
from causalcast.datatypes.records.models import COUNTER, REMEMBERED_MODELS, TEXT, Kind, RecordModel, model_of
from causalcast.datatypes.records.type_hints import is_unresolved, meaning

SEARCHED_LEVELS: Final = 8
"""A type is searched so deep for `COUNTER` and `TEXT`. The bound ends the search in a recursive alias."""
_MARKED_TYPES: Final = {COUNTER: "int", TEXT: "str"}


@lru_cache(REMEMBERED_MODELS)
def checked_model_of(kind: Any) -> RecordModel:
    """Return the model of a class whose instances are stored as maps. Raises `InvalidValueError`."""
    _check(RecordModel(kind))  # not `model_of`, which would remember a name that the program can still define
    return model_of(kind)


def _check(model: RecordModel) -> None:
    for name, field in model.fields.items():
        role = f"the type of {model.kind.__name__}.{name}"
        bare, _ = meaning(field.annotation)
        is_set = typing.get_origin(bare) in (set, frozenset)
        for part in (bare, *(meaning(each)[0] for each in typing.get_args(bare) if is_set)):
            if is_unresolved(part):
                raise refusal(part, role, "a type that is defined when `records` is called, since it decides the merge")
        if ignored := _marks_in(field.annotation, SEARCHED_LEVELS, set()) - {field.kind}:
            mark = min(ignored, key=lambda each: each.name)
            wanted = f"Annotated[{_MARKED_TYPES[mark]}, {mark.name}]"
            raise refusal(bare, role, f"{mark.name} only as in {wanted}, as the whole type of a field")
        if field.nested is not None:
            _check(field.nested)


def _marks_in(annotation: Any, levels: int, seen: set[type]) -> set[Kind]:
    """Return the marks in a type, apart from those of record classes, which also serve where they do merge."""
    bare, metadata = meaning(annotation)
    marks = {mark for mark in _MARKED_TYPES if any(each is mark for each in metadata)}
    for part in _parts(bare, seen) if levels else ():
        marks |= _marks_in(part, levels - 1, seen)
    return marks


def _parts(bare: Any, seen: set[type]) -> list[Any]:
    """Return the types within a type whose values are stored as plain data."""
    kind = typing.get_origin(bare) or bare
    if kind is Literal or (hasattr(kind, "__dataclass_fields__") or hasattr(kind, "__struct_fields__")):
        return []
    parts = list(typing.get_args(bare))
    if not isinstance(kind, type) or kind in seen:
        return parts
    if getattr(kind, "__pydantic_root_model__", False):
        seen.add(kind)
        return [kind.__pydantic_fields__["root"].rebuild_annotation()]  # type: ignore[attr-defined]
    if hasattr(kind, "__required_keys__") or (issubclass(kind, tuple) and hasattr(kind, "_fields")):
        seen.add(kind)
        try:
            return [*parts, *typing.get_type_hints(kind, include_extras=True).values()]
        except NameError:  # only the library of the class may know these names
            return parts
    return parts
