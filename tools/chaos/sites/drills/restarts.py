"""Drills of the journal: sites restart at moments at which no other site can make up for what they forget."""

import asyncio
import contextlib
import json
from typing import Final

from causalcast.store.data.memory.disposal import STEP_ELEMENTS
from chaos.sites.commands import FAR_S
from chaos.sites.connection import NoReplyError, ask
from chaos.sites.contents import read_all
from chaos.sites.drills.stage import PAUSE_S, SIGNALS, Stage
from chaos.sites.examples import Examples
from chaos.sites.liveness import PROGRESS_S
from chaos.sites.merges import isolated
from chaos.sites.operator import eventually
from chaos.sites.plan import ORDINARY

MERGED_KEYS: Final = 60
MERGING_ROUNDS: Final = 3
_ANY_TYPE: Final = "del {key}", "expireat {key} {far}", "expireat {key} {far}", "persist {key}"
_BY_TYPE: Final = (
    ("set {key} {number}", "set {key} {number} exat {far}", "set {key} {number} keepttl", "incr {key}", "incr {key}"),
    ("append {key} {number}", "setrange {key} {number} 1", "incrbyfloat {key} 0.5", "incr {key}", "setbit {key} 7 1"),
    ("hset {key} {field} {number}", "hincrby {key} {field} 1", "hdel {key} {field}", "hincrbyfloat {key} {field} 0.5"),
    ("hincrby {key} {field} 1", "hexpireat {key} {far} fields 1 {field}", "hpersist {key} fields 1 {field}"),
    ("zadd {key} {number} {field}", "zincrby {key} 0.5 {field}", "zincrby {key} 1 {field}", "zrem {key} {field}"),
    ("sadd {key} {field}", "srem {key} {field}", "rpush {key} {number}", "lpop {key}", "pfadd {key} {number}"),
    ("xadd {key} * f 1", "xgroup create {key} g 0 mkstream", "xgroup destroy {key} g", "xtrim {key} maxlen 1"),
)
"""A key mostly gets the writes of one row. None of the deadlines passes."""
ROLLED_BACK_WRITES: Final = 30
_WRITE_AND_LOOP: Final = "for _, each in ipairs(ARGV) do redis.pcall(unpack(cjson.decode(each))) end while true do end"
WRITES: Final = 20
RECOVERY_SYNCS: Final = 4
VALUE_BYTES: Final = 10, 3000, 20_000
"""The sizes of values. The largest needs a volume of the journal's tail to itself."""


async def merge_across_a_restart(stage: Stage) -> None:
    """Many keys get a few concurrent writes each, so that no later write hides a wrong merge. All sites must agree.

    One site restarts between its own writes and those of the others, so that it merges into what it has stored.
    Neither a script that is rolled back nor a later drill may change the result.
    """
    chance = stage.chance
    stem = f"{ORDINARY}:burst"

    def draw(number: int) -> list[str]:
        forms = chance.choice([_BY_TYPE[number % len(_BY_TYPE)]] * 4 + [_ANY_TYPE] * 2 + [chance.choice(_BY_TYPE)])
        values = {"number": chance.randrange(9), "field": chance.choice("aab"), "far": FAR_S + chance.randrange(9)}
        return chance.choice(forms).format(key=f"{stem}:{number}", **values).split()

    for turn in range(MERGING_ROUNDS):
        apart = chance.choice(stage.sites)
        with isolated(stage.world, apart, stage.sites):
            for site in chance.sample(stage.sites, len(stage.sites)):
                # This set has more fields than lose their timestamps in one step.
                change = "sadd" if site == apart else "srem", f"{stem}:large", *range(turn, 2 * STEP_ELEMENTS, 1 + turn)
                await stage.send(site, change, *map(draw, chance.choices(range(MERGED_KEYS), k=MERGED_KEYS)))
            if turn == MERGING_ROUNDS - 1:
                await stage.restart(chance.choice(stage.sites))
        await asyncio.sleep(chance.choice((0, PAUSE_S / 3, 3 * PAUSE_S)))
    await stage.operator.recover()
    await stage.spread(*stage.sites)
    if "scripts" in stage.plan.features:
        for site in stage.sites:
            writes = [json.dumps(draw(number)) for number in chance.sample(range(MERGED_KEYS), ROLLED_BACK_WRITES)]
            await stage.require_refusal("ERR", site, "eval", _WRITE_AND_LOOP, 1, f"{stem}:large", *writes)
    first, *others = [await read_all(stage.world, site, f"{stem}:*") for site in stage.sites]
    stage.ledger.unchanging |= first
    for view in others:
        for key in sorted({*first, *view}):
            stage.expect("holders differ", key, view.get(key), first.get(key))


async def merge_after_a_rest(stage: Stage) -> None:
    """The manual's examples also hold for keys that have lost their timestamps, or were loaded from a journal."""

    async def is_unsettled() -> bool:
        return any([(await stage.world.metrics(site))["unsettled_keys"] for site in stage.sites])

    async def rest() -> None:
        settles, restarts = stage.chance.choice(((True, False), (False, True), (True, True)))
        if settles:
            await eventually(stage.world, is_unsettled, PROGRESS_S)
        if restarts:
            await asyncio.gather(*map(stage.restart, stage.sites))
            await stage.operator.recover()

    async def converge() -> bool:
        await stage.spread(*stage.sites)
        return True

    await Examples(stage.world, stage.ledger, "rest").play_after(rest, converge)


async def outlive_an_author(stage: Stage) -> None:
    """A site crashes when only one witness has its write. The others get that write with the witness's next one."""
    world = stage.world
    key = f"{ORDINARY}:outlived"
    for turn in 1, 2:  # the second time shows what the first repair has left behind
        author, witness, *others = stage.chance.sample(stage.sites, len(stage.sites))
        with contextlib.ExitStack() as cuts:
            for other in others:
                world.cut(author, other)
                cuts.callback(world.mend, author, other)
            await stage.send(author, ("incr", key))
            await _await_count(stage, [witness], key, 2 * turn - 1)
            async with stage.down(author, "SIGKILL"):
                await stage.send(witness, ("incr", key))
                if stage.chance.random() < 0.3:
                    await asyncio.sleep(PAUSE_S / 3)
                    await stage.restart(others[0])
                await _await_count(stage, others, key, 2 * turn)
        await stage.operator.recover()
        await stage.spread(*stage.sites)


async def _await_count(stage: Stage, sites: list[str], key: str, count: int) -> None:
    async def lagging() -> list[str]:
        return [site for site in sites if await ask(stage.world, site, "get", key) != str(count)]

    left = await eventually(stage.world, lagging, PROGRESS_S)
    stage.expect("no progress: replication", f"the search for sites without {count} in {key}", left, [])


async def crash_with_the_only_copy(stage: Stage) -> None:
    """A site that is cut off has trouble with its disk, and crashes. The site keeps all that it has called synced."""
    for trouble in "failed sync", stage.chance.choice(("none", "full disk")):
        await _crash_after(stage, trouble)


async def _crash_after(stage: Stage, trouble: str) -> None:
    world = stage.world
    site = stage.chance.choice(stage.sites)
    key = f"{ORDINARY}:only copy"
    troubled_write = stage.chance.randrange(WRITES)
    synced = []
    with isolated(world, site, stage.sites), stage.operator.disk_trouble(site):
        for number in range(WRITES):
            world.fail_syncs(site, int(trouble == "failed sync" and number == troubled_write))
            world.fill_disk(site, full=trouble == "full disk" and 0 <= number - troubled_write < WRITES // 4)
            write = "hset", key, number, "v" * stage.chance.choice(VALUE_BYTES)
            with contextlib.suppress(NoReplyError), stage.connect(site) as client:
                if await client.pipeline(write, ("waitaof", 1, 0, 0), seconds=PAUSE_S) == [1, [1, 0]]:
                    synced.append(str(number))
        world.fail_syncs(site, 0)
        world.fill_disk(site, full=False)
        await stage.restart(site, stage.chance.choice((*SIGNALS, "loss of power", "loss of power")))
        with stage.crashing(site, RECOVERY_SYNCS):
            await asyncio.sleep(PAUSE_S)
    await stage.operator.recover()
    await stage.spread(site)
    stage.ledger.counts["only copies judged"] += len(synced)
    for each in stage.sites:
        missing = set(synced).difference(await ask(world, each, "hkeys", key))
        stage.expect("ordinary write lost", f"the search for synced fields that {each} lacks", missing, set())
    await stage.send(site, ("del", key))
    await stage.spread(site)


async def catch_up_across_restarts(stage: Stage) -> None:
    """A site misses much, and restarts while it catches up. Before, a supplier has a full disk, and restarts too."""
    absent, *writers = stage.chance.sample(stage.sites, 3)
    key = f"{ORDINARY}:missed"
    async with stage.down(absent, stage.chance.choice(SIGNALS)):
        for writer in writers * WRITES:
            await stage.send(writer, ("set", f"{key}:ballast", "v" * VALUE_BYTES[-1]), ("incr", key))
        with stage.operator.disk_trouble(writers[0]):
            stage.world.fill_disk(writers[0], full=True)
            for _ in range(WRITES // 4):
                await stage.send(writers[1], ("set", f"{key}:ballast", "v" * VALUE_BYTES[-1]))
            await asyncio.sleep(PAUSE_S)
            stage.world.fill_disk(writers[0], full=False)

        async def refusal() -> bool:
            return bool(await ask(stage.world, writers[0], "set", f"{key}:ballast", "") != "OK")

        if await eventually(stage.world, refusal, PROGRESS_S):
            stage.ledger.fail("no progress: writes", f"{writers[0]} refuses writes although its disk has room again")
        await stage.send(writers[0], ("del", f"{key}:ballast"), ("waitaof", 1, 0, 0))
        await stage.restart(writers[0], stage.chance.choice((*SIGNALS, "loss of power")))
    for ending in stage.chance.sample(SIGNALS, len(SIGNALS)):
        while not stage.world.is_running(absent):
            await asyncio.sleep(PAUSE_S / 30)
        await asyncio.sleep(stage.chance.uniform(0, PAUSE_S / 5 + 10 * stage.plan.latency_s))
        await stage.restart(absent, ending)
    await stage.operator.recover()
    await stage.spread(*writers)
    for site in stage.sites:
        await stage.require("wrong count", site, "get", key, wanted=str(len(writers) * WRITES))


async def restart_all(stage: Stage) -> None:
    """All sites end at once. Each comes back as itself, with the same tables."""

    async def look(site: str) -> object:
        return (await stage.operator.info(site)).get("identity"), await stage.lists(site)

    before = {site: await look(site) for site in stage.sites}
    await asyncio.gather(*map(stage.restart, stage.sites))
    await stage.operator.recover()
    for site in stage.sites:
        stage.expect("restart forgets", f"{site} after its restart", await look(site), before[site])
