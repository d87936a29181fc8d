"""All schedules of small cases on real engines: sites that are short of memory remove a key that another site holds.

Site a has set the TTL and holds the expired key, b reaches a, and c is absent. Each of a and b may run short of memory
once, at any point among the deliveries. So c's renewal can meet two removals, in any order with its own repair.
"""

import pytest

from causalcast.store import compiled
from causalcast.store.data.database import Database
from causalcast.store.data.operations import Write
from causalcast.store.engine.keys.held_keys import MIN_HOLD_MS
from tests.store.engine import internals
from tests.store.world import World

TTL_MS = 1000
A, B, C = range(3)
SWEEP = -1
"""A step is a site and either `SWEEP` or the site whose next batch it delivers."""


def run(node, lines):
    for line in filter(None, lines.split("; ")):
        node(line)
    node.flush()


def take(world, site, what):
    node = world.nodes[site]
    if what == SWEEP:
        node.sweep(is_short_of_memory=True)
        node.flush()
    else:
        node.deliver(*next(each for each in node.deliverable() if each[0] == what))


def prepared(before, at_c, ahead_ms):
    """Return a world in which the key has expired at b, and at a too unless the clock of b is `ahead_ms` fast."""
    world = World(3)
    a, b, c = world.nodes
    a.connected, b.connected, c.connected = (lambda: ["b"]), (lambda: ["a"]), list
    run(a, f"{before}; pexpire k {TTL_MS}")
    world.exchange()
    run(c, at_c)
    b.skew = ahead_ms
    for pause_ms in (1,) if ahead_ms else (TTL_MS + 1, MIN_HOLD_MS + 1):
        world.now += pause_ms
        a.sweep()
    a.replica.begin()
    a.flush()
    take(world, B, A)
    return world


def explore(before, at_c, read, short, ahead_ms=0):
    """Return what the sites read at the ends of all schedules, and whether b removes the key in one of them."""
    ends = []
    pending = [()]
    seen = set()
    while pending:
        schedule = pending.pop()
        world = prepared(before, at_c, ahead_ms)
        for step in schedule:
            take(world, *step)
        steps = [(node.slot, each[0]) for node in world.nodes for each in node.deliverable()]
        if not steps:
            assert all(node.content() == world.nodes[A].content() for node in world.nodes), schedule
            ends.append((world.nodes[B].engine.databases[0].expired, world.nodes[A](read)))
        for step in (*steps, *((site, SWEEP) for site in short if (site, SWEEP) not in schedule)):
            # Schedules with the same steps at each site reach the same state.
            if (by_site := tuple(sorted((*schedule, step), key=lambda each: each[0]))) not in seen:
                seen.add(by_site)
                pending.append((*schedule, step))
    return {reply for _, reply in ends}, any(removed for removed, _ in ends)


RENEWALS = [
    ("set k ann", "expire k 900", "get k", b"ann"),
    ("incrby k 10", "incrby k 100; expire k 900", "get k", b"110"),
    ("hset k f 10", "hincrby k f 100; persist k", "hget k f", b"110"),
    ("sadd k x y", "srem k x; expire k 900", "scard k", 1),
    ("rpush k x", "rpush k y; expire k 900", "llen k", 2),
    ("set k ann", "set k bob", "get k", b"bob"),
    ("incrby k 10", "incr k", "exists k", 0),
]


@pytest.mark.parametrize(
    "short", [(B,), pytest.param((A, B), marks=pytest.mark.thorough)], ids=["b is short", "both are short"]
)
@pytest.mark.parametrize(("before", "at_c", "read", "wanted"), RENEWALS)
def test_the_sites_end_equal_and_keep_a_renewed_key(before, at_c, read, wanted, short):
    assert explore(before, at_c, read, short) == ({wanted}, True)


def test_a_site_whose_clock_is_ahead_removes_no_live_key():
    assert explore("set k ann", "", "get k", (A, B), ahead_ms=3_600_000) == ({b"ann"}, False)


plants_a_fault = pytest.mark.skipif(compiled.in_use(), reason="a compiled class takes no patch: make test-pure")


@plants_a_fault
def test_the_model_finds_a_rule_that_trusts_the_own_clock(monkeypatch):
    internals.count_all_expired_keys_as_held_up(monkeypatch)
    assert explore("set k ann", "", "get k", (B,), ahead_ms=3_600_000) == ({b"ann", None}, True)


@plants_a_fault
def test_the_model_finds_a_removal_that_cannot_be_repaired(monkeypatch):
    monkeypatch.setattr(Database, "remove_expired", lambda db, key: db.replica.write(Write(db.name(key), ends=True)))
    assert None in explore(*RENEWALS[0][:3], (B,))[0]


def test_a_site_forgets_the_held_keys_of_another_that_a_flush_has_removed():
    world = prepared("set k ann", "", 0)
    b = world.nodes[B]
    b.sweep()
    assert internals.count_keys_left_to_others(b.engine) == 1
    run(b, "flushall")
    list(b.replica.keyspace.renew_timers())  # as after the flush of many keys
    b.sweep()
    assert internals.count_keys_left_to_others(b.engine) == 0
