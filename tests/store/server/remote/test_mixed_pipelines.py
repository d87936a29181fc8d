"""Pipelines that mix all kinds of requests at an exact site, as threads that share a connection make them."""

import asyncio
import itertools
import random

import pytest

from causalcast.store.engine.homes.mixed_pipelines import HoldingRequests
from causalcast.testing import Cluster
from tests.effort import examples
from tests.store.server.nearby import Line

NAMES = ("paris", "london", "tokyo")
ROUND_TRIP_S = 0.1
KINDS = {
    "exact write": ["INCR exact:{n}"],
    "exact read": ["GET exact:{n}"],
    "exact script": ["EVAL \"return redis.call('incr', KEYS[1])\" 1 exact:{n}"],
    "exact transaction": ["MULTI", "INCR exact:{n}", "GET exact:0", "EXEC"],
    "cached read": ["CLIENT CACHING YES", "MULTI", "PTTL exact:{n}", "GET exact:{n}", "EXEC"],
    "no reply": ["CLIENT REPLY SKIP", "INCR exact:{n}"],
    "replies off": ["CLIENT REPLY OFF", "INCR exact:{n}", "INCR free:{n}", "CLIENT REPLY ON"],
    "free write": ["INCR free:{n}"],
    "free read": ["GET free:{n}"],
    "free script": ["EVAL \"return redis.call('incr', KEYS[1])\" 1 free:{n}"],
    "free transaction": ["MULTI", "INCR free:{n}", "GET free:0", "EXEC"],
    "message": ["PUBLISH news {n}"],
    "ping": ["PING"],
}


@pytest.fixture(scope="module")
def cluster():
    """Three exact sites, whose leader is Paris."""
    with Cluster(seed=1) as cluster:
        sites = [cluster.site(name, "--exact", ",".join(NAMES), "--free", "free:*", start=False) for name in NAMES]
        for pair in itertools.combinations(NAMES, 2):
            cluster.link(*pair, round_trip=ROUND_TRIP_S)
        for site in sites:
            cluster.restart(site.name)
        cluster.settle()
        yield cluster


class Connection(Line):
    """A connection that speaks RESP3, and keeps the invalidated keys apart from the replies."""

    @classmethod
    async def to(cls, name, *lines):
        line = cls(*await asyncio.open_connection(name, 6379))
        line.invalidated = []
        await line.pipeline("HELLO 3", *lines)
        return line

    async def read(self):
        reply = await super().read()
        while isinstance(reply, list) and reply[:1] == ["invalidate"]:
            self.invalidated += reply[1] or ["all"]
            reply = await super().read()
        return reply

    async def until_end(self, lines):
        self.send(*lines, "ECHO end")
        replies = []
        while (reply := await self.read()) != "end":
            replies.append(reply)
        return replies


def expected_replies(lines):
    """What Redis replies to lines of `KINDS`, beginning with no keys."""
    counts, replies, queued, muted = {}, [], None, 0

    def run(line):
        command, *rest = line.split()
        if command in ("INCR", "EVAL"):
            counts[rest[-1]] = counts.get(rest[-1], 0) + 1
            return counts[rest[-1]]
        if command == "GET":
            return str(counts[rest[0]]) if rest[0] in counts else None
        return {"PTTL": -1 if rest and rest[0] in counts else -2, "PUBLISH": 0, "PING": "PONG"}.get(command, "OK")

    for line in lines:
        if line == "EXEC":
            reply, queued = list(map(run, queued)), None
        elif queued is not None:
            reply = queued.append(line) or "QUEUED"
        else:
            reply, queued = run(line), [] if line == "MULTI" else None
        muted = {"CLIENT REPLY OFF": 10**9, "CLIENT REPLY ON": 0, "CLIENT REPLY SKIP": 2}.get(line, muted)
        replies += [] if muted else [reply]
        muted = max(muted - 1, 0)
    return replies


def round_trips_of(cluster, name, kinds):
    """Send a pipeline of these kinds, compare its replies, and return how long they took."""
    lines = [line.format(n=number % 3) for number, kind in enumerate(kinds) for line in KINDS[kind]]

    async def scenario():
        keys = " ".join(f"exact:{n}" for n in range(3))
        line = await Connection.to(
            name, "CLIENT TRACKING ON OPTIN", f"DEL {keys}", f"DEL {keys.replace('exact', 'free')}"
        )
        began = asyncio.get_running_loop().time()
        assert await line.until_end(lines) == expected_replies(lines)
        line.writer.close()
        return (asyncio.get_running_loop().time() - began) / ROUND_TRIP_S

    round_trips = cluster.run(scenario())
    cluster.advance(1)
    return round_trips


@pytest.mark.sampled(1)
@pytest.mark.parametrize("name", ["paris", "tokyo"])
def test_each_mixture_takes_at_most_three_times_as_long_as_plain_writes(cluster, name):
    round_trips_of(cluster, name, ["exact read", "exact write"] * 2)  # opens the connections between the sites
    plain = round_trips_of(cluster, name, ["exact write"] * 40)
    chance = random.Random(1)
    pairs = [[kind, "exact write"] * 20 for kind in KINDS]
    for kinds in (*pairs, *(chance.choices(list(KINDS), k=40) for _ in range(examples(gate=5, full=200)))):
        # The network delays a few packets by several round trips, but hardly in two tries in a row.
        assert any(round_trips_of(cluster, name, kinds) < 3 * plain + 0.5 for _ in range(2)), kinds


@pytest.mark.sampled(3)
@pytest.mark.parametrize("name", ["paris", "tokyo"])
@pytest.mark.parametrize("is_aborted", [False, True])
@pytest.mark.parametrize("kind", [kind for kind, lines in KINDS.items() if "INCR" in str(lines).upper()])
def test_what_follows_a_transaction_with_select_runs_in_the_database_that_is_selected_then(
    cluster, name, kind, is_aborted
):
    async def scenario():
        empty = "DEL exact:0 exact:1", "DEL free:0"
        line = await Connection.to(name, "CLIENT TRACKING ON OPTIN", "SELECT 1", *empty, "SELECT 0", *empty)
        if is_aborted:
            await line.pipeline("WATCH exact:2", "INCR exact:2")
        following = [each.format(n=0) for each in KINDS[kind]]
        await line.until_end(["MULTI", "SELECT 1", "INCR exact:2", "EXEC", *following, "INCR exact:1"])
        counts = await line.pipeline(f"SELECT {int(is_aborted)}", "EXISTS exact:0 exact:1", "EXISTS free:0")
        line.writer.close()
        return counts

    assert cluster.run(scenario()) == ["OK", 0, 0]
    cluster.advance(1)


@pytest.mark.parametrize("holds_reads", [True, False])
def test_whoever_sees_a_write_of_a_pipeline_sees_the_earlier_ones(cluster, holds_reads, monkeypatch):
    if not holds_reads:
        monkeypatch.setattr(HoldingRequests, "add", lambda *_: None)

    async def watch(name, later, earlier):
        line = await Connection.to(name)
        await line.until(f"GET {later}", "1")
        return await line(f"GET {earlier}")

    async def scenario():
        writer = await Connection.to("tokyo", "DEL exact:a exact:c", "DEL free:b")
        await asyncio.sleep(1)
        orders = (("free:b", "exact:a"), ("exact:c", "free:b"))
        watchers = [asyncio.create_task(watch(name, *order)) for name in NAMES for order in orders]
        await asyncio.sleep(1)
        await writer.pipeline("SET exact:a 1", "SET free:b 1", "SET exact:c 1")
        return set(await asyncio.gather(*watchers))

    cluster.link("tokyo", "paris", round_trip=5 * ROUND_TRIP_S)
    seen = cluster.run(scenario())
    cluster.link("tokyo", "paris", round_trip=ROUND_TRIP_S)
    assert seen == ({"1"} if holds_reads else {"1", None})


@pytest.mark.parametrize("key", ["exact:n", "free:n"])
def test_client_commands_within_a_transaction_take_effect_at_the_own_site(cluster, key):
    async def scenario():
        line = await Connection.to("tokyo", f"DEL {key}")
        batch = ["MULTI", f"INCR {key}", "CLIENT REPLY OFF", "EXEC", f"INCR {key}", "CLIENT REPLY ON"]
        assert await line.until_end(batch) == ["OK", "QUEUED", "QUEUED", [1, "OK"]]
        named = await line.until_end(["MULTI", "CLIENT SETNAME worker", f"INCR {key}", "CLIENT GETNAME", "EXEC"])
        assert named[-1] == ["OK", 3, "worker"]

    cluster.run(scenario())


@pytest.mark.sampled(1)
@pytest.mark.parametrize("mode", ["", "OPTOUT NOLOOP", "BCAST"])
@pytest.mark.parametrize("name", ["paris", "tokyo"])
def test_what_the_leader_has_read_is_invalidated_when_it_changes_and_not_before(cluster, mode, name):
    read = ["EVAL \"return redis.call('get', KEYS[1])\" 1 exact:lock", "GET exact:read", "INCR exact:other"]

    async def scenario():
        other = await Connection.to("london", "SET exact:lock 1", "SET exact:read 1 PX 3000")
        await asyncio.sleep(1)
        line = await Connection.to(name, f"CLIENT TRACKING ON {mode}")
        await line.pipeline(*read)
        await asyncio.sleep(0.5)
        await line("PING")
        assert set(line.invalidated) <= {"exact:other"}
        await other("DEL exact:lock")
        await asyncio.sleep(2)
        await line("PING")
        assert set(line.invalidated) >= {"exact:lock", "exact:read"}
        line.writer.close()

    cluster.run(scenario())


def test_a_cache_keeps_no_value_that_changed_while_its_reply_was_under_way(cluster):
    async def scenario(delay_s):
        other = await Connection.to("paris", "SET exact:k old")
        await asyncio.sleep(1)
        line = await Connection.to("tokyo", "CLIENT TRACKING ON")
        line.send("INCR exact:n", "GET exact:k", "INCR exact:n")
        await asyncio.sleep(delay_s)
        other.send("SET exact:k new")
        await line.read()
        value = await line.read()
        line.invalidated.clear()
        await line.read()
        await asyncio.sleep(1)
        await line("PING")
        assert value == "new" or "exact:k" in line.invalidated
        line.writer.close()
        return value

    assert {cluster.run(scenario(step / 100)) for step in range(12)} == {"old", "new"}


@pytest.mark.parametrize("name", ["paris", "tokyo"])
def test_the_replies_to_a_pipelined_transaction_come_in_one_piece(cluster, name):
    async def first_piece():
        reader, writer = await asyncio.open_connection(name, 6379)
        writer.write(b"MULTI\r\nSET exact:piece 1\r\nEXEC\r\n")
        try:
            return await reader.read(100)
        finally:
            writer.close()

    assert cluster.run(first_piece()) == b"+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n"
