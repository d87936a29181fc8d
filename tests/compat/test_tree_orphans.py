"""`causalcast leave` reports the lost message of an orphan, also in a tree that has nodes of the last release."""

import asyncio
import contextlib
import subprocess

import pytest

from harness.node import COMMAND
from tests.compat.deployment import Deployment
from tests.waiting import PATIENCE_S


class TreeWithoutDetours(Deployment):
    def options(self, name):
        return [*super().options(name), "--f", "0"]


@pytest.mark.parametrize("old", [(), ("r", "r.g.b"), ("r.g",)], ids=["none", "a root and a sibling", "the parent"])
def test_a_parent_leaves_a_tree_without_detours(old, last_release, tmp_path):
    group = TreeWithoutDetours("locamu", tmp_path)

    async def leave(name):
        group.running.remove(name)
        line = [COMMAND, "leave", tmp_path / f"{name}.sock"]
        return await asyncio.to_thread(subprocess.run, line, capture_output=True, text=True, timeout=PATIENCE_S)

    async def main():
        async with contextlib.AsyncExitStack() as exits:
            for name, node in group.nodes.items():
                node.environment = last_release if name in old else None
                await exits.enter_async_context(node)
                await group.until(node.trace_files)
                node.tell("sub chat")
                await group.until(lambda name=name: group.payloads(name, ["subscribed"]))
            await group.hear_each_other()
            assert (await leave("r.g")).stdout == "it has left\n"
            line = group.say("r.g.a")
            await group.until(lambda: line in group.payloads("r.g.a"))
            orphan = await leave("r.g.a")
            assert orphan.returncode == 2
            assert "its last messages have not reached r, r.g.b, because" in orphan.stderr
            for name in sorted(group.running):
                assert (await leave(name)).stdout == "it has left\n"

    asyncio.run(main())
