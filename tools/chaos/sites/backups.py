"""This module makes backups during a run, and afterwards founds a store from each to see that it is a causal cut."""

import contextlib
from collections.abc import AsyncIterator
from typing import Final

from chaos.sites import keys
from chaos.sites.checks import check_whole_transactions
from chaos.sites.connection import Connection, Error, NoReplyError, ask
from chaos.sites.contents import Contents, markers_in, read_all
from chaos.sites.ledger import Backup, Ledger, Write
from chaos.sites.operator import Operator, eventually
from chaos.sites.plan import ORDINARY, VOTED
from chaos.sites.world import Files, World

RESTORED: Final = 2
"""So many backups of a run are restored."""
RESTORE_S: Final = 20.0


async def make(world: World, ledger: Ledger, site: str) -> None:
    """Read a key at a site, have the site make a backup, and take the file."""
    key = f"{ORDINARY}:set"
    ledger.say(f"operator at {site}: save")
    with contextlib.suppress(NoReplyError), contextlib.closing(Connection(world, site)) as connection:
        found, saved = await connection.pipeline(keys.reading(key), ("save",))
        ledger.say(f"  save -> {saved!r:.150}")
        data = world.files(site).get("dump.rdb")
        if saved == "OK" and not isinstance(found, Error) and data is not None:
            ledger.backups.append(Backup(site, data, [ledger.writes[marker] for marker in found]))


async def check(world: World, ledger: Ledger, operator: Operator) -> None:
    """Restore the last backups, and note a failure for each promise that one breaks."""
    for backup in ledger.backups[-RESTORED:]:
        try:
            async with restored(world, ledger, operator, backup.site, {"dump.rdb": backup.data}, "dump.rdb") as machine:
                await _check_restored(world, ledger, operator, backup, machine)
        except NoReplyError as error:
            ledger.fail("backup does not restore", str(error))


@contextlib.asynccontextmanager
async def restored(
    world: World, ledger: Ledger, operator: Operator, site: str, files: Files, source: str
) -> AsyncIterator[str]:
    """A block during which a new machine serves a store that is founded from a site's files. Gives the machine's name.

    Raises `NoReplyError` if the store does not come to serve.
    """
    machine = world.start_from_backup(site, files, source)

    async def why_not_serving() -> str:
        reply = await ask(world, machine, "ping")
        return "" if reply == "PONG" else str(reply)

    try:
        if reason := await eventually(world, why_not_serving, RESTORE_S):
            raise NoReplyError(f"the restored {source} of {site}: {reason}; {world.last_exit(machine)}")
        if "exact" in ledger.plan.features:  # docs/addons/store/operate.md: a site that is alone must be made the home
            name = (await operator.info(machine))["site"]
            await operator.command(machine, "causal", "home", ledger.plan.pattern(VOTED), name)
        yield machine
    finally:
        world.kill(machine)


async def _check_restored(world: World, ledger: Ledger, operator: Operator, backup: Backup, machine: str) -> None:
    title = f"the backup of {backup.site}"
    ledger.counts["backups restored"] += 1
    contents = await read_all(world, machine)
    if failure := check_whole_transactions(contents, title):
        ledger.fail(*failure)
    if missing := _missing_from_cut(ledger, backup, contents):
        ledger.fail("backup is no causal cut", f"{title} lacks {missing}")
    rules = {*await operator.table(machine, "homes"), *await operator.table(machine, "places")}
    if forgotten := {*ledger.plan.homes, *ledger.plan.places} - rules:
        ledger.fail("backup forgets a rule", f"after a restore of {title}, {min(forgotten)}:* has no home or place")


def _missing_from_cut(ledger: Ledger, backup: Backup, contents: Contents) -> Write | None:
    """Return a write that the backup's maker had seen or that has caused another in it, and that the backup lacks."""
    present = {
        marker for key in {write.key for write in ledger.writes.values()} for marker in markers_in(contents, key)
    }
    causes = [cause for marker, write in ledger.writes.items() if marker in present for cause in write.causes]
    for write in backup.includes + causes:
        is_everywhere = not ledger.holder_lists.get(write.key[0])
        if is_everywhere and write.marker not in present and not ledger.is_missing_cause_allowed(write):
            return write
    return None
