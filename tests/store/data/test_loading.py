"""A restart reads the fields of a value in bulk, and gets what was there."""

import random

import pytest

from causalcast import State
from causalcast.runtime.hosts.bulk_rows import BulkRows
from causalcast.runtime.hosts.state import StateTable
from causalcast.store.data.replication.replica import SiteReplica
from causalcast.store.data.rows import FIRST_DATA_ROW
from causalcast.store.errors import StoreError
from tests.store.world import World

WRITES = (
    "rpush list {0}",
    "lpush lis {0}",
    "hset hash {0} value",
    "sadd set {0}",
    "zadd zset {0}.5 {0}",
    "xadd stream {0}-1 field value",
)


@pytest.mark.parametrize("at_once", [1, 7, 2048])
@pytest.mark.parametrize("settles", [False, True])
def test_a_restart_keeps_large_values_and_what_concurrent_writes_need(limits, at_once, settles):
    limits(LOADED_AT_ONCE=at_once, MIN_RUN=min(at_once, 4))
    world = World(2)
    restarted, other = world.nodes
    for number in range(1, 200):
        for write in WRITES:
            restarted(write.format(number))
    world.settle() if settles else world.exchange()
    for line in ("hincrby hash counter 1", "hexpire hash 1000 fields 1 50", "zincrby zset 1 50", "rpush list kept"):
        restarted(line)
    for line in ("del list", "del hash", "zrem zset 50"):
        other(line)
    content = restarted.content()
    size = restarted("memory usage list")
    restarted.restart()
    assert (restarted.content(), restarted("memory usage list")) == (content, size)
    world.settle()
    assert restarted.content() == other.content()
    assert restarted("llen list") == 1


def loaded(rows):
    """The key space that these rows give in this order."""
    table = StateTable()
    table.bulk = BulkRows(FIRST_DATA_ROW)
    table.load_changes(dict(rows))
    return SiteReplica("a", State(table), 2**24, "test").keyspace


def in_runs(rows, chance):
    runs = [rows[start : start + 11] for start in range(0, len(rows), 11)]
    return [row for run in chance.sample(runs, len(runs)) for row in run]


ORDERS = {
    "as written": lambda rows, _: rows,
    "descending": lambda rows, _: sorted(rows, reverse=True),
    "shuffled": lambda rows, chance: chance.sample(rows, len(rows)),
    "in shuffled runs": lambda rows, chance: in_runs(sorted(rows), chance),
    "both ends first": lambda rows, _: sorted(rows)[::50] + [row for at, row in enumerate(sorted(rows)) if at % 50],
}


def indexes(part):
    """What a value derives from its fields."""
    if part.kind == "x":
        lanes = {lane: list(ids) for lane, ids in part.lanes().items()}
        return lanes, part.first, part.tops, part.laneless_end, sorted(part.by_name)
    return list(part.order) if part.kind == "z" else list(part.expiring or ())


@pytest.mark.sampled(2)
@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize(("at_once", "bytes_at_once"), [(8, 2**20), (2048, 300), (2048, 2**20)])
def test_rows_give_the_same_values_in_every_order(limits, order, at_once, bytes_at_once):
    limits(LOADED_AT_ONCE=at_once, LOADED_BYTES_AT_ONCE=bytes_at_once, MIN_RUN=3, CHUNK_ELEMENTS=5)
    world = World(2)
    node = world.nodes[0]
    for number in range(1, 200):
        for write in (*WRITES, "lpush list left{0}", "linsert list before 1 middle{0}", "xadd lanes * field {0}"):
            node(write.format(number))
        if number == 100:
            world.settle()
    for line in ("hincrby hash n 1", "hexpire hash 1000 fields 1 50", "zincrby zset 1 50", "lset list 7 new"):
        node(line)
    node("xgroup create lanes group 0")
    node("xreadgroup group group reader count 50 streams lanes >")
    node.flush()
    expected = node.replica.keyspace
    found = loaded(ORDERS[order](list(node.state.items()), random.Random(1)))
    assert (found.keys.keys(), found.size) == (expected.keys.keys(), expected.size)
    for name, key in expected.keys.items():
        theirs = key.shown()
        ours = found.keys[name].shown()
        assert (sorted(ours.items.items()), ours.plain()) == (sorted(theirs.items.items()), theirs.plain())
        assert indexes(ours) == indexes(theirs)
        assert {field: ours.row(field) for field in theirs.unsettled} == {
            field: theirs.row(field) for field in theirs.unsettled
        }


def test_the_rows_of_another_program_are_refused_also_if_all_are_bulk_rows():
    with pytest.raises(StoreError, match="another program"):
        loaded([("visits", b"7")])
