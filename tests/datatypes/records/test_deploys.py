"""Two versions of a class share records, and an edit writes only what it has changed."""

import copy
import dataclasses
from datetime import datetime
from typing import Annotated
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from causalcast.datatypes import COUNTER, TEXT, RecordError
from tests.datatypes.records.classes import each_kind, model

PLACES = {
    "field": (lambda line: line, lambda line: line, lambda part: part),
    "optional": (lambda line: line | None, lambda line: line, lambda part: part),
    "union": (lambda line: line | int, lambda line: line, lambda part: part),
    "list": (lambda line: list[line], lambda line: [line], lambda part: part[0]),
    "list or text": (lambda line: list[line] | str, lambda line: [line], lambda part: part[0]),
    "deep": (
        lambda line: dict[str, list[tuple[int, line | None]]],
        lambda line: {"a": [(1, line)]},
        lambda part: part["a"][0][1],
    ),
}
"""Where a class can stand: the type for a class, the value for an instance, and the instance of a value."""


def lines_of(kind):
    return model(kind, "Line", sku=str, count=int), model(kind, "Line", sku=str, count=int, discount=(int, int))


def both_versions(cluster, kind, old, new):
    classes = [model(kind, "Order", part=hint) for hint in (old, new)]
    names = "old", "new"
    return classes, [cluster.replica(name).records("orders", each) for name, each in zip(names, classes, strict=True)]


@pytest.mark.sampled(6)
@each_kind
@pytest.mark.parametrize("place", PLACES)
def test_an_older_class_keeps_unknown_fields_at_any_depth(cluster, kind, place):
    hint, wrapped, line_in = PLACES[place]
    old_line, new_line = lines_of(kind)
    (old_order, new_order), (old, new) = both_versions(cluster, kind, hint(old_line), hint(new_line))
    new["1"] = new_order(part=wrapped(new_line(sku="tea", count=1, discount=5)))
    cluster.settle()
    with old.edit("1") as order:
        line_in(order.part).sku = "milk"
    with old.edit("1") as order:
        order.part = wrapped(old_line(sku="milk", count=2))
    old["1"] = old_order(part=wrapped(old_line(sku="milk", count=3)))
    cluster.settle()
    assert line_in(new["1"].part) == new_line(sku="milk", count=3, discount=5)


@each_kind
def test_unknown_fields_follow_their_items_through_a_list(cluster, kind):
    old_line, new_line = lines_of(kind)
    (_, new_order), (old, new) = both_versions(cluster, kind, list[old_line], list[new_line])
    new["1"] = new_order(part=[new_line(sku=sku, count=1, discount=n) for n, sku in enumerate("aabc", 1)])
    cluster.settle()
    with old.edit("1") as order:
        del order.part[0]
        order.part.reverse()
    with old.edit("1") as order:
        order.part = [old_line(sku="d", count=2), *copy.deepcopy(order.part[1:])]
    with pytest.raises(RecordError, match=r"'part\.1'.*in place"), old.edit("1") as order:
        order.part[1] = old_line(sku="same or other", count=1)
    cluster.settle()
    assert [(line.sku, line.discount) for line in new["1"].part] == [("d", 0), ("b", 3), ("a", 2)]


class OldOptions(TypedDict):
    size: int


class NewOptions(OldOptions):
    colour: str


@each_kind
def test_typed_dicts_and_arrays_keep_unknown_fields(cluster, kind):
    old_pair = msgspec.defstruct("Pair", [("a", int)], array_like=True)
    new_pair = msgspec.defstruct("Pair", [("a", int), ("b", int, 0)], array_like=True)
    pairs = (list[int], list[int]) if kind == "pydantic" else (list[old_pair], list[new_pair])
    hints = tuple[OldOptions, pairs[0]], tuple[NewOptions, pairs[1]]
    (_, new_order), (old, new) = both_versions(cluster, kind, *hints)
    items = [] if kind == "pydantic" else [new_pair(1, 2)]
    new["1"] = new_order(part=({"size": 1, "colour": "red"}, items))
    cluster.settle()
    with old.edit("1") as order:
        order.part[0]["size"] = 2
    cluster.settle()
    assert new["1"].part == ({"size": 2, "colour": "red"}, items)


@dataclasses.dataclass
class Address:
    street: str
    city: str
    floor: int = 0


CHANGES = {
    "text": (str, Annotated[str, TEXT], "long", lambda old: f"<{old}", lambda old: f"{old}>", "<long>"),
    "counter": (int, Annotated[int, COUNTER], 1000, lambda old: old + 1, lambda old: old + 2, 1003),
    "set": (list[str], set[str], {"a"}, lambda old: [*old, "b"], lambda old: old | {"c"}, {"a", "b", "c"}),
    "map": (
        Address | None,
        Address,
        Address("A", "Paris"),
        lambda old: dataclasses.replace(old, street="B"),
        lambda old: dataclasses.replace(old, floor=2),
        Address("B", "Paris", 2),
    ),
}


@each_kind
@pytest.mark.parametrize("change", CHANGES)
def test_a_field_is_edited_in_its_stored_type(cluster, kind, change):
    plain_hint, merging_hint, first, *edits, expected = CHANGES[change]
    (_, merging_order), both = both_versions(cluster, kind, plain_hint, merging_hint)
    both[1]["1"] = merging_order(part=first)
    cluster.settle()
    for records, edit in zip(both, edits, strict=True):
        with records.edit("1") as order:
            order.part = edit(order.part)
        assert records["1"] == order
    cluster.settle()
    assert both[1]["1"].part == expected


@pytest.mark.parametrize(
    ("plain_hint", "merging_hint", "first", "second"),
    [
        (list[str], set[str], {"b"}, ["b", "a"]),
        (list[str], set[str], {"b"}, ["b", "b"]),
        (Address | None, Address, Address("A", "Paris"), None),
        (str | int, Annotated[str, TEXT], "text", 1),
    ],
)
def test_an_edit_that_the_stored_type_cannot_take_is_refused(cluster, plain_hint, merging_hint, first, second):
    (plain_order, merging_order), (plain, merging) = both_versions(cluster, "pydantic", plain_hint, merging_hint)
    merging["1"] = merging_order(part=first)
    cluster.settle()
    with cluster["old"].batch():
        with pytest.raises(RecordError, match=r"'part'.*assign the whole record"), plain.edit("1") as order:
            order.part = second
        cluster["old"]["other"] = 1
    cluster.settle()
    assert (merging["1"].part, cluster["new"]["other"]) == (first, 1)
    plain["1"] = plain_order(part=second)
    assert plain["1"].part == second


@pytest.mark.parametrize(
    ("plain_hint", "merging_hint", "empty"), [(str, Annotated[str, TEXT], ""), (list[str], set[str], [])]
)
def test_an_empty_text_or_set_is_empty_to_a_class_with_another_type(cluster, plain_hint, merging_hint, empty):
    (_, merging_order), (plain, merging) = both_versions(cluster, "pydantic", plain_hint, merging_hint)
    merging["1"] = merging_order(part=empty)
    cluster.settle()
    assert plain["1"].part == empty


def test_a_register_becomes_a_map_with_its_unknown_fields_and_a_counter_that_adds_up(cluster):
    short = model("pydantic", "Short", city=str, visits=Annotated[int, COUNTER])
    full = model("pydantic", "Full", city=str, visits=int, floor=int)
    (optional_order, _), (optional, required) = both_versions(cluster, "pydantic", full | None, short)
    optional["1"] = optional_order(part=full(city="Lima", visits=10, floor=3))
    cluster.settle()
    for records in (required, cluster["old"].records("orders", type(required["1"]))):
        with records.edit("1") as order:
            order.part.visits += 1
    cluster.settle()
    assert optional["1"].part == full(city="Lima", visits=12, floor=3)


@each_kind
@pytest.mark.parametrize("form", ["replica", "follower"])
def test_a_generated_default_is_the_same_in_each_read_and_everywhere(cluster, kind, form):
    def now():
        return datetime.now(ZoneInfo("Asia/Tokyo"))

    old_line, new_line = model(kind, "Line", sku=str), model(kind, "Line", sku=str, id=(UUID, uuid4))
    old_order = model(kind, "Order", name=str, lines=list[old_line])
    new_order = model(kind, "Order", name=str, lines=list[new_line], id=(UUID, uuid4), at=(datetime, now))
    paris, tokyo = cluster.replica("paris", followers="write"), cluster.replica("tokyo")
    paris.records("orders", old_order)["1"] = old_order(name="", lines=[old_line(sku="a"), old_line(sku="a")])
    reader = paris if form == "replica" else cluster.follower("web", of="paris")
    first = reader.records("orders", new_order)["1"]
    assert reader.records("orders", new_order).values() == [first]
    assert len({line.id for line in first.lines}) == 2
    cluster.advance(1)
    orders = tokyo.records("orders", new_order)
    assert (orders["1"], orders["1"].at.tzinfo.key) == (first, "Asia/Tokyo")
    with orders.edit("1") as order:
        del order.lines[0], first.lines[0]
    cluster.settle()
    assert cluster.restart("paris").records("orders", new_order)["1"] == first


def test_concurrent_generated_defaults_agree_and_bring_no_deleted_record_back(cluster):
    old_order, new_order = (model("dataclass", "Order", name=str, **more) for more in ({}, {"id": (UUID, uuid4)}))
    paris, tokyo = cluster.replica("paris", followers="read"), cluster.replica("tokyo")
    paris.records("orders", old_order).update({str(key): old_order(name="") for key in range(120)})
    read_only = cluster.follower("web").records("orders", new_order)
    own = read_only["1"]
    cluster.settle()
    assert read_only["1"] == own
    cluster.partition("paris")
    one, other = (each.records("orders", new_order) for each in (paris, tokyo))
    del one["0"]
    assert one.items() != other.items()
    cluster.advance(1)
    cluster.heal()
    cluster.advance(10)
    assert one.items() == other.items() == read_only.items()
    assert len(one) == len(paris.map("orders")) == 119


class ByAlias(pydantic.BaseModel):
    title: str = pydantic.Field("", validation_alias=pydantic.AliasChoices("title", "name"))


class ByValidator(pydantic.BaseModel, extra="forbid"):
    title: str = ""

    @pydantic.model_validator(mode="before")
    @classmethod
    def rename(cls, values):
        if "name" in values:
            values["title"] = values.pop("name")
        return values


class ByRename(msgspec.Struct):
    title: str = msgspec.field(default="", name="name")


@pytest.mark.parametrize("renamed", [ByAlias, ByValidator, ByRename])
@pytest.mark.parametrize("place", ["field", "list"])
def test_a_renamed_field_is_read_by_its_former_name(cluster, renamed, place):
    hint, wrapped, inner = PLACES[place]
    former = model("dataclass", "Former", name=str)
    (old_order, _), (old, new) = both_versions(cluster, "dataclass", hint(former), hint(renamed))
    old["1"] = old_order(part=wrapped(former(name="first")))
    cluster.settle()
    with new.edit("1") as order:
        assert inner(order.part).title == "first"
        inner(order.part).title = "second"
    cluster.settle()
    assert inner(new["1"].part).title == "second"
    assert inner(old["1"].part).name == ("first" if renamed is ByValidator else "second")
