"""Drills of an exact store: a site without a quorum, and requests that mix its keys with others."""

import asyncio
from typing import Final

from chaos.sites.connection import Command, NoReplyError, ask
from chaos.sites.drills.stage import PAUSE_S, Stage
from chaos.sites.merges import isolated
from chaos.sites.plan import ORDINARY, VOTED

MIXED_PIPELINES: Final = 8


async def read_without_a_quorum(stage: Stage) -> None:
    """A site that is cut off refuses every kind of read, leaves the connection usable, and reads again afterwards."""
    site = stage.chance.choice(stage.sites)
    key = f"{VOTED}:unread"
    free_key = f"{ORDINARY}:unread"
    get = "get", key
    script = "eval", f"return redis.call('get', '{key}')", 1, free_key
    requests: list[list[Command]] = [
        [get],
        [script],
        [("multi",), get, ("exec",)],
        [("multi",), script, ("exec",)],
        [("sort", free_key, "by", f"{key}*")],
        [("blpop", f"{key}:jobs", 0.1)],
        [("dbsize",)],
    ]

    async def require_refusal(turn: int, commands: list[Command]) -> None:
        await asyncio.sleep(turn * PAUSE_S / 10)  # so that each needs a barrier of its own
        try:
            *_, refusal, afterwards = await stage.send(site, *commands, ("exists", free_key))
        except NoReplyError as error:
            # The site may become unfit just before a refusal is due, and then closes all its clients.
            if "EOFError" in str(error) and "unfit:quorum" in await ask(stage.world, site, "info", "causal"):
                return
            raise
        stage.expect("unlike Redis", f"{commands} at {site}", [str(refusal).split()[0], afterwards], ["LOADING", 0])

    await stage.require("does not serve", site, "set", key, 1)
    with isolated(stage.world, site, stage.sites):
        await asyncio.gather(*(require_refusal(turn, commands) for turn, commands in enumerate(requests)))
    await stage.operator.recover()
    await stage.require("no progress: homes", site, *get, wanted="1")


async def select_within_a_transaction(stage: Stage) -> None:
    """A SELECT that has run at the leader holds for the client's later requests."""
    site = stage.chance.choice(stage.sites)
    key = f"{VOTED}:selected"
    replies = await stage.send(site, ("multi",), ("select", 1), ("set", key, 1), ("exec",), ("getdel", key))
    stage.expect("unlike Redis", f"SELECT within MULTI at {site}", replies[-2:], [["OK", "OK"], "1"])


async def mix_pipelines(stage: Stage) -> None:
    """Whoever sees a write to a free key also sees the exact write that was before it in its pipeline."""
    exact_key = f"{VOTED}:mixed"
    free_key = f"{ORDINARY}:mixed"

    async def write(site: str) -> None:
        free_write = ("multi",), ("incr", free_key), ("exec",)
        for turn in range(1, MIXED_PIPELINES + 1):
            replies = await stage.send(site, ("incr", exact_key), *free_write, ("incr", f"{exact_key}:too"))
            stage.expect("unlike Redis", f"a mixed pipeline at {site}", replies, [turn, "OK", "QUEUED", [turn], turn])

    async def read(site: str) -> None:
        while not writing.done():
            (later,) = await stage.send(site, ("get", free_key))
            (earlier,) = await stage.send(site, ("get", exact_key))
            is_in_order = int(earlier or 0) >= int(later or 0)
            stage.expect("stale read", f"{exact_key}={earlier} after {free_key}={later} at {site}", is_in_order, True)

    writing = asyncio.create_task(write(stage.chance.choice(stage.sites)))
    await asyncio.gather(writing, *map(read, stage.sites))
