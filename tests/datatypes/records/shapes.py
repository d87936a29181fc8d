"""Strategies for the types of fields and for classes, each with its values."""

import base64
import hashlib
import itertools
from collections import deque
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import numpy as np
import pydantic
from hypothesis import strategies as st

from causalcast.datatypes import COUNTER, TEXT
from tests.datatypes.records.classes import KINDS, Colour, model

PARIS = ZoneInfo("Europe/Paris")
ZONES = st.sampled_from([None, UTC, PARIS, ZoneInfo("Europe/Berlin")])
AUTUMN = datetime(2027, 10, 31, 2, 30)  # this time occurs twice in both zones
WORDS = st.text("ab/é", max_size=3)
HASHED = Annotated[str, pydantic.AfterValidator(lambda text: hashlib.sha256(text.encode()).hexdigest())]
ARRAY = Annotated[np.ndarray, pydantic.PlainValidator(np.array), pydantic.PlainSerializer(lambda it: it.tolist())]


class Shape(NamedTuple):
    """A type, a strategy for what a constructor takes as such, and whether that must be accepted."""

    hint: Any
    values: Any
    is_ordinary: bool = True


LEAVES = [
    Shape(int, st.integers(-(2**63), 2**63 - 1)),
    Shape(float, st.floats(allow_nan=False)),
    Shape(str, WORDS),
    Shape(bool, st.booleans()),
    Shape(bytes, st.binary(max_size=3)),
    Shape(Decimal, st.decimals(-9, 9, places=2)),
    Shape(UUID, st.uuids()),
    Shape(date, st.dates()),
    Shape(datetime, st.builds(AUTUMN.replace, tzinfo=ZONES, fold=st.integers(0, 1), day=st.integers(30, 31))),
    Shape(timedelta, st.timedeltas()),
    Shape(Colour, st.sampled_from(Colour)),
    Shape(Path, st.just(Path("a/b"))),
    Shape(IPv4Address, st.ip_addresses(v=4)),
    Shape(int | str, st.sampled_from([1, "1"])),
    Shape(set[str], st.sets(WORDS)),
    Shape(frozenset[Colour], st.frozensets(st.sampled_from(Colour))),
    Shape(int, st.just(2**70), is_ordinary=False),
    Shape(Any, st.sampled_from([1, (1,), {1}, [Colour.RED], {"a": None}]), is_ordinary=False),
    Shape(Colour | str, st.sampled_from([Colour.RED, "red", "green"]), is_ordinary=False),
]
PYDANTIC_LEAVES = [
    Shape(pydantic.SecretStr, WORDS),
    Shape(pydantic.HttpUrl, st.just("https://example.org/a")),
    Shape(pydantic.Base64Bytes, st.binary(max_size=8).map(base64.b64encode)),
    Shape(pydantic.Json[list[int]], st.just("[1]")),
    Shape(Annotated[str, pydantic.AfterValidator(str.upper)], WORDS),
    Shape(HASHED, WORDS),
    Shape(pydantic.JsonValue, st.sampled_from([1, "1", [True, 1.0], {"a": [None]}])),
]
MERGING = [Shape(Annotated[int, COUNTER], st.integers(-9, 9)), Shape(Annotated[str, TEXT], WORDS)]
NUMBERS = itertools.count()


def class_of(kind, fields, *, renames=False):
    hints = {f"field_{index}": each.hint for index, each in enumerate(fields)}
    name = f"Model{next(NUMBERS)}"
    keys = list(hints)
    if renames and kind == "pydantic":
        made = pydantic.create_model(name, __config__={"alias_generator": str.upper, "extra": "forbid"}, **hints)
        keys = [key.upper() for key in keys]
    elif renames and kind == "struct":
        made = msgspec.defstruct(name, hints.items(), rename="camel", tag=True, array_like=len(hints) == 2)
    else:
        made = model(kind, name, **hints)
    values = st.fixed_dictionaries({key: each.values for key, each in zip(keys, fields, strict=True)})
    return Shape(made, values.map(lambda given: made(**given)), all(each.is_ordinary for each in fields))


@st.composite
def classes(draw, kind, depth):
    fields = draw(st.lists(shapes(kind, depth) | st.sampled_from(MERGING), min_size=1, max_size=3))
    return class_of(kind, fields, renames=draw(st.booleans()))


@st.composite
def shapes(draw, kind, depth):
    form = draw(st.sampled_from(["leaf", "class", "list", "dict", "tuple", "optional", "twins"])) if depth else "leaf"
    if form == "leaf":
        return draw(st.sampled_from(PYDANTIC_LEAVES * 2 * (kind == "pydantic") + LEAVES))
    if form == "class":
        return draw(classes(kind if kind == "pydantic" else draw(st.sampled_from(KINDS)), depth - 1))
    inner = draw(shapes(kind, depth - 1))
    if form == "twins":
        one, other = class_of(kind, [inner]), class_of(kind, [inner])
        return Shape(one.hint | other.hint, one.values | other.values, is_ordinary=False)
    hint, values = {
        "list": (list[inner.hint], st.lists(inner.values, max_size=3)),
        "dict": (dict[str, inner.hint], st.dictionaries(WORDS, inner.values, max_size=2)),
        "tuple": (tuple[int, inner.hint], st.tuples(st.just(1), inner.values)),
        "optional": (inner.hint | None, inner.values | st.none()),
    }[form]
    return Shape(hint, values, inner.is_ordinary)


def described(value):
    """Return all that a program can see of a value, without the product's own comparison."""
    names = getattr(value, "__struct_fields__", None) or getattr(value, "__dataclass_fields__", None)
    if names := names or getattr(type(value), "__pydantic_fields__", None):
        return type(value), [described(getattr(value, name)) for name in names]
    if isinstance(value, dict):
        return {key: described(each) for key, each in value.items()}
    if isinstance(value, list | tuple | deque):
        return type(value), list(map(described, value))
    if isinstance(value, datetime):
        return value.isoformat(), getattr(value.tzinfo, "key", None)
    return type(value), value.tolist() if isinstance(value, np.ndarray) else value
