"""Records of the three kinds of class, on replicas, blocking replicas and followers."""

import asyncio
import subprocess
import sys
from collections import Counter
from datetime import UTC, datetime
from decimal import Decimal
from itertools import permutations
from pathlib import Path
from typing import Annotated
from uuid import UUID

import numpy as np
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast import datatypes
from causalcast.datatypes import COUNTER, TEXT, CopyError, InvalidValueError, RecordError
from causalcast.testing import Cluster
from tests.datatypes.records.classes import KINDS, Colour, each_kind, model
from tests.effort import examples


def task_class(kind, **more):
    place = model(kind, "Place", city=(str, lambda: "Lima"), floor=(int, int))
    return model(
        kind,
        "Task",
        title=str,
        colour=(Colour, lambda: Colour.RED),
        votes=(Annotated[int, COUNTER], int),
        tags=(set[str], lambda: {"new"}),
        notes=(Annotated[str, TEXT], lambda: "first last"),
        place=(place, place),
        **more,
    )


TASKS = {kind: task_class(kind) for kind in KINDS}


@each_kind
@pytest.mark.parametrize("form", ["replica", "blocking", "follower"])
def test_records_are_a_mapping_with_edits(cluster, kind, form):
    task = TASKS[kind]
    paris = cluster.replica("paris", followers="write")
    cluster.follower("web")
    tasks = {"replica": paris, "blocking": cluster.blocking("paris"), "follower": cluster.blocking("web")}[
        form
    ].records("tasks", task)
    tasks["b"] = task(title="two", votes=2)
    tasks["a"] = task(title="one")
    with tasks.edit("a") as edited:
        edited.colour = Colour.BLUE
        edited.votes += 3
        edited.tags.clear()
        edited.notes = ""
        edited.place.floor = 4
    cluster.advance(10)
    assert tasks["a"] == paris.records("tasks", task)["a"] == edited
    assert (list(tasks), len(tasks), tasks.get("c"), "b" in tasks) == (["a", "b"], 2, None, True)
    tasks["a"] = task(title="again")
    assert tasks.pop("b").votes == 2
    assert tasks.items() == [("a", task(title="again"))]
    assert paris["tasks"]["a"]["place"] == {"city": "Lima", "floor": 0}
    with pytest.raises(KeyError), tasks.edit("b"):
        pass
    del tasks["a"]
    assert paris.value == {}


EDITS = st.tuples(
    st.sampled_from(["title", "city", "floor", "votes", "tag", "untag", "front", "back"]), st.integers(1, 9)
)


@given(st.sampled_from(KINDS), st.lists(st.lists(st.lists(EDITS, max_size=3), min_size=3, max_size=3), max_size=3))
@settings(max_examples=examples(gate=20, full=500), deadline=None)
def test_concurrent_edits_merge_as_a_model_says(kind, rounds):
    """In each round, three writers edit the same state. The model knows only what each has meant."""
    with Cluster(seed=1) as cluster:
        writers = [cluster.replica(name, journal=False).records("tasks", TASKS[kind]) for name in "abc"]
        writers[0]["1"] = TASKS[kind](title="old", notes=" middle ")
        for plans in rounds:
            cluster.settle()
            before = writers[0]["1"]
            results = []
            for tasks, plan in zip(writers, plans, strict=True):
                with tasks.edit("1") as task:
                    for what, number in plan:
                        make_edit(task, what, number)
                results.append(task)
            cluster.settle()
            merged = writers[0]["1"]
            assert all(tasks["1"] == merged for tasks in writers)
            for read in (lambda task: task.title, lambda task: task.place.city, lambda task: task.place.floor):
                assert read(merged) in ({read(each) for each in results} - {read(before)} or {read(before)})
            assert merged.votes - before.votes == sum(each.votes - before.votes for each in results)
            added = set().union(*(each.tags - before.tags for each in results))
            assert merged.tags == before.tags.intersection(*(each.tags for each in results)) | added
            typed = sum((Counter(each.notes) - Counter(before.notes) for each in results), Counter())
            assert Counter(merged.notes) == Counter(before.notes) + typed
            assert " middle " in merged.notes


def make_edit(task, what, number):
    if what == "title":
        task.title = f"title {number}"
    elif what == "city":
        task.place.city = f"city {number}"
    elif what == "floor":
        task.place.floor = number
    elif what == "votes":
        task.votes += number - 5
    elif what == "tag":
        task.tags.add(str(number % 3))
    elif what == "untag":
        task.tags -= {str(number % 3), "new"}
    else:
        task.notes = f"<{number}>{task.notes}" if what == "front" else f"{task.notes}<{number}>"


@given(st.text("ab \n", max_size=30), st.text("ab \n", max_size=30), st.integers(0, 30))
@settings(max_examples=examples(gate=60, full=2000), deadline=None)
def test_an_edit_of_a_text_keeps_what_was_typed_during_its_block(old, new, at):
    with Cluster(seed=1) as cluster:
        paris = cluster.replica("paris", journal=False)
        tasks = paris.records("tasks", TASKS["struct"])
        tasks["1"] = TASKS["struct"](title="", notes=old)
        with tasks.edit("1") as task:
            task.notes = new
            paris.map("tasks").map("1").text("notes").insert(min(at, len(old)), "X")
        assert tasks["1"].notes.count("X") == 1
        assert tasks["1"].notes.replace("X", "") == new


@pytest.mark.parametrize("whole_map", [False, True])
@pytest.mark.parametrize("editor", ["replica", "follower"])
def test_a_deletion_beside_an_edit_leaves_nothing(cluster, editor, whole_map):
    task = TASKS["dataclass"]
    paris, tokyo = cluster.replica("paris"), cluster.replica("tokyo", followers="write")
    cluster.follower("web", of="tokyo")
    deleting = paris.records("tasks", task)
    editing = (tokyo if editor == "replica" else cluster.blocking("web")).records("tasks", task)
    deleting["1"] = task(title="old")
    cluster.settle()
    cluster.partition("paris")
    deleting.clear() if whole_map else deleting.pop("1")
    with editing.edit("1") as edited:
        edited.votes += 1
        edited.tags = {"late"}
    cluster.heal()
    for _ in range(100):
        cluster.advance(0.1)
        assert not deleting.items()
    assert "1" not in editing
    assert paris.value == tokyo.value == cluster["web"].value == {}


def test_maps_that_were_written_by_hand_are_records_and_stay(cluster):
    paris = cluster.replica("paris")
    paris.map("tasks").map("fields").update(title="one", votes=2, unknown=1)
    paris.map("tasks")["dict"] = {"title": "two", "tags": ["a"], "unknown": 1}
    tasks = paris.records("tasks", TASKS["pydantic"])
    cluster.advance(10)
    for key in ("dict", "fields"):
        with tasks.edit(key) as task:
            task.votes += 1
            task.tags.add("b")
        assert tasks[key] == task
        assert paris["tasks"][key]["unknown"] == 1


@each_kind
def test_old_and_new_classes_share_records(cluster, kind):
    extra = model(kind, "Extra", size=(int, lambda: 1), name=(str, str))
    newer = task_class(kind, stars=(Annotated[int, COUNTER], lambda: 5), extra=(extra, lambda: extra(size=7, name="x")))
    paris, tokyo = cluster.replica("paris"), cluster.replica("tokyo")
    old = paris.records("tasks", TASKS[kind])
    old["1"] = TASKS[kind](title="old")
    cluster.settle()
    for replica, field, value in ((paris, "size", 8), (tokyo, "name", "y")):
        with replica.records("tasks", newer).edit("1") as task:
            task.stars += 1
            setattr(task.extra, field, value)
    cluster.settle()
    with old.edit("1") as task:
        task.title = "edited"
    old["1"] = TASKS[kind](title="assigned")
    assert paris.records("tasks", newer)["1"] == newer(title="assigned", stars=7, extra=extra(size=8, name="y"))


@each_kind
def test_a_record_that_does_not_fit_is_named_and_hides_no_other(cluster, kind):
    paris = cluster.replica("paris")
    tasks = paris.records("tasks", TASKS[kind])
    tasks.update({key: TASKS[kind](title=key) for key in "abcd"})
    paris.map("tasks").map("a").map("place")["floor"] = "high"
    del paris.map("tasks").map("b")["title"]
    paris.map("tasks")["e"] = 5
    for key, field in (("a", "place.floor"), ("b", "title"), ("e", "")):
        with pytest.raises(RecordError, match=f"{field}.*'{key}' in 'tasks'") as failure:
            tasks.get(key)
        assert (failure.value.key, failure.value.field) == (key, field)
    with pytest.warns(RuntimeWarning, match="left out"):
        assert [task.title for task in tasks.values()] == ["c", "d"]
    before = paris.value
    with pytest.raises(RecordError, match=r"'votes'.*nothing was written"), tasks.edit("c") as task:
        task.title, task.votes = "new", "many"
    with pytest.raises(RecordError, match="it is a dict"):
        tasks["f"] = {"title": "new"}
    assert paris.value == before


@each_kind
def test_usual_types_come_back_as_they_were(cluster, kind):
    line = model(kind, "Line", price=Decimal, colour=Colour)
    values = {
        "when": (datetime, datetime(2030, 1, 2, 3, tzinfo=UTC)),
        "key": (UUID, UUID(int=5)),
        "data": (bytes, b"\xff"),
        "path": (Path, Path("/a")),
        "colours": (frozenset[Colour], frozenset(Colour)),
        "weights": (set[float], {0.5}),
        "pairs": (set[tuple[int, str]], {(1, "a")}),
        "lines": (list[line], [line(price=Decimal("1.10"), colour=Colour.BLUE)]),
        "maybe": (line | None, None),
        "by_number": (dict[int, tuple[int, int]], {1: (2, 3)}),
        "count": (int, np.int64(3)),
    }
    order = model(kind, "Order", **{name: hint for name, (hint, _) in values.items()})
    orders = cluster.replica("paris").records("orders", order)
    orders["1"] = record = order(**{name: value for name, (_, value) in values.items()})
    assert orders["1"] == record
    assert type(orders["1"].count) is int


def test_pydantics_own_features_lose_nothing(cluster):
    class User(pydantic.BaseModel, strict=True):
        user_name: str = pydantic.Field(alias="userName", min_length=1)
        password: pydantic.SecretStr = pydantic.Field(exclude=True)
        site: pydantic.HttpUrl
        colour: Colour

    users = cluster.replica("paris").records("users", User)
    user = User(userName="ada", password=pydantic.SecretStr("x"), site="https://example.org/", colour=Colour.RED)
    users["1"] = user
    assert users["1"] == user
    with pytest.raises(RecordError, match="user_name"), users.edit("1") as edited:
        edited.user_name = ""


def test_a_write_to_a_record_that_nobody_keeps_is_refused(cluster):
    tasks = cluster.replica("paris").records("tasks", TASKS["dataclass"])
    tasks["1"] = TASKS["dataclass"](title="old")
    for statement in ("tasks['1'].title = 'new'", "tasks['1'].place.floor += 1", "tasks['1'].tags.add('x')"):
        with pytest.raises(CopyError, match="edit"):
            exec(statement)
    other = tasks["1"]
    other.title = tasks["1"].title.upper()
    assert (kept := tasks["1"]).title == kept.title == "old"


def test_a_class_that_is_no_model_is_refused(cluster):
    paris = cluster.replica("paris")
    for kind in (dict, model("dataclass", "Wrong", votes=Annotated[str, COUNTER])):
        with pytest.raises(InvalidValueError):
            paris.records("tasks", kind)


@pytest.mark.parametrize(
    ("value", "advice"),
    [(Colour.RED, "`.value`"), ({1}, "sorted"), (np.int64(1), "`.item"), (TASKS["pydantic"](title=""), "records")],
)
def test_a_refused_value_says_what_to_write(cluster, value, advice):
    with pytest.raises(InvalidValueError, match=advice):
        cluster.replica("paris")["name"] = [value]


def test_a_record_costs_the_same_in_a_large_map(cluster):
    def calls_for_an_edit(size):
        tasks = paris.records(f"tasks{size}", TASKS["struct"])
        tasks.update({str(number): TASKS["struct"](title="") for number in range(size)})
        assert tasks["0"].title == ""  # the first read of a packed record in a process makes its decoders
        calls = []
        sys.setprofile(lambda *_: calls.append(None))
        with paris.records(f"tasks{size}", TASKS["struct"]).edit("1") as task:
            task.votes += 1
        sys.setprofile(None)
        return len(calls)

    paris = cluster.replica("paris", journal=False)
    assert calls_for_an_edit(500) < 1.5 * calls_for_an_edit(5)


def test_pydantic_stays_optional():
    program = f"import sys, {datatypes.__name__}; sys.exit('pydantic' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0


def test_the_truth_of_records_costs_the_same_in_a_large_map(cluster):
    def calls_for_truth(size):
        tasks = paris.records(f"tasks{size}", TASKS["struct"])
        assert not tasks
        tasks.update({str(number): TASKS["struct"](title="") for number in range(size)})
        assert tasks["0"].title == ""
        calls = []
        sys.setprofile(lambda *_: calls.append(None))
        has_any = bool(tasks)
        sys.setprofile(None)
        assert has_any
        return len(calls)

    paris = cluster.replica("paris", journal=False)
    assert calls_for_truth(300) < 1.5 * calls_for_truth(100)


def full_task(name, votes):
    return TASKS["pydantic"](title=name, votes=votes, tags={name, "both"}, notes=f"by {name}")


EMPTY_TASK = TASKS["pydantic"](title="empty", tags=set(), notes="")


@pytest.mark.sampled(6)
@pytest.mark.parametrize("winner", [full_task("winner", 5), EMPTY_TASK])
@pytest.mark.parametrize("writes", ["assignment first", "default first", "default last", "two defaults"])
@pytest.mark.parametrize("form", ["replica", "follower"])
def test_of_concurrent_whole_records_one_wins_whole(cluster, form, writes, winner):
    names = "paris", "tokyo"
    replicas = [cluster.replica(name, followers="write") for name in names]
    writers = replicas
    if form == "follower":
        for name in names:
            cluster.follower(f"web-{name}", of=name)
        writers = [cluster.blocking(f"web-{name}") for name in names]
    cluster.settle()
    cluster.cut("paris", "tokyo")
    cluster.cut("tokyo", "paris")
    first, last = (each.records("tasks", TASKS["pydantic"]) for each in writers)
    loser = full_task("loser", 9)
    steps = {
        "assignment first": [(first.__setitem__, loser), (last.__setitem__, winner)],
        "default first": [(first.setdefault, loser), (last.__setitem__, winner)],
        "default last": [(first.__setitem__, winner), (last.setdefault, loser)],
        "two defaults": [(first.setdefault, winner), (last.setdefault, loser)],
    }
    for write, record in steps[writes]:
        write("1", record)
        cluster.advance(0.5)
    cluster.heal()
    cluster.advance(20)
    assert first["1"] == last["1"] == last.setdefault("1", loser) == winner
    for tasks in (first, last):
        with tasks.edit("1") as task:
            task.votes += 1
    cluster.settle()
    assert first["1"] == last["1"] == winner.model_copy(update={"votes": winner.votes + 2})
    assert replicas[0]["tasks"]["1"].get("notes", "") == winner.notes


def test_of_simultaneous_assignments_at_a_follower_the_last_wins_whole(cluster):
    cluster.replica("paris", followers="write")
    web = cluster.follower("web")
    tasks = web.records("tasks", TASKS["pydantic"])

    async def assign(record):
        async with web.batch():
            tasks["1"] = record

    async def assign_both():
        await asyncio.gather(assign(full_task("first", 1)), assign(full_task("last", 2)))

    cluster.run(assign_both())
    assert tasks["1"] == full_task("last", 2)


def test_edits_of_concurrent_defaults_all_count(cluster):
    both = [cluster.replica(name).records("tasks", TASKS["pydantic"]) for name in ("paris", "tokyo")]
    for number, tasks in enumerate(both):
        tasks.setdefault("1", EMPTY_TASK)
        with tasks.edit("1") as task:
            task.votes += 1
            task.tags.add(str(number))
    cluster.settle()
    assert both[0]["1"] == EMPTY_TASK.model_copy(update={"votes": 2, "tags": {"0", "1"}})


def edit_twice_after_concurrent_assignments(cluster, first, second):
    """Make two edits at a follower, of which the second does not see the first. Return the record and the errors."""
    names = "paris", "tokyo", "lima"
    *both, third = (cluster.replica(name, followers="write").records("tasks", TASKS["pydantic"]) for name in names)
    web = cluster.follower("web", of="paris")
    tasks = web.records("tasks", TASKS["pydantic"])
    for link in permutations(names, 2):
        cluster.cut(*link)
    both[1]["1"] = full_task("loser", 9)
    cluster.advance(0.5)
    both[0]["1"] = full_task("winner", 5)
    cluster.advance(0.5)
    third.setdefault("1", full_task("default", 3))  # the last seed of a counter counts, so it needs a repair too
    cluster.heal()
    cluster.advance(20)

    async def edit(fields):
        async with web.batch():
            with tasks.edit("1") as task:
                for name, value in fields.items():
                    setattr(task, name, value)

    async def edit_both():
        return await asyncio.gather(edit(first), edit(second), return_exceptions=True)

    errors = [error for error in cluster.run(edit_both()) if error]
    cluster.settle()
    assert tasks["1"] == both[0]["1"] == both[1]["1"]
    return tasks["1"], errors


@pytest.mark.parametrize("first", [{"votes": 7}, {"tags": {"both", "new"}}, {"notes": "by winner, edited"}], ids=str)
def test_a_followers_edit_after_concurrent_assignments_keeps_an_edit_that_it_has_not_seen(cluster, first):
    task, errors = edit_twice_after_concurrent_assignments(cluster, first, {"votes": 15})
    assert not errors
    assert task == full_task("winner", 5).model_copy(update=first | {"votes": first.get("votes", 5) + 10})


@pytest.mark.parametrize("notes", ["winner", "by the winner"])
def test_a_followers_edit_of_a_text_that_has_just_been_replaced_by_the_winners_is_refused(cluster, notes):
    task, (error,) = edit_twice_after_concurrent_assignments(cluster, {"votes": 7}, {"notes": notes, "votes": 15})
    assert not error.delivered
    assert "repeat the edit" in str(error)
    assert task == full_task("winner", 7)
