"""What sites know of each other beside the data: subscribers, addresses for Sentinel's clients, and contended keys."""

import asyncio
import random

import pytest

from causalcast.store.data.operations import Echo, unpack
from causalcast.store.engine.homes import contention
from causalcast.store.engine.homes.library_homes import PATTERNS, advice
from causalcast.store.patterns import matcher
from harness.processes import ROOT
from tests import clock
from tests.store.server.nearby import run
from tests.store.world import World

THREE = ("paris", "tokyo", "lima")


def test_subscribers_of_all_living_sites_count_whoever_restarts(tmp_path, limits):
    limits(MAX_ANNOUNCED_BYTES=40)
    rng, channels = random.Random(1), "abcde"

    async def scenario(sites):
        listeners = []
        for _ in range(8):
            if rng.random() < 0.5:
                name = rng.choice(THREE)
                listeners = [each for each in listeners if each[0] != name]
                await (sites.stop if name in sites.servers else sites.start)(name)
            for name in sites.servers:
                listeners.append((name, line := await sites.dial(name), chosen := rng.sample(channels, 3)))
                line.send(*(f"{kind}subscribe {' '.join(chosen)}" for kind in ("", "s", "p")))
            listeners.pop(rng.randrange(len(listeners)))[1].writer.close()
            counts = {each: sum(each in chosen for *_, chosen in listeners) for each in channels}
            wanted, used = [x for pair in counts.items() for x in pair], [each for each in channels if counts[each]]
            for name in sites.servers:
                asker = await sites.dial(name)
                for command in ("numsub", "shardnumsub"):
                    await asker.until(f"pubsub {command} {' '.join(channels)}", wanted)
                await asker.until("pubsub numpat", len(used))
                assert sorted(await asker("pubsub channels")) == sorted(await asker("pubsub shardchannels")) == used

    run(tmp_path, scenario, THREE)


def test_a_site_that_is_cut_off_does_not_count_until_it_is_back(tmp_path):
    async def scenario(sites):
        paris, tokyo = await sites.dial("paris"), await sites.dial("tokyo")
        await tokyo("subscribe a")
        await paris.until("pubsub numsub a b", ["a", 1, "b", 0])
        with sites.apart("tokyo"):
            await paris.until("pubsub numsub a b", ["a", 0, "b", 0])
            await tokyo("subscribe b")
        await paris.until("pubsub numsub a b", ["a", 1, "b", 1])

    run(tmp_path, scenario)


@pytest.mark.parametrize(
    ("bind", "site", "announced"),
    [
        ("10.0.0.1", "10.1.0.1:7401", "10.0.0.1:6379"),
        ("::", "paris.example:7401", "paris.example:6379"),
        ("127.0.0.1", "127.0.0.1:7401", "127.0.0.1:6379"),
        ("localhost", "10.1.0.1:7401", ""),
        ("::", "[::]:7401", ""),
    ],
)
def test_a_site_announces_no_address_that_means_another_server_elsewhere(bind, site, announced):
    node = World(2).nodes[0]
    node.engine.config.fixed.update(bind=bind, port="6379")
    node.engine.announcements.tick(site, node.others(), node.connected())
    (echo,) = unpack(node.replica.payload(), "a").operations
    assert (type(echo), echo.announcement.address) == (Echo, announced)


def test_two_sites_that_pop_or_lock_a_key_without_a_home_name_its_pattern(tmp_path, caplog, limits):
    contended = {
        "brpop other celery 0.01": ["--home 'other'", "--home-for celery"],
        "set lock:order:17 me nx px 900": ["--home 'lock:order:*'"],
        "eval \"return redis.call('zpopmin', KEYS[1])\" 1 jobs": ["--home 'jobs'"],
        "eval \"return redis.call('incr', KEYS[1])\" 1 bull:mail:id": ["--home-for bullmq"],
        "lmove from to left left": ["--home 'from'"],
    }
    harmless = ["lpop homed", "setnx homed 1", "rpush log x", "set k 1 ex 9", "incr n", "eval return 1 k"]

    async def scenario(sites):
        paris, tokyo = await sites.dial("paris"), await sites.dial("tokyo")
        await paris.pipeline(*harmless, *contended, "lpop at-paris", "lpop long-ago")
        await asyncio.sleep(1)
        await tokyo.pipeline(*harmless, *contended, "select 1", "lpop at-paris", "select 0")
        await asyncio.sleep(3 * contention.WINDOW_S)
        await tokyo("lpop long-ago")
        await asyncio.sleep(1)
        for line in (paris, tokyo):
            found = (await line("info causal")).partition("missing_homes:")[2].splitlines()[0]
            assert sorted(found.split("; ")) == sorted(x for each in contended.values() for x in each)

    limits(contention, WINDOW_S=3)
    run(tmp_path, scenario, homes=[(b"homed", "paris")])
    assert caplog.text.count("add --home-for celery=SITES") == 2


@pytest.mark.parametrize("key", [b"a1", b"1:2", b"x:[*?\\", b"it's; a,b\r\n=\xff:7", b"user:42:lock", b"::1"])
def test_the_advised_pattern_matches_its_key_and_is_plain_text(key):
    option, pattern = advice(key).split(" ")
    assert (option, pattern.count("'"), pattern.isprintable()) == ("--home", 2, True)
    assert matcher(pattern[1:-1].encode())(key)
    assert not matcher(pattern[1:-1].encode())(b"cache:page")


def test_the_manual_has_the_patterns_of_every_library():
    manual = "".join(
        page.read_text() for page in (ROOT / "docs").rglob("*.md") if "store" in str(page.relative_to(ROOT))
    )
    for library, patterns in PATTERNS.items():
        row = manual.partition(f"| `{library}` |")[2].partition("\n")[0]
        assert all(f"`{ascii(each)[1:-1]}`" in row for each in patterns)


def test_no_two_libraries_claim_a_key():
    for library, patterns in PATTERNS.items():
        own = set(patterns) - {"lock:*"}  # many programs name their locks so
        assert {advice(each.replace("*", "x").encode()) for each in own} == {f"--home-for {library}"}
    assert advice(b"lock:17") == "--home 'lock:*'"


def test_one_sites_setting_and_subscribers_count_at_all_sites(tmp_path):
    async def scenario(sites):
        paris, tokyo, listener = await sites.dial("paris"), await sites.dial("tokyo"), await sites.dial("tokyo")
        await tokyo("config set notify-keyspace-events Eg")
        await listener("subscribe __keyevent@0__:del")
        await paris.until("publish __keyevent@0__:del sent", 1)
        await paris.pipeline("set session 1", "del session")
        while (heard := (await listener.read())[2]) == "sent":
            pass
        assert heard == "session"
        await tokyo("config set notify-keyspace-events ''")
        await clock.until(lambda: not sites.engine("paris").pubsub.events)

    run(tmp_path, scenario)
