"""A record is read back equal, or its write is refused with the field. Ordinary shapes are never refused."""

import copy
import dataclasses
import threading
from collections import deque
from datetime import datetime
from typing import Annotated, Any, Generic, Literal, TypeVar
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest
import sqlmodel
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.datatypes import RecordError
from causalcast.testing import Cluster
from tests.datatypes.records.classes import KINDS, Colour, each_kind, model
from tests.datatypes.records.shapes import ARRAY, AUTUMN, HASHED, PARIS, classes, described
from tests.effort import examples


@given(st.data())
@settings(max_examples=examples(gate=120, full=5000), deadline=None)
def test_a_record_of_any_shape_is_read_back_equal_or_refused(data):
    shape = data.draw(classes(data.draw(st.sampled_from(KINDS)), depth=3))
    with Cluster(seed=1) as cluster:
        paris = cluster.replica("paris", journal=False)
        records = paris.records("records", shape.hint)
        for way in ("setdefault", "edit", "assign"):
            record = data.draw(shape.values)
            before = paris.value
            expected = described(record)
            try:
                if way == "edit" and records:
                    with records.edit("1") as edited:
                        for name in shape.hint.__annotations__:
                            setattr(edited, name, getattr(record, name))
                    expected = expected if shape.is_ordinary else described(edited)
                elif way == "setdefault":
                    records.setdefault("1", record)
                else:
                    records["1"] = record
            except RecordError as error:
                refusal = error
                assert not shape.is_ordinary
                assert refusal.field.startswith("field_")
                assert paris.value == before
            else:
                assert described(records["1"]) == expected


class Account(pydantic.BaseModel):
    user_id: int = pydantic.Field(0, alias="userId")

    def __init__(self, **values):
        super().__init__(**values)


@pydantic.dataclasses.dataclass
class Aliased:
    user_id: int = pydantic.Field(0, alias="userId")


class Stamped(pydantic.BaseModel):
    name: str
    at: UUID | None = None
    _lock: Any = pydantic.PrivateAttr(default_factory=threading.Lock)

    @pydantic.model_validator(mode="after")
    def stamp(self):
        self.at = uuid4()
        return self


@dataclasses.dataclass
class Job:
    name: str
    id: UUID = dataclasses.field(init=False, default_factory=uuid4)
    at: datetime = dataclasses.field(init=False, compare=False, default_factory=datetime.now)
    lock: threading.Lock = dataclasses.field(init=False, default_factory=threading.Lock)


_T = TypeVar("_T")


@dataclasses.dataclass
class Box(Generic[_T]):  # noqa: UP046 - the records of users have this form too
    content: _T


@dataclasses.dataclass
class JobBox(Box[Job]):
    more: Box[Colour]


class Person(sqlmodel.SQLModel):
    name: str = sqlmodel.Field(min_length=1)
    colour: Colour = Colour.RED


class Row(Person, table=True):
    id: UUID = sqlmodel.Field(default_factory=uuid4, primary_key=True)


class Cat(pydantic.BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(pydantic.BaseModel):
    kind: Literal["dog"] = "dog"


class Patch(msgspec.Struct):
    size: int | msgspec.UnsetType = msgspec.UNSET
    queue: deque[int] = msgspec.field(default_factory=deque)


class Login(pydantic.BaseModel):
    url: pydantic.HttpUrl
    token: str = pydantic.Field("", exclude=True)


def holding(hint, value):
    return model("pydantic", "Holder", field=hint)(field=value)


@pytest.mark.parametrize(
    "record",
    [
        Account(userId=7),
        holding(list[Account], [Account(userId=7)]),
        Aliased(userId=7),
        Stamped(name="a"),
        JobBox(Job("a"), Box(Colour.RED)),
        Person(name="ada"),
        Row(name="ada", colour=Colour.BLUE),
        holding(list[Annotated[Cat | Dog, pydantic.Field(discriminator="kind")]], [Dog(), Cat()]),
        Patch(queue=deque([1])),
        holding(list[Login], [Login(url="https://example.org", token="abc")]),
        holding(ARRAY, [1, 2]),
        holding(dict[datetime, int], {AUTUMN.replace(tzinfo=PARIS, fold=1): 1}),
    ],
    ids=lambda record: type(record).__name__,
)
def test_classes_with_code_of_their_own_are_read_back_equal(cluster, record):
    cluster.replica("paris").records("records", type(record))["1"] = record
    cluster.settle()
    found = cluster.restart("paris").records("records", type(record))["1"]
    if isinstance(record, JobBox):
        found.content.lock = record.content.lock
    assert described(found) == described(record)


class Allow(pydantic.BaseModel):
    user: pydantic.SecretStr


class Deny(pydantic.BaseModel):
    user: pydantic.SecretStr


class Private(pydantic.BaseModel):
    name: str = ""
    _token: str = ""


def with_token():
    record = Private()
    setattr(record, "_" + "token", "SECRET")
    return record


@pytest.mark.parametrize(
    ("record", "field", "reason"),
    [
        (holding(list[Allow | Deny], [Deny(user="SECRET")]), "field.0", "Deny would be read back as Allow"),
        (holding(Person, Row(name="SECRET")), "field", "Row would be read back as Person"),
        (holding(dict[str, Any], {"a": [object()]}), "field.a.0", "cannot be stored"),
        (Row(name=""), "name", "at least 1 character"),
        (with_token(), "_token", "private attribute"),
    ],
)
def test_a_refusal_names_the_field_and_the_reason_and_no_value(cluster, record, field, reason):
    paris = cluster.replica("paris")
    with pytest.raises(RecordError, match=reason) as refusal:
        paris.records("records", type(record))["1"] = record
    assert (refusal.value.field, paris.value) == (field, {})
    assert "SECRET" not in str(refusal.value)


def test_an_edit_converts_plain_values_and_drops_no_object(cluster):
    class User(pydantic.BaseModel):
        email: Annotated[str, pydantic.AfterValidator(str.lower)]
        password: HASHED
        colour: Colour = Colour.RED
        rules: list[Allow | Deny] = []

    users = cluster.replica("paris").records("users", User)
    users["1"] = first = User(email="", password="abc")
    with users.edit("1") as user:
        user.email = "ADA"
        user.colour = "blue"
    assert users["1"] == user == first.model_copy(update={"email": "ada", "colour": Colour.BLUE})
    with pytest.raises(RecordError, match=r"rules\.0"), users.edit("1") as user:
        user.rules.append(Deny(user="eve"))
    with users.edit("1") as user:
        user.rules.append(Allow(user="eve"))
    with pytest.raises(RecordError, match=r"rules\.0"), users.edit("1") as user:
        user.rules[0] = Deny(user="eve")


@dataclasses.dataclass
class Rectangle:
    width: int
    height: int
    area: int = dataclasses.field(init=False)
    uses: int = dataclasses.field(init=False, default=0)

    def __post_init__(self):
        self.area = self.width * self.height


def test_a_derived_field_follows_edits_and_merges(cluster):
    one, other = (cluster.replica(name).records("shapes", Rectangle) for name in ("paris", "tokyo"))
    one["1"] = Rectangle(1, 1)
    cluster.settle()
    with one.edit("1") as wide:
        wide.width = 2
        wide.uses = 5
    with other.edit("1") as high:
        high.height = 3
    cluster.settle()
    assert (wide.area, high.area, dataclasses.astuple(one["1"])) == (2, 3, (2, 3, 6, 5))


@each_kind
def test_a_time_zone_stays_with_a_value_that_a_concurrent_edit_has_removed(cluster, kind):
    times = model(kind, "Times", times=list[datetime])
    one, other = (cluster.replica(name).records("times", times) for name in ("paris", "tokyo"))
    one["1"] = times(times=[AUTUMN.replace(tzinfo=PARIS)])
    cluster.settle()
    with one.edit("1") as emptied:
        emptied.times.clear()
    cluster.partition("paris")
    cluster.set_clock("tokyo", 1)
    with other.edit("1") as longer:
        longer.times.insert(0, AUTUMN)
    expected = copy.deepcopy(longer)
    cluster.heal()
    cluster.settle()
    assert described(one["1"]) == described(expected)
