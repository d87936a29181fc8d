"""The channel layer writes what msgspec writes, except that subclasses of containers are as the program sees them."""

import collections
import dataclasses
import datetime
import enum

import msgspec
import pytest
from django.utils.datastructures import MultiValueDict
from django.utils.safestring import SafeString
from hypothesis import given
from hypothesis import strategies as st

from causalcast.web.encoding import encode

Colour = enum.Enum("Colour", "RED GREEN")
Level = enum.IntEnum("Level", "LOW HIGH")
Word = enum.StrEnum("Word", "YES NO")
SCALARS = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(2**63), 2**64 - 1),
    st.floats(),
    st.text(),
    st.binary(),
    st.datetimes(timezones=st.sampled_from([None, datetime.UTC])),
    st.dates(),
    st.times(),
    st.timedeltas(),
    st.uuids(),
    st.decimals(allow_nan=False),
    st.sampled_from([*Colour, *Level, *Word]),
)
VALUES = st.recursive(
    SCALARS | st.binary().map(bytearray) | st.frozensets(st.integers(0, 9)),
    lambda inner: st.lists(inner) | st.tuples(inner, inner) | st.dictionaries(st.text() | SCALARS, inner),
    max_leaves=12,
)


@given(VALUES)
def test_a_value_without_a_subclass_has_the_bytes_of_msgspec(value):
    assert encode(value) == msgspec.msgpack.encode(value)


class Reversed(tuple):
    __slots__ = ()

    def __iter__(self):
        return iter(self[::-1])


@pytest.mark.parametrize("key", ["text", 7, SafeString("safe")])
@pytest.mark.parametrize(
    ("value", "seen"),
    [
        (MultiValueDict({"room": ["hall", "lobby"]}), {"room": "lobby"}),
        (Reversed((1, 2)), [2, 1]),
        (collections.Counter("aab"), {"a": 2, "b": 1}),
        ([SafeString("<b>")], ["<b>"]),
    ],
)
def test_a_subclass_is_encoded_as_the_program_sees_it_under_any_key(key, value, seen):
    assert msgspec.msgpack.decode(encode({key: [value]})) == {key: [seen]}


def test_deep_values_pass_and_the_errors_name_their_cause():
    deep = []
    for _ in range(300):
        deep = [deep]
    assert encode(deep) == msgspec.msgpack.encode(deep)
    with pytest.raises(TypeError, match="a object; convert it to a plain value"):
        encode({"value": [object()]})
    with pytest.raises(OverflowError):
        encode([2**64])
    deep.append(deep)
    with pytest.raises(RecursionError):
        encode(deep)


@pytest.mark.parametrize("extra", [None, SafeString("safe")])
def test_a_cycle_that_branches_is_refused(extra):
    thread = {"title": extra, "replies": []}
    thread["replies"] += [{"thread": thread}, {"thread": thread}]
    with pytest.raises(RecursionError):
        encode(thread)


def test_a_dataclass_omits_its_fields_without_a_value():
    @dataclasses.dataclass
    class Change:
        key: int
        title: str = msgspec.UNSET
        saved: bool = dataclasses.field(init=False)

    assert msgspec.msgpack.decode(encode(Change(1))) == msgspec.msgpack.decode(msgspec.msgpack.encode(Change(1)))
