"""The drill of a healthy site that closes clients by its own choice."""

import asyncio
import contextlib
from typing import Final

from chaos.sites.connection import NoReplyError, ask
from chaos.sites.drills.stage import PAUSE_S, Stage
from chaos.sites.failover import AGREEMENT_S
from chaos.sites.operator import eventually

PIPELINES: Final = (1, ""), (3, ""), (1, "blpop {key}:jobs 1"), (1, "wait 99 1000")
"""Each has so many increments, and then perhaps a command that waits."""
LATENCY_S: Final = 0.05
"""With so much more delay, a client of a home or a place nearly always has a command under way."""
THINKING_S: Final = 0.02


async def return_beside_writers(stage: Stage) -> None:
    """A site returns, and the one that stood in for its name closes its clients: none between a write and its reply."""
    world = stage.world
    away, asked = stage.chance.sample(stage.sites, 2)

    async def master() -> str:
        reply = await ask(world, asked, "sentinel", "get-master-addr-by-name", away)
        return world.site_at(reply[0], int(reply[1])) or asked if isinstance(reply, list) else away

    async def is_still_named() -> bool:
        return await master() == away

    async with stage.down(away, "SIGTERM"):
        await eventually(world, is_still_named, AGREEMENT_S)
        site = await master()
        slowed = [each for each in stage.sites if each != site and world.add_latency(site, each, LATENCY_S)]
        shapes = {f"{prefix}:closed{n}": shape for prefix in stage.prefixes for n, shape in enumerate(PIPELINES)}
        writers = {key: asyncio.create_task(_count(stage, site, key, *shape)) for key, shape in shapes.items()}
        await asyncio.sleep(PAUSE_S)
    await stage.operator.recover()
    _, kept = await asyncio.wait(writers.values(), timeout=AGREEMENT_S)
    for writer in kept:
        writer.cancel()
    for each in slowed:
        world.add_latency(site, each, -LATENCY_S)
    stage.expect("a former master keeps a client", f"the count of clients at {site}", len(kept), 0)
    await asyncio.sleep(PAUSE_S)
    await stage.spread(*stage.sites)
    for key, writer in writers.items():
        if writer not in kept and (answered := writer.result()) is not None:
            await stage.require("closed before a reply", site, "incrby", key, 0, wanted=answered)


async def _count(stage: Stage, site: str, key: str, size: int, last: str) -> int | None:
    """Send pipelines of increments until the site hangs up. Returns the successes, or `None` if one is in doubt."""
    commands: list[tuple[str, ...]] = [("incr", key)] * size
    if last:
        commands.append(tuple(last.format(key=key).split()))
    answered = 0
    with stage.connect(site) as connection, contextlib.suppress(NoReplyError):
        while True:
            replies = (await connection.pipeline(*commands))[:size]
            if any("may have run" in str(each) for each in replies):
                return None
            answered += sum(isinstance(each, int) for each in replies)
            await asyncio.sleep(THINKING_S)
    return answered
