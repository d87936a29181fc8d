"""This module carries out the faults of a plan of buses. Each is a coroutine that lasts as long as its fault."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator

from msgspec.structs import replace

from chaos.buses.members import READY_S, Member, World
from chaos.buses.pauses import stop_clocks
from chaos.buses.programs import Process
from chaos.buses.proxies import STALL_S
from chaos.groups.cuts import Cuts
from chaos.groups.plan import CUTS, Fault


class Faults:
    """The faults that are under way."""

    def __init__(self, world: World) -> None:
        self._world = world
        hosts = {name: member.hosts for name, member in world.members.items()}
        self._cuts = Cuts(world.loop.network, lambda: hosts, world.reach.look)
        self._causes: dict[str, Callable[[Fault], Awaitable[None]]] = {
            **dict.fromkeys(CUTS, self._cut),
            **dict.fromkeys(("kill", "crash", "late"), self._take_down),
            **dict.fromkeys(("stop", "stop-together"), self._stop),
            **dict.fromkeys(("proxy-restart", "proxy-death"), self._fail_proxy),
            "wrong-clock": self._set_clock,
            "offset-clock": self._offset_clock,
            "pause": self._pause,
            "slow-archive": self._slow_down,
            "loss": self._lose,
            "deploy": self._deploy,
            "rolling": self._roll,
            "blue-green": self._switch,
            "jobs": self._run_jobs,
            "brief": self._run_briefly,
            "freeze": self._freeze,
            "stuck": self._stop_reading,
            "quiet": self._keep_quiet,
            "burst": self._burst,
        }

    async def strike(self, fault: Fault) -> None:
        """Wait for the time of `fault`, cause it, and end it. One at the time 0 comes before the first start."""
        record = self._world.record
        if fault.at:
            await asyncio.sleep(fault.at)
        what = f"{fault.kind} {', '.join(fault.names)}"
        record.note(f"{what} for {fault.seconds:g} s")
        record.counts[fault.kind] += 1
        await self._causes[fault.kind](fault)
        record.note(f"end of {what}")

    def _struck(self, fault: Fault) -> list[Member]:
        return [self._world.members[name] for name in fault.names]

    @contextlib.contextmanager
    def _counting(self, fault: Fault, counter: str) -> Iterator[None]:
        """Raise a counter of each member that `fault` strikes, during the block."""
        for member in self._struck(fault):
            setattr(member, counter, getattr(member, counter) + 1)
        yield
        for member in self._struck(fault):
            setattr(member, counter, getattr(member, counter) - 1)
            member.changed.set()

    async def _cut(self, fault: Fault) -> None:
        await self._cuts.cut(fault)
        if fault.kind == "reset":
            self._world.reach.look(reset=self._cuts.sides(fault)[0])
        if fault.healing_s:
            note = self._world.record.note
            await self._cuts.heal_slowly(fault, self._world.plan.seed, lambda *pair: note(f"the link {pair} heals"))

    async def _fail_proxy(self, fault: Fault) -> None:
        """While the proxy stalls, the member publishes and flushes."""
        (member,) = self._struck(fault)
        process = member.process
        if process is not None and process.is_ready and process.life.closing_at > self._world.loop.time():
            process.do(process.publish_and_flush(after_s=STALL_S / 2))
        refuses = fault.kind == "proxy-restart"
        await self._world.proxies.fail(member.hosts, fault.seconds - STALL_S, self._world.reach.look, refuses=refuses)

    async def _set_clock(self, fault: Fault) -> None:
        for offset_s in (fault.count, -fault.count):
            await self._offset_clock(replace(fault, count=offset_s))
            await asyncio.sleep(fault.seconds / 2)

    async def _offset_clock(self, fault: Fault) -> None:
        for member in self._struck(fault):
            member.clock_offset_s += fault.count
        for process, member in self._world.processes.items():
            if member.name in fault.names:
                process.process.machine.clock_offset_s += fault.count
                process.life.clock_set_at = self._world.record.now()

    async def _pause(self, fault: Fault) -> None:
        """The machine's kernel stops too, so it is also cut off."""
        process = self._struck(fault)[0].process
        if process is None or process.life.is_frozen:
            return
        process.life.paused_at = min(process.life.paused_at, self._world.record.now())
        process.life.paused_s += fault.seconds
        process.process.machine.clock_offset_s += fault.seconds * fault.count
        stop_clocks(self._world.loop, process.process, fault.seconds)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._cut(replace(fault, kind="partition")))
            await self._freeze(fault)

    async def _slow_down(self, fault: Fault) -> None:
        with self._counting(fault, "slowdowns"):
            await asyncio.sleep(fault.seconds)

    async def _take_down(self, fault: Fault) -> None:
        with self._counting(fault, "held_down"):
            for member in self._struck(fault):
                self._world.end(member.process, "crash" if fault.kind == "crash" else "kill")
            await asyncio.sleep(fault.seconds)

    async def _lose(self, fault: Fault) -> None:
        for member in self._struck(fault):
            member.held_down += 1
            self._world.end(member.process, "crash")

    async def _stop(self, fault: Fault) -> None:
        with self._counting(fault, "held_down"):
            if fault.kind == "stop-together":
                await asyncio.gather(*(self._world.close(member.process) for member in self._struck(fault)))
            for member in self._struck(fault):
                await self._world.close(member.process)
            await asyncio.sleep(fault.seconds)

    async def _deploy(self, fault: Fault) -> None:
        for member in self._struck(fault):
            await self._world.close(member.process)
            await member.until_ready()
            await asyncio.sleep(fault.seconds / len(fault.names))

    async def _roll(self, fault: Fault) -> None:
        for member in self._struck(fault) * fault.count:
            member.held_down += 1
            await self._world.close(member.process)
            member.held_down -= 1
            await self._world.close(member.rename())  # another deploy may have started one meanwhile
            await member.until_ready()
            await asyncio.sleep(fault.seconds / len(fault.names) / fault.count)

    async def _switch(self, fault: Fault) -> None:
        for _ in range(fault.count):
            former = [member.rename() for member in self._struck(fault)]
            await asyncio.gather(*(member.until_ready() for member in self._struck(fault)))
            await asyncio.sleep(fault.seconds / fault.count / 2)
            await asyncio.gather(*map(self._world.close, former))
            await asyncio.sleep(fault.seconds / fault.count / 2)

    async def _run_jobs(self, fault: Fault) -> None:
        for _ in range(fault.count):
            await self._run_job(self._struck(fault)[0].start_job(), 3)
            await asyncio.sleep(fault.seconds / fault.count)

    async def _run_briefly(self, fault: Fault) -> None:
        (member,) = self._struck(fault)
        with self._counting(fault, "held_down"):
            if member.process is None:
                await self._run_job(member.start(), fault.count)
            await asyncio.sleep(fault.seconds)

    async def _run_job(self, process: Process, count: int) -> None:
        await asyncio.wait([process.do(process.be_a_job(count))], timeout=2 * READY_S)
        await self._world.close(process)

    async def _freeze(self, fault: Fault) -> None:
        world = self._world
        (member,) = self._struck(fault)
        process = member.process
        if process is None or process.life.is_frozen:
            return
        with self._counting(fault, "freezes"):
            process.life.is_frozen = True
            process.process.withheld = []
            world.reach.look()
            await asyncio.sleep(fault.seconds)
            process.life.is_frozen = False
            process.life.woke_at = world.loop.time()
            world.loop.resume(process.process)
            world.reach.look()

    async def _stop_reading(self, fault: Fault) -> None:
        for member in self._struck(fault):
            member.was_stuck = True
        with self._counting(fault, "stuck"):
            await asyncio.sleep(fault.seconds)

    async def _keep_quiet(self, fault: Fault) -> None:
        with self._counting(fault, "pauses"):
            await asyncio.sleep(fault.seconds)

    async def _burst(self, fault: Fault) -> None:
        process = self._struck(fault)[0].process
        if process is not None and process.is_ready and process.life.closing_at > self._world.loop.time():
            process.do(process.publish_many(fault.count))
