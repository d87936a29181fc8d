"""Handles behave as Python's own types do, and what looks like a write is one or raises."""

import asyncio
import logging
import operator
import re
import sys
from collections.abc import MutableSequence, MutableSet
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID

import pytest

from causalcast.datatypes import CopyError, InvalidValueError, WrongTypeError
from causalcast.datatypes.core.batch import VERSION_AT
from causalcast.testing import Cluster
from tests.datatypes import internals
from tests.datatypes.agreement import agreed
from tests.datatypes.network import Network
from tests.datatypes.replicas import on_a_loop, replica
from tests.datatypes.schedules import WRITES

ID = UUID(int=7)


@pytest.fixture
def m():
    (member,) = Network(1).members
    member.map("cart").map("inner")["list"] = [1]
    member["dict"] = {"list": [2, 1]}
    member.set("set").add(1)
    member.sequence("cards").append({"done": False})
    return member


@pytest.mark.parametrize(
    "statement",
    [
        'm["cart"]["tea"] = 5',
        'm["cart"][f"tea {len(m)}".upper()] = 5',
        'm["cart"]["inner"]["list"][0] += 1',
        'm["dict"]["list"][:1] = []',
        'del m["cart"]["inner"]',
        'm["dict"]["list"].append(3)',
        'm["dict"].update(a=1)',
        'm["set"].add(2)',
        'm.get("cart")["tea"] = 5',
        'm.get("ca" + str("rt"), default={})["tea"] = 5',
        'm.setdefault("new", []).append(1)',
        'm.value["new"] = 1',
        'm.register("dict").value["list"].sort()',
        'm.set("set").value.clear()',
        'm.sequence("cards")[0]["done"] = True',
        'm.sequence("cards").value.append(1)',
    ],
)
def test_a_write_to_a_copy_that_nobody_keeps_raises(m, statement):
    before, scope = m.value, {}
    exec(f"def write(m):\n    {statement}", scope)
    for _ in range(40):  # the interpreter specializes instructions that have run often
        with pytest.raises(CopyError, match="changes a copy"):
            scope["write"](m)
    assert m.value == before


# The garbage of earlier tests may be collected at any time.
@pytest.mark.filterwarnings("error", "default::ResourceWarning", "default::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize(
    "statement",
    [
        'copy = m["cart"]; copy["tea"] = 5',
        '(copy := m["cart"])["tea"] = 5',
        'other["a"] = m["cart"]',
        'other["a"]["b"] = m["cart"]["inner"]',
        'other[m["dict"]["list"][0]] = 1',
        'other["a"].update(m["cart"])',
        'other.update(m["cart"]); other.pop("inner")',
        'a, other["b"] = m["cart"], m["dict"]',
        'other["list"] += m["dict"]["list"]',
        'm["dict"] |= {}',
        '(m["dict"] | other)["a"] = 1',
        'dict(m).pop("cart")',
        'm["dict"].copy().clear()',
        'm.get("new", other["list"]).append(1); assert other["list"] == [1]',
        'from operator import attrgetter as of; max([m.map("cart")], key=of("value")).update({})',
        'from functools import cache; cache(m.get)("cart")["tea"] = 5',
        'from functools import cache; cache(m.__getitem__)("cart")["tea"] = 5',
        'import collections, functools; collections.defaultdict(functools.partial(m.get, "cart"))[0]["tea"] = 5',
        'list(map(m.get, ["cart"])).pop()',
        'assert m["dict"] != other != m["cart"]',
    ],
)
def test_other_uses_of_a_copy_are_left_alone(m, statement):
    before, scope = m.value, {}
    exec(f"def use(m, other):\n    {statement}", scope)
    scope["use"](m, {"a": {}, "list": []})
    assert m.value == before


@pytest.mark.parametrize("blocking", [False, True])
def test_copies_from_presence_and_expiring_maps_are_guarded_too(blocking):
    with Cluster(seed=1) as cluster:
        cluster.replica("a")
        member = cluster.blocking("a") if blocking else cluster["a"]
        online, sessions, own = member.presence(), member.expiring("sessions"), []
        online["ada"] = {}
        sessions.set("ada", {}, seconds=60)
        for each in (online, sessions):
            for copy in ('each["ada"]', 'each.get("ada")', "each.value"):
                with pytest.raises(CopyError):
                    exec(f'{copy}["tea"] = 5', {"each": each})
            each.get("bob", own).append(1)
        with pytest.raises(TypeError, match="needs a lifetime"):
            sessions["bob"] = 1
        with pytest.raises(CopyError):
            online.setdefault("bob", []).append(1)
        assert (own, online.setdefault("bob", 1), online.value) == ([1, 1], 1, {"ada": {}, "bob": 1})


@pytest.mark.parametrize("install", [sys.settrace, sys.setprofile])
def test_a_debugger_changes_nothing_about_copies(m, install):
    def hook(*_):
        return hook

    def use():
        cart = m["cart"]
        cart["tea"] = 5
        with pytest.raises(CopyError):
            m["cart"]["tea"] = 5

    before = sys.gettrace() if install is sys.settrace else sys.getprofile()
    install(hook)
    try:
        use()
    finally:
        install(before)


def test_a_read_in_rewritten_code_is_an_ordinary_one(m):
    def read():
        return m["dict"]

    read.__code__ = read.__code__.replace(co_consts=(*read.__code__.co_consts, []))  # now it has no hash
    assert read() == {"list": [2, 1]}


def test_a_pop_from_a_copy_gives_its_result_and_warns(m):
    with pytest.warns(RuntimeWarning, match="changes a copy"):
        last = m["dict"]["list"].pop()
    assert last == 1


@pytest.mark.parametrize(
    ("kind", "empty", "write", "full"),
    [
        ("counter", 0, lambda handle: operator.iadd(handle, 3), 3),
        ("text", "", lambda handle: operator.iadd(handle, "ab"), "ab"),
        ("sequence", [], lambda handle: operator.iadd(handle, [0]), [0]),
        ("set", set(), lambda handle: operator.ior(handle, {0}), {0}),
        ("map", {}, lambda handle: operator.ior(handle, {"a": 0}), {"a": 0}),
        ("flag", False, lambda handle: handle.enable(), True),
        ("register", None, lambda handle: handle.set("a"), "a"),
        ("multi_value_register", [], lambda handle: handle.set(0), [0]),
        ("cell", None, lambda handle: handle.set(1.5), 1.5),
        ("sorted_set", [], lambda handle: handle.add("a", 0), [("a", 0)]),
    ],
)
def test_truth_equality_and_text_are_those_of_the_value(m, kind, empty, write, full):
    handle, twin = getattr(m, kind)("x"), getattr(m, kind)("y")
    known = {handle: 1, twin: 2}
    assert (bool(handle), handle == empty, empty == handle, handle == twin) == (False, True, True, True)
    write(handle)
    assert (bool(handle), handle == full, handle != empty, handle != twin) == (True, True, True, True)
    assert (str(handle), f"{handle}", known[handle]) == (str(full), str(full), 1)


def test_the_collections_have_the_methods_of_their_kinds(m):
    tags, items, values, hits = m.set("s"), m.sequence("q"), m.map("m"), m.counter("n")
    assert (isinstance(tags, MutableSet), isinstance(items, MutableSequence)) == (True, True)
    tags |= {1, 2, 3, 4}
    tags -= {1}
    tags &= {2, 3, 9}
    tags ^= {3, 5}
    assert (tags, tags | {7}, tags <= {2, 5, 6}, {2} < tags) == ({2, 5}, {2, 5, 7}, True, True)
    items += "abca"
    items.remove("a")
    items.reverse()
    assert (items, list(reversed(items)), items.index("c"), items.count("b")) == (list("acb"), list("bca"), 1, 1)
    assert (values.setdefault("a", 1), values.setdefault("a", 2), values.popitem()) == (1, 1, ("a", 1))
    hits -= 2
    assert (int(hits), f"{hits:+03d}", hits < 0, hits >= -2, max(hits, -5)) == (-2, "-02", True, True, -2)


def test_two_replicas_are_equal_only_if_they_are_the_same():
    a, b, _ = members = Network().members
    assert (a == {}, a == b, members.index(b)) == (True, False, 1)


@on_a_loop
async def test_a_replica_that_cannot_be_read_can_still_be_named():
    def name(handle):
        logging.warning("%s", handle)
        return f"{handle}"

    async with replica("a") as a:
        shown = [await asyncio.to_thread(name, handle) for handle in (a, a.map("cart"))]
        assert shown == ["<Replica 'a'>", "<SharedMap 'cart'>"]
        assert await asyncio.to_thread(operator.ne, a, None)


def test_dates_uuids_and_decimals_come_back_as_they_were_given():
    values = [
        datetime(2027, 1, 2, 3, 4, 5, 6),
        datetime(2027, 1, 2, tzinfo=UTC),
        datetime.max.replace(tzinfo=timezone(timedelta(hours=-3.5))),
        date.min,
        time(23, 59),
        timedelta.max,
        -timedelta.resolution,
        ID,
        Decimal("1.10"),
        Decimal("-1E+400"),
        {ID: {date.max: [1, "x", None]}},
    ]
    network = Network(2)
    a, b = network.members
    a["all"] = values
    a.sequence("each").extend(values)
    a.set("ids").update([ID, date.max, ID.hex])
    assert repr(agreed(network)["all"]) == repr(b["each"]) == repr(values)
    assert (b.set("ids"), ID in b.set("ids")) == ({ID, date.max, ID.hex}, True)
    b.set("ids").remove(ID)
    assert ID not in b.set("ids")
    for ambiguous in (Decimal(1), values[0]):
        with pytest.raises(InvalidValueError):
            a.set("ids").add(ambiguous)


@pytest.mark.parametrize(
    "write",
    [
        lambda m: m.register("x").set([ID]),
        lambda m: m.multi_value_register("x").set(ID),
        lambda m: m.set("x").discard(ID),
        lambda m: m.sequence("cards").append(ID),
        lambda m: m.sequence("cards").__setitem__(0, ID),
        lambda m: m.sequence("cards").append_map(),
        lambda m: m.sequence("cards").append_text(),
        lambda m: (m.sequence("cards").append(1), m.sequence("cards").move(0, 1)),
        lambda m: m.sequence("x").seed([1]),
        lambda m: m.text("x").seed("title"),
        lambda m: m.counter("x").seed(1),
    ],
)
def test_a_write_of_format_2_is_undone_by_an_error_and_survives_a_restart(m, write):
    def fail():
        with m.batch():
            write(m)
            raise InterruptedError

    with pytest.raises(InterruptedError):
        fail()
    m.text("old").edit([(0, 0, "a")], version=m.text("old").version())
    write(m)
    assert m.network.log[-1].payload[VERSION_AT] == m.rows["head"][0] == 2
    m.network.rest()
    m.restart()
    m["later"] = 1
    m.network.rest()
    assert m.rows["head"][0] == 2


@pytest.mark.parametrize("error", [SystemExit, asyncio.CancelledError, GeneratorExit, StopIteration])
@on_a_loop
async def test_whatever_a_subscriber_raises_reaches_nobody_else(error, caplog):
    def fail(_):
        raise error

    async with replica("a") as a, replica("b", a) as b:
        heard = []
        b.subscribe(fail)
        b.subscribe(heard.append)
        a["theirs"] = b["own"] = 1
        await b.wait_for(a.token())
        assert (len(heard), caplog.text.count("the subscriber")) == (2, 2)


@on_a_loop
async def test_a_subscriber_of_a_path_hears_what_is_at_above_and_below_it():
    async with replica("a") as a:
        heard, carts, changes = [], a.map("carts"), a.changes("other")
        a.subscribe(lambda change: heard.append(change.paths), ("carts", "ann"))
        carts.map("bob")["tea"] = 1
        with a.batch():
            a["other"] = carts.map("ann")["tea"] = 1
        del a["carts"]
        assert heard == [(("carts", "ann", "tea"),), (("carts",),)]
        assert (await anext(changes)).paths == (("other",),)


class Safe(str):
    """As Django's safe strings, it stays itself under `str`."""

    __slots__ = ()

    def __str__(self):
        return self


@pytest.mark.parametrize(
    ("kind", "plain"), [(Safe, "<b>é</b>"), *((type("Sub", (type(x),), {}), x) for x in (3, 1.5, b"raw"))]
)
def test_an_instance_of_a_subclass_is_stored_as_its_plain_value(kind, plain):
    network, value = Network(2), kind(plain)
    writer, reader = network.members
    writer.update(register=value, nested={value: [value, ID]})
    writer.sequence("sequence").append(value)
    writer.cell("cell").set(value)
    expected = {"cell": plain, "nested": {plain: [plain, ID]}, "register": plain, "sequence": [plain]}
    if not isinstance(plain, float):
        writer.set("set").add(value)
        expected["set"] = {plain}
    if isinstance(plain, int):
        writer.counter("sum").increment(value)
        expected["sum"] = plain
    network.exchange()
    assert writer.value == reader.value == expected
    assert {type(writer["cell"]), type(writer["register"]), *map(type, writer.get("set", ()))} == {type(plain)}


@pytest.mark.parametrize("kind", [kind for kind in WRITES if kind != "register" and not kind.startswith("seeded")])
def test_the_advice_against_assigning_to_another_type_works_and_deletes_nothing(kind):
    (member,) = Network(1).members
    WRITES[kind][0](member, 1)
    with pytest.raises(WrongTypeError) as refusal:
        member["x"] = 1
    assert "delete" not in str(refusal.value)
    advice = re.search("write to it as in (.*), or give", str(refusal.value))[1]
    arguments = dict.fromkeys(("key", "value", "part", "item", "member", "element"), "new") | {"amount": 1, "score": 1}
    exec(f"values.{advice}", {"values": member, **arguments})
    assert "x" in member


def test_a_sorted_sequence_keeps_concurrent_writes_to_its_items():
    network = Network(2)
    a, b = network.members
    for rank in (2, 3, 1):
        a.sequence("cards").append_map({"rank": rank})
    network.exchange()
    a.sequence("cards").sort(key=operator.itemgetter("rank"), reverse=True)
    b.sequence("cards").map(2)["done"] = True
    network.exchange()
    assert a["cards"] == b["cards"] == [{"rank": 3}, {"rank": 2}, {"done": True, "rank": 1}]


def test_the_check_of_copies_tests_itself_and_says_when_it_is_off(monkeypatch):
    assert internals.self_test_of_copies()
    internals.forget_examined_code()
    monkeypatch.setattr("dis.stack_effect", lambda *_: 1)  # as if instructions had other meanings
    with pytest.warns(RuntimeWarning, match="cannot notice a write to a copy"):
        assert not internals.self_test_of_copies()
    internals.forget_examined_code()
