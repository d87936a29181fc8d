"""A cache that obeys the invalidations holds what its site shows, whenever a reply reaches it."""

import collections
import contextlib
import itertools
import math

import pytest

from causalcast.store.engine.client import Client
from causalcast.store.engine.notifications import tracking
from causalcast.store.errors import ReplyError
from causalcast.store.resp import encode, words
from causalcast.store.table import find
from tests.store.data.schedules import GROUPS, draw, worlds
from tests.store.engine import internals
from tests.store.world import RUNS, World

pytestmark = pytest.mark.usefixtures("two_databases")

READS = ["get K", "hgetall K", "smembers K", "zrange K 0 -1 withscores", "lrange K 0 -1", "xrange K - +", "type K"]
READS += ["hgetall K", "xpending K a", "pfcount K"]
WRITES = ["del K", "pexpire K T", "pexpire K T", "persist K", "set K N px T"]
MODES = ["", "noloop", "bcast", "bcast noloop prefix k prefix l", "optin", "optout"]
_ids = itertools.count(1)


class Listener(Client):
    def __init__(self, node, *lines):
        super().__init__(node.engine, node.engine.users.default)
        self.node, self.id, self.resp3, self.heard = node, next(_ids), True, []
        node.engine.clients[self.id] = self
        for line in lines:
            assert self(line) == "OK"

    def push(self, reply):
        self.heard.append(reply[-1])

    def replied(self, _args, _reply):
        pass

    def __call__(self, line):
        self.node.read_clock()
        self.replied(args := words(line.encode()), reply := self.engine.execute(self, args))
        self.engine.writer.follow_up()
        return reply


class Cache(Listener):
    def __init__(self, node, mode, counts):
        self.entries, self.counts, self.mode, self.reading = {}, counts, mode, None
        super().__init__(node, f"client tracking on {mode}")

    def push(self, reply):
        self.drop(reply[1])

    def drop(self, keys):
        kept = {args: value for args, value in self.entries.items() if keys is not None and args[1] not in keys}
        self.counts["dropped"] += len(self.entries) - len(kept)
        self.entries = kept

    def replied(self, args, reply):
        if args == [b"ping"]:
            for read, value in self.entries.items():
                assert self.shown(read) == value, (self.mode, read)
                self.counts["hits"] += 1
        elif self.reading and args[0] == self.reading[0]:
            value = reply[0] if args[0] == b"exec" else reply
            if not isinstance(value, Exception):
                self.entries[tuple(self.reading[1])] = encode(value)

    def read(self, line, write, rng):
        """Read into the cache: plainly, through another client under BCAST, or before a write in a transaction."""
        args = words(line.encode())
        if self.mode in {"optin", "optout"} and (rng.random() < 0.5) is (self.mode == "optin"):
            self(f"client caching {'yes' if self.mode == 'optin' else 'no'}")
            if self.mode == "optout":
                return self(line)
        elif self.mode == "optin":
            return self(line)
        if "bcast" in self.mode and rng.random() < 0.5:
            self.reading = args[0], args
            self.replied(args, self.node(line))
        elif rng.random() < 0.2:
            self.reading = b"exec", args
            for each in ("multi", line, write, "exec"):
                self(each)
            self.wrote_keys(write)
        else:
            self.reading = args[0], args
            self(line)
        self.reading = None
        return None

    def wrote_keys(self, line):
        """With NOLOOP a client knows what its own writes have made of its entries."""
        keys = find(args := words(line.encode())).keys(args)
        for read in [each for each in self.entries if each[1] in keys and "noloop" in self.mode]:
            del self.entries[read]
            with contextlib.suppress(ReplyError):
                self.entries[read] = self.shown(read)

    def shown(self, read):
        return encode(find(list(read)).run(self, list(read)))


@pytest.mark.parametrize("mode", ["", "bcast"])
def test_each_deadline_of_a_field_invalidates_its_hash(mode):
    world = World()
    (node,) = world.nodes
    for field, life in (("a", 5), ("b", 15), ("c", 900)):
        node(f"hsetex k px {life} fields 1 {field} v")
    listener = Listener(node, f"client tracking on {mode}")
    for length in (3, 2):
        assert listener("hlen k") == length
        world.now += 10
        listener("ping")
    assert listener.heard == [[b"k"]] * 2


def test_whatever_changes_the_shown_value_invalidates_it_before_any_later_reply(limits):
    limits(MAX_REMOVED_AT_ONCE=1, LONG_REPLAY_S=math.inf)  # on a busy machine a read would have to wait
    counts = collections.Counter()
    for seed, rng, world in worlds(RUNS):
        writes = WRITES + ";".join(rng.sample(GROUPS, 3)).split(";")
        caches = {}
        for _ in range(150):
            node, step = world.nodes[rng.choice((0, rng.randrange(len(world.nodes))))], rng.random()
            if node.engine not in caches or rng.random() < 0.04:  # a restart has closed the connections
                for each in caches.get(node.engine, ()):
                    node.engine.release(each)
                caches[node.engine] = [Cache(node, mode, counts) for mode in rng.sample(MODES, 2)]
                node(f"config set tracking-table-max-keys {rng.choice((0, 0, 1))}")
            cache, write = rng.choice(caches[node.engine]), draw(rng, writes)
            if step < 0.4:
                cache.read(draw(rng, READS), write, rng)
            elif step < 0.5:
                cache(write)
                cache.wrote_keys(write)
            elif step < 0.65:
                node(write)
            elif step < 0.7:
                node.skew += rng.choice((-5, 2, 5, 20))
            elif step < 0.72:
                node.engine.config.update({"maxmemory-policy": "allkeys-random", "maxmemory": "1100"})
                node.engine.configure()
                cache("set m 1")
                node("config set maxmemory 0")
            else:
                world.disturb(rng)
            for each in caches.get(node.engine, ()):
                assert each("ping") == "PONG", seed
    assert counts["hits"] > 3 * counts["dropped"] > 10 * RUNS


@pytest.fixture
def node():
    return World().nodes[0]


def test_a_key_is_invalidated_once_and_only_for_those_who_read_it(node):
    reader, other = Listener(node, "client tracking on"), Listener(node, "client tracking on optin")
    for each in (reader, other):
        each("mget a b")
    reader("""eval "return redis.call('get', 'c')" 0""")
    for line in ("set a 1", "set a 2", "set d 1", "set c 1"):
        node(line)
    assert (reader.heard, other.heard) == ([[b"a"], [b"c"]], [])


def test_noloop_spares_own_writes_but_neither_their_expiry_nor_what_they_evict(node):
    client = Listener(node, "client tracking on bcast noloop", "set a 1 px 5", "set b 1")
    node.world.now += 6
    client("ping")
    node.sweep()
    client("ping")
    assert client.heard == [[b"a"]]
    node.engine.config.update({"maxmemory-policy": "allkeys-random", "maxmemory": "1024"})
    node.engine.configure()
    client("set c 1")
    assert b"b" in client.heard[-1]


def test_a_script_that_is_rolled_back_invalidates_nothing(node):
    client = Listener(node, "client tracking on bcast", "config set script-time-limit 1")
    assert "killed" in str(node("""eval "redis.call('set', 'a', 1) while true do end" 0"""))
    assert client.heard == []


def test_bcast_names_only_the_keys_that_the_user_has_a_right_to(node):
    client = Listener(node, "acl setuser app on nopass %R~own:* +@all", "auth app x", "client tracking on bcast")
    node("mset own:1 a secret b")
    node("function load", b"#!lua name=own\nredis.register_function('f', function() end)")
    assert client.heard == [[b"own:1"]]


def test_what_is_kept_for_tracking_is_bounded_and_goes_with_the_last_client(node, limits):
    limits(MAX_TRACKED_BYTES=20)
    limits(tracking, _SPARE_TIMERS=4)
    stays, table = Listener(node, "client tracking on"), node.engine.tracking
    for number in range(50):
        node(f"set k v ex {1000 + number}")
        (passing := Listener(node, "client tracking on"))("mget k hot")
        node.engine.release(passing)
    assert table.items == 2
    assert internals.timers_of_tracking(node.engine) < 10
    stays("mget " + " ".join(f"key:{number}" for number in range(10)))
    assert len(table.readers) == 4
    assert len(stays.heard) == 6
    stays("reset")
    node("set k v")
    assert not any((table.readers, node.replica.keyspace.changes, node.engine.tracks))
    assert not internals.timers_of_tracking(node.engine)


def test_a_miss_is_announced_at_its_site_alone(node):
    node("config set notify-keyspace-events Em")
    (client := Listener(node))("subscribe __keyevent@0__:keymiss")
    node("mget a b")
    assert client.heard == [b"a", b"b"]
    assert node.replica.context is None
