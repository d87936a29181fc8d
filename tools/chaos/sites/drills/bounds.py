"""Drills of the bounds on the backlog and on memory: writes are refused, and removals still work."""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Sequence
from typing import Final

from chaos.sites.connection import Error, ask
from chaos.sites.drills.stage import Stage
from chaos.sites.liveness import PROGRESS_S
from chaos.sites.operator import eventually
from chaos.sites.plan import ORDINARY, SMALL_BOUNDS

LINK_BYTES: Final = "runtime.limits.RESEND_BYTES"
"""The limit on what a link holds. Only where a plan makes it small can a drill afford to fill a link."""
THIN_LINE_BYTES_PER_S: Final = 4000
BURST_WRITES: Final = 12
"""A burst has so many writes, each of a quarter of what a link holds."""
UNHINDERED_S: Final = 2.0
"""Far longer than a write takes, and far shorter than the thin line takes for one write of a burst."""


@contextlib.asynccontextmanager
async def _configured(stage: Stage, sites: Sequence[str], *settings: object) -> AsyncIterator[None]:
    """A block during which some sites have other settings, which are given as to CONFIG SET."""
    before = {site: await ask(stage.world, site, "config", "get", *settings[::2]) for site in sites}
    for site in sites:
        await stage.require("does not serve", site, "config", "set", *settings)
    try:
        yield
    finally:
        for site in sites:
            await stage.require("does not serve", site, "config", "set", *before[site])


async def _prepare_keys(stage: Stage, prefixes: Sequence[str], name: str) -> list[str]:
    """Return a set of each kind of key, with a member for each site."""
    names = [f"{prefix}:{name}" for prefix in prefixes]
    for key in names:
        await stage.require("does not serve", stage.sites[0], "sadd", key, *stage.sites, wanted=len(stage.sites))
    await stage.spread(*stage.sites)
    return names


async def _require_only_removals(stage: Stage, code: str, sites: Sequence[str], names: list[str]) -> None:
    for site in sites:
        for key in names:
            await stage.require_refusal(code, site, "sadd", key, "refused")
            await stage.require("no progress: removals", site, "srem", key, site, wanted=1)


async def _require_members(stage: Stage, names: list[str], members: Sequence[str]) -> None:
    await stage.operator.recover()
    await stage.spread(*stage.sites)
    for key in names:
        found = await ask(stage.world, stage.chance.choice(stage.sites), "smembers", key)
        stage.expect("refused write is there", key, sorted(found), sorted(members))


async def fill_the_backlog(stage: Stage) -> None:
    """A site is away, and the others have no room for more of what that site misses."""
    if "backlog evicts" in stage.plan.features:  # the others would evict the absent site
        return
    absent, *present = stage.chance.sample(stage.sites, len(stage.sites))
    ordinary, *homed = await _prepare_keys(stage, [ORDINARY, *stage.plan.homes], "backlogged")

    async def has_room() -> bool:
        replies = [await ask(stage.world, site, "incr", f"{ordinary}:ballast") for site in present]
        return not all(isinstance(each, Error) for each in replies)

    async with stage.down(absent, "SIGTERM"), _configured(stage, present, "backlog-memory", 1):
        if await eventually(stage.world, has_room, PROGRESS_S):
            stage.ledger.fail("bound is ignored", f"{present} take writes beyond backlog-memory")
            return
        await _require_only_removals(stage, "BACKLOG", present, [ordinary])
        for site, key in itertools.product(present, homed):
            await stage.require_refusal("BACKLOG", site, "sadd", key, "refused")
    await _require_members(stage, [ordinary], [absent])
    await _require_members(stage, homed, stage.sites)


async def outrun_a_slow_site(stage: Stage) -> None:
    """A site behind a thin line delays no write of a burst, is named once its backlog is full, and gets all later."""
    world = stage.world
    slow, writer = stage.chance.sample(stage.sites, 2)
    link_bytes = int(stage.plan.limits.get(LINK_BYTES, 0))
    if not link_bytes or SMALL_BOUNDS.intersection(stage.plan.features):
        return
    if not world.limit_rate(slow, THIN_LINE_BYTES_PER_S):
        return
    now = asyncio.get_running_loop().time
    key = f"{ORDINARY}:burst"
    reply = None

    async def has_room() -> bool:
        nonlocal reply
        reply = await ask(world, writer, "incr", f"{key}:ballast")
        return not isinstance(reply, Error)

    try:
        for _ in range(BURST_WRITES):
            value = stage.chance.randbytes(link_bytes // 8).hex()
            began = now()
            await stage.require("no progress: beside a slow site", writer, "set", key, value)
            if now() - began > UNHINDERED_S:
                stage.ledger.fail("no progress: beside a slow site", f"{writer} has waited for {slow}")
                return
        async with _configured(stage, [writer], "backlog-memory", 1):
            await eventually(world, has_room, PROGRESS_S)
            is_named = str(reply).startswith("BACKLOG") and slow in str(reply)
            stage.expect("bound is ignored", f"whether {reply!r} at {writer} names {slow}", is_named, wanted=True)
    finally:
        world.limit_rate(slow, None)
    await stage.spread(writer)
    await stage.require("does not converge", slow, "get", key, wanted=value)
    await stage.require("does not serve", writer, "del", key, wanted=1)


async def fill_the_memory(stage: Stage) -> None:
    """All sites are beyond `maxmemory`, and may evict nothing."""
    names = await _prepare_keys(stage, stage.prefixes, "crowded")
    async with _configured(stage, stage.sites, "maxmemory-policy", "noeviction", "maxmemory", 1):
        await _require_only_removals(stage, "OOM", stage.sites[1:], names)
    await _require_members(stage, names, [stage.sites[0]])
