"""Drills of places: keys move, and holders go away."""

import asyncio
import contextlib
import math
from typing import Final

from chaos.sites.connection import ask
from chaos.sites.drills.clients import require_job
from chaos.sites.drills.stage import FAR_S, PAUSE_S, REJOIN_SYNCS, Stage
from chaos.sites.keys import LARGE_ELEMENTS
from chaos.sites.liveness import PROGRESS_S
from chaos.sites.merges import isolated
from chaos.sites.operator import eventually
from chaos.sites.plan import ORDINARY, PLACED, STRICT

AWAITED: Final = "e"
MOVED: Final = "f"
ORPHANED: Final = "i"
STOPPED: Final = "k"
GIVEN: Final = "l"
WATCHED: Final = "q"
NESTED: Final = "r"
ABANDONED: Final = "t"
CONFIGURED: Final = "u"
HALF_MOVED: Final = "w"
"""The first letters of the keys to which the drills give a place."""


async def _give(stage: Stage, prefix: str, *sites: str) -> None:
    asked = stage.chance.choice(stage.sites)
    await stage.require("no progress: places", asked, "causal", "place", f"{prefix}:*", ",".join(sites))
    await stage.spread(asked)


async def refuse_mistakes(stage: Stage) -> None:
    """Requests that break a rule of places are refused, and change nothing."""
    key = f"{PLACED}:crossing"
    before = await stage.lists(stage.sites[0])
    for site in stage.sites:
        await stage.require_refusal("ERR", site, "causal", "place", f"{PLACED}:*", f"{site},atlantis")
        await stage.require_refusal("CROSSPLACE", site, "mset", key, 1, f"{ORDINARY}:crossing", 1)
        await stage.require_refusal("CROSSPLACE", site, "eval", f"redis.call('incr', '{key}')", 0)
        await stage.require("refused write is there", site, "exists", key, wanted=0)
        if site not in stage.plan.places.get(STRICT, stage.sites):
            await stage.require_refusal("ELSEWHERE", site, "get", f"{STRICT}:string")
    holder = stage.chance.choice(before["place", f"{PLACED}:*"].split(","))
    await stage.require_refusal("ERR", holder, "causal", "home", f"{PLACED}:*", holder)
    await stage.require_refusal("ERR", holder, "causal", "leave")
    stage.expect("mistake is not refused", f"the table at {holder}", await stage.lists(holder), before)


async def pop_while_a_place_moves(stage: Stage) -> None:
    """A worker waits at a site that then gives the queue away, and gets the next job all the same."""
    site, holder = stage.chance.sample(stage.sites, 2)
    key = f"{AWAITED}:jobs"
    with stage.connect(site) as worker:
        await worker.open()
        worker.write(("blpop", key, 0))
        await asyncio.sleep(PAUSE_S)
        await _give(stage, AWAITED, holder)
        await stage.require("does not serve", holder, "rpush", key, "job", "next", wanted=2)
        await require_job(stage, worker, key)
    await _give(stage, AWAITED)
    await stage.require("placed write lost", site, "lpop", key, wanted="next")


async def watch_while_a_place_moves(stage: Stage) -> None:
    """A site gives away a key, and the new holder writes it. A WATCH and a client's cache must notice."""
    site, holder = stage.chance.sample(stage.sites, 2)
    key = f"{WATCHED}:watched"
    with stage.connect(site) as watcher, stage.connect(site) as listener:
        number, _ = await listener.pipeline(("client", "id"), ("subscribe", "__redis__:invalidate"))
        await watcher.pipeline(("client", "tracking", "on", "redirect", number), ("get", key), ("watch", key))
        await _give(stage, WATCHED, holder)
        await stage.require("does not serve", holder, "set", key, 1)
        ((_, _, outdated),) = await listener.read(1)
        stage.expect("stale cache", f"the first invalidation at {site}", outdated or [key], [key])
        *_, result = await watcher.pipeline(("multi",), ("incr", key), ("exec",))
    stage.expect("wrong WATCH", f"EXEC on {key} at {site}", result, None)
    await _give(stage, WATCHED)


async def nest_places(stage: Stage) -> None:
    """A narrower pattern takes its keys out of a wider place, and gives them back when it is removed."""
    wide, narrow = stage.chance.sample(stage.sites, 2)
    inner = f"{NESTED}:inner"
    names = f"{inner}:key", f"{NESTED}:outer:key"

    async def require_holders(*holders: str) -> None:
        for key, holder in zip(names, holders, strict=True):
            await stage.require("placed write lost", holder, "keys", key, wanted=[key])
            await stage.require("placed write lost", stage.chance.choice(stage.sites), "get", key, wanted="1")

    await stage.send(narrow, *(("incr", key) for key in names))
    await _give(stage, NESTED, wide)
    await _give(stage, inner, narrow)
    await require_holders(narrow, wide)
    await _give(stage, inner)
    await require_holders(wide, wide)
    await _give(stage, NESTED)
    await require_holders(narrow, narrow)


async def place_by_an_option(stage: Stage) -> None:
    """A site is restarted with `--place` for a new pattern. The place comes to be, and has the earlier keys."""
    site, holder = stage.chance.sample(stage.sites, 2)
    pattern = f"{CONFIGURED}:*"
    key = f"{CONFIGURED}:counter"
    await stage.require("does not serve", site, "incr", key, wanted=1)
    stage.world.add_options(site, "--place", f"{pattern}={holder}")
    await stage.restart(site, "SIGTERM")
    await stage.operator.recover()

    async def is_missing() -> bool:
        return (await stage.lists(site)).get(("place", pattern)) != holder

    if await eventually(stage.world, is_missing, PROGRESS_S):
        stage.ledger.fail("no progress: places", f"the new --place of {site} has no effect")
    await stage.require("wrong count", site, "incr", key, wanted=2)
    cursor, names, _ = await ask(stage.world, site, "causal", "scan", 0, pattern)
    while cursor != "0":
        cursor, more, _ = await ask(stage.world, site, "causal", "scan", cursor, pattern)
        names += more
    stage.expect("placed write lost", f"CAUSAL SCAN at {site}", names, [key])
    await _give(stage, CONFIGURED)
    await stage.require("no progress: places", site, "incr", key, wanted=3)
    await asyncio.sleep(2 * PAUSE_S)
    stage.expect("OK without effect", f"the search for the removed {pattern}", await is_missing(), True)


async def write_around_a_cut(stage: Stage) -> None:
    """Two holders have no link to each other. They get each other's writes unless they share a strict place."""
    places = await stage.operator.table(stage.sites[0], "places")
    pair = places[PLACED]["holders"].split(",")[:2]
    if len(pair) < 2 or (STRICT in places and set(pair) <= set(places[STRICT]["holders"].split(","))):
        return
    key = f"{PLACED}:relayed"

    async def is_missing() -> bool:
        return bool(await ask(stage.world, pair[1], "get", key) != "1")

    with contextlib.ExitStack() as cuts:
        for link in (pair, pair[::-1]):
            stage.world.cut(*link)
            cuts.callback(stage.world.mend, *link)
        await stage.require("does not serve", pair[0], "set", key, 1)
        if await eventually(stage.world, is_missing, PROGRESS_S):
            stage.ledger.fail("no progress: places", f"no site relays the write of {pair[0]} to {pair[1]}")


async def move_under_writes(stage: Stage) -> None:
    """Keys get a place and move on while all sites write. One move meets a restart, and is repeated."""
    first, second, third = stage.chance.sample(stage.sites, 3)
    large = f"{MOVED}:large"
    source = f"{ORDINARY}:large"
    await stage.send(third, ("sadd", source, *range(LARGE_ELEMENTS)), ("rename", source, large))
    async with stage.counting(f"{MOVED}:counter"):
        await _give(stage, MOVED, first)
        moving = asyncio.create_task(stage.operator.command(first, "causal", "place", f"{MOVED}:*", second))
        while not moving.done() and (await stage.operator.info(first)).get("places_changing") == "0":
            await asyncio.sleep(stage.plan.latency_s)
        await asyncio.sleep(stage.chance.uniform(0, 4 * stage.plan.latency_s))
        await stage.restart(stage.chance.choice((first, second)), "SIGKILL")
        await moving
        await stage.operator.recover()
        await _give(stage, MOVED, second, third)
    for site in stage.sites:
        await stage.require("placed write lost", site, "scard", large, wanted=LARGE_ELEMENTS)


async def lose_the_new_holder(stage: Stage) -> None:
    """Keys move to a site that loses its disk before it has shown them. The former holder gives the keys back."""
    world = stage.world
    places = await stage.lists(stage.sites[0])
    only_holders = {sites for (rule, _), sites in places.items() if rule == "place"}
    candidates = [each for each in stage.sites if each not in only_holders]
    if not candidates:
        return
    new = stage.chance.choice(candidates)
    former = stage.chance.choice([each for each in stage.sites if each != new])
    key = f"{GIVEN}:counter"
    await _give(stage, GIVEN, former)
    await stage.require("does not serve", former, "incr", key, wanted=1)
    if not world.add_latency(former, new, FAR_S):
        return
    moving = asyncio.create_task(stage.operator.command(former, "causal", "place", f"{GIVEN}:*", new))
    while not moving.done() and (await stage.operator.table(former, "places"))[GIVEN]["holders"] != new:
        await asyncio.sleep(FAR_S / 4)
    stage.ledger.note_identity_loss("lose disk")
    async with stage.down(new, "SIGKILL"):
        stage.ledger.note_lost_files(world.files(new))
        stage.ledger.note_rollback(new, -math.inf, "new disk")
        world.restore_disk(new, {})
        world.add_latency(former, new, -FAR_S)
        if stage.chance.random() < 0.5:
            await stage.restart(former)
    await moving
    await stage.operator.recover()
    await stage.require("placed write lost", former, "get", key, wanted="1")
    await _give(stage, GIVEN)


async def evict_the_giver(stage: Stage) -> None:
    """A holder is cut off and evicted while it moves a place. The other holder goes on, and can change the place."""
    world = stage.world
    giver, other, new = stage.chance.sample(stage.sites, 3)
    key = f"{HALF_MOVED}:counter"
    await _give(stage, HALF_MOVED, giver, other)
    await stage.require("does not serve", other, "incr", key, wanted=1)
    if not world.add_latency(new, giver, FAR_S):
        return
    moving = asyncio.create_task(stage.operator.command(giver, "causal", "place", f"{HALF_MOVED}:*", f"{other},{new}"))
    while not moving.done() and (await stage.operator.info(other)).get("places_changing") == "0":
        await asyncio.sleep(FAR_S / 4)
    await asyncio.sleep(stage.chance.uniform(0, 2 * FAR_S))
    stage.ledger.note_identity_loss("evict")
    with isolated(world, giver, stage.sites):
        world.add_latency(new, giver, -FAR_S)
        await stage.require("no progress: eviction", other, "causal", "evict", giver, "force")
        await stage.require("no progress: places", other, "incr", key, wanted=2)
        await asyncio.sleep(PAUSE_S)
        await stage.require("no progress: places", other, "causal", "place", f"{HALF_MOVED}:*", f"{other},{new}")
    with stage.crashing(giver, REJOIN_SYNCS):
        await moving
        await stage.operator.recover()
    await stage.require("placed write lost", new, "get", key, wanted="2")


async def stop_a_holder(stage: Stage) -> None:
    """WAIT counts the other holder. A read goes on beside a holder that hangs, and a worker beside one that stops."""
    first, second, site = stage.chance.sample(stage.sites, 3)
    key = f"{STOPPED}:jobs"
    await _give(stage, STOPPED, first, second)
    replies = await stage.send(site, ("incr", f"{STOPPED}:counter"), ("wait", 2, int(3000 * PAUSE_S)))
    stage.expect("wrong WAIT", f"a write at {site}", replies, [1, 1])
    wait = "wait", len(stage.sites), int(3000 * PAUSE_S)
    replies = await stage.send(second, ("set", f"{STOPPED}:held", 1), wait)
    stage.expect("wrong WAIT", f"a write at the holder {second}", replies[-1], 1)
    replies = await stage.send(site, ("set", f"{STOPPED}:held", 2), ("set", f"{ORDINARY}:held", 1), wait)
    stage.expect("wrong WAIT", f"a placed and an ordinary write at {site}", replies[-1], 1)
    replies = await stage.send(site, ("set", f"{ORDINARY}:held", 2), wait)
    stage.expect("wrong WAIT", f"an ordinary write at {site}", replies[-1], len(stage.sites) - 1)
    for asked in (site, second):
        ordinary = "incr", f"{ORDINARY}:held"
        replies = await stage.send(asked, ("incr", f"{STOPPED}:held"), wait, wait, ordinary, wait)
        stage.expect("wrong WAIT", f"a second WAIT for a placed write at {asked}", replies[1:3], [1, 1])
        stage.expect("wrong WAIT", f"a write after a reported one at {asked}", replies[-1], len(stage.sites) - 1)
        replies = await stage.send(asked, ("incr", f"{STOPPED}:held"), ("reset",), ordinary, wait)
        stage.expect("wrong WAIT", f"a write after RESET at {asked}", replies[-1], len(stage.sites) - 1)
    hung = stage.chance.choice((first, second))
    with stage.operator.kept_down(hung):
        stage.world.stop(hung)
        await stage.require("no progress: places", site, "get", f"{STOPPED}:counter", wanted="1")
        stage.world.resume(hung)
    await stage.operator.recover()
    with stage.connect(site) as worker:
        await worker.open()
        worker.write(("blpop", key, 0))
        await asyncio.sleep(PAUSE_S)
        async with stage.down(first, "SIGTERM"):
            await stage.require("no progress: places", site, "rpush", key, "job", wanted=1)
            stage.expect("no progress: blocked pop", f"BLPOP at {site}", await worker.read(1), [[key, "job"]])
            await stage.require_refusal("ERR", second, "causal", "place", f"{STOPPED}:*", second)
            for asked in (site, second):
                writes = ("incr", f"{STOPPED}:held"), ("incr", f"{ORDINARY}:held")
                wait = "wait", 1, int(1000 * PAUSE_S)
                replies = await stage.send(asked, *writes, wait, writes[1], wait)
                stage.expect("wrong WAIT", f"an earlier write at {asked} that only {second} has", replies[2::2], [0, 0])


async def evict_the_only_holder(stage: Stage) -> None:
    """An evicted holder gives its keys back. With a replay, the writes that no other site had count once."""
    holder, other = stage.chance.sample(stage.sites, 2)
    names = f"{ORPHANED}:counter", f"{ORDINARY}:orphaned"
    increments = [("incr", name) for name in names]
    await _give(stage, ORPHANED, holder)
    await stage.send(holder, *increments)
    await stage.spread(holder)
    await asyncio.sleep(PAUSE_S)
    stage.ledger.note_identity_loss("evict")
    with isolated(stage.world, holder, stage.sites):
        await stage.send(holder, *increments)
        await stage.require_refusal("ERR", other, "causal", "evict", holder)
        await stage.require("no progress: eviction", other, "causal", "evict", holder, "force")
        await stage.require_refusal("PLACEDOWN", other, "get", names[0])
        *_, afterwards = await stage.send(other, ("multi",), increments[0], ("exec",), ("ping",))
        stage.expect("unlike Redis", f"PING after a refused EXEC at {other}", afterwards, "PONG")
    await stage.operator.recover()
    await stage.operator.wait_for_lost_writes(holder)
    await stage.operator.command(holder, "causal", "lost", "replay")
    await stage.spread(*stage.sites)
    for name in names:
        await stage.require("wrong count", other, "get", name, wanted="2")

    async def needless_copies() -> bool:
        copies = sum(name.startswith("journal.kept-") for name in stage.world.files(holder))
        return copies > (await stage.world.metrics(holder))["places_in_conflict"]

    if await eventually(stage.world, needless_copies, PROGRESS_S):
        stage.ledger.fail("leftovers", f"{holder} keeps a copy of keys that are back")


async def begin_a_place_anew(stage: Stage) -> None:
    """A place goes on without its evicted holder. That site leaves its keys to the operator, in a file."""
    world = stage.world
    holder, other = stage.chance.sample(stage.sites, 2)
    key = f"{ABANDONED}:counter"
    await _give(stage, ABANDONED, holder)
    await stage.require("does not serve", holder, "incrby", key, 7, wanted=7)
    await stage.spread(holder)
    earlier_files = set(world.files(holder))
    stage.ledger.note_identity_loss("evict")
    with isolated(world, holder, stage.sites):
        await stage.require("no progress: eviction", other, "causal", "evict", holder, "force")
        await stage.require("no progress: places", other, "causal", "place", f"{ABANDONED}:*", other)
        await stage.require("does not serve", other, "incr", key, wanted=1)
    await stage.operator.recover()

    async def has_no_alarm() -> bool:
        return not (await world.metrics(holder))["places_in_conflict"]

    if await eventually(world, has_no_alarm, PROGRESS_S):
        stage.ledger.fail("no alarm: places", f"{holder} does not say that it has kept keys")
    await stage.require("wrong count", holder, "get", key, wanted="1")
    files = world.files(holder)
    copies = [name for name in files.keys() - earlier_files if name.endswith(".rdb") and key.encode() in files[name]]
    stage.expect("placed write lost", f"the count of kept copies at {holder}", len(copies), 1)
    for name in copies:
        world.rename_file(holder, name, "abandoned.rdb")
    await _give(stage, ABANDONED)
