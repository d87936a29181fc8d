"""Overlays and topics beside what their users would take instead: the CPU, bytes and latency of a delivery.

| Comparison | Systems | Peers | Group |
|---|---|---|---|
| `overlays` | `pc`, `cptcast` | hashicorp/memberlist | thirty members in one process, which all send |
| `topics` | `vcube-ps`, `locamu` | NATS, Mosquitto at QoS 0 | a publisher, two subscribers and a hub, each a process |

Payloads have 100 bytes, and come in bursts or at 20 a second. The systems of a comparison take turns, and the figures
are medians of the rounds. CPU time is that of all processes of a system, servers included, until its acknowledgements
have ended. What it spends while idle is taken off, as are its idle bytes. Bytes include the headers of TCP/IP.

A message that is lost, repeated or out of its sender's order ends the run. Only memberlist promises neither order nor
arrival, so its losses are counted. It also gossips on a timer, so read its CPU together with its latency.

It needs Linux. Each system gets a network namespace, which needs root. Without one, bytes are not counted.
A peer whose toolchain or server is missing is skipped. `bench_delivery` and `bench_quiet` set TCB beside NATS.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from benchmarks.peers.programs import (
    UnavailableError,
    enter_new_network,
    loopback_bytes,
    member_command,
    server_command,
)
from benchmarks.report import Case, write
from harness.ports import free_address
from harness.processes import Child, RunError

PATIENCE_S: Final = 120.0
IDLE_S: Final = 4.0


class PacedLoad(NamedTuple):
    """So many `rounds` of `burst` messages, one round every `pause_s`."""

    burst: int
    rounds: int
    pause_s: float


STEADY: Final = PacedLoad(1, 60, 0.05)


class Comparison(NamedTuple):
    """Systems that run the same loads. The first is the peer to which the ratios refer."""

    systems: tuple[str, ...]
    members: int
    senders: int
    """The first so many members send."""
    receivers: range
    bursts: PacedLoad
    tail_s: float
    """How long after the last delivery the systems still work on a load."""
    in_one_process: bool = False
    mixing_s: float = 0
    """How long the members exchange neighbours after their start."""


COMPARISONS: Final = {
    "overlays": Comparison(
        ("memberlist", "pc", "cptcast"),
        30,
        30,
        range(30),
        PacedLoad(200, 4, 0.3),
        1,
        in_one_process=True,
        mixing_s=135,
    ),
    "topics": Comparison(
        ("nats", "mosquitto", "vcube-ps", "locamu", "locamu(routed=true)"),
        4,
        1,
        range(1, 3),
        PacedLoad(20_000, 1, 0),
        3,
    ),
}


class MeasuredSystem:
    """The processes of one system. `benchmarks.peers` describes their input and output."""

    def __init__(self, name: str, comparison: Comparison) -> None:
        """Build what the system needs. Raises `UnavailableError`."""
        self.name = name
        self._comparison = comparison
        self._addresses = [free_address() for _ in range(comparison.members)]
        self._server = server_command(name, self._addresses[-1])
        self._command = member_command(name)
        self._members: dict[Child, range] = {}
        self._pids: list[int] = []
        self._is_isolated = False
        self._sent = 0
        self._idle = (0.0, 0.0)
        """The CPU seconds and the bytes of an idle second."""

    async def start(self, exits: AsyncExitStack, logs: Path) -> None:
        """Start all processes, and wait until they are ready. Raises `UnavailableError` and `RunError`."""
        self._is_isolated = enter_new_network()
        members = self._comparison.members
        if self._server:
            members -= 1
            server = await exits.enter_async_context(Child(f"{self.name} server", self._server, logs))
            self._pids.append(server.pid)
            while not any(word in server.log.read_text() for word in ("Server is ready", " running")):
                if not server.is_alive:
                    raise server.failure()
                await asyncio.sleep(0.1)
        share = members if self._comparison.in_one_process else 1
        for first in reversed(range(0, members, share)):
            places = range(first, first + share)
            line = [*self._command, str(first), str(places[-1]), str(self._comparison.senders), *self._addresses]
            child = await exits.enter_async_context(Child(f"{self.name} {first}", line, logs))
            self._members[child] = places
            self._pids.append(child.pid)
            await self._answer(child)
        await self._ask_all()

    async def _answer(self, child: Child) -> bytes:
        try:
            return await asyncio.wait_for(child.read_line(), PATIENCE_S)
        except TimeoutError:
            raise RunError(f"{child.name} has not answered for {PATIENCE_S:g} s: a message may be lost") from None

    async def _ask_all(self) -> list[bytes]:
        for child in self._members:
            child.tell("")
        return [await self._answer(child) for child in self._members]

    def _used(self) -> tuple[float, float]:
        """Return the CPU seconds and the bytes so far. Linux derives the id of a CPU clock from the process id."""
        cpu_s = sum(time.clock_gettime(~pid << 3 | 2) for pid in self._pids)
        return cpu_s, loopback_bytes(self._pids[0]) if self._is_isolated else 0

    async def rest(self) -> None:
        """Send nothing for a while, and note what that costs."""
        cpu_s, size = self._used()
        await asyncio.sleep(IDLE_S)
        cpu_s_after, size_after = self._used()
        self._idle = ((cpu_s_after - cpu_s) / IDLE_S, (size_after - size) / IDLE_S)

    async def measure(self, load: PacedLoad) -> dict[str, float]:
        """Run one load, and return its figures. Raises `RunError` if the deliveries are not the promised ones."""
        comparison = self._comparison
        numbers = range(self._sent, self._sent + load.burst * load.rounds)
        self._sent = numbers.stop
        due = {place: [n for n in numbers if n % comparison.senders != place] for place in comparison.receivers}
        began = time.monotonic()
        before = self._used()
        pacing = f"{load.burst} {load.rounds} {round(load.pause_s * 1e9)} {time.time_ns() + 50_000_000}"
        for child, places in self._members.items():
            child.tell(f"{numbers.start} {pacing} {sum(len(due.get(place, ())) for place in places)}")
        for child in self._members:
            await self._answer(child)
        await asyncio.sleep(comparison.tail_s)
        seconds = time.monotonic() - began
        cpu_s, size = (
            new - old - idle * seconds for new, old, idle in zip(self._used(), before, self._idle, strict=True)
        )
        words = [int(word) for report in await self._ask_all() for word in report.split()]
        arrived = defaultdict(list)
        for place, number in zip(words[::3], words[1::3], strict=True):
            arrived[place].append(number)
        lost = count_lost(self.name, due, arrived, comparison.senders)
        latencies = words[2::3]
        figures = {"cpu_us": cpu_s / len(latencies) * 1e6, "median_ms": median(latencies) / 1e6, "lost": lost}
        return figures | {"bytes": size / len(latencies)} if self._is_isolated else figures


def count_lost(system: str, due: dict[int, list[int]], arrived: dict[int, list[int]], senders: int) -> int:
    """Return how many deliveries are missing. Raises `RunError` for any fault that `system` promises not to have."""
    lost = 0
    for place in due.keys() | arrived.keys():
        wanted = due.get(place, [])
        got = arrived.get(place, [])
        lost += len(wanted) - len(got)
        if system == "memberlist":
            is_right = len(set(got) & set(wanted)) == len(got)
        else:
            # A stable sort keeps the order within each sender.
            is_right = sorted(got, key=lambda n: n % senders) == sorted(wanted, key=lambda n: n % senders)
        if not is_right:
            raise RunError(f"{system}: member {place} got {len(got)} messages, but not its {len(wanted)} in order")
    return lost


async def compare(
    comparison: Comparison, systems: list[MeasuredSystem], rounds: int, mixing_s: float | None
) -> list[Case]:
    """Run the systems of one comparison side by side, and give them each load in turn."""
    async with AsyncExitStack() as exits:
        logs = Path(exits.enter_context(tempfile.TemporaryDirectory()))
        running = []
        for system in systems:
            try:
                await system.start(exits, logs)
                running.append(system)
            except UnavailableError as error:
                _skip(system.name, error)
        await asyncio.sleep(comparison.mixing_s if mixing_s is None else min(mixing_s, comparison.mixing_s))
        # The first messages shape the tree of CPTCast, and warm all caches.
        await asyncio.gather(*(system.measure(PacedLoad(1, 4, 0.6)) for system in running))
        await asyncio.gather(*(system.rest() for system in running))
        cases = [Case(system.name, {}) for system in running]
        for label, load in (("burst", comparison.bursts), ("steady", STEADY)):
            runs = [{system.name: await system.measure(load) for system in running} for _ in range(rounds)]
            for case in cases:
                figures = _summary(case.name, comparison.systems[0], runs)
                case.figures.update((f"{label}_{column}", figure) for column, figure in figures.items())
        return cases


def _summary(system: str, peer: str, runs: list[dict[str, dict[str, float]]]) -> dict[str, float]:
    figures = {column: median(run[system][column] for run in runs) for column in runs[0][system]}
    figures["lost"] = sum(run[system]["lost"] for run in runs)
    if peer in runs[0]:
        ratios = (run[system]["cpu_us"] / run[peer]["cpu_us"] for run in runs)
        return {"cpu_us": figures["cpu_us"], "times_the_peer": median(ratios)} | figures
    return figures


def _skip(system: str, reason: UnavailableError) -> None:
    print(f"{system} is skipped: {reason}", file=sys.stderr)


def main() -> None:
    """Measure and report."""
    names = [name for comparison in COMPARISONS.values() for name in comparison.systems]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--systems", nargs="+", choices=names, default=names)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--mixing", type=float, metavar="SECONDS", help="wait less long for the overlays to settle")
    options = parser.parse_args()
    # All is built first, because a namespace reaches no package registry.
    built = defaultdict(list)
    for comparison in COMPARISONS.values():
        for name in (name for name in comparison.systems if name in options.systems):
            try:
                system = MeasuredSystem(name, comparison)
                built[comparison].append(system)
            except UnavailableError as error:
                _skip(name, error)
    cases = []
    for comparison, systems in built.items():
        cases += asyncio.run(compare(comparison, systems, options.rounds, options.mixing))
    write("peers", cases)


if __name__ == "__main__":
    main()
