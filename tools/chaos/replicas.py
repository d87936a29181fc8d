"""Replicas of the data types under kills, stops, cuts, joins, leaves and evictions; then all are compared."""

import asyncio
import json
import random
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Final

import msgspec
import typer

from chaos.faults import Fault, open_plan
from chaos.replica_member import Report
from harness.network import Network
from harness.ports import free_port
from harness.processes import RunError, SyncChild

FEWEST, FIRST, MOST = 3, 4, 6
PATIENCE_SECONDS: Final = 120.0


class Run:
    """The processes of one group. One change of membership is under way at a time; other faults overlap with it."""

    def __init__(self, network: Network, folder: Path, seed: int, rate: float) -> None:
        self.faults: Counter[str] = Counter()
        self.processes: dict[str, SyncChild] = {}
        self._network, self._folder, self._rate = network, folder, rate
        self._draw = random.Random(seed)
        self._ports: dict[str, int] = {}
        self._busy: set[str] = set()
        self._membership = asyncio.Lock()

    async def add(self) -> None:
        """Start a new member, and wait until it is one."""
        name = f"r{len(self._ports)}"
        self._ports[name] = free_port()
        await self._network.add(name, self._ports[name])
        self._start(name)
        await self._until(f"the join of {name}", lambda: self._report(name) is not None)

    async def inflict(self, fault: Fault) -> None:
        """Carry out a fault at its time, unless the group is too small or too large for it."""
        await asyncio.sleep(fault.begins)
        if fault.kind in ("reset", "partition"):
            names = self._draw.sample(sorted(self.processes), len(self.processes))
            side = self._draw.randrange(1, len(names))
            pairs = [frozenset((one, other)) for one in names[:side] for other in names[side:]]
            if fault.kind == "reset":
                self._network.reset(pairs[0])
            self._network.cut(pairs)
            await asyncio.sleep(fault.lasts)
            self._network.heal(pairs)
            self.faults[fault.kind] += 1
        elif fault.kind in ("kill", "stop"):
            await self._strike(fault)
        elif not self._membership.locked():
            async with self._membership:
                if fault.kind != "join" and len(self.processes) > FEWEST:
                    await self._strike(fault)
                elif len(self.processes) < MOST:
                    await self.add()
                    self.faults["join"] += 1

    async def compare(self) -> int:
        """End the writing, wait until all are equal and plain, and return the number of batches."""
        (self._folder / "rest").touch()

        def equal() -> bool:
            digests = {report.digest if (report := self._report(name)) else "" for name in self.processes}
            return len(digests) == 1 and "" not in digests

        await self._until("equal values without stamps at all members", equal)
        reports = list(filter(None, map(self._report, self.processes)))
        for report in reports:
            confirmed = (self._folder / f"{report.identity}.confirmed").stat().st_size
            if report.batches.get(report.identity, 0) - confirmed not in (0, 1):  # a kill may precede the last note
                raise RunError(f"{report.identity} confirmed {confirmed} batches, but the group has {report.batches}")
        return sum(reports[0].batches.values())

    async def _strike(self, fault: Fault) -> None:
        free = [name for name in self.processes if name not in self._busy and self._report(name)]
        if not free:
            return
        name = self._draw.choice(free)
        process = self.processes[name]
        self._busy.add(name)
        self.faults[fault.kind] += 1
        if fault.kind == "stop":
            process.send_signal(signal.SIGSTOP)
        elif fault.kind == "leave":
            (self._folder / f"{name}.leave").touch()
            await self._until(f"the leave of {name}", lambda: process.poll() is not None)
        elif fault.kind != "evict":
            process.kill()
            process.wait()
        await asyncio.sleep(fault.lasts)
        process.send_signal(signal.SIGCONT)
        if fault.kind not in ("kill", "stop"):
            await self._evict(name)  # a leaver too: behind a cut it may have gone unheard
        if fault.kind in ("leave", "loss"):
            del self.processes[name]
        elif fault.kind in ("kill", "absence"):
            self._start(name)
        if fault.kind in ("evict", "absence"):
            await self._until(f"the return of {name}", lambda: self._is_member(name))
        self._busy.remove(name)

    async def _evict(self, name: str) -> None:
        report = self._report(name)
        assert report is not None
        (self._folder / f"{report.identity}.evict").touch()
        await self._until(f"the eviction of {name}", lambda: not self._known(report.identity, name))

    def _is_member(self, name: str) -> bool:
        report = self._report(name)
        return report is not None and not (self._folder / f"{report.identity}.evict").exists()

    def _known(self, identity: str, name: str) -> bool:
        reports = [self._report(other) for other in self.processes if other != name]
        return any(report is None or identity in report.members for report in reports)

    def _start(self, name: str) -> None:
        options = {
            "folder": str(self._folder),
            "rate": self._rate,
            "name": name,
            "listen": f"127.0.0.1:{self._ports[name]}",
            "advertise": f"127.0.0.1:{self._network.ports[name]}",
            "join": [f"127.0.0.1:{self._network.ports[other]}" for other in self.processes if other != name],
            "journal": str(self._folder / f"{name}.journal"),
            "durability": "interval",
        }
        with (self._folder / f"{name}.log").open("ab") as log:
            command = [sys.executable, "-m", "chaos.replica_member", json.dumps(options)]
            self.processes[name] = SyncChild(command, stderr=log)

    def _report(self, name: str) -> Report | None:
        path = self._folder / f"{name}.json"
        report = msgspec.json.decode(path.read_bytes(), type=Report) if path.exists() else None
        return report if report and report.pid == self.processes[name].pid else None

    async def _until(self, awaited: str, condition: Callable[[], bool]) -> None:
        end = time.monotonic() + PATIENCE_SECONDS
        while True:
            for name, process in self.processes.items():
                if (process.poll() or 0) > 0:
                    raise RunError(f"{name} failed: {(self._folder / f'{name}.log').read_text()[-2000:]}")
            if condition():
                return
            if time.monotonic() > end:
                raise RunError(f"waited {PATIENCE_SECONDS:g} s for {awaited}; see {self._folder}")
            await asyncio.sleep(0.1)


async def _run(folder: Path, seconds: float, seed: int, rate: float) -> str:
    async with Network() as network:
        run = Run(network, folder, seed, rate)
        try:
            for _ in range(FIRST):
                await run.add()
            async with asyncio.TaskGroup() as faults:
                for fault in open_plan(seconds, seed):
                    faults.create_task(run.inflict(fault))
            batches = await run.compare()
        finally:
            for process in run.processes.values():
                process.kill()
                process.wait()
    counts = ", ".join(f"{kind} {count}" for kind, count in sorted(run.faults.items()))
    return f"faults: {counts}\n{len(run.processes)} replicas are equal after {batches:,} batches, with no stamp left"


def main(
    seconds: Annotated[float, typer.Option(min=1, help="How long things go wrong.")] = 200,
    seed: Annotated[int, typer.Option(help="Decides the faults.")] = 1,
    rate: Annotated[float, typer.Option(min=0.1, help="Batches a second at each member.")] = 30,
    out: Annotated[Path, typer.Option(help="Gets a folder of journals and logs.")] = Path("build/chaos"),
) -> None:
    """Exits with 0 if all replicas end equal, with whole batches, plain values and every confirmed write."""
    out.mkdir(parents=True, exist_ok=True)
    try:
        print(asyncio.run(_run(Path(tempfile.mkdtemp(prefix="replicas-", dir=out)), seconds, seed, rate)))
    except* RunError as errors:
        sys.exit(f"chaos: {errors.exceptions[0]}")


if __name__ == "__main__":
    typer.run(main)
