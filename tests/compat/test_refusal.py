"""Beside real members of 0.10.0, a member fails at its start, and one that is running logs the refusal and goes on."""

import asyncio
import contextlib
import json
import re
import sys
from pathlib import Path

import pytest

import causalcast
from harness.ports import free_address
from harness.processes import Child
from tests.clock import until
from tests.conftest import environment_or_skip

WAYS = [
    ("tcb-dynamic", "peers"),
    ("tcb-dynamic", "join"),
    ("pc", "join"),
    ("cptcast", "peers"),
    ("vcube-ps", "peers"),
    ("locamu", "peers"),
    ("locamu(routed=true)", "join"),
]
REFUSAL = r"'[abc](\+\w+)?' runs causalcast 0\.10\.0 or earlier: upgrade all members to 0\.11\.0 first, or stop all"


class Deployment:
    """Three names that share one list."""

    def __init__(self, stack, way, folder):
        self.folder = folder
        self.addresses = {name: free_address() for name in "abc"}
        self.shared = {"stack": stack, way: self.addresses if way == "peers" else [*self.addresses.values()]}

    def options(self, name):
        return self.shared | {"listen": self.addresses[name]}

    def old(self, name, script="bus_member.py", **options):
        line = [sys.executable, str(Path(__file__).with_name(script)), name, json.dumps(self.options(name) | options)]
        child = Child(name, line, self.folder)
        child.environment = environment_or_skip("0.10.0")
        return child


@pytest.mark.sampled(14)
@pytest.mark.parametrize("make", [causalcast.Bus, causalcast.open], ids=["bus", "group"])
@pytest.mark.parametrize("name", ["a", "c"], ids=["the first name", "the last name"])
@pytest.mark.parametrize(("stack", "way"), WAYS)
def test_an_upgraded_member_fails_at_its_start(stack, way, name, make, tmp_path):
    group = Deployment(stack, way, tmp_path)

    async def main():
        async with contextlib.AsyncExitStack() as exits, asyncio.timeout(120):
            old = {each: await exits.enter_async_context(group.old(each)) for each in "abc"}
            assert [await each.read_line() for each in old.values()] == [b"ready\n"] * 3
            await old.pop(name).end_input()
            with pytest.raises(causalcast.JoinError, match=REFUSAL):
                await exits.enter_async_context(make(name, **group.options(name)))
            speaker, listener = old.values()
            speaker.tell("still here")
            while await listener.read_line() != b"still here\n":
                pass

    asyncio.run(main())


@pytest.mark.parametrize("name", ["a", "c"], ids=["the first name", "the last name"])
@pytest.mark.parametrize("stack", ["tcb", "tcb-dynamic", "vcube-ps", "locamu"])
def test_an_upgraded_member_with_a_journal_fails_at_its_start_and_enters_once_all_have_stopped(stack, name, tmp_path):
    group = Deployment(stack, "peers", tmp_path)

    def new(name):
        return causalcast.open(name, journal=tmp_path / name, **group.options(name))

    async def main():
        async with contextlib.AsyncExitStack() as exits, asyncio.timeout(120):
            children = [group.old(each, "topic_member.py", journal=str(tmp_path / each)) for each in "abc"]
            old = {child.name: await exits.enter_async_context(child) for child in children}
            await asyncio.gather(*(child.read_line() for child in children))
            for command in ("subscribe", "publish before"):
                for child in children:
                    child.tell(command)
                await asyncio.gather(*(child.read_line() for child in children))
            await old.pop(name).end_input()
            with pytest.raises(causalcast.JoinError, match=REFUSAL):
                await exits.enter_async_context(new(name))
            await asyncio.gather(*(child.end_input() for child in old.values()))
            a, _, c = await asyncio.gather(*(exits.enter_async_context(new(each)) for each in "abc"))
            await a.broadcast(b"after", "t")
            async for event in c:
                if isinstance(event, causalcast.Delivered) and event.message.payload == b"after":
                    return
            pytest.fail("the iteration has ended")

    asyncio.run(main())


def test_a_member_of_fixed_tcb_without_a_journal_waits_for_nobody_and_logs_the_refusal(tmp_path, caplog):
    group = Deployment("tcb", "peers", tmp_path)

    async def main():
        async with group.old("a", "topic_member.py"), causalcast.open("b", **group.options("b")) as b:
            await until(lambda: re.search(REFUSAL, caplog.text), 60)
            await b.close(0)

    asyncio.run(main())


@pytest.mark.parametrize(("stack", "way"), WAYS)
def test_running_members_log_an_old_one_and_go_on(stack, way, tmp_path, caplog):
    group = Deployment(stack, way, tmp_path)

    async def main():
        async with contextlib.AsyncExitStack() as exits, asyncio.timeout(120):
            buses = [causalcast.Bus(name, **group.options(name)) for name in "abc"]
            a, b, c = await asyncio.gather(*map(exits.enter_async_context, buses))
            messages = await exits.enter_async_context(b.subscribe("news"))
            await c.close()
            async with group.old("c"):
                await until(lambda: "runs causalcast 0.10.0 or earlier" in caplog.text, 60)
                await a.publish("news", b"still here")
                assert (await anext(messages)).payload == b"still here"

    asyncio.run(main())
