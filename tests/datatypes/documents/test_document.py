"""Batches, changes, tokens and stored rows; bad input leaves nothing half done."""

import contextlib
import random
from collections.abc import Callable
from typing import Any

import pytest

from causalcast.datatypes.core.batch import parse
from causalcast.datatypes.core.errors import (
    BatchError,
    FormatError,
    HistoryError,
    InvalidValueError,
    TokenError,
    VersionError,
    WrongTypeError,
)
from causalcast.datatypes.core.timeline import Token
from causalcast.datatypes.documents.changes import Change
from causalcast.model import PayloadTooLargeError
from tests.datatypes.network import PAYLOAD_LIMIT, Member, Network

CYCLE: list[Any] = []
CYCLE += [CYCLE, CYCLE]


def nest(values: Any) -> None:
    for _ in range(100):
        values = values.map("m")


@pytest.mark.parametrize(
    ("error", "write"),
    [
        (InvalidValueError, lambda m: m.counter("n").increment(1.5)),
        (InvalidValueError, lambda m: m.counter("n").increment(True)),
        (InvalidValueError, lambda m: m.counter("n").decrement(10**5000)),
        (InvalidValueError, lambda m: m.counter(7)),
        (InvalidValueError, lambda m: m.counter("\ud800")),
        (InvalidValueError, lambda m: m.register("r").set({"a": {1}})),
        (InvalidValueError, lambda m: m.register("r").set([2**70])),
        (InvalidValueError, lambda m: m.register("r").set(CYCLE)),
        (InvalidValueError, lambda m: m.set("s").update([1, 1.0])),
        (InvalidValueError, lambda m: m.sequence("q").extend([1, object()])),
        (InvalidValueError, lambda m: m.text("t").insert(0, b"x")),
        (InvalidValueError, lambda m: m.text("t").insert("0", "x")),
        (InvalidValueError, lambda m: m.sorted_set("z").add("m", float("nan"))),
        (InvalidValueError, lambda m: m.cell("c").increment()),
        (InvalidValueError, lambda m: m.cell("c").append(b"x")),
        (InvalidValueError, lambda m: m.cell("c").set_range(2**40, "x")),
        (InvalidValueError, nest),
        (IndexError, lambda m: m.sequence("q").pop()),
        (KeyError, lambda m: m.set("s").remove(1)),
        (WrongTypeError, lambda m: m.map("t")),
        (PayloadTooLargeError, lambda m: m.text("t").insert(1, "x" * PAYLOAD_LIMIT)),
    ],
)
def test_a_refused_write_changes_nothing(error: type[Exception], write: Callable[[Member], object]) -> None:
    network = Network()
    a = network.members[0]
    a.text("t").append("text")
    a.cell("c").set("cell")
    before = a.value, dict(a.rows), network.sent

    def in_a_batch(member: Member) -> None:
        with member.batch():
            del member.text("t")[0]
            member.counter("n").increment()
            write(member)

    for attempt in (write, in_a_batch):
        with pytest.raises(error):
            attempt(a)
        assert (a.value, a.rows, network.sent) == before
    a.text("t").insert(1, "!")
    network.rest()
    assert network.members[1].value == a.value == {"t": "t!ext", "c": "cell"}


def test_an_old_handle_cannot_write_over_another_type() -> None:
    a = Network().members[0]
    counter = a.map("x").counter("n")
    a["x"] = 1
    with pytest.raises(WrongTypeError):
        counter.increment()
    assert a.value == {"x": 1}


@pytest.mark.parametrize("cause", ["a delivery", "an inner batch"])
def test_an_interrupted_batch_is_undone(cause: str) -> None:
    a, b, _ = Network().members
    b["theirs"] = 1

    def interrupted() -> None:
        with a.batch():
            a["mine"] = 1
            if cause == "a delivery":
                a.catch_up()
            else:
                with contextlib.suppress(KeyError), a.batch():
                    del a["nothing"]

    with pytest.raises(BatchError):
        interrupted()
    a.catch_up()
    assert a.value == {"theirs": 1}


def test_a_damaged_batch_changes_nothing() -> None:
    network = Network()
    a, b, _ = network.members
    a.counter("n").increment()
    sent = network.log[0]
    payloads = [sent.payload[:length] for length in range(len(sent.payload))]
    for step in [(("?x",), [1]), (("tx",), [[0, "x", True, "nobody", 5]]), ((), []), (("nn", "nn"), [1]), (("",), [])]:
        batch = parse(sent.payload)
        batch.steps.append(step)
        payloads.append(batch.payload())
    for payload in payloads:
        with pytest.raises(FormatError):
            b.document.receive(sent.tag, payload)
        assert b.value == {}
    with pytest.raises(VersionError, match="format version 3"):
        b.document.receive(sent.tag, sent.payload[:3] + b"\3" + sent.payload[4:])
    b.restart()
    assert b.value == {}


def test_a_damaged_state_is_refused() -> None:
    network = Network()
    a = network.members[0]
    a["settled"] = 1
    network.rest()
    a["tagged"] = 2
    a.document.storage.checkpoint()
    a["logged"] = 3
    whole = a.rows
    states = [{**whole, row: content[:length]} for row, content in whole.items() for length in range(len(content))]
    states += [{row: whole[row] for row in whole if row != lost} for lost in whole]
    for a.rows in states:
        before = dict(a.rows)
        with pytest.raises(FormatError):
            a.restart()
        assert a.rows == before
    a.rows = {**whole, "head": b"\3" + whole["head"][1:]}
    with pytest.raises(VersionError, match="format version 3"):
        a.restart()


def test_a_small_edit_of_a_large_value_stores_little() -> None:
    network = Network(1)
    a = network.members[0]
    a.text("t").append("x" * 900_000)
    network.rest()
    before = dict(a.rows)
    a.text("t").insert(5, "y")
    network.rest()
    assert sum(len(content) for row, content in a.rows.items() if before.get(row) != content) < 200


def test_a_token_stays_short_and_is_covered_only_by_all_that_it_stands_for() -> None:
    network = Network()
    a, b, c = network.members
    c["old"] = 1
    network.leave(c)
    network.rest()
    a["new"] = 1
    text = str(a.document.timeline.token("shop"))
    token = Token.parse(text, "shop")
    assert "c" not in token.counts
    assert not b.document.timeline.covers(token)
    b.catch_up()
    assert b.document.timeline.covers(token)
    with pytest.raises(TokenError, match="belongs to group 'shop'"):
        Token.parse(text, "bank")
    for damaged in [None, text + "é", *(text[:length] for length in range(len(text)))]:
        with pytest.raises(TokenError, match="not a token"):
            Token.parse(damaged, "shop")


def test_history_reaches_as_far_back_as_asked_and_is_bounded() -> None:
    network = Network(2, history=5)
    a, b = network.members
    tokens = []
    for count in range(1, 30):
        a.counter("n").increment()
        tokens.append(a.document.timeline.token(""))
        network.rest()
        b.restart()
        if count > 5:
            assert b.document.storage.clone(tokens[-6], (), None).read() == {"n": count - 5}
    with pytest.raises(HistoryError):
        b.document.storage.clone(tokens[-14], (), None)
    with pytest.raises(HistoryError):
        b.document.storage.clone(tokens[-1], {"a"}, None)
    assert b.document.storage.clone(tokens[-1], {"a"}, tokens[-3]).read() == {"n": 27}


def test_the_edits_of_changes_keep_a_copy_of_a_text() -> None:
    network, draw = Network(), random.Random(4)
    a = network.members[0]
    copy: list[str] = []

    def follow(change: Change) -> None:
        assert change.local == (change.dot.origin == "a")
        assert set(change.paths) <= {("m",), ("m", "t")}
        for position, deleted, inserted in change.edits.get(("m", "t"), ()):
            copy[position : position + deleted] = inserted
        assert "".join(copy) == a.map("m").text("t").value

    a.document.on_change = follow
    for number in range(600):
        member, dice = draw.choice(network.members), draw.random()
        text = member.map("m").text("t")
        at = draw.randint(0, len(text))
        with member.batch():
            if dice < 0.02:
                member.discard("m")
            del text[at : at + draw.randrange(3)]
            text.insert(at, str(number))
        if dice > 0.7:
            network.rest() if dice > 0.97 else member.catch_up()
    assert copy
