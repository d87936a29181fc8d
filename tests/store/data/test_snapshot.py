"""A snapshot that is made in steps, while all sites write, holds the keys of one moment."""

import itertools
import random

import pytest

from causalcast.store.data.exchange import snapshot as module
from causalcast.store.data.exchange.digests import Digests
from causalcast.store.data.exchange.portable import value_of
from causalcast.store.data.exchange.snapshot import BackupSnapshot, Merge
from causalcast.store.data.keys.keyspace import LIBRARIES
from causalcast.store.data.operations import key_of
from causalcast.store.rdb.model import RdbKey, RdbLibrary
from causalcast.store.rdb.reading import read_file
from tests.store.world import RUNS, World

WRITES = """set K 1; set K 2 px 9; incr K; append K x; del K K; expire K 900; persist K; rename K K; move K 1;
    hset K K 1; hdel K K; sadd K K K K; spop K; rpush K a b; lpop K; zincrby K 1 K; xadd K * f v; xtrim K maxlen 1;
    mset K 1 K 2; select 0; select 1"""


def held(node):
    found = []
    for db in node.engine.databases:
        for name in db.values if db.values else ():
            if value := value_of(db, key_of(name)):
                entry = RdbKey(db.number, key_of(name), value, db.deadlines.get(name))
                found.append(RdbLibrary(value.content) if db.number == LIBRARIES else entry)
    return found


@pytest.mark.parametrize("outrun", [False, True])
def test_a_cut_equals_its_site_at_the_last_step(limits, outrun):
    limits(module, LARGE_ELEMENTS=3, SEGMENT_BYTES=400)
    for seed in range(RUNS // 3):
        rng, world = random.Random(seed), World(2)
        node, spool = world.nodes[0], bytearray()

        def write(count, rng=rng, world=world):
            for _ in range(count):
                site, line = rng.choice(world.nodes), rng.choice(WRITES.split(";"))
                if rng.random() < 0.02:
                    site(rng.choice(("flushdb", "flushall", "function flush")))
                    site(
                        "function load replace",
                        b"#!lua name=l\nredis.register_function('f', function() end)--%d" % count,
                    )
                site(" ".join(f"k{rng.randrange(25)}" if word == "K" else word for word in line.split()))
                world.now += rng.randrange(3)
                if rng.random() < 0.3:
                    rng.choice((site.flush, site.catch_up, site.stabilize, site.sweep))()

        write(100)
        snapshot = BackupSnapshot(node.engine.databases)
        digests = Digests(node.replica.keyspace)
        node.comparison.record = lambda _origin, _counter, batch, snapshot=snapshot, of=digests.written: (
            snapshot.record(of(batch))
        )
        for turn in itertools.count():
            write(rng.randrange(4))
            node.flush()
            budget = iter(range(rng.randrange(3 + turn) if snapshot.rounds else 150))
            if (outrun and turn == 20) or snapshot.step(lambda budget=budget: next(budget, None) is not None):
                break
            spool += b"".join(snapshot.segments)
            snapshot.segments.clear()
        spool += b"".join(snapshot.finish())
        merge = Merge(lambda size, at, spool=spool: bytes(spool[at : at + size]), len(spool))
        saved, expected = list(read_file(b"".join(merge.pieces(0)))), held(node)
        # A key that has expired since its turn may be in the file, and nobody loads it.
        alive = [each for each in saved if (getattr(each, "deadline", None) or 2**63) >= node.replica.now]
        assert (len(alive), [each for each in expected if each not in alive]) == (len(expected), []), seed
        assert merge.keys == sum(isinstance(each, RdbKey) for each in saved)
