"""A joiner of 0.1.1 gets rows of format 1, whatever is written meanwhile. `chaos.upgrade` has the real release."""

from __future__ import annotations

import random
from collections import Counter
from functools import partial
from itertools import islice

import msgspec
import pytest

from causalcast.runtime.hosts.dynamic import bootstrap
from causalcast.runtime.hosts.state import ConvertedCopy
from causalcast.runtime.links.rpc import Fetch
from causalcast.store.data.exchange.format_1 import Format1
from causalcast.store.data.rows import parse_field_row
from tests.store.data.fills import FILLS
from tests.store.data.schedules import GROUPS, draw
from tests.store.server.nearby import run
from tests.store.world import RUNS, Node, World, changed

CHANGES = "del K;del K;pexpire K T;persist K;set F N;incr F;append F N;hset F a N;flushall;rename k l"
MAX_HISTORIES = 100


@pytest.fixture(autouse=True)
def low_bounds(limits):
    limits(MAX_PACKED_ELEMENTS=3, MAX_REMOVED_AT_ONCE=2, STEP_ELEMENTS=2, CHUNK_ELEMENTS=2)


class Joiner:
    """It fetches as 0.1.1 does. The contact must not restart meanwhile."""

    def __init__(self, contact):
        self.contact, self.rows, self.converted = contact, {}, Counter()
        self.replica, self.copy = contact.replica, ConvertedCopy(contact.table, partial(Format1, contact.replica))
        self.fetch = self.copy.rows()

    def take(self, count):
        """Take so many rows, and return whether the fetch has ended."""
        taken = list(islice(self.fetch, count))
        changed(self.rows, dict(taken))
        return count is None or len(taken) < count

    def ask_for_changes(self):
        self.converted.update(name[0] for name in self.copy.changed)
        self.fetch = self.copy.changes()

    def finish(self):
        self.contact.flush()
        self.converted.update(name[0] for name in self.copy.changed)
        self.copy.finish()
        self.fetch = self.copy.changes()


def check_format(rows):
    assert rows["!format"] == b"1"
    for name, row in rows.items():
        if name[0] == "#":
            assert len(msgspec.msgpack.decode(row)) == 3
            assert name[1:] not in rows
        elif name[0].islower():
            assert len(msgspec.msgpack.decode(row)) == 2
            assert parse_field_row(name)[0][0] in "AB"
            assert parse_field_row(name)[0] not in rows
        elif name[0] != "!":
            assert name[0] in "AB"
            assert row[0], "a packed row"


def join(world, rng, act, met):
    """Add a site with converted rows, unless its contact restarts."""
    joiner = Joiner(contact := rng.choice(world.nodes))
    for fetch in range(rng.choice((1, 2, 3))):
        if fetch:
            joiner.ask_for_changes()
        while not joiner.take(rng.randrange(4)):
            act()
    for _ in range(rng.randrange(8)):
        act()
    if contact.replica is not joiner.replica:
        return
    met.update(garbage=bool(contact.replica.keyspace.storage.disposal.chores))
    content = contact.content()
    joiner.finish()
    met.update(joiner.converted)
    assert contact.content() == content
    counts = list(contact.counts)
    for _ in range(3):  # the rest is fetched later
        contact(draw(rng, CHANGES.split(";")))
    joiner.take(None)
    check_format(joiner.rows)
    world.nodes.append(Node(world, len(world.nodes), joiner.rows, counts))
    assert world.nodes[-1].content() == content


def history(seed, met):
    rng = random.Random(seed)
    world = World(2, unjournaled={rng.randrange(3)})
    templates = ";".join([CHANGES, *rng.sample(GROUPS, 2), *rng.sample([*FILLS.values()], 2) * 2]).split(";")

    def act():
        node, chance = rng.choice(world.nodes), rng.random()
        if chance < 0.5:
            node(draw(rng, templates))
            if not conflicts:
                world.exchange()
        elif chance < 0.6:
            node.replica.keyspace.storage.disposal.step()
        elif chance < 0.62:
            world.settle()
        else:
            world.disturb(rng)

    for _ in range(3):
        conflicts = rng.random() < 0.5
        for _ in range(15):
            act()
        join(world, rng, act, met)
        for _ in range(15):
            act()
        world.exchange()
        assert all(node.content() == world.nodes[0].content() for node in world.nodes)
    world.settle()
    assert not any(node.replica.keyspace.unsettled or node.replica.format > 1 for node in world.nodes)
    return world


@pytest.mark.soak
def test_converted_rows_make_an_equal_site_that_stays_equal():
    """Which rows a history meets depends on the hash seed too, so histories go on until all kinds were met."""
    wanted = {*"A#@-*=+", "garbage"}
    met = Counter()
    for seed in range(MAX_HISTORIES):
        print("seed", seed)
        history(seed, met)
        if seed + 1 >= RUNS // 6 and {*+met} >= wanted:
            break
    assert {*+met} >= wanted


@pytest.mark.parametrize("changes", ["hdel k a", "del k", "set k 1", "hset k c 3 d 4;hdel k a", "hdel k a b;sadd k a"])
def test_a_joiner_loses_the_fields_of_a_packed_row_that_has_changed(changes):
    world = World(2)
    world.nodes[0]("hset k a 1 b 2")
    joiner = Joiner(contact := world.nodes[0])
    joiner.take(None)
    assert {"#Ak", "h2:Aka", "h2:Akb"} < joiner.rows.keys()
    assert not contact.replica.keyspace.keys, "the giver's row stays packed"
    for line in changes.split(";"):
        contact(line)
    joiner.finish()
    joiner.take(None)
    assert Node(world, 2, joiner.rows, contact.counts).content() == contact.content()


def test_a_joiner_that_begins_again_gets_all_again():
    (contact := World(2).nodes[0])("hset k a 1")
    copy = Joiner(contact).copy
    assert dict(copy.rows()) == dict(copy.rows())


def test_format_2_ends_a_copy_but_not_the_rest_of_one_that_was_admitted():
    contact = World(2).nodes[0]
    early, late = Joiner(contact), Joiner(contact)
    early.finish()
    assert not late.copy.obstacle
    contact.replica.raise_format(2)
    assert "format 2" in late.copy.obstacle
    assert not early.copy.obstacle


def test_only_a_joiner_that_numbers_no_fetch_gets_converted_rows(tmp_path, monkeypatch):
    given, convert = [], Format1.convert
    monkeypatch.setattr(Format1, "convert", lambda *args, **more: given.append(more) or convert(*args, **more))

    async def scenario(sites):
        await (await sites.dial("paris"))("hset k a 1")
        assert not given
        monkeypatch.setattr(bootstrap, "Fetch", lambda part, *_: Fetch(part))
        await sites.start("lima")
        assert given == [{"at_once": False}, {"at_once": True}]
        assert await (await sites.dial("lima"))("hget k a") == "1"

    run(tmp_path, scenario)
