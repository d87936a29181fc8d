"""Keys that only some sites hold, on whole sites."""

import asyncio
import itertools
import random

import pytest

from causalcast.store.data.operations import Place
from causalcast.store.engine.places import moving
from tests import clock
from tests.effort import examples
from tests.store.engine import internals
from tests.store.server.nearby import ROUND_TRIP_S, run
from tests.store.server.placed import EU, STRICT_EU, THREE, placed, whole

RUNS = examples(gate=1, full=10)

pytestmark = pytest.mark.usefixtures("no_defects")


async def level(*lines):
    for token in [await line("CAUSAL TOKEN") for line in lines]:
        for line in lines:
            assert await line(f"CAUSAL AFTER {token} 60000") == "OK"


def errors(reply):
    if isinstance(reply, list):
        return [error for each in reply for error in errors(each)]
    return [reply] if isinstance(reply, str) and reply.startswith("-") else []


def keys_at(sites, name):
    """Also those that a site does not show."""
    keyspace = sites.engine(name).replica.keyspace
    return sorted({each[1:] for each in (*keyspace.values["A"], *keyspace.keys, *keyspace.emptied)})


def test_any_site_answers_for_any_key_and_only_holders_keep_it(tmp_path):
    async def scenario(sites, paris, london, tokyo):
        assert await tokyo.pipeline("SET eu:a 1", "INCR eu:a", "SET all x", "MGET eu:a all") == [
            "OK",
            2,
            "OK",
            ["2", "x"],
        ]
        assert await tokyo("WAIT 2 1000") == 1
        assert await tokyo.pipeline("HSET eu:h f v", "WAIT 2 1000") == [1, 1]
        assert await paris.pipeline("SET all y", "SET eu:b 1", "WAIT 2 1000") == ["OK", "OK", 1]
        assert await tokyo.pipeline("MULTI", "INCR eu:a", "GET all", "EXEC") == ["OK", "QUEUED", "QUEUED", [3, "y"]]
        sha = await tokyo("SCRIPT LOAD \"return redis.call('incr', KEYS[1] .. ':n')\"")
        assert await tokyo(f"EVALSHA {sha} 1 eu:a") == 1
        began = asyncio.get_running_loop().time()
        assert (await tokyo.pipeline(*["INCR eu:b", "GET eu:b"] * 100))[-2:] == [101, "101"]
        assert asyncio.get_running_loop().time() - began < 2 * ROUND_TRIP_S
        await level(paris, london, tokyo)
        assert keys_at(sites, "tokyo") == ["all"]
        assert keys_at(sites, "london") == ["all", "eu:a", "eu:a:n", "eu:b", "eu:h"]
        assert await tokyo.pipeline("DBSIZE", "KEYS *", "SCAN 0 COUNT 1000") == [1, ["all"], ["0", ["all"]]]
        assert await paris("CAUSAL DIGEST") == await tokyo("CAUSAL DIGEST")
        assert await paris("CAUSAL DIGEST eu:*") == await london("CAUSAL DIGEST eu:*") != "0" * 40
        assert (await tokyo("CAUSAL DIGEST eu:*")).startswith("-ELSEWHERE")

        assert await tokyo.pipeline("WATCH eu:a", "MULTI", "INCR eu:a", "EXEC") == ["OK", "OK", "QUEUED", [4]]
        assert await tokyo("WATCH eu:a") == "OK"
        await paris("INCR eu:a")
        assert await tokyo.pipeline("MULTI", "INCR eu:a", "EXEC", "GET eu:a") == ["OK", "QUEUED", None, "5"]

        await paris("XADD eu:x 5-1 f v")
        with sites.apart("london"):  # its entry comes late, and below the one that the reader has passed
            late, later = await london("XADD eu:x * f v"), await asyncio.sleep(0.01) or await paris("XADD eu:x * f v")
            assert later in str(await tokyo("XREAD STREAMS eu:x 5-1"))
        assert late in str(await tokyo(f"XREAD BLOCK 9000 STREAMS eu:x {later}"))

        assert await tokyo("BLPOP eu:q 0.5") is None
        gone = await sites.dial("tokyo")
        gone.send("BLPOP eu:q 0")
        await clock.until(lambda: sites.engine("paris").places.serving.guests)
        gone.writer.close()
        await clock.until(lambda: not sites.engine("paris").places.serving.guests)
        tokyo.send("BLPOP eu:q 0")
        await clock.until(lambda: sites.engine("paris").places.serving.guests)
        await sites.stop("paris")  # the wait goes on at london
        await london("RPUSH eu:q job")
        assert await tokyo.read() == ["eu:q", "job"]

        assert await tokyo("FLUSHALL") == "OK"
        assert await london("DBSIZE") == 0
        await sites.kill("london")
        await sites.connected()
        down, fine = await tokyo.pipeline("GET eu:a", "SET all z")
        assert (down.split()[0], fine) == ("-PLACEDOWN", "OK")

    placed(tmp_path, scenario)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    "read", ["XLEN eu:x", "XREAD STREAMS eu:x 0", "XREAD COUNT 1 STREAMS eu:x 0", "XREAD STREAMS eu:x block 0 0"]
)
def test_a_read_that_does_not_block_goes_on_beside_a_holder_that_is_cut_off(tmp_path, read):
    async def scenario(sites, paris, london, tokyo):
        await paris("XADD eu:x 5-1 f v")
        await level(paris, london, tokyo)
        wanted = await london(read)
        with sites.apart("paris"):
            async with asyncio.timeout(3):
                assert await tokyo(read) == wanted

    placed(tmp_path, scenario)


def test_requests_across_places_are_refused_alike_at_every_site(tmp_path):
    places = EU, Place(b"jp:*", ("tokyo",)), Place(b"eu:fr:*", ("paris",), strict=True)
    script = "EVAL \"redis.call('set', KEYS[1], 1) return redis.call('{}', '{}', 1)\" 1 {}".format

    async def scenario(sites, *lines):
        await lines[0]("RPUSH list x")
        await level(*lines)
        for line in lines:
            for request in (
                ["MSET eu:a 1 jp:a 1"],
                ["MGET eu:a jp:a"],
                ["RENAME eu:a all"],
                ["MULTI", "SET eu:a 1", "SET all 1", "EXEC"],
                ["WATCH eu:a", "MULTI", "SET all 1", "EXEC"],
                [script("set", "all", "eu:a")],
                [script("sismember", "eu:a", "all")],
                ["SORT list BY nosort GET eu:*"],
                ["MULTI", "SET all 1", "FLUSHALL", "EXEC", "DEL all"],
            ):
                assert "CROSSPLACE" in str(await line.pipeline(*request)), request
        await level(*lines)
        assert [await line("KEYS *") for line in lines] == [["list"]] * 3
        assert await lines[0]("SET eu:fr:a 1") == "OK"
        for line in lines[1:]:
            assert await line("GET eu:fr:a") == "-ELSEWHERE 'eu:fr:*' is served only at paris: connect there"
        assert "cannot have both" in await lines[0]("CAUSAL HOME eu:lock paris")
        assert await lines[0]("CAUSAL HOME lock:* paris") == "OK"
        assert "cannot have both" in await lines[0]("CAUSAL PLACE *:x paris")
        assert "is it london?" in await lines[0]("CAUSAL PLACE us:* londen")

    placed(tmp_path, scenario, places=places)


def test_a_marker_is_in_no_byte_that_another_site_gets_or_keeps(tmp_path):
    numbers = itertools.count()

    async def write(line, fields=70):
        key = f"eu:MARKER{next(numbers)}"
        many = " ".join(f"MARKER{n} MARKER" for n in range(fields))
        replies = await line.pipeline(
            *(f"SET {key} MARKER PX 300", f"GET {key}", f"SETNX {key} x", f"LPOP {key}:q", f"INCR {key}:n"),
            *(f"HSET eu:big {many}", "RENAME eu:big eu:bigger", "DEL eu:bigger", "HSET eu:bigger MARKER MARKER"),
            *("SET lock:a 1", f"GET {key}", "SET lock:b 1", f"SET all {'x' * 4000}"),
            *("MULTI", f"APPEND {key}:s MARKER", "PUBLISH news PUBLIC", "EXEC"),
        )
        assert not errors(replies)

    async def scenario(sites, paris, london, tokyo):
        listeners = [await sites.dial(name) for name in ("london", "tokyo")]
        await listeners[0]("SUBSCRIBE __keyspace@0__:eu:MARKER0")
        await listeners[1]("SUBSCRIBE news")
        await write(paris, 1100)
        assert [(await each.read())[2] for each in listeners] == ["set", "PUBLIC"]
        await sites.kill("tokyo")
        await write(london)  # for the backlog
        await sites.start("tokyo")
        # A joiner gets none of it, and neither does the site that passes an evicted holder's last messages on.
        joining = asyncio.create_task(sites.start("lima"))
        while not joining.done():
            await write(paris)
            await asyncio.sleep(0.3)
        with sites.apart("london"):
            await write(paris)
        await sites.kill("paris")
        await sites.start("paris")
        await level(paris := await sites.dial("paris"), london)
        await write(paris)
        await sites.kill("paris")
        assert await london("CAUSAL EVICT paris") == "OK"
        await clock.until(lambda: all(len(sites.engine(name).sites.others()) == 2 for name in sites.servers))
        assert await london("CAUSAL HOME lock:* london") == "OK"
        await write(london)
        await sites.start("paris")
        await whole(sites)
        assert await london("FLUSHALL") == "OK"
        await level(*[await sites.dial(name) for name in sites.servers])
        await clock.until(lambda: sites.servers["tokyo"].site.report()["comparisons"])
        for name in sites.servers:
            files = [*tmp_path.glob(f"{name}*"), *tmp_path.glob(f"{name}*/*")]
            stored = b"".join(path.read_bytes() for path in files if path.is_file())
            assert (b"MARKER" in stored + sites.network.heard[name]) == (name in EU.sites), name
        assert b"MARKER" in sites.network.heard["paris"]  # in its copy, so a leak on the network would show

    settings = {"notify_keyspace_events": "KEA", "maxmemory_policy": "allkeys-lru", "compare_interval": 500}
    placed(tmp_path, scenario, homes=[(b"lock:*", "paris")], **settings)


PREFIXES = ("eu", "eu:fr", "all")
WRITES = (
    "INCR {p}:n{k}", "INCRBYFLOAT {p}:f{k} 0.5", "APPEND {p}:a{k} {v}", "SET {p}:s{k} {v} EX 9000", "DEL {p}:s{k}",
    "HINCRBY {p}:h{k} f{v} 1", "EXPIRE {p}:h{k} 9000", "RPUSH {p}:l{k} {v}", "LPOP {p}:l{k}", "ZINCRBY {p}:z{k} 1 {v}",
    "XADD {p}:x{k} * f {v}", "SADD {p}:large {v}", "SREM {p}:large {v}", "SET {p}:brief{k} {v} PX 200", "DEL {p}:n{k}",
    "XREADGROUP GROUP g c{v} COUNT 1 STREAMS {p}:x{k} >", "HPEXPIRE {p}:h{k} 500 FIELDS 1 f{v}",
)  # fmt: skip


@pytest.mark.parametrize("seed", range(RUNS))
def test_places_move_while_clients_work_and_each_reads_its_writes(tmp_path, seed, limits):
    rng, ends = random.Random(seed), asyncio.Event()
    limits(moving, CHUNK_ROWS=50)

    async def work(line, name):
        count = 0
        while not ends.is_set():
            prefix, count = rng.choice(PREFIXES), count + 1
            writes = [rng.choice(WRITES).format(p=prefix, k=rng.randrange(2), v=rng.randrange(9)) for _ in range(3)]
            replies = await line.pipeline(*writes, f"INCR eu:fr:{name}", "INCR eu:total", f"GET eu:fr:{name}")
            assert not errors(replies)
            assert replies[-3::2] == [count, str(count)]
            await asyncio.sleep(rng.uniform(0, 0.4))
        return count

    async def scenario(sites, *lines):
        await lines[0].pipeline(f"SADD old {' '.join(map(str, range(1100)))}", "RENAME old eu:large")
        await lines[0].pipeline(*(f"XGROUP CREATE {p}:x{k} g 0 MKSTREAM" for p in PREFIXES for k in range(2)))
        await level(*lines)
        workers = [asyncio.create_task(work(await sites.dial(name), name)) for name in THREE]
        steps = ["eu:* paris,london", "eu:* tokyo", "eu:fr:* paris", 'eu:* ""', "eu:* london", "eu:fr:* london,tokyo"]
        for step in [*steps, "eu:* tokyo,paris"]:
            assert await rng.choice(lines)(f"CAUSAL PLACE {step}") == "OK"
            await level(*lines)
        ends.set()
        total = sum(await asyncio.gather(*workers))
        await level(*lines)
        for name in THREE:  # wherever its deadline was given, all that expires goes
            while sites.engine(name).replica.keyspace.expiring or "brief" in str(keys_at(sites, name)):
                await asyncio.sleep(0.5)
        await level(*lines)
        digests = [
            [await line(f"CAUSAL DIGEST {each}") for line in lines] for each in ("", "eu:*", "eu:fr:*")
        ]  # fmt: skip
        assert [len(set(each)) for each in digests] == [1, 2, 2]
        assert [await line("GET eu:total") for line in lines] == [str(total)] * 3
        assert await lines[1]("SCARD eu:large") > 1090
        for name in THREE:  # the rows are those of the keys
            before = await (await sites.dial(name)).pipeline("CAUSAL DIGEST eu:*", "CAUSAL DIGEST eu:fr:*", "DBSIZE")
            await sites.stop(name)
            await sites.start(name)
            line = await sites.dial(name)
            assert await line.pipeline("CAUSAL DIGEST eu:*", "CAUSAL DIGEST eu:fr:*", "DBSIZE") == before
            assert not await line("CAUSAL DIFFERENCES")
        assert not any(each.startswith("eu:fr:") for each in keys_at(sites, "paris"))
        assert {each[:6] for each in keys_at(sites, "london") if each.startswith("eu:")} == {"eu:fr:"}

    placed(tmp_path, scenario, places=(), compare_interval=1000)


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("victim", "stage", "evicted"),
    [("paris", 1, False), ("paris", 1, True), ("tokyo", 1, False), ("tokyo", 2, False), ("london", 2, False)],
)
def test_a_crash_during_a_move_loses_nothing(tmp_path, victim, stage, evicted):
    async def scenario(sites, paris, london, _tokyo):
        await paris.pipeline(*(f"SET eu:{n} {n}" for n in range(50)))
        london.send("CAUSAL PLACE eu:* tokyo") if victim == "tokyo" else paris.send("CAUSAL PLACE eu:* tokyo")
        places = sites.engine("london" if victim == "tokyo" or evicted else "paris").places.directory
        while not (any(x.stage == stage for x in places.changes.values()) or places.table.places[0].sites != EU.sites):
            await asyncio.sleep(0.01)
        await sites.kill(victim)
        await asyncio.sleep(1)
        if evicted:
            assert await london.pipeline("CAUSAL EVICT paris", "INCR eu:0") == ["OK", 1]
        await sites.start(victim)
        await whole(sites)
        holders = sites.engine("tokyo").places.directory.table.places[0].sites
        assert holders == (("tokyo",) if stage == 2 else EU.sites)
        assert await (await sites.dial(victim))("INCR eu:7") == 8
        await clock.until(lambda: all(len(keys_at(sites, name)) == 50 * (name in holders) for name in THREE))

    placed(tmp_path, scenario)


def test_a_request_for_a_home_reaches_no_other_site(tmp_path):
    async def scenario(sites, _paris, _london, tokyo):
        assert await tokyo.pipeline("SET lock:a 1", "SET lock:a MARKER NX") == ["OK", None]
        assert [b"MARKER" in sites.network.heard[name] for name in THREE] == [True, False, False]
        sites.network.cut([frozenset(("paris", "tokyo"))])
        await clock.until(lambda: len(sites.engine("tokyo").sites.connected()) == 1)
        assert await tokyo("INCR lock:a") == 2

    placed(tmp_path, scenario, places=(), homes=[(b"lock:*", ",".join(THREE))], home_timeout=30_000)


def test_of_two_changes_at_once_at_most_one_is_made(tmp_path):
    async def scenario(sites, paris, london, tokyo):
        await paris("SET eu:a 1")
        replies = await asyncio.gather(paris("CAUSAL PLACE eu:* paris"), london("CAUSAL PLACE eu:* london,tokyo"))
        assert replies.count("OK") < 2
        await whole(sites)
        await level(paris, london, tokyo)
        assert await paris("CAUSAL PLACES") == await london("CAUSAL PLACES") == await tokyo("CAUSAL PLACES")
        assert [await line("GET eu:a") for line in (paris, london, tokyo)] == ["1"] * 3

    placed(tmp_path, scenario)


def test_a_strict_write_that_dies_with_its_holder_is_given_up_and_stops_nobody(tmp_path):
    async def scenario(sites, paris, london, tokyo):
        sites.network.cut([frozenset(("paris", "london"))])
        assert await paris("SET eu:question 1") == "OK"
        await level(paris, tokyo)
        assert await tokyo("SET answer 1") == "OK"
        await sites.kill("paris")
        await asyncio.sleep(1)
        assert await london.pipeline("GET answer", "SET eu:own 1") == [None, "OK"]
        await tokyo("CAUSAL EVICT paris")
        await london.until("GET answer", "1")
        assert await london("MGET eu:question eu:own") == [None, "1"]
        assert sites.servers["london"].site.report()["voided_batches"] == 1

    placed(tmp_path, scenario, places=[STRICT_EU])


@pytest.mark.parametrize("is_forwarded", [False, True])
def test_a_strict_place_stays_strict_until_it_is_loosened(tmp_path, is_forwarded):
    async def scenario(_sites, paris, _london, tokyo):
        operator = tokyo if is_forwarded else paris
        assert await paris.pipeline("SET eu:a 1", "SET eu:vip:a 1") == ["OK", "OK"]
        for change in "eu:* paris", "eu:* paris,london", "eu:vip:* london":
            assert await operator(f"CAUSAL PLACE {change}") == "OK"
            await asyncio.sleep(1)
            assert [reply[0] for reply in await tokyo.pipeline("GET eu:a", "GET eu:vip:a")] == ["-", "-"]
        assert await operator("CAUSAL PLACE eu:* paris,london loose") == "OK"
        await tokyo.until("GET eu:a", "1")
        assert (await tokyo("GET eu:vip:a")).startswith("-")

    placed(tmp_path, scenario, places=[STRICT_EU])


def test_a_joiner_gets_the_keys_of_a_place_that_ends_during_its_copy(tmp_path):
    async def scenario(sites, paris, _tokyo):
        await paris("SET eu:a 1")
        copies = [internals.copies_for_joiners(sites.servers[name].site) for name in sites.servers]
        joining = asyncio.create_task(sites.start("lima"))
        await clock.until(lambda: any(copies))
        with sites.apart("lima"):
            assert await paris('CAUSAL PLACE eu:* ""') == "OK"
        await joining
        assert keys_at(sites, "lima") == ["eu:a"]

    placed(tmp_path, scenario, ("paris", "tokyo"), [Place(b"eu:*", ("paris",))])


def test_the_last_holder_does_not_go_unawares_and_lost_keys_do_not_come_back_empty(tmp_path):
    async def scenario(sites, paris, tokyo):
        await tokyo("SET eu:a 1")
        for line, request in ((paris, "LEAVE"), (paris, "RESYNC tokyo"), (tokyo, "EVICT paris")):
            assert "holds 'eu:*'" in await line(f"CAUSAL {request}")
        await sites.kill("paris")
        assert await tokyo("CAUSAL EVICT paris FORCE") == "OK"
        sites.wipe("paris")
        await sites.start("paris")
        await asyncio.sleep(3)
        await clock.until(lambda: sites.servers["paris"].ready)
        assert "none of its holders is left" in await (await sites.dial("paris"))("GET eu:a")
        assert await tokyo.pipeline("CAUSAL PLACE eu:* paris", "GET eu:a") == ["OK", None]

    placed(tmp_path, scenario, ("paris", "tokyo"), [Place(b"eu:*", ("paris",))])


def test_a_new_flag_holds_writes_back_until_its_place_is_made(tmp_path):
    async def scenario(sites, paris, _tokyo):
        await paris("SET eu:old 1")
        await level(paris, _tokyo)
        for name in ("tokyo", "paris"):
            await sites.stop(name)
        sites.places = [Place(b"eu:*", ("paris",))]
        await sites.start("paris")
        paris = await sites.dial("paris")
        assert (await paris("SET eu:new MARKER")).startswith("-TRYAGAIN")
        await sites.start("tokyo")
        await whole(sites)
        assert await paris.pipeline("SET eu:new MARKER", "GET eu:old") == ["OK", "1"]
        await clock.until(lambda: not keys_at(sites, "tokyo"))

    placed(tmp_path, scenario, ("paris", "tokyo"), ())


def test_holders_find_a_difference_and_replay_lost_writes_among_themselves(tmp_path):
    async def scenario(sites, paris, london, tokyo):
        await paris("SET eu:a 1")
        await level(paris, london)
        sites.engine("london").replica.keyspace.shard("Aeu:a")["Aeu:a"] += b"!"
        await paris.until("CAUSAL DIFFERENCES", [["london", 0, "eu:a"]])
        with sites.apart("paris"):
            await paris.pipeline("INCR eu:MARKER", "INCR all")
            await london("CAUSAL EVICT paris")
            await clock.until(lambda: len(sites.engine("tokyo").sites.others()) == 1)
        await clock.until(lambda: len(sites.engine("tokyo").sites.others()) == 2 and sites.servers["paris"].ready)
        await whole(sites)
        await clock.until((tmp_path / "paris.lost").exists)
        paris = await sites.dial("paris")
        for _ in range(2):
            assert not errors(await paris("CAUSAL LOST REPLAY"))
            assert await paris.pipeline("GET eu:MARKER", "GET all") == ["1", "1"]
        await level(paris, tokyo)
        assert b"MARKER" not in sites.network.heard["tokyo"]

    placed(tmp_path, scenario, compare_interval=500)


@pytest.mark.parametrize("listed", [("pariss",), ("paris", "tokio")])
def test_a_flag_with_a_mistyped_site_deletes_nothing(tmp_path, listed):
    async def scenario(sites, paris, tokyo):
        await paris("SET eu:a 1")
        await level(paris, tokyo)
        await sites.stop("tokyo")
        sites.places = [Place(b"eu:*", listed)]
        await sites.start("tokyo")
        tokyo = await sites.dial("tokyo")
        refusal = await tokyo("SET eu:b 1")
        assert [keys_at(sites, name) for name in sites.servers] == [["eu:a"]] * 2
        assert f"'{listed[-1]}' is no site of this store (is it " in refusal
        assert await tokyo.pipeline("CAUSAL PLACE eu:* paris", "INCR eu:a") == ["OK", 2]

    placed(tmp_path, scenario, ("paris", "tokyo"), ())


def test_a_founder_tells_of_a_mistyped_site(tmp_path, caplog, limits):
    limits(moving, JOIN_S=1)

    async def scenario(sites):
        assert "no site of such a name has joined" in await (await sites.dial("paris"))("SET eu:a 1")
        await clock.until(lambda: "'tokio' is no site of this store (is it tokyo?)" in caplog.text)

    run(tmp_path, scenario, places=[Place(b"eu:*", ("tokio",))])


@pytest.mark.parametrize("before", [(), (EU,)])
def test_a_change_whose_only_new_holder_is_evicted_meanwhile_deletes_nothing(tmp_path, before, monkeypatch):
    async def scenario(sites, paris, london, tokyo):
        async def gather_late(*args):
            await gather(*args)
            await sites.kill("london")
            assert await tokyo("CAUSAL EVICT london") == "OK"
            await clock.until(lambda: len(sites.engine("paris").sites.others()) == 1)

        await paris("SET eu:a 1")
        await level(paris, london, tokyo)
        gather = internals.replace_gathering_of_writes(monkeypatch, gather_late)
        assert (await paris("CAUSAL PLACE eu:* london")).startswith("-TRYAGAIN")
        assert await paris("INCR eu:a") == 2

    placed(tmp_path, scenario, places=before)


def test_lost_writes_reach_only_the_sites_that_hold_their_keys_by_now(tmp_path):
    """london is the first site by name, and so replays what has no place."""

    async def scenario(sites, paris, london, tokyo):
        await paris.pipeline("RPUSH us:MARKER a b")
        await level(paris, london, tokyo)
        with sites.apart("paris"):
            await paris("LPOP us:MARKER")  # its entry names the key in a text alone
            await paris("PFADD MARKER-visitors a")  # and this one a key beside it, which has no place
            await paris.pipeline("MULTI", "INCR eu:a", "INCR jp:MARKER", "INCR all", "EXEC")
            await london("CAUSAL EVICT paris")
            await clock.until(lambda: len(sites.engine("tokyo").sites.others()) == 1)
        await clock.until(lambda: len(sites.engine("tokyo").sites.others()) == 2 and sites.servers["paris"].ready)
        await whole(sites)
        for step in ("eu:* london", "jp:* tokyo"):
            assert await tokyo(f"CAUSAL PLACE {step}") == "OK"
        paris = await sites.dial("paris")
        await clock.until((tmp_path / "paris.lost").exists)
        sites.network.heard["london"].clear()  # jp:MARKER had no place when it was sent
        for failed in (None, 0):
            report = await paris("CAUSAL LOST REPLAY")
            assert not errors(report)
            assert failed in {None, report[report.index("failed") + 1]}
            assert await paris.pipeline("GET eu:a", "GET all") == ["1", "1"]
        await level(paris, london, tokyo)
        assert b"MARKER" not in sites.network.heard["london"]
        withheld = (tmp_path / "paris.lost.withheld").read_text()
        assert all(key in withheld for key in ("us:MARKER", "MARKER-visitors", "jp:MARKER"))

    places = [Place(pattern, ("paris", "tokyo")) for pattern in (b"us:*", b"*-visitors")]
    placed(tmp_path, scenario, places=places)


def test_a_void_write_is_listed_by_its_evicted_author_and_replayed_in_its_place(tmp_path):
    async def scenario(sites, _paris, london, tokyo):
        sites.network.cut(pairs := [frozenset(("paris", "london"))])
        await _paris.pipeline("INCR eu:MARKER")
        await level(_paris, tokyo)
        await sites.kill("paris")
        await tokyo("CAUSAL EVICT paris")
        await clock.until(lambda: sites.servers["london"].site.report()["voided_batches"])
        sites.network.heal(pairs)
        await sites.start("paris")
        await clock.until(lambda: len(sites.engine("tokyo").sites.others()) == 2 and sites.servers["paris"].ready)
        await whole(sites)
        paris = await sites.dial("paris")
        await clock.until((tmp_path / "paris.lost").exists)
        assert (await paris("CAUSAL LOST LIST"))[2:6] == ["certain", 0, "unproven", 1]
        for request, value in (("REPLAY", None), ("REPLAY UNPROVEN", "1"), ("REPLAY UNPROVEN", "1")):
            assert not errors(await paris(f"CAUSAL LOST {request}"))
            await level(paris, london, tokyo)
            assert await london("GET eu:MARKER") == value
        assert b"MARKER" not in sites.network.heard["tokyo"]

    placed(tmp_path, scenario, places=[STRICT_EU])


def test_a_site_says_which_places_its_backup_lacks(tmp_path, caplog):
    async def scenario(_sites, *lines):
        for line, lacks in zip(lines, (False, True), strict=True):
            assert await line.pipeline(f"CONFIG SET dbfilename {lacks}.rdb", "SAVE") == ["OK", "OK"]
            assert ("the backup lacks the keys of 'eu:*'=paris" in caplog.text) == lacks

    placed(tmp_path, scenario, ("paris", "tokyo"), [Place(b"eu:*", ("paris",))], dir=tmp_path)
