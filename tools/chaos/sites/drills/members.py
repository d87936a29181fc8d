"""A drill of the journal of a plain group, whose members run within the processes of three sites.

A site's journal has no takes, no events that wait for the application, and no fixed members. Such a group's has.
"""

import asyncio
import itertools
import tarfile
from functools import partial
from pathlib import Path
from typing import Final

import causalcast
from chaos.sites.drills.stage import PAUSE_S, Ending, Stage
from chaos.sites.library import is_alive
from chaos.sites.liveness import PROGRESS_S
from chaos.sites.operator import eventually
from harness.processes import ROOT

PORT: Final = 7600
STACKS: Final = "tcb", "tcb", "cbcast", "tcb-dynamic"
FIRST_JOURNALS: Final = ROOT / "tests/compat/stored/0.1.0/journals"
"""For each stack, an archive with the journals of three members of the first release, which were killed."""
_MARK: Final = b"drill"
STEP_S: Final = 0.1
"""The mean pause between two broadcasts of a member. Its consumer is about as slow, so that events wait."""
ENDINGS: Final[tuple[Ending, ...]] = "SIGKILL", "loss of power", "SIGKILL", "loss of power"


def _unpack_first_journal(stack: str, site: str, folder: Path) -> None:
    with tarfile.open(FIRST_JOURNALS / f"{stack}.tar.gz") as archive:
        for entry in archive:
            name = entry.name.removeprefix("./")
            if name.startswith(f"{site}.journal") and (file := archive.extractfile(entry)):
                (folder / name).write_bytes(file.read())


class _Members:
    """The programs of the group, and what each has been told. A payload is a number, with that of its last cause."""

    def __init__(self, stage: Stage) -> None:
        self.sites = stage.sites[:3]
        self.stack = stage.chance.choice(STACKS)
        self.is_sending = True
        self.may_open = asyncio.Event()
        self.must_close = {site: asyncio.Event() for site in self.sites}
        self.open_sites: set[str] = set()
        self._stage = stage
        # The stored journals of the other stack remember real addresses.
        is_upgraded = self.stack != "tcb-dynamic" and stage.chance.random() < 0.5
        self._to_upgrade = set(self.sites if is_upgraded else ())
        self._redelivers = not is_upgraded and stage.chance.random() < 0.7
        self._numbers = itertools.count(1)
        self._committed: set[int] = set()
        """The messages that are on their sender's disk."""
        self._known = {site: [0] for site in self.sites}
        """By site, the messages that it has sent or received."""
        self._never_again: dict[str, set[int]] = {site: set() for site in self.sites}
        self._unsynced: dict[str, set[int]] = {site: set() for site in self.sites}
        """The part of `_never_again` that a loss of power may bring back."""

    async def run(self, site: str, folder: Path) -> None:
        """Be the member at a site whenever `may_open` is set."""
        peers = {each: f"{each}:{PORT}" for each in self.sites if each != site}
        if site in self._to_upgrade:
            self._to_upgrade.remove(site)
            _unpack_first_journal(self.stack, site, folder)
        while await self.may_open.wait():
            self.must_close[site].clear()
            async with (
                causalcast.open(
                    site,
                    listen=f"{site}:{PORT}",
                    peers=peers,
                    stack=self.stack,
                    journal=folder / f"{site}.journal",
                    redeliver=self._redelivers,
                ) as group,
                asyncio.TaskGroup() as tasks,
            ):
                self.open_sites.add(site)
                work = [tasks.create_task(each(site, group)) for each in (self._send, self._receive)]
                await self.must_close[site].wait()
                for task in work:
                    task.cancel()
            self.open_sites.discard(site)

    async def _send(self, site: str, group: causalcast.Group) -> None:
        while self.is_sending and is_alive():
            number = next(self._numbers)
            cause = self._known[site][-1]
            await group.broadcast(b"%b %d %d" % (_MARK, number, cause if cause in self._never_again[site] else 0))
            self._known[site].append(number)
            await self._commit(site, group)
            if is_alive():
                self._committed.add(number)
            await asyncio.sleep(self._stage.chance.uniform(0, 2 * STEP_S))

    async def _receive(self, site: str, group: causalcast.Group) -> None:
        async for event in group:
            if self._redelivers:
                await asyncio.sleep(self._stage.chance.uniform(0, STEP_S / 10))
                group.done(event)
            if isinstance(event, causalcast.Delivered) and is_alive():
                self._judge(site, event.message)
                await asyncio.sleep(self._stage.chance.uniform(0, STEP_S / 2))

    async def _commit(self, site: str, group: causalcast.Group) -> None:
        covered = set(self._unsynced[site])
        await group.commit()
        if is_alive():
            self._unsynced[site] -= covered

    def _judge(self, site: str, message: causalcast.Message) -> None:
        if not message.payload.startswith(_MARK):
            return  # the first release has sent it
        number, cause = map(int, message.payload.split()[1:])
        self._stage.expect("member: message repeated", f"{number} at {site}", number in self._never_again[site], False)
        self._stage.expect("member: effect without its cause", f"{number} at {site}", cause in self._known[site], True)
        self._known[site].append(number)
        self._never_again[site].add(number)
        self._unsynced[site].add(number)

    def note_end(self, site: str, *, has_lost_power: bool) -> None:
        """Note that a site's process has ended. A loss of power may bring back the events since its last commit."""
        self.open_sites.discard(site)
        if has_lost_power:
            self._never_again[site] -= self._unsynced[site]

    async def missing(self) -> dict[str, set[int]]:
        """Return the committed messages that some sites have not got."""
        lacked = {site: self._committed.difference(self._known[site]) for site in self.sites}
        return {site: numbers for site, numbers in lacked.items() if numbers}

    async def close_all(self) -> None:
        """Have all members close in order, and stay closed until `may_open` is set."""

        async def open_sites() -> set[str]:
            return self.open_sites

        self.may_open.clear()
        for event in self.must_close.values():
            event.set()
        left = await eventually(self._stage.world, open_sites, PROGRESS_S)
        self._stage.expect("does not end", "the search for open members", left, set())


async def resume_a_plain_group(stage: Stage) -> None:
    """Members are upgraded, crash, close and change their stack.

    Each gets every committed message once, and after its cause.
    """
    members = _Members(stage)
    if not all(stage.world.run_beside(site, partial(members.run, site)) for site in members.sites):
        return
    stage.ledger.say(f"members of {members.stack} begin")
    members.may_open.set()
    for turn, ending in enumerate(ENDINGS):
        site = stage.chance.choice(members.sites)
        await stage.operator.recover()
        await asyncio.sleep(stage.chance.uniform(PAUSE_S, 2 * PAUSE_S))
        if turn == len(ENDINGS) // 2:
            await members.close_all()
            members.stack = "tcb-dynamic" if members.stack == "tcb" else members.stack
            members.may_open.set()
            await asyncio.sleep(stage.chance.uniform(0, PAUSE_S))
        async with stage.down(site, ending):
            members.note_end(site, has_lost_power=ending == "loss of power")
    await stage.operator.recover()
    members.is_sending = False
    missing = await eventually(stage.world, members.missing, PROGRESS_S)
    stage.expect("member: message lost", "the search for missing messages", missing, {})
    await members.close_all()
