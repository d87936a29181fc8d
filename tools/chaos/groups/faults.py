"""This module carries out the faults of a plan. Each is a coroutine that lasts as long as its fault."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
from typing import TYPE_CHECKING, Final

from causalcast.testing.network import Wire
from chaos.groups.members import Member

if TYPE_CHECKING:
    from chaos.groups.members import World
    from chaos.groups.plan import Fault
    from chaos.groups.workload import Workload

JOBS: Final = 4
"""How many short-lived members one fault starts, one after another."""
START_S: Final = 15.0
"""How long a deploy or a job waits for a member to be in its group."""


class Faults:
    """The faults that are under way."""

    def __init__(self, world: World, workload: Workload) -> None:
        self._world = world
        self._workload = workload
        self._network = world.loop.network
        self._partitions: list[Fault] = []
        self._jobs = itertools.count()

    async def strike(self, fault: Fault) -> None:
        """Wait for the time of `fault`, cause it, and end it."""
        world = self._world
        await asyncio.sleep(fault.at)
        what = f"{fault.kind} {', '.join(fault.names)}"
        world.oracle.note(f"{what} for {fault.seconds:g} s")
        world.oracle.counts[fault.kind] += 1
        member = world.members[fault.names[0]]
        match fault.kind:
            case "kill" | "crash" | "wipe" | "move":
                await self._take_down(member, fault)
            case "deploy":
                await self._deploy(fault)
            case "partition":
                await self._partition(fault)
            case "blackhole" | "one-way" | "reset":
                await self._cut(fault)
            case "freeze":
                await self._freeze(member, fault.seconds)
            case "stuck":
                member.stuck += 1
                await asyncio.sleep(fault.seconds)
                member.stuck -= 1
                member.changed.set()
            case "jobs":
                for _ in range(JOBS):
                    await self._job(member, fault.seconds / JOBS)
        if fault.healing_s:
            await self._heal_slowly(fault)
        world.evictions.look()
        world.oracle.note(f"end of {what}")

    async def _heal_slowly(self, fault: Fault) -> None:
        """Keep the links across `fault` cut beyond its end, and mend them one at a time."""
        world = self._world
        inside = [world.members[name] for name in fault.names]
        pairs = list(itertools.product(inside, (each for each in world.members.values() if each not in inside)))
        random.Random(f"healing {world.plan.seed}").shuffle(pairs)
        for one, other in pairs:
            for link in _links_between(one, other):
                self._network.cut(*link)
        for one, other in pairs:
            world.oracle.note(f"the link between {one.name} and {other.name} heals")
            for link in _links_between(one, other):
                self._network.mend(*link)
            world.evictions.look()
            await asyncio.sleep(fault.healing_s / len(pairs))

    async def _take_down(self, member: Member, fault: Fault) -> None:
        member.held_down += 1
        member.kill(Wire.vanish if fault.kind == "crash" else Wire.reset)
        if fault.kind == "wipe":
            member.wipe()
        elif fault.kind == "move":
            member.move()
        await asyncio.sleep(fault.seconds)
        member.held_down -= 1
        member.changed.set()

    async def _deploy(self, fault: Fault) -> None:
        for name in fault.names:
            member = self._world.members[name]
            await member.close()
            await _wait_until_in(member)
            await asyncio.sleep(fault.seconds / len(fault.names))

    async def _partition(self, fault: Fault) -> None:
        """Divide the network. Partitions that overlap cut it into more than two sides."""
        self._partitions.append(fault)
        self._divide()
        await asyncio.sleep(fault.seconds)
        self._partitions.remove(fault)
        self._divide()

    def _divide(self) -> None:
        sides: dict[str, int] = {}
        for name, member in self._world.members.items():
            if side := sum(1 << at for at, fault in enumerate(self._partitions) if name in fault.names):
                sides |= dict.fromkeys(member.hosts, side)
        self._network.divide(sides)

    async def _cut(self, fault: Fault) -> None:
        members = self._world.members
        inside = [host for name in fault.names for host in members[name].hosts]
        outside = [host for name, member in members.items() if name not in fault.names for host in member.hosts]
        links = list(itertools.product(inside, outside))
        if fault.kind == "reset":
            for link in links:
                self._network.reset(*link)
            return
        if fault.kind == "blackhole":
            links += itertools.product(outside, inside)
        for link in links:
            self._network.cut(*link)
        await asyncio.sleep(fault.seconds)
        for link in links:
            self._network.mend(*link)

    async def _freeze(self, member: Member, seconds: float) -> None:
        member.freezes += 1
        if member.run is not None and member.run.process.withheld is None:
            member.run.process.withheld = []
        await asyncio.sleep(seconds)
        member.freezes -= 1
        if member.run is not None and not member.freezes:
            self._world.loop.resume(member.run.process)
        member.changed.set()

    async def _job(self, beside: Member, seconds: float) -> None:
        """Have a new member join, send for `seconds`, and leave. In a tree it is a child of `beside`."""
        world = self._world
        name = f"job{next(self._jobs)}"
        if world.plan.system == "locamu":
            name = f"{'r' if beside.name in world.plan.behind_nat else beside.name}.{name}"
        job = Member(world, name)
        world.members[name] = job
        job.start()
        await _wait_until_in(job)
        self._workload.send(job, world.topics[0])
        await asyncio.sleep(seconds)
        self._workload.send(job, world.topics[0])
        await job.close(leaves=True)
        del world.members[name]


def _links_between(one: Member, other: Member) -> list[tuple[str, str]]:
    return [*itertools.product(one.hosts, other.hosts), *itertools.product(other.hosts, one.hosts)]


async def _wait_until_in(member: Member) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(START_S):
            await member.until(lambda: member.active)
