"""A class's code converts values and derives fields. It never replaces a value that the program has set."""

import copy
import dataclasses
from collections.abc import Sequence
from datetime import date, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal

import pydantic
import pytest
import sqlmodel
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.datatypes import RecordError
from causalcast.testing import Cluster
from tests.datatypes.records.classes import KINDS, Colour, each_kind, model
from tests.datatypes.records.shapes import LEAVES, MERGING, WORDS, Shape, described
from tests.effort import examples

VALUES = [
    *(each for each in LEAVES if each.is_ordinary),
    *MERGING,
    Shape(str | None, st.sampled_from([None, "", "a", "A"])),
    Shape(list[str], st.lists(WORDS, max_size=2)),
    Shape(dict[str, int], st.dictionaries(WORDS, st.integers(0, 1), max_size=2)),
]


def with_code(kind, code, **fields):
    base = model(kind, "Base", **fields)
    hook = "model_post_init" if kind == "pydantic" else "__post_init__"
    made = type(base)("Coded", (base,), {hook: lambda self, *_: code(self), "__module__": __name__})
    return dataclasses.dataclass(made) if kind == "dataclass" else made


@given(st.sampled_from(KINDS), st.sampled_from(VALUES), st.booleans(), st.booleans(), st.data())
@settings(max_examples=examples(gate=150, full=1000), deadline=None)
def test_a_value_that_was_set_is_kept_or_refused_and_a_total_stays_current(kind, shape, overwrites, is_nested, data):
    def code(self):
        self.total = 2 * self.count
        if overwrites:
            self.value = copy.deepcopy(first)

    def part(record):
        return record.parts[0] if is_nested else record

    def change(record):
        part(record).count = count
        part(record).value = copy.deepcopy(value)

    first = data.draw(shape.values)
    record = with_code(kind, code, count=int, total=int, value=shape.hint)(count=1, total=0, value=first)
    if is_nested:
        record = model(kind, "Whole", parts=list[type(record)])(parts=[record])
    with Cluster(seed=1) as cluster:
        paris = cluster.replica("paris", journal=False)
        records = paris.records("records", type(record))
        records["1"] = record
        for way in ("edit", "assign", "edit"):
            value = data.draw(shape.values | st.just(first))
            count = data.draw(st.integers(0, 2))
            before = paris.value
            try:
                if way == "edit":
                    with records.edit("1") as edited:
                        change(edited)
                else:
                    change(record := records["1"])
                    records["1"] = record
            except RecordError as error:
                refusal = error
                assert overwrites
                assert described(value) != described(first)
                assert "value" in refusal.field.split(".")
                assert paris.value == before
            else:
                found = part(records["1"])
                assert (described(found.value), found.total) == (described(value), 2 * count)


@each_kind
def test_a_first_value_that_fills_a_gap_does_not_replace_a_zero(cluster, kind):
    account = with_code(kind, lambda self: setattr(self, "balance", self.balance or 100), balance=int | None)
    accounts = cluster.replica("paris").records("accounts", account)
    accounts["1"] = account(balance=None)
    with accounts.edit("1") as edited:
        edited.balance = 70
    with pytest.raises(RecordError, match="overwrite"), accounts.edit("1") as edited:
        edited.balance = 0
    assert accounts["1"].balance == 70


@pytest.mark.parametrize(
    ("hint", "convert", "value"),
    [
        (str, str.lower, "ADA"),
        (str, lambda text: "".join(filter(str.isdigit, text)), "12-34"),
        (Literal["red", "blue"], str.lower, "RED"),
        (int, lambda number: max(number, 0), -5),
        (int | None, lambda text: None if text == "" else text, ""),
        (Decimal, lambda price: round(price, 2), Decimal("1.004")),
        (list[str], lambda tags: sorted(set(tags)), ["b", "a", "a"]),
        (list[str], lambda tags: list(filter(None, tags)), [""]),
        (list[int], sorted, [2, 0, 1]),
        (dict[str, int], lambda sizes: {key.lower(): each for key, each in sizes.items()}, {"A": 1}),
    ],
)
def test_a_conversion_is_accepted_even_if_it_gives_the_stored_value(cluster, hint, convert, value):
    kind = model("pydantic", "Converting", value=Annotated[hint, pydantic.BeforeValidator(convert)])
    records = cluster.replica("paris").records("records", kind)
    records["1"] = kind(value=value)
    with records.edit("1") as edited:
        edited.value = value
    assert edited.value == records["1"].value == convert(value)


@each_kind
def test_totals_follow_items_that_were_moved_or_copied(cluster, kind):
    line = with_code(kind, lambda self: setattr(self, "total", 2 * self.count), count=int, total=int)
    order = model(kind, "Order", lines=list[line])
    orders = cluster.replica("paris").records("orders", order)
    orders["1"] = order(lines=[line(count=1, total=0), line(count=2, total=0)])
    with orders.edit("1") as edited:
        edited.lines = [edited.lines[1], copy.copy(edited.lines[0])]
        for each in edited.lines:
            each.count += 10
    assert [each.total for each in orders["1"].lines] == [24, 22]


@each_kind
def test_sorting_and_defaults_hide_no_lost_value(cluster, kind):
    account = with_code(kind, lambda self: setattr(self, "balance", self.opening), opening=int, balance=(int, int))
    bank = with_code(kind, lambda self: self.accounts.sort(key=lambda each: each.opening), accounts=list[account])
    banks = cluster.replica("paris").records("banks", bank)
    banks["1"] = bank(accounts=[account(opening=5), account(opening=9)])

    def set_balances(new, *balances):
        with banks.edit("1") as edited:
            edited.accounts += new
            for each, balance in zip(edited.accounts, balances, strict=True):
                each.balance = balance

    for balances in ((5, 9, 0), (5, 9, 5), (9, 5, 1), (5, 1, 1), (9, 5)):
        with pytest.raises(RecordError, match="balance"):
            set_balances([account(opening=1) for _ in balances[2:]], *balances)


@dataclasses.dataclass
class Line:
    count: int


@dataclasses.dataclass
class Order:
    lines: list[Line]
    largest: Line = dataclasses.field(init=False)
    open: list[Line] = dataclasses.field(init=False)

    def __post_init__(self):
        self.largest = max(self.lines, key=lambda line: line.count)
        self.open = [line for line in self.lines if line.count]


def test_a_derived_field_may_refer_to_an_edited_item(cluster):
    orders = cluster.replica("paris").records("orders", Order)
    orders["1"] = Order([Line(1), Line(2)])
    with orders.edit("1") as order:
        order.lines[1].count = 0
    assert orders["1"] == Order([Line(1), Line(0)])
    with pytest.raises(RecordError, match="largest"), orders.edit("1") as order:
        order.largest = order.lines[1]


@pytest.mark.parametrize(
    ("hint", "default", "read"),
    [
        (Path, "data", Path("data")),
        (Path | None, pydantic.Field(default_factory=lambda: "data/"), Path("data")),
        (str, Path("data"), "data"),
        (pydantic.HttpUrl, "https://example.org", pydantic.HttpUrl("https://example.org/")),
        (pydantic.SecretStr, "", pydantic.SecretStr("")),
        (Colour, Colour.RED, "red"),
        (Sequence[str], (), []),
        (list[Any], (), []),
        (set[str], ["b", "a"], {"a", "b"}),
        (date, "2020-01-31", date(2020, 1, 31)),
        (timedelta, 30, timedelta(seconds=30)),
        (Decimal, 0.1, Decimal("0.1")),
    ],
)
def test_a_default_is_read_back_in_its_declared_type(cluster, hint, default, read):
    inner = pydantic.create_model("Settings", value=(hint, default), __config__={"use_enum_values": True})
    outer = pydantic.create_model("Outer", __base__=inner, parts=list[inner])
    records = cluster.replica("paris").records("records", outer)
    records["1"] = record = outer(parts=[inner()])
    for found in (records["1"], records.setdefault("2", record)):
        assert found.value == found.parts[0].value == read
    assert record == outer(parts=[inner()])


class Player(sqlmodel.SQLModel, table=True):
    id: int = sqlmodel.Field(primary_key=True)
    team_id: int | None = sqlmodel.Field(default=None, foreign_key="team.id")


class Team(sqlmodel.SQLModel, table=True):
    id: int = sqlmodel.Field(primary_key=True)
    players: list[Player] = sqlmodel.Relationship()


def test_an_edit_that_fills_a_relationship_is_refused(cluster):
    teams = cluster.replica("paris").records("teams", Team)
    teams["1"] = Team(id=1)
    with teams.edit("1") as team:
        assert team.players == []
    with pytest.raises(RecordError, match=r"'players'.*relationship"), teams.edit("1") as team:
        team.players.append(Player(id=2))
