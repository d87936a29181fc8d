"""Classes of the three kinds, made from one description."""

import dataclasses
import enum

import msgspec
import pydantic
import pytest

KINDS = "dataclass", "struct", "pydantic"
each_kind = pytest.mark.parametrize("kind", KINDS)


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


def model(kind, name, /, **fields):
    """Return a class of one kind. A field is a type, or a type with a function that makes its default."""
    fields = {key: each if isinstance(each, tuple) else (each, None) for key, each in fields.items()}
    if kind == "pydantic":
        made = {key: (hint, pydantic.Field(default_factory=new) if new else ...) for key, (hint, new) in fields.items()}
        return pydantic.create_model(name, **made)
    field, make = (
        (msgspec.field, msgspec.defstruct) if kind == "struct" else (dataclasses.field, dataclasses.make_dataclass)
    )
    listed = [(key, hint, field(default_factory=new)) if new else (key, hint) for key, (hint, new) in fields.items()]
    return make(name, listed, kw_only=True)
