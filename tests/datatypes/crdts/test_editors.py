"""Positions, versions and UTF-16, against a model in which every character is unique; and boards."""

import itertools
import pickle
import random

import pytest

from causalcast.datatypes import BatchError, DeletedItemError, HistoryError, InvalidValueError, TokenError
from causalcast.datatypes.core.errors import WrongTypeError
from causalcast.datatypes.crdts.text import units
from causalcast.datatypes.documents.changes import ChangeSelection
from causalcast.datatypes.recovery.lost import lost_batch
from causalcast.model import Dot, Lost
from tests.datatypes.agreement import agreed
from tests.datatypes.network import Network
from tests.datatypes.replicas import on_a_loop, replica
from tests.datatypes.rounds import one_round
from tests.datatypes.schedules import SCHEDULES


def fresh_characters():
    return (chr(number + (0x10000 if number % 3 else 0x100)) for number in itertools.count())


def some_edit(text, draw, characters):
    start = draw.randint(0, len(text))
    stop = min(len(text), start + draw.choice([0, 0, 1, 3]))
    return start, stop, "".join(itertools.islice(characters, draw.randrange(4)))


@pytest.mark.parametrize("utf16", [False, True])
def test_clients_edit_stale_versions_at_any_member(utf16, limits):
    limits(PAGE=8, REMEMBERED_BYTES=1000)
    length = units if utf16 else len
    for seed in range(SCHEDULES // 20):
        network, draw, characters = Network(3, history=1000), random.Random(seed), fresh_characters()
        clients, written, deleted = [("", network.members[0].text("t").version())] * 3, set(), set()
        for _ in range(50):
            member, client = draw.choice(network.members), draw.randrange(3)
            text, (own, version) = member.text("t", utf16=utf16), clients[client]
            edits, neighbours = [], []
            for _ in range(draw.randint(1, 2)):
                start, stop, new = some_edit(own, draw, characters)
                edits.append((length(own[:start]), length(own[start:stop]), new))
                written, deleted = written | set(new), deleted | set(own[start:stop])
                neighbours, own = [own[start - 1 : start], new], own[:start] + new + own[stop:]
            try:
                version = text.edit(edits, version=version)
            except HistoryError:
                member.catch_up()
                version = text.edit(edits, version=version)
            if neighbours[0] in text:
                assert "".join(neighbours) in text, f"seed {seed}"
            for index, character in enumerate(own):
                if character in text and draw.random() < 0.2:
                    position = text.position(length(own[:index]), version=version)
                    assert text.locate(position) == length(text.value.partition(character)[0]), f"seed {seed}"
            clients[client] = (text.value, text.version()) if draw.random() < 0.3 else (own, version)
            draw.choice([network.rest, member.restart, member.catch_up, member.catch_up])()
        assert sorted(agreed(network).get("t", "")) == sorted(written - deleted), f"seed {seed}"


def test_a_position_follows_its_character_and_then_stays_where_that_was():
    for seed in range(SCHEDULES // 30):
        network, draw, characters = Network(3, history=100), random.Random(seed), fresh_characters()
        positions = {}
        for _ in range(40):
            text = draw.choice(network.members).text("t")
            start, stop, new = some_edit(text, draw, characters)
            text[start:stop] = new
            if new:
                positions[new[0]] = text.position(start), text.position(start + 1, after=True)
            draw.choice([network.rest, network.exchange, network.exchange, lambda: None])()
            if any(member.missing() for member in network.members):
                continue
            texts = [member.text("t") for member in network.members]
            for character, pair in positions.items():
                ((before, after),) = {tuple(map(each.locate, pair)) for each in texts}
                assert texts[0][before:after] == (character if character in text else ""), f"seed {seed}"
                assert before is not None


@pytest.mark.parametrize(("history", "settled"), [(0, None), (10, 4)])
def test_a_deleted_character_is_located_while_the_replica_can_tell(history, settled):
    network = Network(2, history=history)
    mine, theirs = (member.text("t") for member in network.members)
    mine.append("one two three")
    start, inside, end = mine.position(0, after=True), mine.position(5), mine.position(len(mine))
    assert theirs.locate(inside) is None
    del mine[4:8]
    assert mine.locate(inside) == 4
    network.rest()
    assert [theirs.locate(each) for each in (start, inside, end)] == [0, settled, 9]


def test_bad_versions_and_edits_change_nothing():
    network = Network(2)
    a, b = network.members
    text = a.text("t", utf16=True)
    text.append("a😀b")
    version = text.version()
    for error, edits, at in [
        (IndexError, [(0, 1, "x"), (4, 1, "")], version),
        (IndexError, [(-1, 0, "x")], version),
        (InvalidValueError, [(2, 0, "x")], version),
        (InvalidValueError, [(1, -1, "x")], version),
        (InvalidValueError, [(0, 0, "\ud83d")], version),
        (InvalidValueError, ["abc"], version),
        (TokenError, [], a.text("other").version()),
        *((TokenError, [], damaged) for damaged in [None, *(version[:length] for length in range(len(version)))]),
    ]:
        with pytest.raises(error):
            text.edit(edits, version=at)
    for position in (None, "", "a", "a:-1", ">"):
        with pytest.raises(InvalidValueError):
            text.locate(position)
    with pytest.raises(HistoryError, match="wait_for"):
        b.text("t").edit([], version=version)
    text.append("!")
    network.rest()
    with pytest.raises(HistoryError, match="history="):
        b.text("t").edit([], version=version)
    text.edit([(3, 1, "c")], version=version)
    assert text == "a😀c!"

    def too_early():
        with a.batch():
            text.append("?")
            text.version()

    with pytest.raises(BatchError):
        too_early()


def test_a_client_that_is_too_far_ahead_is_told_to_load_the_text(limits):
    limits(MAX_SPLICES=3)
    text = Network(1).members[0].text("t")
    version = text.edit([(0, 0, "a"), (1, 0, "b")], version=text.version())
    for edits, at in [([(0, 0, "x")] * 2, version), ([(0, 0, "x")] * 4, text.version())]:
        with pytest.raises(HistoryError, match="at most 3 edits"):
            text.edit(edits, version=at)
    assert text == "ab"


def test_changes_tell_the_deleted_text_and_count_in_utf16_on_request():
    network, draw, characters = Network(2), random.Random(1), fresh_characters()
    a, copy = network.members[0], bytearray()

    def follow(change):
        for edit in ChangeSelection("t", utf16=True).narrow(change).edits.get(("t",), ()):
            position, deleted, inserted = edit
            part = slice(2 * position, 2 * (position + deleted))
            assert copy[part].decode("utf-16-le") == edit.removed == pickle.loads(pickle.dumps(edit)).removed
            copy[part] = inserted.encode("utf-16-le")
        assert copy.decode("utf-16-le") == a.text("t")

    a.document.on_change, a.document.utf16 = follow, True
    for _ in range(100):
        member = draw.choice(network.members)
        text = member.text("t", utf16=True)
        with member.batch():
            for _ in range(3):
                start, stop, new = some_edit(plain := text.value, draw, characters)
                start, stop = units(plain[:start]), units(plain[:stop])
                assert (len(text), units(text[start:stop])) == (units(plain), stop - start)
                text[start:stop] = new
        draw.choice([text.clear, *[member.catch_up] * 9])()
    assert copy


@on_a_loop
async def test_a_client_goes_on_at_another_replica():
    async with replica("a", history=100) as a, replica("b", a, history=100) as b:
        a.text("t").seed("Hello world")
        version = a.text("t").edit([(5, 0, ",")], version=a.text("t").version())
        a.text("t").insert(0, "Oh! ")
        await b.wait_for(version)
        b.text("t").edit([(7, 5, "Paris")], version=version)
        await a.wait_for(b.token())
        assert a["t"] == "Oh! Hello, Paris"


def test_three_seeds_give_one_title_with_what_was_appended_to_each():
    network = Network()
    for member in network.members:
        assert member.text("title").seed(f"Title of {member.name}")
        assert not member.text("title").seed("Another")
        member.text("title").append(member.name.upper())
        member.counter("stock").seed(100)
        member.counter("stock").decrement()
    assert agreed(network) == {"title": "Title of aABC", "stock": 97}


def test_a_card_that_two_move_and_a_third_edits_is_there_once_with_the_edit():
    network = Network()
    for title in "wxyz":
        network.members[0].sequence("cards").append_map({"title": title})
    network.rest()
    a, b, c = (member.sequence("cards") for member in network.members)
    position, card = a.position(1), c.map(1)
    network.members[1].clock_offset = 1000
    a.move(position, 0)
    b.move(1, -1)
    card.text("notes").append("soon")
    network.exchange()
    assert a == b == c == [{"title": "w"}, {"title": "y"}, {"title": "z"}, {"title": "x", "notes": "soon"}]
    assert (a.locate(position), card.path) == (3, ("cards", position))
    del a[3]
    b.move(position, 0)
    card["title"] = "late"
    assert agreed(network) == {"cards": [{"title": title} for title in "wyz"]}
    assert (b.locate(position), card.value) == (None, {})
    with pytest.raises(DeletedItemError):
        card["title"] = "too late"
    with pytest.raises(WrongTypeError):
        a.text(0)


def test_a_difference_within_an_item_is_found():
    network = Network(2)
    first, second = network.members
    key = "m" + first.sequence("cards").append_map({"title": "x"}).path[-1]
    network.rest()
    assert not any(one_round(network))
    second.document.root.descend(("scards", key)).drop("rtitle")
    assert one_round(network) == [{("scards",)}] * 2


def test_lost_seeds_moves_and_items_are_told():
    (member,) = (network := Network(1)).members
    cards = member.sequence("cards")
    cards.seed([1])
    cards.append_map({"title": "x"})
    cards.move(1, 0)
    writes = [write for sent in network.log for write in lost_batch(Lost(Dot(*sent.tag.dot), sent.payload)).writes]
    assert [(write.path, *write[2:]) for write in writes] == [
        (("cards",), "seed", ([1],)),
        (("cards",), "insert_map", (cards.position(0),)),
        (("cards", cards.position(0), "title"), "set", ("x",)),
        (("cards",), "move", (cards.position(0),)),
    ]
