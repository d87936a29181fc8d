"""Whole sites in the test's process, on the jumping clock, with 100 ms between them and back."""

import asyncio
import contextlib
import os
import shutil
import time
from collections import defaultdict
from functools import partial

import pytest

from causalcast.cli.store.migration import read_state
from causalcast.runtime.api.opening import open_member
from causalcast.store.config import Config
from causalcast.store.engine.access.acl import Users
from causalcast.store.resp import encode, words
from causalcast.store.server.server import SiteServer
from causalcast.store.server.site import TableFlags
from harness.network import Network
from harness.ports import HOST, free_port
from tests import clock

ROUND_TRIP_S = 0.1


class Line:
    """A client's connection. Errors are given as text that begins with `-`."""

    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer

    def send(self, *lines):
        self.writer.write(b"".join(encode(words(each.encode()) if isinstance(each, str) else each) for each in lines))

    async def read(self):
        """The next reply. Raises `EOFError` if the site has closed the connection."""
        line = (await self.reader.readuntil(b"\r\n")).decode()[:-2]
        if line[0] in "+-":
            return line.removeprefix("+")
        if line == "_":
            return None
        if (number := int(line[1:])) < 0 and line[0] != ":":
            return None
        if line[0] == "$":
            return (await self.reader.readexactly(number + 2))[:-2].decode()
        return number if line[0] == ":" else [await self.read() for _ in range(number * (1 + (line[0] == "%")))]

    async def pipeline(self, *lines):
        self.send(*lines)
        return [await self.read() for _ in lines]

    async def __call__(self, line):
        return (await self.pipeline(line))[0]

    async def until(self, line, reply):
        async with asyncio.timeout(60):
            while await self(line) != reply:
                await asyncio.sleep(0.05)


class Nearby:
    def __init__(self, folder, network, homes, settings, places=()):
        self.folder, self.network, self.homes, self.settings = folder, network, homes, settings
        self.places = places
        self.servers, self.ports, self._listens, self.tasks, self._lines = {}, {}, {}, {}, []

    def engine(self, name):
        return self.servers[name].site.engine

    async def start(self, name, restore=None, *, journal=True):
        """Start a site, or start it again from its journal."""
        if name not in self.ports:
            self.ports[name], self._listens[name] = free_port(), free_port()
            await self.network.add(name, self._listens[name])
        addresses = {each: f"{HOST}:{port}" for each, port in self.network.ports.items()}
        open_group = partial(
            open_member,
            name,
            listen=f"{HOST}:{self._listens[name]}",
            advertise=addresses.pop(name),
            join=tuple(addresses.values()),
            journal=self.folder / name if journal else None,
            durability="interval",
            compression="never",
        )
        (config := Config()).update({"compare-interval": "0", **self.settings})
        lost = self.folder / f"{name}.lost"
        server = SiteServer(
            open_group,
            config,
            Users(),
            TableFlags(self.homes, self.places),
            lost,
            journaled=journal,
            read_state=read_state,
            restore=restore,
        )
        self.servers[name], self.tasks[name] = server, asyncio.create_task(server.serve(HOST, self.ports[name], None))
        await clock.until(lambda: server.ready)

    async def stop(self, name):
        self.servers.pop(name).stopping.set()
        await self.tasks.pop(name)

    async def kill(self, name):
        """End a site that hands no home over."""
        del self.servers[name]
        (task := self.tasks.pop(name)).cancel()
        await asyncio.wait([task])

    def wipe(self, name):
        """Give a site that has ended a new disk."""
        for path in self.folder.glob(f"{name}*"):
            (shutil.rmtree if path.is_dir() else os.unlink)(path)

    async def snapshot(self, name):
        """Copy the disk of a running site. Returns a function that puts the copy back once the site has ended."""
        await self.servers[name].site.group.commit()
        copy = self.folder / f"snapshot-of-{name}"
        copy.mkdir()
        for path in filter(os.path.isfile, self.folder.glob(f"{name}*")):
            shutil.copy(path, copy)

        def restore():
            self.wipe(name)
            shutil.copytree(copy, self.folder, dirs_exist_ok=True)

        return restore

    async def connected(self):
        """Wait until every running site reaches exactly the other running ones."""
        await clock.until(lambda: all(len(x.site.connected()) == len(self.servers) - 1 for x in self.servers.values()))

    async def dial(self, name):
        self._lines.append(Line(*await asyncio.open_connection(HOST, self.ports[name])))
        return self._lines[-1]

    @contextlib.contextmanager
    def apart(self, name):
        pairs = [frozenset((name, other)) for other in self.ports if other != name]
        self.network.cut(pairs)
        yield
        self.network.heal(pairs)

    async def close(self):
        for line in self._lines:
            line.writer.close()
        for name in list(self.servers):
            await self.kill(name)


def run(folder, scenario, names=("paris", "tokyo"), homes=(), places=(), **settings):
    """Run `scenario(sites)`. The time of day follows the jumping clock."""

    async def main():
        offset = time.time_ns() - time.monotonic_ns()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(time, "time_ns", lambda: offset + time.monotonic_ns())
            for sync in ("fsync", "fdatasync"):  # no power fails here, and the disk would take a third of the time
                patch.setattr(os, sync, os.fstat, raising=False)
            texts = {name.replace("_", "-"): str(value) for name, value in settings.items()}
            async with Network(ROUND_TRIP_S / 2) as network, asyncio.timeout(600):
                network.heard = defaultdict(bytearray)
                sites = Nearby(folder, network, homes, texts, places)
                try:
                    for name in names:
                        await sites.start(name)
                    await sites.connected()
                    return await scenario(sites)
                finally:
                    await sites.close()

    return clock.run(main())
