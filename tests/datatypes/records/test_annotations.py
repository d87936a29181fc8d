"""A field merges as the type that its annotation stands for, or its class is refused."""

import dataclasses
from collections import abc
from typing import Annotated, NamedTuple, NewType, TypeAliasType

import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from causalcast.datatypes import COUNTER, TEXT, InvalidValueError
from tests.datatypes.records.classes import each_kind, model

type Votes = Annotated[int, COUNTER]
type Likes = Votes
type Counted[T] = Annotated[T, COUNTER]
type Quoted = "Annotated[int, COUNTER]"
type Notes = Annotated[str, TEXT]
type Tags = set[str]
type SetOf[T] = set[T]
type Name = str
type Json = dict[str, Json] | list[Json] | int
type Unknown = Missing  # noqa: F821
Number = NewType("Number", int)
UserId = NewType("UserId", str)
Backported = TypeAliasType("Backported", Annotated[int, COUNTER])


def after_concurrent_edits(cluster, kind, first, edit):
    sites = {name: cluster.replica(name).records("tasks", kind) for name in "ab"}
    sites["a"]["1"] = first
    cluster.settle()
    for name, tasks in sites.items():
        with tasks.edit("1") as task:
            edit(task, name)
    cluster.settle()
    assert sites["a"]["1"] == sites["b"]["1"]
    return sites["a"]["1"]


def vote(task, _):
    task.votes += 1


@each_kind
@pytest.mark.parametrize("hint", [Votes, Likes, Counted[int], Quoted, Backported, Annotated[Number, COUNTER]], ids=str)
def test_a_counter_behind_an_alias_adds_up(cluster, kind, hint):
    task = model(kind, "Task", votes=hint)
    assert after_concurrent_edits(cluster, task, task(votes=5), vote).votes == 7


@each_kind
@pytest.mark.parametrize(
    "hint",
    [Tags, SetOf[str], set[UserId], set[Name], set[int | str], abc.MutableSet[str], set[Annotated[str, "a note"]]],
    ids=str,
)
def test_a_set_and_a_text_behind_an_alias_merge(cluster, kind, hint):
    def edit(task, name):
        task.tags = task.tags | {name}
        task.notes += name

    task = model(kind, "Task", tags=hint, notes=Notes)
    merged = after_concurrent_edits(cluster, task, task(tags=set(), notes=""), edit)
    assert (merged.tags, set(merged.notes)) == ({"a", "b"}, {"a", "b"})


RARE_ELEMENTS = [
    (set[int | str], "a", 2**64 - 1),
    (set[Number], 1, 2**63),
    (set[int], 1, 2**64 - 1),
    (set[tuple[Number, str]], (1, "a"), (2**64 - 1, "b")),
    (set[tuple[int, int] | int], 1, (1, 2)),
]


@each_kind
@pytest.mark.parametrize(("hint", "usual", "rare"), RARE_ELEMENTS, ids=str)
def test_a_set_takes_every_element_that_a_register_takes(cluster, kind, hint, usual, rare):
    def edit(task, name):
        task.tags = {usual, rare} if name == "a" else set()

    task = model(kind, "Task", tags=hint)
    assert after_concurrent_edits(cluster, task, task(tags={usual}), edit).tags == {rare}


@pytest.mark.parametrize(("hint", "usual", "rare"), RARE_ELEMENTS, ids=str)
def test_a_register_that_an_earlier_release_has_stored_goes_on_as_a_set(cluster, hint, usual, rare):
    register, merging = (model("dataclass", "Task", tags=each) for each in (hint | None, hint))
    paris = cluster.replica("paris")
    paris.records("tasks", register)["1"] = register(tags={usual, rare})
    tasks = paris.records("tasks", merging)
    with tasks.edit("1") as task:
        task.tags.remove(rare)
    assert tasks["1"].tags == {usual}


@dataclasses.dataclass
class Box[T]:
    votes: T


class StructBox[T](msgspec.Struct):
    votes: T


@pydantic.dataclasses.dataclass
class PydanticBox[T]:
    votes: T


@pytest.mark.parametrize("box", [Box, StructBox, PydanticBox])
@pytest.mark.parametrize("is_nested", [False, True])
def test_a_type_argument_decides_how_a_field_merges(cluster, box, is_nested):
    type Inner = box[Votes]
    if is_nested:
        task = model("dataclass", "Task", inner=Inner)
        merged = after_concurrent_edits(cluster, task, task(inner=box(5)), lambda each, _: vote(each.inner, _)).inner
    else:
        merged = after_concurrent_edits(cluster, box[Votes], box(5), vote)
    assert merged.votes == 7


@pydantic.dataclasses.dataclass
class EarlyDataclass:
    votes: "Late"  # noqa: UP037


class EarlyModel(pydantic.BaseModel):
    votes: "Late"  # noqa: UP037


type Late = Votes


@pytest.mark.parametrize("kind", [EarlyDataclass, EarlyModel])
def test_a_forward_reference_is_looked_up(cluster, kind):
    cluster.replica("early").records("tasks", kind)  # before any instance has made Pydantic look it up
    assert after_concurrent_edits(cluster, kind, kind(votes=5), vote).votes == 7


def test_a_field_outside_the_constructor_is_stored_behind_an_alias(cluster):
    @dataclasses.dataclass
    class Task:
        title: str
        votes: Votes = dataclasses.field(default=0, init=False)

    assert after_concurrent_edits(cluster, Task, Task(""), vote).votes == 2


def test_a_register_that_an_earlier_release_has_stored_goes_on_as_a_counter(cluster):
    register, counter = (model("dataclass", "Task", votes=hint) for hint in (int, Votes))
    sites = [
        cluster.replica(name).records("tasks", kind)
        for name, kind in zip("abc", (register, counter, counter), strict=True)
    ]
    sites[0]["1"] = register(votes=5)
    for editors in sites[1:], sites:
        cluster.settle()
        for tasks in editors:
            with tasks.edit("1") as task:
                task.votes += 1
    cluster.settle()
    assert [tasks["1"].votes for tasks in sites] == [10] * 3


class Tally(TypedDict):
    votes: Votes


class Pair(NamedTuple):
    notes: Notes


@each_kind
@pytest.mark.parametrize(
    "hint",
    [Votes | None, list[Votes], dict[str, list[Annotated[int, COUNTER]]], Counted[float], Tally, Pair,
     pydantic.RootModel[Votes], Annotated[Votes, TEXT], Box[list[Notes]]],
    ids=str,
)  # fmt: skip
def test_a_mark_that_would_be_ignored_is_refused(cluster, kind, hint):
    with pytest.raises(InvalidValueError, match=r"the type of \w+\.(part|votes).* only as in Annotated"):
        cluster.replica("paris").records("tasks", model(kind, "Task", part=hint))


def test_a_type_that_cannot_be_looked_up_is_refused(cluster):
    class Task(pydantic.BaseModel):
        votes: "Missing"  # noqa: F821, UP037

    paris = cluster.replica("paris")
    for kind in Task, model("dataclass", "Task", votes=Unknown), model("dataclass", "Task", votes=set[Unknown]):
        with pytest.raises(InvalidValueError, match="a type that is defined"):
            paris.records("tasks", kind)


@each_kind
def test_a_class_with_a_counter_may_be_in_a_last_wins_field(cluster, kind):
    task = model(kind, "Task", votes=Votes)
    board = model(kind, "Board", tasks=list[task], first=task | None, extra=Json if kind == "pydantic" else dict)
    boards = cluster.replica("paris").records("boards", board)
    boards["1"] = given = board(tasks=[task(votes=1)], first=task(votes=2), extra={"a": [1]})
    assert boards["1"] == given
