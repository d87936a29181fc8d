"""The members of a run of buses. Each has machines, and a supervisor that starts a process whenever it has none."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import itertools
import random
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from causalcast.virtual.disk import Disk
from causalcast.virtual.network import Wire
from chaos.buses.archive import Archive
from chaos.buses.plan import NEW_NAMES
from chaos.buses.programs import Process
from chaos.buses.proxies import Proxies
from chaos.buses.reach import Reach
from chaos.buses.readers import Reader, Readers
from chaos.buses.record import Life, Record
from chaos.buses.services import Requests
from chaos.buses.verdicts import Verdicts

if TYPE_CHECKING:
    from causalcast.virtual.loop import VirtualLoop

PORT: Final = 7400
SERVICE: Final = "service"
"""The DNS name that has the address of each member's present process, and of one that a deploy is about to close."""
RESTART_S: Final = 1.0
"""The supervisor's pause after a process has ended by itself."""
READY_S: Final = 15.0
"""How long a deploy waits for a new process, and the supervisor of a job for its end."""


class Member:
    """A place in the deployment, which outlasts its processes and their names. A cut strikes all its machines."""

    def __init__(self, world: World, name: str) -> None:
        self.name = name
        new_names = sum(each.count for each in world.plan.faults if each.kind in NEW_NAMES and name in each.names)
        self.hosts = [f"{name}-at-{number}" for number in range(1 + new_names)]
        self.host = self.hosts[0]
        self.disk = Disk(world.folder / name, random.Random(name)) if name in world.plan.journals else None
        self.clock_offset_s = 0.0
        """How far the time of day is ahead on its machines."""
        self.process: Process | None = None
        self.held_down = 0
        """How many faults keep the supervisor from starting a process."""
        self.freezes = 0
        self.stuck = 0
        """How many faults keep its readers from reading."""
        self.was_stuck = False
        self.slowdowns = 0
        """How many faults make its archive pause after each message."""
        self.pauses = 0
        """How many faults keep it from publishing."""
        self.changed = asyncio.Event()
        self._world = world
        self._bus_name = f"{name}.example.com"
        self._free_hosts = iter(self.hosts[1:])

    async def until(self, condition: Callable[[], object]) -> None:
        """Wait until `condition()` is true. It is asked again whenever `changed` is set."""
        while not condition():
            self.changed.clear()
            await self.changed.wait()

    async def until_ready(self) -> None:
        """Wait until its process reads, for at most `READY_S`."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(READY_S):
                await self.until(lambda: self.process is not None and self.process.is_ready)

    async def supervise(self) -> None:
        """Start a server whenever there is no process, and no fault forbids it."""
        while True:
            await self.until(lambda: self.process is None and not (self.held_down or self.freezes))
            process = self.start()
            process.do(process.serve())

    def start(self) -> Process:
        """Make the member's next process, which has no program yet."""
        self.process = self._world.new_process(self, self._bus_name, self.host, is_job=False)
        return self.process

    def start_job(self) -> Process:
        """Make a process under a new name on a new machine, which has no program yet."""
        host = next(self._free_hosts)
        return self._world.new_process(self, self._name_at(host), host, is_job=True)

    def rename(self) -> Process | None:
        """Have the next process start under a new name on a new machine. Return the present one, which runs on."""
        former = self.process
        self.host = next(self._free_hosts)
        self._bus_name = self._name_at(self.host)
        self.process = None
        self.changed.set()
        return former

    def _name_at(self, host: str) -> str:
        """Return a name that has no relation to the order of the others, as that of a pod."""
        return f"{random.Random(f'name {self._world.plan.seed} {host}').getrandbits(12):03x}-{host}"


class World:
    """The members of a plan, their network, and their judges."""

    def __init__(self, record: Record, loop: VirtualLoop, folder: Path) -> None:
        self.record = record
        self.folder = folder
        self.plan = record.plan
        self.loop = loop
        self.proxies = Proxies(loop.network)
        self.reach = Reach(record, loop.network, self.proxies)
        self.readers = Readers(record, self.reach)
        self.requests = Requests(record)
        self.verdicts = Verdicts(record, self.reach)
        self.members = {name: Member(self, name) for name in self.plan.names}
        self.processes: dict[Process, Member] = {}
        """The processes that run."""
        self.numbers: dict[bytes, int] = {}
        """By the first line of its payload, the number of each publication."""
        self.overflowed: set[Reader] = set()
        self.is_at_rest = False
        """Whether the programs have stopped publishing."""
        self._starts = Counter[str]()
        self._context = contextvars.copy_context()
        """The context of code that belongs to no process."""
        loop.network.dial_only.update(host for name in self.plan.behind_nat for host in self.members[name].hosts)
        for one, other in itertools.combinations(self.members.values(), 2):
            share = random.Random(f"distance {self.plan.seed} {one.name} {other.name}").choice((0, 0.1, 1))
            for link in itertools.product(one.hosts, other.hosts):
                loop.network.latency_s |= dict.fromkeys((link, (link[1], link[0])), share * self.plan.distance_s)

    def new_process(self, member: Member, name: str, host: str, *, is_job: bool) -> Process:
        """Make a process with the arguments that the manual advises for the plan's way in."""
        plan = self.plan
        seeds = plan.seeds or plan.names
        listed = [self.members[each].host for each in (seeds if is_job else plan.lists.get(member.name, seeds))]
        options: dict[str, Any] = {"listen": f"{host}:{PORT}", "stack": plan.stack}
        if plan.has_peers:
            options["peers"] = {f"{name}.example.com": f"{each.host}:{PORT}" for name, each in self.members.items()}
        elif plan.one_name:
            listed = self._publish_service()
            options["join"] = f"{SERVICE}:{PORT}"
        else:
            options["join"] = [f"{each}:{PORT}" for each in listed]
        self._starts[name] += 1
        life = Life(
            name, f"{name.removesuffix('.example.com')}#{self._starts[name]}", host, frozenset(listed), self.loop.time()
        )
        life.has_journal = member.disk is not None and not is_job
        for former in self.record.lives:
            life.handled_before |= former.got if former.name == name else 0
        self.record.lives.append(life)
        self.record.note(f"{life.label} starts")
        self.reach.started(life)
        process = (Archive if life.has_journal else Process)(self, member, life, options)
        process.is_job = is_job
        self.processes[process] = member
        return process

    def _publish_service(self) -> list[str]:
        hosts = {member.host for member in self.members.values()}
        hosts.update(each.life.host for each in self.processes if not each.is_job)
        hosts -= self.loop.network.dial_only
        self.loop.network.names[SERVICE] = sorted(hosts)
        return sorted(hosts)

    def end(self, process: Process | None, how: str) -> None:
        """End a process at once, if it runs. `how` becomes its `Life.end`."""
        if process is None or (member := self.processes.pop(process, None)) is None:
            return
        process.life.has_said_goodbye = how not in ("kill", "crash", "journal") and self.reach.is_heard_by_all(
            process.life
        )
        process.end(how, {"kill": Wire.reset, "crash": Wire.vanish}.get(how, Wire.close))
        self._publish_service()
        if isinstance(process, Archive) and member.disk is not None:
            member.disk.remount()
        if member.process is process:
            member.process = None
        member.changed.set()

    def exit_soon(self, process: Process) -> None:
        """End a process whose start has failed."""
        self.loop.call_later(RESTART_S, self.end, process, "kill", context=self._context)

    async def close(self, process: Process | None) -> None:
        """End a process as a deploy does: by `close` if it has entered its bus, and otherwise by a signal."""
        if process is None or process not in self.processes:
            return
        member = self.processes[process]
        await member.until(lambda: not process.life.is_frozen or process.life.end)
        if process.life.entered_at > self.loop.time():
            self.end(process, "kill")
        elif not process.life.end and process.life.closing_at > self.loop.time():
            process.life.closing_at = self.loop.time()
            closing = self.loop.create_task(process.close(), context=process.process.context())
            await asyncio.wait([closing])
            if not process.life.end:
                self.end(process, closing.result())
        await member.until(lambda: process.life.end)
