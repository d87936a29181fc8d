"""Replicas of a service: one configuration, no journals, no operator. A supervisor starts again whatever ends."""

import asyncio
import contextlib
import random
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

from causalcast import member_name
from causalcast.cli.common.errors import EXIT_EVICTED
from causalcast.daemon.control import ask_status
from causalcast.daemon.errors import ControlError
from chaos.crashes import crash_amid_broadcast
from chaos.faults import SERVICE, Fault, plan
from chaos.members import Member, Report, Setting, is_idle, suffer, workload
from harness.network import Network
from harness.ports import free_port
from harness.processes import RunError

POLL_SECONDS: Final = 0.3
GRACE_SECONDS: Final = 15
REST_POLLS: Final = 2


async def run_service(setting: Setting, count: int, _durability: str) -> Report:
    """Everything but the audit."""
    ports = {f"m{number}": free_port() for number in range(count)}
    with tempfile.TemporaryDirectory(prefix="chaos-") as sockets:  # whose names must be short
        async with Network() as network:
            join = [f"127.0.0.1:{await network.add(name, port)}" for name, port in ports.items()]
            config = setting.folder / "node.toml"
            config.write_text(f"join = {join}\ngrace-period = {GRACE_SECONDS}\n")
            members = [
                Member(
                    name,
                    port,
                    setting.folder,
                    ("--config", str(config), "--advertise", address, "--control", f"{sockets}/{name}"),
                )
                for (name, port), address in zip(ports.items(), join, strict=True)
            ]
            service = Service(setting, network, Path(sockets), members)
            try:
                await service.run()
            finally:
                for member in members:
                    member.destroy()
    return Report(service.faults, count, sum(member.runs for member in members))


class Service:
    """The replicas and their supervisor. One replica at a time is replaced, as a disruption budget has it."""

    def __init__(self, setting: Setting, network: Network, sockets: Path, members: Sequence[Member]) -> None:
        self.faults: Counter[str] = Counter(dict.fromkeys(SERVICE, 0))
        self._setting = setting
        self._network = network
        self._sockets = sockets
        self._members = {member.name: member for member in members}
        self._draw = random.Random(f"{setting.seed}/choice")
        self._replaced: Member | None = None

    async def run(self) -> None:
        """Start all, let the faults happen, wait for rest, and end all. Raises `RunError`."""
        setting, members = self._setting, list(self._members.values())
        for member in self._draw.sample(members, len(members)):
            member.supervised = True
            await member.start()
        supervisor = asyncio.create_task(self._supervise())
        try:
            await self._until("one group", self._is_one_group)
            faults = plan(list(self._members), setting.seconds, setting.seed, SERVICE, setting.pause)
            await suffer(workload(lambda: members, setting.rate, setting.seed), map(self._strike, faults), setting)
            for _ in range(REST_POLLS):
                await self._until("rest", lambda found: self._is_one_group(found) and all(map(is_idle, found)))
        finally:
            supervisor.cancel()
        await asyncio.gather(*(member.end() for member in members))

    async def _supervise(self) -> None:
        while True:
            await asyncio.sleep(POLL_SECONDS)
            for member in self._members.values():
                if member.ended_by_itself and member.status == EXIT_EVICTED:
                    self._setting.note(f"{member.name} was evicted alive, and is started again")
                    self.faults["evicted alive"] += 1
                    await member.restart(0)

    async def _strike(self, fault: Fault) -> None:
        await asyncio.sleep(fault.begins)
        member = self._members[fault.members[0]]
        replaces = fault.kind in ("kill", "deploy", "crash")
        kind = "scrape" if replaces and self._replaced is not None else fault.kind
        self.faults[kind] += 1
        self._setting.note(f"{kind} {' '.join(fault.members)} for {fault.lasts:.1f}")
        if kind == "scrape":
            await member.scrape()
        elif kind == "stop":
            await member.stop(fault.lasts)
        elif kind == "reset":
            self._network.reset(frozenset(fault.members))
        elif kind == "partition":
            await self._network.partition(fault.members, self._members, fault.lasts)
        else:
            self._replaced = member
            await (self._crash(member) if kind == "crash" else member.restart(fault.lasts, gently=kind == "deploy"))
            await self._until(f"one group after the {kind} of {member.name}", self._is_one_group)
            self._setting.note(f"{kind} {member.name} done")
            self._replaced = None

    async def _crash(self, victim: Member) -> None:
        """Its successor starts only after the majority has evicted it."""
        others = [member for member in self._members.values() if member is not victim]
        self._draw.shuffle(others)
        torn = await crash_amid_broadcast(victim, others, self._network)
        self.faults["torn broadcast"] += torn
        await self._until(
            f"eviction of {victim.name}",
            lambda found: (
                len(found) == len(others)
                and not any(victim.name in map(member_name, each["members"]) for each in found)
            ),
        )
        await victim.revive()

    def _is_one_group(self, found: list[dict[str, Any]]) -> bool:
        identities = sorted(each["identity"] for each in found if each["phase"] == "member")
        return len(identities) == len(self._members) and all(each["members"] == identities for each in found)

    async def _until(self, what: str, holds: Callable[[list[dict[str, Any]]], bool]) -> None:
        deadline = time.monotonic() + self._setting.heal_seconds
        while True:
            await asyncio.sleep(POLL_SECONDS)
            found = []
            for name, member in self._members.items():
                member.check()
                with contextlib.suppress(ControlError):
                    found.append(await asyncio.to_thread(ask_status, self._sockets / name))
            if holds(found):
                return
            if time.monotonic() > deadline:
                raise RunError(f"waited {self._setting.heal_seconds:.0f} s for {what}: {found}")
