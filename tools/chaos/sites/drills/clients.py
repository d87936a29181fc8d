"""Drills of what a client does over several requests: it waits, watches, caches, and runs code."""

import asyncio
import contextlib
from typing import Final

from causalcast.store.engine.remote.requests import MAX_REQUEST_BYTES
from chaos.sites.churn import ENDLESS_SCRIPT
from chaos.sites.connection import Connection, Error, NoReplyError, ask
from chaos.sites.drills.stage import FAR_S, PAUSE_S, Stage
from chaos.sites.liveness import PROGRESS_S
from chaos.sites.merges import isolated
from chaos.sites.plan import ORDINARY, PLACED, REMEMBERED_KEYS, VOTED

LIBRARY: Final = "#!lua name=drill\nredis.register_function('seven', function() return 7 end)"
LONG_SCRIPT: Final = "local count = redis.call('incr', KEYS[1]) for i = 1, 6e6 do end return count"
_RENEW: Final = "return {redis.call('incr', KEYS[1]), redis.call('ttl', KEYS[1])}"
WORKERS: Final = 3
QUEUES: Final = (
    ("rpush {key} {job}", "blpop {key} 0"),
    ("rpush {key} {job}", "blmove {key} {key}:taken left right 20"),
    ("zadd {key} 1 {job}", "bzpopmin {key} 0"),
    ("xadd {key}:stream * name {job}", "xreadgroup group g c count 1 block 0 streams {key}:stream >"),
)
"""The ways to add a job, and to wait for one."""
LONG_REPLIES: Final = 8
"""So many replies of `read_much` fill one answer of another site."""


async def require_job(stage: Stage, worker: Connection, key: str) -> None:
    """The worker has sent a blocking pop, and must get the job. A place that is down refuses the pop instead."""
    try:
        (reply,) = await worker.read(1, PROGRESS_S)
        if isinstance(reply, Error) and reply.startswith("PLACEDOWN") and await stage.operator.recover():
            reply = await worker.call("blpop", key, 0)
    except NoReplyError as error:
        reply = Error(error)
    stage.expect("no progress: blocked pop", f"a full queue at {worker.site}", reply, [key, "job"])


async def _serving_sites(stage: Stage, prefix: str) -> list[str]:
    """Return the holders or the leader of a kind of key; none for ordinary keys."""
    row = (await stage.operator.table(stage.sites[0], "places" if prefix == PLACED else "homes")).get(prefix, {})
    names: str = row.get("holders") or row.get("home") or ""
    return names.split(",") if names else []


async def _forwarding_site(stage: Stage, prefix: str) -> tuple[str, str]:
    """Draw a site that mostly has to forward the writes to a kind of key, and another site."""
    serving = await _serving_sites(stage, prefix)
    forwarding = [site for site in stage.sites if site not in serving]
    site = stage.chance.choice(forwarding if forwarding and stage.chance.random() < 0.8 else stage.sites)
    return site, stage.chance.choice([each for each in stage.sites if each != site])


async def pop_behind_a_cut(stage: Stage) -> None:
    """Workers ask for jobs while their site is cut off, and get the jobs afterwards."""
    site, other = stage.chance.sample(stage.sites, 2)
    key = f"{stage.chance.choice(stage.prefixes + [VOTED] * 2 * (VOTED in stage.prefixes))}:drilled"
    await stage.require("does not serve", other, "rpush", key, *["job"] * WORKERS, wanted=WORKERS)
    await asyncio.sleep(stage.chance.choice((0, PAUSE_S)))
    with contextlib.ExitStack() as connections:
        workers = [connections.enter_context(stage.connect(site)) for _ in range(WORKERS)]
        with isolated(stage.world, site, stage.sites):
            for each in stage.sites:
                stage.world.reset(site, each)
            await asyncio.sleep(PAUSE_S)
            for worker in workers:
                await worker.open()
                worker.write(("blpop", key, 0))
            await asyncio.sleep(PAUSE_S)
        for worker in workers:
            await require_job(stage, worker, key)


async def share_jobs(stage: Stage) -> None:
    """Each waiting worker gets one job, and a worker that has hung up gets none."""

    async def share(prefix: str) -> None:
        site, other = await _forwarding_site(stage, prefix)
        key = f"{prefix}:shared"
        adding, waiting = stage.chance.choice(QUEUES)
        jobs = [f"job{number}" for number in range(WORKERS)]
        await stage.require("does not serve", other, "xgroup", "create", f"{key}:stream", "g", 0, "mkstream")
        await stage.spread(other)
        with contextlib.ExitStack() as connections:
            gone, *workers = [connections.enter_context(stage.connect(site)) for _ in range(1 + WORKERS)]
            for worker in (gone, *workers):
                await worker.open()
                worker.write(waiting.format(key=key).split())
            await asyncio.sleep(PAUSE_S)
            gone.close()
            await asyncio.sleep(PAUSE_S)
            await stage.send(other, *(adding.format(key=key, job=job).split() for job in jobs))
            replies = str([await worker.read(1) for worker in workers])
        stage.expect("jobs are not shared", f"{waiting} at {site}", [job for job in jobs if job in replies], jobs)

    await asyncio.gather(*map(share, stage.prefixes))


async def hang_up_on_a_pop(stage: Stage) -> None:
    """A worker goes while its pop is on the way to a home or a place. The job is put back."""
    world = stage.world
    for prefix in stage.prefixes:
        serving = await _serving_sites(stage, prefix)
        forwarding = [site for site in stage.sites if site not in serving]
        if not (serving and forwarding):
            continue
        site = stage.chance.choice(forwarding)
        key = f"{prefix}:abandoned"
        await stage.require("does not serve", site, "rpush", key, "job", "next", wanted=2)
        await stage.spread(*serving)
        others = [each for each in stage.sites if each != site]
        if not all(world.add_latency(site, each, FAR_S) for each in others):
            return
        with stage.connect(site) as worker:
            await worker.open()
            worker.write(stage.chance.choice((("lpop", key), ("blpop", key, 0))))
            await asyncio.sleep(FAR_S / 2)
        for each in others:
            world.add_latency(site, each, -FAR_S)
        await asyncio.sleep(2 * FAR_S + 2 * PAUSE_S)
        await stage.require("job lost", site, "lpop", key, 2, wanted=["job", "next"])


async def watch_keys(stage: Stage) -> None:
    """EXEC fails if another site has written a watched key, runs if not, and ends the watch in either case."""

    async def watch(prefix: str) -> None:
        site, other = await _forwarding_site(stage, prefix)
        key = f"{prefix}:watched"
        transaction = ("multi",), ("incr", key), ("exec",)
        with stage.connect(site) as watcher:
            await watcher.pipeline(("set", key, 1), ("watch", f"{key}:too"), ("watch", key))
            results = [(await watcher.pipeline(*transaction))[-1]]
            await watcher.pipeline(("watch", key), ("watch", f"{key}:too"))
            await stage.spread(site)
            await stage.require("does not serve", other, "set", key, 10)
            if prefix in (ORDINARY, PLACED):  # a home sees the change without a token
                await stage.spread(other)
            results += [(await watcher.pipeline(*transaction))[-1] for _ in range(2)]
        stage.expect("wrong WATCH", f"EXEC on {key} at {site}", results, [[2], None, [11]])

    await asyncio.gather(*map(watch, stage.prefixes))


async def count_by_watching(stage: Stage) -> None:
    """All sites increment a counter at a home by WATCH, GET and SET at once. No two succeed from one value."""

    async def count_at(site: str, key: str) -> list[int]:
        counts = []
        with stage.connect(site) as client:
            for _ in range(WORKERS):
                _, value = await client.pipeline(("watch", key), ("get", key))
                count = int(value or 0) + 1
                *_, result = await client.pipeline(("multi",), ("set", key, count), ("exec",))
                counts += [count] * (result == ["OK"])
        return counts

    for prefix in stage.plan.homes:
        counts = await asyncio.gather(*(count_at(site, f"{prefix}:optimistic") for site in stage.sites * 2))
        found = sorted(count for each in counts for count in each)
        stage.expect("wrong WATCH", f"counting in {prefix}:*", found, list(range(1, max(len(found), 1) + 1)))


async def watch_behind_the_leader(stage: Stage) -> None:
    """EXEC fails although the client's site has not got the write yet, however many other keys were written since."""
    leaders = await _serving_sites(stage, VOTED)
    site, other = stage.chance.sample([each for each in stage.sites if each not in leaders], 2)
    key = f"{VOTED}:overtaken"
    count = stage.chance.choice((0, 1, 2))
    fillers = [[f"{key}:{turn}:{number}" for number in range(REMEMBERED_KEYS)] for turn in range(count)]
    with stage.connect(site) as watcher:
        await watcher.call("watch", key)
        with isolated(stage.world, site, stage.sites):
            await stage.require("does not serve", other, "set", key, 1)
            for names in fillers:
                await stage.send(other, ("mset", *(word for name in names for word in (name, 1))))
            watcher.write(("multi",), ("incr", key), ("exec",))
            await asyncio.sleep(PAUSE_S / 10)
        *_, result = await watcher.read(3)
    stage.expect("wrong WATCH", f"EXEC on {key} at {site}", result, None)
    await stage.send(other, *(("del", *names) for names in fillers))


async def follow_a_stream(stage: Stage) -> None:
    """A reader that keeps its connection also gets an entry that comes late from a site that was cut off."""
    for prefix in (ORDINARY, PLACED):
        writers = stage.sites if prefix == ORDINARY else await _serving_sites(stage, prefix)
        if len(writers) < 2:
            continue
        apart, other = stage.chance.sample(writers, 2)
        site = stage.chance.choice([each for each in stage.sites if each not in writers] or [other])
        key = f"{prefix}:followed"
        await stage.require("does not serve", other, "xadd", key, "2-0", "f", 2, wanted="2-0")
        with stage.connect(site) as reader:
            await stage.spread(other)
            with isolated(stage.world, apart, stage.sites):
                await stage.require("does not serve", apart, "xadd", key, "3-0", "f", 3, wanted="3-0")
                await stage.require("does not serve", other, "xadd", key, "4-0", "f", 4, wanted="4-0")
                await asyncio.sleep(PAUSE_S)
                replies = [await reader.call("xread", "streams", key, "2-0")]
                if str(replies[0]).startswith(
                    "PLACEDOWN"
                ):  # docs/addons/store/placement.md allows that as a cut begins
                    replies = [await reader.call("xread", "streams", key, "2-0")]
            await stage.spread(apart, other)
            replies.append(await reader.call("xread", "streams", key, "4-0"))
        wanted = [[[key, [[f"{number}-0", ["f", str(number)]]]]] for number in (4, 3)]
        stage.expect("entry skipped", f"XREAD at {site}", replies, wanted)


async def cache_keys(stage: Stage) -> None:
    """A client with tracking hears that a key which it has read is outdated, wherever the read has run."""

    async def cache(prefix: str, mode: str) -> None:
        site, other = await _forwarding_site(stage, prefix)
        names = [f"{prefix}:cached:{mode}:{way}" for way in ("alone", "in a pipeline", "in a transaction")]
        write = "incr", f"{prefix}:cached"
        with stage.connect(site) as listener, stage.connect(site) as tracker, stage.connect(site) as second:
            reader = second if mode == "bcast" else tracker  # with BCAST, a pool of connections shares one cache
            number, _ = await listener.pipeline(("client", "id"), ("subscribe", "__redis__:invalidate"))
            await tracker.call("client", "tracking", "on", "redirect", number, mode)
            await reader.call("get", names[0])
            await reader.pipeline(write, ("get", names[1]), write)
            await reader.pipeline(("multi",), write, ("get", names[2]), ("exec",))
            await stage.send(other, *(("set", name, 1) for name in names))
            cached = set(names)
            with contextlib.suppress(NoReplyError):
                while cached:
                    ((_, _, outdated),) = await listener.read(1)
                    cached.difference_update(outdated or names)
        stage.expect("stale cache", f"the cache at {site}", cached, set())

    await asyncio.gather(*(cache(prefix, mode) for prefix in stage.prefixes for mode in ("optout", "bcast")))


async def read_much(stage: Stage) -> None:
    """Each command of a pipeline runs once, although another site cannot send all replies in one answer."""
    prefix = stage.chance.choice(stage.prefixes)
    site, _ = await _forwarding_site(stage, prefix)
    key = f"{prefix}:long"
    size = MAX_REQUEST_BYTES // LONG_REPLIES
    rounds = LONG_REPLIES + 2
    commands = [("append", key, "x"), ("get", key)] * rounds
    _, *replies, _ = await stage.send(site, ("setrange", key, size - 1, "x"), *commands, ("del", key))
    lengths = [each if isinstance(each, int | Error) else len(each or "") for each in replies]
    stage.expect("unlike Redis", f"a pipeline at {site}", lengths, [size + 1 + at // 2 for at in range(2 * rounds)])


async def deploy_code(stage: Stage) -> None:
    """A function that one site has loaded runs at another. In an exact store it does at once, as scripts do."""
    site, other = stage.chance.sample(stage.sites, 2)
    await stage.require("does not serve", site, "function", "load", LIBRARY, wanted="drill")
    if "exact" in stage.plan.features:
        digest = await ask(stage.world, site, "script", "load", "return 7")
        await stage.require("unlike Redis", other, "evalsha", digest, 0, wanted=7)
        await stage.require("does not serve", site, "script", "flush")
        await stage.spread(site)
        await stage.require_refusal("NOSCRIPT", other, "evalsha", digest, 1, f"{VOTED}:scripted")
    else:
        await stage.spread(site)
    await stage.require("unlike Redis", other, "fcall", "seven", 0, wanted=7)


async def expire_in_a_script(stage: Stage) -> None:
    """A script that meets an expired key finds none, and makes a key without a TTL."""
    for prefix in stage.prefixes:
        site, _ = await _forwarding_site(stage, prefix)
        key = f"{prefix}:renewed"
        await stage.require("does not serve", site, "set", key, 5, "px", 1)
        await asyncio.sleep(PAUSE_S / 30)
        await stage.require("expiry", site, "eval", _RENEW, 1, key, wanted=[1, -1])
        await stage.spread(site)
        await stage.require("expiry", stage.chance.choice(stage.sites), "get", key, wanted="1")


async def run_endless_script(stage: Stage) -> None:
    """A script that does not end gets an error, and has written nothing."""
    prefix = stage.chance.choice(stage.prefixes)
    site, _ = await _forwarding_site(stage, prefix)
    await stage.require_refusal("ERR", site, "eval", ENDLESS_SCRIPT, 1, f"{prefix}:endless")
    await stage.require("refused write is there", site, "incr", f"{prefix}:endless", wanted=1)


async def run_long_script(stage: Stage) -> None:
    """A script that needs a trial run takes effect once."""
    if "scripts" in stage.plan.features:  # the time limit of these plans leaves no room after a trial
        return
    for prefix in stage.prefixes:
        site, _ = await _forwarding_site(stage, prefix)
        script = f"-- {prefix}\n{LONG_SCRIPT}"  # a script that has passed a trial gets no second one
        await stage.require("wrong count", site, "eval", script, 1, f"{prefix}:tried", wanted=1)
        await stage.require("wrong count", site, "incr", f"{prefix}:tried", wanted=2)
