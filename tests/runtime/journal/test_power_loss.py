"""Losses of power at several members at once: each goes back to what its finished syncs have covered."""

import asyncio
import contextlib
import os
import random
import time
from itertools import count

import pytest

import causalcast
from causalcast.runtime.journal import database, tail
from harness.ports import free_address
from tests.clock import run, until
from tests.runtime.internals import drop_connections, host_of

SYNC_S = 0.003


class Disks:
    """What is on the disk of each journal in a folder. A sync covers what was written when it began."""

    def __init__(self, folder, monkeypatch):
        self.folder = folder
        self.synced = {}
        self.off = set()
        self.boot = 1
        monkeypatch.setattr(tail, "boot_id", lambda: self.boot)
        monkeypatch.setattr(tail, "sync_data", self._sync)
        monkeypatch.setattr(database, "sync_data", self._sync)

    def _sync(self, file):
        for path in self.folder.glob("*/j-*"):
            with contextlib.suppress(FileNotFoundError):
                if os.path.samestat(path.stat(), os.fstat(file)):
                    covered = [path, path.with_name("j")] if path.name == "j-wal" else [path]
                    # A new tail is synced as j-tail.new.
                    image = {each.with_suffix(""): each.read_bytes() for each in covered}
                    time.sleep(SYNC_S)
                    if path.parent.name not in self.off:
                        self.synced.update(image)

    async def cut(self, groups):
        """Nothing more leaves these members, or reaches their disks."""
        for group in groups:
            mesh = host_of(group).mesh
            mesh.may_write = lambda: False
            drop_connections(mesh, "the power is off")
        self.off = {group.name for group in groups}
        await asyncio.gather(*(group.close(0) for group in groups))
        for name in self.off:
            for path in (self.folder / name).iterdir():
                path.unlink()
        for path, data in list(self.synced.items()):
            if path.parent.name in self.off:
                path.write_bytes(data)
        self.off = set()
        self.boot += 1


class Members:
    """Three members that broadcast payloads which never repeat, and note what they are handed."""

    def __init__(self, folder, stack, durability):
        self.folder, self.stack, self.durability = folder, stack, durability
        self.where = {name: free_address() for name in ("r", "r.a", "r.b")}
        self.groups, self.tasks = {}, []
        self.handed = {name: set() for name in self.where}
        self.serial = count()

    async def start(self, name):
        (self.folder / name).mkdir(exist_ok=True)
        options = {"stack": self.stack, "peers": {peer: at for peer, at in self.where.items() if peer != name}}
        if self.stack in ("tcb-dynamic", "locamu"):
            options = {"stack": self.stack, "join": () if name == "r" else self.where["r"]}
        if self.stack == "tcb-dynamic":
            options["apply"] = lambda message: group.state.__setitem__(message.payload.decode(), b"")
        self.groups[name] = group = causalcast.open(
            name, listen=self.where[name], journal=self.folder / name / "j", durability=self.durability, **options
        )
        await group.__aenter__()
        await host_of(group).storage.secure(on_disk=True)
        self.tasks.append(asyncio.create_task(self._take(group)))

    async def _take(self, group):
        async for event in group:
            if isinstance(event, causalcast.Delivered):
                self.handed[group.name].add((tuple(event.message.tag.dot), event.message.payload))

    async def write(self, draw):
        for _ in range(draw.randrange(10, 30)):
            await draw.choice(list(self.groups.values())).broadcast(b"%d" % next(self.serial))
            await asyncio.sleep(draw.random() * SYNC_S)


@pytest.mark.sampled(2)
@pytest.mark.usefixtures("_quick")
@pytest.mark.parametrize(
    ("stack", "durability"),
    [*((each, "interval") for each in ("tcb-dynamic", "locamu", "tcb")), ("tcb-dynamic", "every-message")],
)
def test_losses_of_power_fork_nothing_and_evict_nobody(tmp_path, monkeypatch, limits, stack, durability):
    limits(JOURNAL_INPUTS=40, TAIL_BYTES=2**13)
    disks, members, draw = Disks(tmp_path, monkeypatch), Members(tmp_path, stack, durability), random.Random(stack)
    groups, handed = members.groups, members.handed

    def are_equal(last):
        assert not [group.name for group in groups.values() if group.evicted or group.identity != group.name]
        if stack == "tcb-dynamic":
            return all(set(group.state) == set(groups["r"].state) >= set(last.values()) for group in groups.values())
        everything = set().union(*handed.values())
        assert len(dict(everything)) == len(everything), "a dot has two payloads"
        dots = {(origin, counter + 1) for origin, most in last for counter in range(most)}
        return all(dict(handed[name]).keys() == {dot for dot in dots if dot[0] != name} for name in groups)

    async def main():
        try:
            for name in members.where:
                await members.start(name)
                if stack == "tcb-dynamic":  # The next one gets a state that is changing.
                    await members.write(draw)
            for victims in (3, 2, 3):
                await members.write(draw)
                names = draw.sample(sorted(groups), victims)
                await disks.cut([groups.pop(name) for name in names])
                for name in names:
                    await members.start(name)
                    await groups[name].broadcast(b"%d" % next(members.serial))
            last = {tuple((await group.broadcast(name.encode())).dot): name for name, group in groups.items()}
            await until(lambda: are_equal(last))
        finally:
            await asyncio.gather(*(group.close(0) for group in groups.values()))
            await asyncio.gather(*members.tasks)

    run(main())
