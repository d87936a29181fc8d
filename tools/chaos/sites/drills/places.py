"""Drills of places: keys move, and holders go away."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final

from chaos.sites.connection import ask
from chaos.sites.drills.clients import require_job
from chaos.sites.drills.stage import PAUSE_S
from chaos.sites.keys import LARGE_ELEMENTS
from chaos.sites.liveness import PROGRESS_S
from chaos.sites.merges import isolated
from chaos.sites.operator import eventually
from chaos.sites.plan import ORDINARY, PLACED, STRICT

if TYPE_CHECKING:
    from chaos.sites.drills.stage import Stage

AWAITED: Final = "e"
MOVED: Final = "f"
ORPHANED: Final = "i"
STOPPED: Final = "k"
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


async def stop_a_holder(stage: Stage) -> None:
    """WAIT counts the other holder, and a worker goes over to that holder when the first one stops."""
    first, second, site = stage.chance.sample(stage.sites, 3)
    key = f"{STOPPED}:jobs"
    await _give(stage, STOPPED, first, second)
    replies = await stage.send(site, ("incr", f"{STOPPED}:counter"), ("wait", 2, int(3000 * PAUSE_S)))
    stage.expect("wrong WAIT", f"a write at {site}", replies, [1, 1])
    with stage.connect(site) as worker:
        await worker.open()
        worker.write(("blpop", key, 0))
        await asyncio.sleep(PAUSE_S)
        async with stage.down(first, "SIGTERM"):
            await stage.require("no progress: places", site, "rpush", key, "job", wanted=1)
            stage.expect("no progress: blocked pop", f"BLPOP at {site}", await worker.read(1), [[key, "job"]])
            await stage.require_refusal("ERR", second, "causal", "place", f"{STOPPED}:*", second)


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
