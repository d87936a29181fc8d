"""`locamu` on sockets. Kills are in the chaos run and in examples/building.py."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

import causalcast
from causalcast.audit import assert_causal


class Tree(contextlib.AsyncExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.nodes = {}

    async def start(self, *names, **options):
        for name in names:
            above = self.nodes.get(name.rpartition(".")[0])
            settings = {"stack": "locamu", "join": [above.address] if above else [], "trace": self.folder / "trace"}
            node = causalcast.open(name, listen="127.0.0.1:0", journal=self.folder / name, **settings | options)
            self.nodes[name] = await self.enter_async_context(node)
        return [self.nodes[name] for name in names]


@pytest.fixture
def play(tmp_path):
    async def run(scene):
        async with asyncio.timeout(120), Tree(tmp_path) as tree:
            await scene(tree)

    return lambda scene: asyncio.run(run(scene))


async def heard(node, count):
    found = []
    while len(found) < count:
        if isinstance(event := await anext(node), causalcast.Delivered):
            found.append(event.message.payload)
    return found


async def until(condition):
    while not condition():
        await asyncio.sleep(0.05)


def test_messages_pass_a_node_that_is_down_and_it_catches_up_at_a_new_address(play, tmp_path):
    async def scene(tree):
        top, middle, low, leaf = await tree.start("r", "r.a", "r.a.b", "r.a.b.c")
        assert [link.peer for link in top.links()] == ["r.a", "r.a.b"]
        await middle.close()
        await top.broadcast(b"question")
        assert await heard(leaf, 1) == [b"question"]
        await leaf.broadcast(b"answer")
        assert await heard(top, 1) == [b"answer"]
        await until(lambda: "r.a" in top.status().silent)
        [middle] = await tree.start("r.a")
        assert await heard(middle, 2) == await heard(low, 2) == [b"question", b"answer"]
        await until(lambda: not any(node.status().tables["rows"] for node in tree.nodes.values()))

    play(scene)
    assert_causal(tmp_path / "trace")


def test_the_tree_forgets_a_leaf_that_leaves_and_tells_one_that_was_evicted(play):
    async def scene(tree):
        top, leaver, absent = await tree.start("r", "r.a", "r.b")
        await absent.close()
        await leaver.broadcast(b"bye")
        await leaver.leave()
        assert await heard(top, 1) == [b"bye"]
        top.evict("r.b")
        await until(lambda: not top.links() and not any(top.status().tables.values()))
        assert list(top.members) == ["r"]
        [absent] = await tree.start("r.b")
        with pytest.raises(causalcast.EvictedError, match="new name"):
            await heard(absent, 2)
        with pytest.raises(causalcast.JournalError, match="new name"):
            await tree.start("r.a")

    play(scene)


def test_a_node_in_the_wrong_place_is_told_what_to_do(play):
    async def scene(tree):
        top, leaf = await tree.start("r", "r.a")
        with pytest.raises(causalcast.JoinError, match=r"its parent r\.x"):
            await tree.start("r.x.y")
        with pytest.raises(causalcast.InvalidNameError, match=r"its parent 'r\.a'"):
            await tree.start("r.a.y", join=top.address)
        with pytest.raises(causalcast.JoinError, match="f=2"):
            await tree.start("r.b", stack="locamu(f=2)")
        with pytest.raises(causalcast.TopicError, match="outside"):
            await leaf.broadcast(b"", "doors@r.c")
        with pytest.raises(causalcast.UnsupportedByStackError, match="apply"):
            await tree.start("r.d", apply=print)

    play(scene)
