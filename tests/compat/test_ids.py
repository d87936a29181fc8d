"""When a group of 0.7.0 is stopped and upgraded, no id changes, and its members agree on all later ids."""

import asyncio
import contextlib
import json
import sys
from pathlib import Path

import pytest

from harness.ports import free_ports
from harness.processes import Child
from tests.conftest import environment_or_skip

PROGRAM = str(Path(__file__).with_name("id_member.py"))
NAMES = ("r", "r.a", "r.a.x")


class Consumers:
    """Three members with journals. Each start shows all earlier messages again."""

    def __init__(self, stack, folder, exits):
        self.stack = stack
        self.folder = folder
        self.exits = exits
        self.addresses = {name: f"127.0.0.1:{port}" for name, port in zip(NAMES, free_ports(3), strict=True)}
        self.running = {}
        self.ids = {name: {} for name in NAMES}

    async def start(self, name, *, is_old):
        options = {"stack": self.stack, "listen": self.addresses[name], "journal": str(self.folder / f"{name}.journal")}
        if self.stack == "vcube-ps":
            options["peers"] = self.addresses
        elif name != "r":
            options["join"] = self.addresses[name.rpartition(".")[0]]
        child = Child(name, [sys.executable, PROGRAM, name, json.dumps(options)], self.folder)
        child.environment = environment_or_skip("0.7.0") if is_old else None
        self.running[name] = await self.exits.enter_async_context(child)
        assert await child.read_line() == b"in\n"
        assert await self._read(name, len(self.ids[name])) == self.ids[name]

    async def _read(self, name, count):
        return dict([(await self.running[name].read_line()).decode().split() for _ in range(count)])

    async def converse(self, word):
        """Let each send a message, and return each member's ids of these."""
        for name, child in self.running.items():
            child.tell(f"{word}-{name}")
        shown = {name: await self._read(name, len(self.running)) for name in self.running}
        for name, ids in shown.items():
            self.ids[name] |= ids
        return shown

    async def upgrade(self, how):
        """Stop all members, and then start all on this code."""
        names = list(self.running)
        await asyncio.gather(*(getattr(self.running.pop(name), how)() for name in names))
        for name in names:
            await self.start(name, is_old=False)


def play(story, stack, folder):
    async def main():
        async with contextlib.AsyncExitStack() as exits, asyncio.timeout(120):
            await story(Consumers(stack, folder, exits))

    asyncio.run(main())


@pytest.mark.sampled(3)
@pytest.mark.parametrize("how", ["kill", "end_input"])
@pytest.mark.parametrize("stack", ["tcb-dynamic", "vcube-ps", "locamu"])
def test_a_group_of_0_7_keeps_its_ids(stack, how, tmp_path):
    async def story(group):
        for name in NAMES:
            await group.start(name, is_old=True)
        await group.converse("before")
        for word in ("upgraded", "restarted"):
            await group.upgrade(how)
            await group.converse(word)
        assert group.ids["r"] == group.ids["r.a"] == group.ids["r.a.x"]
        assert group.ids["r"]["restarted-r.a"] == "r.a:3"

    play(story, stack, tmp_path)


@pytest.mark.parametrize("stack", ["tcb-dynamic", "vcube-ps", "locamu"])
def test_a_new_name_in_an_upgraded_group_of_0_7_has_one_id_at_all_members(stack, tmp_path):
    async def story(group):
        for name in NAMES[:2]:
            await group.start(name, is_old=True)
        await group.upgrade("end_input")
        await group.start("r.a.x", is_old=False)
        await asyncio.sleep(1)
        shown = await group.converse("after")
        assert shown["r"] == shown["r.a"] == shown["r.a.x"]

    play(story, stack, tmp_path)
