"""A chat with rooms as real processes, with a late start, kills and a stuck reader. The audit judges its traces."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from causalcast.audit import assert_causal
from harness.ports import free_ports
from harness.processes import program
from tests.effort import examples

ROOMS = {"hq": ["lobby"], "hq.a": ["ops"], "hq.b": ["lobby", "ops"], "hq.a.x": ["lobby", "ops"], "hq.b.y": ["lobby"]}
LATE = "hq.b.y"
STUCK = "hq"


def orders(name, stack, where, folder):
    above = name.rpartition(".")[0]
    way = {"join": [where[above]] if above else []}
    if stack == "vcube-ps":
        way = {"peers": {peer: at for peer, at in where.items() if peer != name}}
    files = {"journal": str(folder / f"{name}.journal"), "trace": str(folder / "trace")}
    return {"name": name, "rooms": ROOMS[name], "listen": where[name], "stack": stack, **way, **files}


class Chat:
    def __init__(self, members):
        self.members = members
        self.rounds = 0

    async def start(self, *names):
        for name in names:
            await self.members[name].start()
        for name in names:
            await self.hear(name, {"in"})

    async def hear(self, name, lines):
        while lines:
            lines = lines - {(await self.members[name].read_line()).decode().strip()}

    async def talk(self, room, names, questions=examples(gate=5, full=100)):  # noqa: B008
        """Each of `names` that is in the room asks questions, and all hear each other's last line."""
        self.rounds += 1
        last = {name: f"{name}/{self.rounds}!" for name in names if room in ROOMS[name]}
        for name, line in last.items():
            for text in (*(f"{name}/{number:040}?" for number in range(questions)), line):
                self.members[name].tell(f"say {room} {text}")
        for name, line in last.items():
            await self.hear(name, {*last.values()} - {line})


@pytest.mark.long
@pytest.mark.parametrize("stack", ["vcube-ps", "locamu(routed=true)"])
def test_a_chat_survives_a_late_start_kills_and_a_stuck_reader(stack, tmp_path):
    where = {name: f"127.0.0.1:{port}" for name, port in zip(ROOMS, free_ports(len(ROOMS)), strict=True)}
    module = "tests.runtime.hosts.chat_member"
    members = {name: program(name, module, orders(name, stack, where, tmp_path), tmp_path) for name in ROOMS}
    chat = Chat(members)

    async def main():
        async with asyncio.timeout(150), AsyncExitStack() as ending:
            for member in members.values():
                ending.push_async_callback(member.kill)
            early = [name for name in ROOMS if name != LATE]
            await chat.start(*early)
            await chat.talk("lobby", early)
            await chat.start(LATE)
            await chat.talk("lobby", ROOMS)
            for victim in ("hq.a", "hq.b"):
                members[victim].tell("say ops unfinished?")
                await members[victim].kill()
                for room in ("lobby", "ops"):
                    await chat.talk(room, [name for name in ROOMS if name != victim])
                await chat.start(victim)
            members[STUCK].tell("stick")
            for number in range(40):
                members[LATE].tell(f"say lobby {number}?")
            await asyncio.sleep(1)
            await chat.talk("ops", ROOMS)
            members[STUCK].tell("read")
            # The second round comes behind every answer to the first.
            for room in ("lobby", "ops", "lobby", "ops"):
                await chat.talk(room, ROOMS, questions=0)
            for member in members.values():
                await member.end_input()

    asyncio.run(main())
    assert_causal(tmp_path / "trace", grace=0)
