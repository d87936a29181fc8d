"""A scan returns all that was there throughout, whatever rewrites the key and whatever becomes of its copy."""

import random

import pytest

from causalcast.store.engine import cursors
from causalcast.store.engine.cursors import Cursors
from tests.store.world import World

MEMBERS = [b"m%d" % number for number in range(400)]
KINDS = {"sscan": ("sadd", ()), "hscan": ("hset", (b"1",)), "zscan": ("zadd", (b"1",))}


def build(node, scan, key, rng):
    command, more = KINDS[scan]
    members = rng.sample(MEMBERS, len(MEMBERS)) + [b"x%d" % rng.randrange(999) for _ in range(rng.randrange(99))]
    node(f"del {key}")
    node(f"{command} {key}", *(word for each in members for word in (each, *more)[:: -1 if scan == "zscan" else 1]))


@pytest.mark.sampled(6)
@pytest.mark.parametrize("scan", KINDS)
@pytest.mark.parametrize("event", ["rename", "rebuild", "crowd", "idle", "restart", "other site"])
def test_a_scan_of_a_key_that_is_rewritten_misses_nothing_and_ends(scan, event, limits):
    limits(cursors, LEAST_PART_KEYS=1, SPARE_COPIED_KEYS=0, MAX_COPIES=1 if event == "crowd" else 16, IDLE_CALLS=0)
    rng, world = random.Random(1), World(2)
    node, found, cursor, steps = world.nodes[0], set(), None, 0
    build(node, scan, "k", rng)
    while cursor != b"0":
        cursor, some = node(f"{scan} k", cursor or b"0", b"count", b"90")
        found.update(some)
        steps += 1
        assert steps < 10
        assert int(cursor) < 10**14, "Lua prints no more digits"
        build(node, scan, "new" if event == "rename" else "k", rng)
        node("rename new k")
        node(f"{scan} k 0")
        if event == "idle":
            node.engine.cursors.drop_unused()
        elif event == "restart":
            node.restart()
        elif event == "other site":
            world.exchange()
            node = world.nodes[steps % 2]
    assert found >= set(MEMBERS)


@pytest.mark.parametrize("keeps_copies", [True, False])
def test_a_scan_finds_keys_that_are_removed_and_written_again_between_its_steps(keeps_copies, limits):
    limits(cursors, LEAST_PART_KEYS=1, IDLE_CALLS=60 if keeps_copies else 0)
    rng, scans, found, cursor = random.Random(1), Cursors(), set(), None
    names = [f"A\xff{number}" for number in range(400)]
    while cursor != 0:
        shards = [dict.fromkeys(rng.sample(names[at::2], 200)) for at in range(2)]
        cursor, some = scans.scan_shards(0, shards, cursor or 0, 30)
        found.update(some)
        scans.drop_unused()
    assert found == set(names)


def test_scans_of_an_unchanged_key_share_a_copy_and_give_each_element_once(limits):
    limits(cursors, SPARE_COPIED_KEYS=0, MAX_COPIES=2)  # the first keys, and all
    scans, table, found, cursor = Cursors(), dict.fromkeys(MEMBERS), [], None
    while cursor != 0:
        cursor, some = scans.scan("k", table, cursor or 0, 7)
        assert len(some) <= 7
        found += some
        scans.scan("k", table, 0, 7)
    assert found == MEMBERS


@pytest.mark.parametrize("cursor", [1, 255, 256, 2**64 - 1])
def test_a_cursor_that_no_scan_gave_is_harmless(cursor):
    assert Cursors().scan("k", dict.fromkeys(MEMBERS), cursor, 10)[0] == 0


def test_a_scan_copies_keys_in_proportion_to_those_that_it_has_returned():
    class Counted(dict):
        walked = 0

        def __iter__(self):
            for key in super().__iter__():
                self.walked += 1
                yield key

    scans, table, found, cursor = Cursors(), Counted.fromkeys(b"%d" % number for number in range(50_000)), [], None
    while cursor != 0:
        cursor, some = scans.scan("k", table, cursor or 0, 100)
        found += some
        assert table.walked <= (cursors.GROWTH + 2) * len(found)
        del table[some[0]]
    assert sorted(map(int, found)) == list(range(50_000))
