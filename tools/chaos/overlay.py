"""An overlay of `cptcast` during an upgrade: every other member runs the last release until it is deployed."""

import asyncio
import time
from collections import Counter
from typing import Final

from chaos.faults import Fault, plan
from chaos.members import Member, Report, Setting, suffer, workload
from harness.network import Network
from harness.ports import free_port
from harness.processes import RunError
from harness.releases import LAST_RELEASE, environment_of

MORE_MEMBERS: Final = 3
"""Beyond those of other groups, so that a member does not have all others for neighbours."""
ROUND_SECONDS: Final = 2.0


async def run_overlay(setting: Setting, count: int, _durability: str) -> Report:
    """Everything but the audit."""
    ports = {f"m{number}": free_port() for number in range(count + MORE_MEMBERS)}
    older = environment_of(LAST_RELEASE)
    async with Network() as network:
        join = [f"127.0.0.1:{await network.add(name, port)}" for name, port in ports.items()]
        config = setting.folder / "node.toml"
        config.write_text(f'stack = "cptcast"\njoin = {join}\n')
        members = [
            Member(name, port, setting.folder, ("--config", str(config), "--advertise", address))
            for (name, port), address in zip(ports.items(), join, strict=True)
        ]
        for member in members[1::2]:
            member.environment = older
        overlay = Overlay(setting, network, members)
        try:
            await overlay.run()
        finally:
            for member in members:
                member.destroy()
    return Report(overlay.faults, len(members), sum(member.runs for member in members), overlay.crashed)


class Overlay:
    """The members, of which one at a time is replaced. The second stays with the last release to the end."""

    def __init__(self, setting: Setting, network: Network, members: list[Member]) -> None:
        self.faults: Counter[str] = Counter()
        self.crashed: list[str] = []
        """The killed identities. An overlay has no journals and evicts nobody, so the audit must be told of these."""
        self._setting = setting
        self._network = network
        self._members = {member.name: member for member in members}
        self._stays_older = members[1]
        self._replacing = False

    async def run(self) -> None:
        """Start all, let the faults happen, wait until all hear all, and end all. Raises `RunError`."""
        setting, members = self._setting, list(self._members.values())
        for member in members:
            await member.start()
        await self._heard(members)
        faults = plan(list(self._members), setting.seconds, setting.seed, pause=setting.pause)
        await suffer(workload(lambda: members, setting.rate, setting.seed), map(self._strike, faults), setting)
        await self._heard(members)
        await asyncio.gather(*(member.end() for member in members))

    async def _strike(self, fault: Fault) -> None:
        await asyncio.sleep(fault.begins)
        member = self._members[fault.members[0]]
        kind = "scrape" if fault.kind in ("kill", "deploy") and self._replacing else fault.kind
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
            self._replacing = True
            if kind == "deploy" and member is not self._stays_older:
                member.environment = None
            if kind == "kill":
                self.crashed.append(member.identity)
            await member.restart(fault.lasts, gently=kind == "deploy")
            await self._heard([member])
            self._replacing = False

    async def _heard(self, speakers: list[Member]) -> None:
        """Wait until a line of each speaker has reached all others, and by causal order all that it had before."""
        deadline = time.monotonic() + self._setting.heal_seconds
        said: dict[Member, list[str]] = {speaker: [] for speaker in speakers}
        while said:
            if time.monotonic() > deadline:
                unheard = ", ".join(speaker.name for speaker in said)
                raise RunError(f"not all members have heard {unheard} within {self._setting.heal_seconds:.0f} s")
            # Again and again, since a member that is still joining is owed nothing.
            for speaker, lines in said.items():
                lines.append(speaker.say(marked=True))
            await asyncio.sleep(ROUND_SECONDS)
            for member in self._members.values():
                member.check()
            for speaker, lines in list(said.items()):
                if set(lines).intersection(*(each.marks for each in self._members.values() if each is not speaker)):
                    del said[speaker]
