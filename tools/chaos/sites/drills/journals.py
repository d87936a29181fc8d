"""Drills of the files of a journal: an operator restores from them, or moves one away by mistake."""

import asyncio
import contextlib
from typing import Final

from chaos.sites.backups import restored
from chaos.sites.connection import NoReplyError
from chaos.sites.contents import read_all
from chaos.sites.drills.stage import PAUSE_S, SIGNALS, Stage
from chaos.sites.keys import LARGE_ELEMENTS
from chaos.sites.liveness import PROGRESS_S
from chaos.sites.operator import eventually
from chaos.sites.plan import ORDINARY

FILES: Final = "journal", "journal-wal", "journal-tail"
LAST_WRITES: Final = (
    "set {key}:string 1 exat 4000000000",
    "incr {key}:counter",
    "hset {key}:hash a 1 b 2",
    "hdel {key}:hash a",
    "rpush {key}:list " + " ".join(map(str, range(LARGE_ELEMENTS))),
    "lpop {key}:list",
    "sadd {key}:gone a",
    "del {key}:gone",
)


async def restore_from_a_journal(stage: Stage) -> None:
    """A store that is founded from the files of a stopped or killed site has that site's last writes."""
    world = stage.world
    site = stage.chance.choice(stage.sites)
    key = f"{ORDINARY}:last"
    await stage.send(site, *(each.format(key=key).split() for each in LAST_WRITES))
    before = await read_all(world, site, f"{key}:*")
    async with stage.down(site, stage.chance.choice(("SIGKILL", *SIGNALS))):
        files = {name: data for name, data in world.files(site).items() if name in FILES}
    async with restored(world, stage.ledger, stage.operator, site, files, "journal") as machine:
        after = await read_all(world, machine, f"{key}:*")
    stage.expect("journal does not restore", f"the journal of {site}", after, before)


async def move_a_file_away(stage: Stage) -> None:
    """A site calls no write synced that its next start would not find, and goes on once the file is back."""
    world = stage.world
    site = stage.chance.choice(stage.sites)
    name = stage.chance.choice(FILES)
    write = "incr", f"{ORDINARY}:nameless"
    synced = []
    with stage.operator.disk_trouble(site):
        stage.ledger.say(f"{site}: {name} is moved away")
        world.rename_file(site, name, "elsewhere")
        for _ in range(2):  # the first write makes the site notice
            with contextlib.suppress(NoReplyError), stage.connect(site) as client:
                count, copies = await client.pipeline(write, ("waitaof", 1, 0, 0), seconds=PAUSE_S)
                synced += [count] * (isinstance(count, int) and copies == [1, 0])
            await asyncio.sleep(PAUSE_S / 3)
        async with stage.down(site, "SIGKILL"):
            world.rename_file(site, "elsewhere", name)
    stage.expect("synced into a lost file", f"WAITAOF at {site} without {name}", synced, [])


async def start_without_a_file(stage: Stage) -> None:
    """A killed site does not start on a part of its journal, and goes on once the file is back."""
    world = stage.world
    site = stage.chance.choice(stage.sites)

    async def runs() -> bool:
        return world.is_running(site)

    with stage.operator.disk_trouble(site):
        async with stage.down(site, "SIGKILL"):
            for name in "journal", "journal-tail":
                world.rename_file(site, name, "elsewhere")
                world.start(site)
                await eventually(world, runs, PROGRESS_S)
                ending = world.last_exit(site)
                stage.expect("journal in part", f"the start of {site} without {name}", ending and ending.status, 2)
                world.kill(site)
                world.rename_file(site, "elsewhere", name)
