"""Homes and places on a link that is long, and full or stalled. The sites are simulated, and nothing crashes."""

import asyncio
import contextlib
import random

import pytest
import redis.asyncio
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from causalcast.store.engine.remote import pops
from causalcast.store.table import COMMANDS
from causalcast.testing import Cluster

NAMES = ("paris", "london", "tokyo")
ALL = ",".join(NAMES)
RULES = {
    "voted": ("--home", f"q*={ALL}"),
    "single": ("--home", "q*=paris"),
    "placed": ("--place", "q*=paris,london"),
}
POPS = {
    "list": (
        "lpop q", "rpop q 2", "blpop q0 q 0", "brpop q 0", "lmpop 2 q0 q right count 2", "blmpop 0 1 q left count 2",
    ),
    "zset": ("zpopmin q", "zpopmax q 2", "bzpopmin q 0", "bzpopmax q 0", "zmpop 1 q min count 2", "bzmpop 0 1 q max"),
    "set": ("spop q", "spop q 2"),
}  # fmt: skip
FILLS = {"list": "rpush q a b c", "zset": "zadd q 1 a 2.5 b inf c", "set": "sadd q a b c"}
noise = random.Random(1).randbytes


@contextlib.contextmanager
def far_tokyo(*options, mbit=2):
    with Cluster(seed=1) as cluster:
        sites = [cluster.site(name, *options, start=False) for name in NAMES]
        cluster.uplink("tokyo", mbit=mbit, round_trip=0.22)
        for site in sites:
            cluster.restart(site.name)
        cluster.settle()
        yield cluster


def client_of(name, protocol=2):
    """A client that waits for ever, and repeats nothing."""
    options = {"socket_timeout": None, "socket_connect_timeout": None, "retry": Retry(NoBackoff(), 0)}
    return redis.asyncio.Redis(host=name, protocol=protocol, **options)


async def load(name, megabytes):
    async with client_of(name) as client:
        for number in range(int(10 * megabytes)):
            await client.set(f"cache:{number}", noise(100_000))


def test_every_command_that_takes_something_has_a_rule():
    taking = {name for name in COMMANDS if b"pop" in name or name.endswith((b"lmove", b"getdel", b"readgroup"))}
    assert taking == pops.TAKERS
    tried = {pop.split()[0].encode() for group in POPS.values() for pop in group}
    assert tried == pops.TAKERS - pops.LEFT_WITH_OWNER - pops.DELETIONS


@pytest.mark.sampled(1)
@pytest.mark.parametrize("rule", RULES)
def test_what_was_popped_for_a_client_that_has_gone_goes_back(rule):
    async def content(paris, kind):
        return sorted(await paris.smembers("q")) if kind == "set" else await paris.dump("q")

    async def scenario():
        async with client_of("paris") as paris:
            for kind, group in POPS.items():
                await paris.delete("q")
                await paris.execute_command(*FILLS[kind].split())
                before = await content(paris, kind)
                for number, pop in enumerate(group):
                    await asyncio.sleep(0.5)
                    _, writer = await asyncio.open_connection("tokyo", 6379)
                    writer.write(f"hello {2 + number % 2}\r\n{pop}\r\n".encode())
                    await asyncio.sleep(0.02)
                    writer.transport.abort()
                    await asyncio.sleep(2)
                    assert await content(paris, kind) == before, pop

    with far_tokyo(*RULES[rule]) as cluster:
        cluster.run(scenario())
        assert cluster["tokyo"].client().info("stats")["returned_pops"] == sum(map(len, POPS.values()))


@pytest.mark.sampled(1)
@pytest.mark.parametrize("rule", RULES)
def test_the_last_elements_of_a_key_go_back_with_its_deadline(rule):
    async def scenario():
        async with client_of("paris") as paris:
            for kind, group in POPS.items():
                await paris.delete("q")
                await paris.execute_command(*FILLS[kind].split())
                await paris.expire("q", 600)
                deadline = await paris.pexpiretime("q")
                await asyncio.sleep(0.5)
                _, writer = await asyncio.open_connection("tokyo", 6379)
                writer.write(f"{group[0]} 3\r\n".encode())
                await asyncio.sleep(0.02)
                writer.transport.abort()
                await asyncio.sleep(2)
                assert await paris.pexpiretime("q") == deadline, kind
                assert await paris.execute_command({"list": "llen", "zset": "zcard", "set": "scard"}[kind], "q") == 3

    with far_tokyo(*RULES[rule]) as cluster:
        cluster.run(scenario())
        assert cluster["tokyo"].client().info("stats")["returned_pops"] == len(POPS)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize("trouble", ["load", "stall"])
def test_workers_that_poll_lose_no_job(rule, trouble):
    jobs = [b"%d" % number for number in range(40)]
    taken = []

    async def work(*pop):
        async with client_of("tokyo") as client:
            while len(taken) < len(jobs):
                with contextlib.suppress(redis.RedisError):
                    if reply := await client.execute_command(*pop):
                        taken.append(reply if isinstance(reply, bytes) else reply[1])
                await asyncio.sleep(0.2)

    async def disturb():
        await asyncio.sleep(1)
        await load("paris", 3) if trouble == "load" else cluster.stall("tokyo", "paris", 7)

    async def scenario():
        await asyncio.gather(disturb(), work("BRPOP", "q", 1), work("BRPOP", "q", 1), work("LPOP", "q"))

    with far_tokyo(*RULES[rule]) as cluster:
        cluster["paris"].client().rpush("q", *jobs)
        cluster.run(scenario())
    assert sorted(taken) == sorted(jobs)


def test_a_large_exact_write_travels_once_and_causes_no_failover():
    async def write():
        async with client_of("tokyo") as client:
            assert await client.set("page", noise(2_000_000))

    with far_tokyo("--exact", ALL, mbit=10) as cluster:
        before = cluster.carried("tokyo", "paris") + cluster.carried("tokyo", "london")
        cluster.run(write())
        assert cluster.carried("tokyo", "paris") + cluster.carried("tokyo", "london") - before < 2_200_000
        assert [cluster[name].client().info("stats")["home_failovers"] for name in NAMES] == [0, 0, 0]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("loader", ["tokyo", "paris"])
def test_a_bulk_load_delays_no_renewal_of_a_lock_by_long(loader):
    async def scenario():
        loop = asyncio.get_running_loop()
        async with client_of("tokyo") as holder:
            assert await holder.set("q", "tokyo", px=10_000)
            loading = asyncio.create_task(load(loader, 8))
            while not loading.done():
                began = loop.time()
                assert await holder.pexpire("q", 10_000)
                assert loop.time() - began < 2.5
                await asyncio.sleep(0.5)
            await loading

    with far_tokyo(*RULES["voted"], mbit=10) as cluster:
        cluster.run(scenario())


def test_a_place_is_read_at_its_nearest_holder_and_a_full_link_shows_in_info():
    with far_tokyo("--place", "q*=tokyo,paris") as cluster:
        london = cluster["london"].client()
        london.set("q", "v")
        carried = cluster.carried("london", "tokyo")
        assert [london.get("q" + "x" * 10_000) for _ in range(5)] == [None] * 5
        assert cluster.carried("london", "tokyo") - carried < 1000

        cluster.run(load("paris", 2))
        tokyo = cluster["tokyo"].client()
        for _ in range(3):
            cluster.advance(1)
            fields = tokyo.info("causal")
        assert (fields["stale_waits_for"], fields["stale_seconds"] > 1) == ("paris", True)
        links = [each for name, each in cluster["paris"].client().info("causal").items() if name.startswith("link")]
        assert [each["site"] for each in links if each["queued_bytes"] > 10**5 and each["round_trip_ms"] > 200] == [
            "tokyo"
        ]


def test_an_exact_check_and_set_takes_three_round_trips():
    async def scenario():
        loop = asyncio.get_running_loop()
        async with client_of("tokyo") as client, client.pipeline() as transaction:
            await client.set("k", 1)
            began = loop.time()
            await transaction.watch("k")
            value = await transaction.get("k")
            transaction.multi()
            transaction.set("k", value + b"0")
            assert await transaction.execute() == [True]
            return loop.time() - began

    with far_tokyo("--exact", ALL, mbit=100) as cluster:
        assert round(cluster.run(scenario()) / 0.22) == 3


@pytest.mark.sampled(2)
@pytest.mark.parametrize("backlog_bytes", [0, 300_000])
@pytest.mark.parametrize(
    ("rule", "command"), [("voted", ("incr", "q")), ("placed", ("exists", "q"))], ids=["home", "place"]
)
def test_a_site_whose_disk_hangs_is_not_taken_for_one_behind_a_full_link(rule, command, backlog_bytes):
    with Cluster(seed=1) as cluster:
        paris, _, tokyo = (cluster.site(name, "--durability", "every-message", *RULES[rule]) for name in NAMES)
        cluster.settle()
        client = tokyo.client()
        client.incr("q")
        cluster.settle()
        paris.disk.mean_sync_s = 10_000
        for name in NAMES[1:]:
            cluster[name].client().set(f"cache:{name}", noise(backlog_bytes))
        began, _ = client.time()
        assert client.execute_command(*command) == 1 + (rule == "voted")
        assert client.time()[0] - began <= 4
        paris.kill()
        paris.disk.mean_sync_s = 0.001


def test_a_restarted_site_is_not_ready_while_one_large_write_is_still_arriving():
    async def write():
        async with client_of("paris") as paris:
            await paris.set("large", noise(6_000_000))  # 24 s of Tokyo's link
            await paris.delete("session")

    async def session_at(name, *value):
        async with client_of(name) as client:
            return await client.execute_command("set" if value else "get", "session", *value)

    with far_tokyo() as cluster:
        cluster.run(session_at("tokyo", "logged in"))
        cluster.settle()
        cluster.kill("tokyo")
        cluster.run(write())
        cluster.restart("tokyo")
        assert cluster.run(session_at("tokyo")) is None


@pytest.mark.sampled(1)
@pytest.mark.parametrize("sites", [ALL, "paris"])
@pytest.mark.parametrize("stalled_s", [0, 15])
def test_a_worker_of_celery_can_note_its_job_however_long_the_link_stalls(sites, stalled_s):
    async def note():
        async with client_of("tokyo") as tokyo:
            await asyncio.sleep(stalled_s)
            return await tokyo.pipeline().zadd("unacked_index", {"tag": 1}).hset("unacked", "tag", "job").execute()

    with far_tokyo(f"--home-for=celery={sites}") as cluster:
        for other in ("paris", "london"):
            cluster.stall("tokyo", other, 30)
        assert cluster.run(note()) == [1, 1]
