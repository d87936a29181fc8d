"""The types as users meet them: alone like Python's own, and the documented conflicts."""

import itertools
import math
import random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.datatypes import InvalidValueError
from causalcast.datatypes.core.errors import WrongTypeError
from causalcast.datatypes.core.timeline import context_of
from causalcast.datatypes.crdts.cell import Cell
from tests.datatypes.agreement import agreed
from tests.datatypes.internals import STEPS_OF_A_MERGE
from tests.datatypes.network import Member, Network


def upkeep(network: Network, draw: random.Random) -> None:
    member = network.members[0]
    draw.choice(
        [member.stabilize, member.document.maintain] * 4 + [member.restart, member.document.storage.checkpoint]
    )()


def stored_bytes(member: Member) -> int:
    return sum(len(row) + len(content) for row, content in member.rows.items() if row != "head")


def test_alone_a_cell_is_a_variable() -> None:
    network, draw = Network(1), random.Random(1)
    plain: Any = None
    for _ in range(2000):
        cell, dice = network.members[0].cell("x"), draw.random()
        if dice < 0.1:
            cell.set(plain := draw.choice([7, 0.1, 2**63 - 1, "text", b"\xff"]))
        elif isinstance(plain, (str, bytes)):
            part, padding = ("é", "\0") if isinstance(plain, str) else (b"b", b"\0")
            if dice < 0.6:
                cell.append(part)
                plain += part
            else:
                cell.set_range(6, part)
                plain = (plain + padding * 6)[:6] + part + plain[7:]
        else:
            cell.increment(amount := draw.choice([1, -3, 5, 2**62, 0.1]))
            plain = (plain or 0) + amount
        upkeep(network, draw)
        assert repr(network.members[0]["x"]) == repr(plain)


def test_alone_a_text_and_a_sequence_are_lists() -> None:
    network, draw = Network(1), random.Random(2)
    plain: list[str] = []
    for _ in range(900):
        text, items = network.members[0].text("text"), network.members[0].sequence("items")
        at = draw.randint(-len(plain) - 2, len(plain) + 2)
        part = slice(at, at + draw.randrange(3))
        assert list(text[part]) == items[part] == plain[part]
        if draw.random() < 0.2:
            del text[part], items[part], plain[part]
        else:
            character = draw.choice("abcdé😀")
            for target in (text, items, plain):
                target.insert(at, character)
            assert text[-1] == items[-1] == plain[-1]
        upkeep(network, draw)
    assert agreed(network) == {"text": "".join(plain), "items": plain}


def test_alone_a_sorted_set_is_a_sorted_dict() -> None:
    network, draw = Network(1), random.Random(3)
    plain: dict[str, float] = {}
    for _ in range(600):
        scores, member, number = network.members[0].sorted_set("x"), str(draw.randrange(40)), draw.choice([1, 2, 0.3])
        if (dice := draw.random()) < 0.2:
            scores.discard(member)
            plain.pop(member, None)
        elif dice < 0.5:
            scores.add(member, number)
            plain[member] = number
        else:
            scores.increment(member, number)
            plain[member] = plain.get(member, 0) + number
        pairs = sorted(plain.items(), key=lambda pair: pair[::-1])
        assert (scores.value, len(scores), scores.range(-3)) == (pairs, len(pairs), pairs[-3:])
        assert scores.range_by_score(1, 2) == [pair for pair in pairs if 1 <= pair[1] <= 2]
        assert scores.rank(member) == (pairs.index((member, plain[member])) if member in scores else None)
        upkeep(network, draw)


ATOMS = st.text() | st.binary() | st.integers(-(2**63), 2**64 - 1)


@settings(max_examples=40, deadline=None)
@given(
    st.text(),
    st.recursive(
        ATOMS | st.none() | st.booleans() | st.floats(allow_nan=False),
        lambda inner: st.lists(inner) | st.dictionaries(ATOMS, inner),
        max_leaves=5,
    ),
    st.sets(ATOMS | st.tuples(ATOMS, ATOMS), min_size=1, max_size=4),
)
def test_names_and_values_come_back_as_they_were_given(name: str, value: Any, elements: set[Any]) -> None:
    network = Network(2)
    a = network.members[0]
    a[name] = value
    a.map(name + "m").set(name).update(elements)
    a.document.storage.checkpoint()
    a.restart()
    assert agreed(network) == {name: value, name + "m": {name: elements}}


def test_a_value_is_copied_on_the_way_in_and_out() -> None:
    a, mine = Network().members[0], [1]
    a["x"] = mine
    mine.append(2)
    copy = a["x"]
    copy.append(3)
    assert a["x"] == [1]


@pytest.mark.parametrize("settled", [False, True])
@pytest.mark.parametrize(("before", "after"), [("", ""), ("[", ""), ("", "]"), ("[", "]")])
def test_runs_typed_at_one_spot_stay_whole(before: str, after: str, settled: bool) -> None:
    words = ["abcd", "mnop", "wxyz"]
    for backward in itertools.product([False, True], repeat=3):
        network = Network()
        network.members[0].text("x").append(before + after)
        network.rest() if settled else network.exchange()
        for count in range(4):
            for member, word, back in zip(network.members, words, backward, strict=True):
                member.text("x").insert(len(before) + (0 if back else count), word[3 - count if back else count])
        assert agreed(network)["x"] in {before + "".join(order) + after for order in itertools.permutations(words)}


def test_an_insert_survives_the_removal_of_everything_around_it() -> None:
    network = Network()
    a, b, _ = network.members
    a.map("page").text("body").append("x" * 1000)
    network.rest()
    del a["page"]
    b.map("page").text("body").insert(600, "new")
    assert agreed(network) == {"page": {"body": "new"}}


def test_removing_a_field_leaves_the_increments_that_it_had_not_seen() -> None:
    network = Network()
    a, b, _ = network.members
    a.map("cart").counter("tea").increment(5)
    b.catch_up()
    a.map("cart").counter("tea").increment(2)
    del b["cart"]
    assert agreed(network) == {"cart": {"tea": 2}}


def test_one_name_created_with_two_types_keeps_both() -> None:
    network = Network()
    a, b, c = network.members
    a.counter("x").increment()
    b.set("x").add("e")
    assert agreed(network) == {"x": {"e"}}
    assert c.counter("x").value == 1
    with pytest.raises(WrongTypeError, match="'x' has the type add-wins set, not text"):
        c.text("x")
    del c["x"]
    assert agreed(network) == {}


def test_numbers_that_overflow_together_still_apply() -> None:
    network = Network()
    for member, infinity in zip(network.members, [math.inf, -math.inf, 1.0], strict=True):
        for _ in range(3):
            member.counter("n").increment(2**63 - 1)
        member.sorted_set("z").increment("m", infinity)
        member.document.storage.checkpoint()
    assert agreed(network) == {"n": 9 * (2**63 - 1), "z": [("m", 1.0)]}


def test_an_addition_stays_after_a_patch_that_only_its_author_has_settled() -> None:
    class Digits(Cell):
        patched = staticmethod(lambda value, digit: int(f"{value}{digit}"))

    author, other = Digits(1), Digits(1)
    for cell in (author, other):
        cell.patch("0", context_of("a", 1, 1, 0, {}))
    later = context_of("a", 4, 4, 3, {})
    assert author.settle(later.horizon)
    operation = author.addition(5)
    for cell in (author, other):
        cell.apply(operation, later)
    assert author.value == other.value == 15


@pytest.mark.parametrize("remove_wins", [False, True])
def test_thirty_rounds_of_add_and_remove_ignore_no_add(remove_wins: bool) -> None:
    network = Network(4)
    sets = [member.set("x", remove_wins=remove_wins) for member in network.members]
    for turn in range(30):
        sets[turn % 4].add("e")
        network.exchange() if turn % 3 else network.rest()
        assert all("e" in one for one in sets)
        sets[(turn + 1) % 4].remove("e")
        network.exchange() if turn % 5 else network.rest()
        assert not any(sets)


def test_twenty_thousand_sets_and_deletes_leave_nothing() -> None:
    network = Network(2)
    a = network.members[0]
    for first in range(0, 20_000, 1000):
        for write in (lambda name: a.map("m").register(name).set(1), a.map("m").discard):
            with a.batch():
                for number in range(first, first + 1000):
                    write(str(number))
    assert agreed(network) == {}
    assert [stored_bytes(member) for member in network.members] == [0, 0]


def test_nothing_piles_up_while_a_member_is_away() -> None:
    network = Network()
    a, b, _ = network.members
    sizes = []
    for _ in range(2):
        for member in (a, b) * 300:
            member.catch_up()
            with member.batch():
                member.counter("n").increment()
                member.set("s").add(1)
                member["r"] = 1
        a.document.storage.checkpoint()
        sizes.append(stored_bytes(a))
    assert sizes[0] == sizes[1] < 200
    assert agreed(network)["n"] == 1200


def test_erratum_stability_does_not_count_what_a_reset_removed() -> None:
    network = Network(1)
    a = network.members[0]
    a.counter("n").increment()
    a.counter("n").reset()
    assert a.document.stable(("a", 1))
    a.document.maintain()
    assert a.counter("n").value == 0
    assert agreed(network) == {}


def test_erratum_a_clone_has_what_is_concurrent_with_the_earlier_cut() -> None:
    a, b = Network(2, history=2).members
    a.set("s").add("x")
    a.set("s").add("y")
    b.set("s").add("z")
    lower = a.document.timeline.token("")
    a.document.storage.checkpoint()
    a.catch_up()
    a.document.storage.checkpoint()  # clones now start from the lower cut
    assert a.document.storage.clone(lower, (), None).read() == {"s": {"x", "y"}}
    assert a.document.storage.clone(a.document.timeline.token(""), (), None).read() == {"s": {"x", "y", "z"}}


def test_merging_after_a_long_cut_takes_linear_work(monkeypatch: pytest.MonkeyPatch) -> None:
    network, rounds = Network(2), 300
    for member in network.members * rounds:
        with member.batch():
            member.sequence("queue").append(1)
            member.sequence("queue").pop()
            member.sorted_set("scores").increment("m", 0.5)
            assert member.sorted_set("scores").rank("m") == 0
    steps = itertools.count(1)
    for kind, name in STEPS_OF_A_MERGE:
        real = getattr(kind, name)
        monkeypatch.setattr(kind, name, lambda *given, real=real: next(steps) and real(*given))
    assert agreed(network) == {"scores": [("m", rounds)]}
    assert next(steps) < 20 * rounds


@pytest.mark.parametrize("index", [0, -1, slice(1, 3), slice(3, 1), slice(9, None), slice(None)])
def test_assigning_to_a_text_or_sequence_is_one_batch_and_works_as_on_a_list(index: Any) -> None:
    network, expected = Network(2), list("abcd")
    a, b = network.members
    a.text("t").append("abcd")
    a.sequence("s").extend("abcd")
    a.text("t")[index] = a.sequence("s")[index] = expected[index] = "xy"
    with pytest.raises(InvalidValueError):
        a.sequence("s")[index] = [object()]
    network.exchange()
    assert a.value == b.value == {"s": expected, "t": "".join(expected)}
    assert network.sent == 4


def test_a_map_is_updated_whole_or_not_at_all_and_pops_like_a_dict() -> None:
    (a,) = Network(1).members
    a.update({"x": 1, "y": 2})
    with pytest.raises(InvalidValueError):
        a.update({"x": 3, "y": object()})
    assert (a.pop("x"), a.pop("x", None), a.values()) == (1, None, [2])
    with pytest.raises(KeyError):
        a.pop("x")
