"""The comparison of simulated sites: it finds what was planted, and nothing else."""

import random

import msgspec
import pytest

from causalcast.datatypes.comparing import comparison
from causalcast.store.data.forms import packed
from causalcast.store.data.operations import Operation, unpack
from tests.datatypes import internals
from tests.store.data.schedules import GROUPS, draw, worlds
from tests.store.world import RUNS, Node, World

pytestmark = pytest.mark.usefixtures("two_databases")


@pytest.fixture(autouse=True)
def small_bounds(limits):
    """Small values are digested with pauses, and names collide."""
    limits(comparison, AT_ONCE=2)
    limits(comparison, MARKS=4096)


def one_round(world, meanwhile=lambda: None):
    world.exchange()
    world.nodes[0].comparison.begin()
    while any(node.comparison.active for node in world.nodes):
        for node in world.nodes:
            meanwhile()
            node.compare()
            node.catch_up()
    return [node.comparison.differences for node in world.nodes]


@pytest.mark.soak
def test_no_schedule_raises_a_false_alarm(limits):
    limits(comparison, TRAIL_NAMES=6)
    assert false_alarm() is None


def test_those_schedules_raise_one_if_concurrent_writes_are_ignored(monkeypatch):
    internals.ignore_concurrent_writes_in_claims(monkeypatch)
    assert false_alarm() is not None


def false_alarm():
    """The first seed with which a site takes another for different."""
    rounds = 0
    for seed, rng, world in worlds(RUNS // 2):
        templates = ";".join([*rng.sample(GROUPS, rng.randint(1, 4)), "del K;pexpire K T;persist K"]).split(";")
        world.never_settling, busy = {1}, rng.choice((0.05, 0.2, 0.4))
        world.nodes[0].skew = rng.choice((0, 0, 3_600_000, -3_600_000))
        if seed % 4 == 0:
            world.nodes[0].engine.config.update({"maxmemory": "2500", "maxmemory-policy": "allkeys-random"})
            world.nodes[0].engine.configure()
        for step in range(400):
            node, chance = rng.choice(world.nodes), rng.random()
            world.whole = step % 200 < 180
            if chance < busy:
                node(draw(rng, templates))
            elif chance < 0.55:
                world.disturb(rng)
            elif chance < 0.553 and len(world.nodes) < 5:
                world.join(node)
            else:
                node.catch_up()
                if not node.comparison.active or chance > 0.998:
                    node.comparison.begin()
                while node.compare() and rng.random() < 0.7:
                    pass
            if any(node.comparison.differences for node in world.nodes):
                return seed
        rounds += sum(node.comparison.rounds for node in world.nodes)
    assert rounds > RUNS // 2
    return None


def hurried(node, compare=Node.compare):
    while compare(node):
        pass


def spoil_string(keyspace):
    keyspace.values["A"].of("Astring")["Astring"] += b"!"


def part(keyspace, name):
    return (keyspace.find(name) or keyspace.expand(name)).shown()


def swap_fields(keyspace):
    part(keyspace, "Ahash").items.update({b"f": b"2", b"g": b"1"})


PLANTED = {
    "string": spoil_string,
    "gone": lambda keyspace: keyspace.values["A"].of("Agone").pop("Agone"),
    "brief": lambda keyspace: keyspace.deadlines["A"].update(Abrief=5 * 10**12),
    "hash": swap_fields,
    "zset": lambda keyspace: part(keyspace, "Azset").show(b"m", 0.1 + 0.2),
    "list": lambda keyspace: (found := part(keyspace, "Alist")).show(found.items.at(3)[0], None),
}


@pytest.mark.sampled(2)
@pytest.mark.parametrize("key", PLANTED)
def test_a_planted_difference_is_named_on_both_sides_under_load_until_it_is_written_again(key):
    def load():
        rng.choice(world.nodes)(f"incr hot{rng.randrange(20)}")

    world, rng = World(3), random.Random(0)
    first = world.nodes[0]
    first("mset string a gone b " + " ".join(f"other{number} c" for number in range(8)))
    for line in ("set brief 1 ex 900", "hset hash f 1 g 2", "zadd zset 0.3 m", "rpush list a b c d e"):
        first(line)
    assert one_round(world, load) == [{}] * 3
    PLANTED[key](world.nodes[1].replica.keyspace)
    named = {f"A{key}"}
    assert one_round(world, load) == [{"b": named}, {"a": named, "c": named}, {"b": named}]
    first(f"set {key} mended")
    assert one_round(world, load) == [{}] * 3


def test_a_counter_that_one_site_never_stops_writing_is_compared():
    world = World(2)
    world.nodes[0]("incr k")
    world.exchange()
    shard = world.nodes[1].replica.keyspace.shard("Ak")
    at = packed.first_at(shard["Ak"]) + 4
    shard["Ak"] = shard["Ak"][:at] + b"2" + shard["Ak"][at + 1 :]
    assert world.nodes[1]("get k") == b"2"
    assert one_round(world, lambda: world.nodes[0]("incr k"))[1] == {"a": {"Ak"}}


@pytest.mark.parametrize("seed", range(3))
def test_equal_sites_have_equal_sums_under_load_also_from_a_site_that_takes_no_part(seed, monkeypatch):
    def load():
        world.now += 500
        world.nodes[2].comparison.abandon()
        rng.choice(world.nodes)(f"incr k{rng.randrange(40)}")

    world, rng = World(3), random.Random(seed)
    world.nodes[0]("mset " + " ".join(f"k{number} 1" for number in range(40)))
    monkeypatch.setattr(type(world.nodes[0]), "compare", hurried)
    one_round(world, load)
    notes = [unpack(payload, "").note for log in world.logs for _, payload in log]
    sums = {msgspec.msgpack.decode(note, type=comparison.Note).sums for note in notes if note}
    assert len(sums - {b""}) == 1


def test_a_site_of_the_earlier_release_reads_a_note_as_an_empty_batch_and_is_not_waited_for():
    class Batch(msgspec.Struct, array_like=True):
        clock: int
        epoch: int
        wall_ms: int
        operations: list[Operation]

    def pass_time():
        world.now += 100
        world.nodes[2].comparison.abandon()

    world = World(3)
    world.nodes[0]("set string a")
    world.exchange()
    spoil_string(world.nodes[1].replica.keyspace)
    assert one_round(world, pass_time) == [{"b": {"Astring"}}, {"a": {"Astring"}}, {}]
    assert not any(msgspec.msgpack.decode(payload[1:], type=Batch).operations for _, payload in world.logs[1])
