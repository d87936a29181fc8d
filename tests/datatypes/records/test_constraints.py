"""The rules of a class apply to writes. A stored record that breaks one is read, listed and repaired."""

import dataclasses
from datetime import UTC, datetime
from typing import Annotated

import msgspec
import pydantic
import pytest
import sqlmodel

from causalcast.datatypes import COUNTER, RecordError
from tests.datatypes.records.classes import each_kind, model


class OwnError(Exception):
    pass


def check_order(meeting):
    if meeting.start >= meeting.end:
        raise OwnError("it ends before it begins")
    return meeting


class ModelMeeting(pydantic.BaseModel):
    start: int
    end: int
    check = pydantic.model_validator(mode="after")(check_order)


class TableMeeting(sqlmodel.SQLModel, table=True):
    start: int = sqlmodel.Field(primary_key=True)
    end: int
    check = pydantic.model_validator(mode="after")(check_order)


class StructMeeting(msgspec.Struct):
    start: int
    end: int
    __post_init__ = check_order


@dataclasses.dataclass(slots=True)
class DataMeeting:
    start: int
    end: int
    __post_init__ = check_order


@pydantic.dataclasses.dataclass
class CheckedMeeting:
    start: int
    end: int
    __post_init__ = check_order


@pytest.mark.parametrize("kind", [ModelMeeting, TableMeeting, StructMeeting, DataMeeting, CheckedMeeting])
def test_valid_edits_that_break_a_rule_of_two_fields(cluster, kind):
    one, other = (cluster.replica(name).records("meetings", kind) for name in ("paris", "tokyo"))
    one["1"] = kind(start=9, end=12)
    cluster.settle()
    with one.edit("1") as meeting:
        meeting.start = 11
    with other.edit("1") as meeting:
        meeting.end = 10
    cluster.settle()
    assert [(type(each), each.start, each.end) for each in one.values()] == [(kind, 11, 10)]
    with one.edit("1"):
        pass
    with pytest.raises(OwnError), one.edit("1") as meeting:
        meeting.end = 11
    with one.edit("1") as meeting:
        meeting.end = 13
    assert (one["1"].start, one["1"].end) == (11, 13)


@each_kind
def test_valid_edits_that_break_a_constraint_of_a_nested_field(cluster, kind):
    limit = pydantic.Field if kind == "pydantic" else msgspec.Meta
    shelf = model(
        kind, "Shelf", stock=Annotated[int, COUNTER, limit(ge=0)], tags=Annotated[set[str], limit(max_length=1)]
    )
    product = model(kind, "Product", shelf=shelf)
    both = [cluster.replica(name).records("products", product) for name in ("paris", "tokyo")]
    both[0]["1"] = product(shelf=shelf(stock=1, tags=set()))
    cluster.settle()
    for number, products in enumerate(both):
        with products.edit("1") as sold:
            sold.shelf.stock -= 1
            sold.shelf.tags.add(str(number))
    cluster.settle()
    products = both[0]
    assert [(each.shelf.stock, each.shelf.tags) for each in products.values()] == [(-1, {"0", "1"})]
    with pytest.raises(RecordError, match=r"shelf\.tags"), products.edit("1") as repaired:
        repaired.shelf.stock = 5
    with pytest.raises(RecordError, match=r"shelf\.stock"):
        products["2"] = products["1"]
    with products.edit("1") as repaired:
        repaired.shelf.stock = 5
        repaired.shelf.tags.remove("0")
    assert products["1"] == product(shelf=shelf(stock=5, tags={"1"}))


def test_a_time_that_has_passed_stays_readable_at_any_depth(cluster):
    def classes(hint):
        step = model("pydantic", "Step", due=hint)
        return step, model("pydantic", "Plan", due=hint | None, steps=list[step], times=dict[str, list[hint]])

    paris = cluster.replica("paris")
    past = datetime(2001, 1, 1, tzinfo=UTC)
    step, plan = classes(datetime)
    paris.records("plans", plan)["1"] = first = plan(due=past, steps=[step(due=past)], times={"a": [past]})
    assert paris.records("plans", classes(pydantic.FutureDatetime)[1])["1"].model_dump() == first.model_dump()


def test_an_edit_of_a_counter_that_its_class_clamps_is_read_back(cluster):
    clamped = Annotated[int, COUNTER, pydantic.AfterValidator(lambda stock: max(stock, 0))]
    product = model("pydantic", "Product", stock=clamped)
    paris = cluster.replica("paris")
    paris.map("products").map("1").counter("stock").increment(-1)
    with paris.records("products", product).edit("1") as edited:
        edited.stock += 5
    assert paris["products"]["1"]["stock"] == 5
