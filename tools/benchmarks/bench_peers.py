"""The five systems beside what their users would take instead: the CPU, bytes and latency of a delivery.

| Comparison | Systems | Peers | Group |
|---|---|---|---|
| `mesh` | `tcb-dynamic`, also as a `Bus` or with a journal | NATS, pyzmq | four processes, which all send |
| `overlays` | `pc`, `cptcast` | hashicorp/memberlist | thirty members in one process, which all send |
| `topics` | `vcube-ps`, `locamu` | NATS, Mosquitto at QoS 0 | a publisher, two subscribers and a hub, each a process |
| `few_of_12`, `few_of_40` | buses of all five, and of the routed tree | NATS | so many members in one process |

Payloads have 100 bytes, and come in bursts, at 20 a second, or at one a second. The figures are medians of the rounds.
In bursts the systems take turns. At the low rates they run at once and send at different moments, so that all meet the
same machine. The last release runs beside each of the five systems.

In `few_of_12` and `few_of_40`, all members send, at 50 or 5 a second together, and each message has one reader. The
systems take turns. Members in one process share their wake-ups, so a system that writes to many of them looks cheaper
than it is between processes.

The overlays get the low rates right after their start, and all loads once they have *settled*. For two minutes after a
common start, all members exchange neighbours and the former links linger. A member of `pc` then floods over twice as
many links.

CPU time is that of all processes of a system, servers included: all that they spend during the load, and what they
spend above idling until their acknowledgements have ended. Bytes are counted in the same way, with the headers of
TCP/IP. The `net` figures leave out all idle CPU. A journal has the default durability.

A message that is lost, repeated or out of its sender's order ends the run. Only memberlist promises neither order nor
arrival, so its losses are counted. It also gossips on a timer, so read its CPU together with its latency.

It needs Linux. Each system gets a network namespace, which needs root. Without one, bytes are not counted.
A peer whose toolchain or server is missing is skipped.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import AsyncExitStack, nullcontext
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from benchmarks.peers import ONE_READER, reader_of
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
from harness.releases import LAST_RELEASE, environment_of

PATIENCE_S: Final = 120.0
IDLE_S: Final = 10.0
OLDER: Final = f" of {LAST_RELEASE}"
"""The end of the name of a system that runs the last release."""


class PacedLoad(NamedTuple):
    """So many `rounds` of `burst` messages, one round every `pause_s`."""

    burst: int
    rounds: int
    pause_s: float


LOW_RATES: Final = {"20 a second": PacedLoad(1, 120, 0.05), "1 a second": PacedLoad(1, 6, 1)}
FEW_READERS_RATES: Final = {"50 a second": PacedLoad(1, 200, 0.02), "5 a second": PacedLoad(1, 20, 0.2)}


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
    has_hub: bool = False
    """Whether the last member only relays. A peer's server then takes its place."""
    in_one_process: bool = False
    mixing_s: float = 0
    """How long the members exchange neighbours after their start. If they do, loads are given before and after."""
    has_one_reader: bool = False
    """Whether each message is for one member. Then there are no bursts, and loads are given only after the mixing."""


def _few_readers(members: int) -> Comparison:
    systems = ("nats", "tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu", "locamu(routed=true)")
    no_bursts = PacedLoad(0, 0, 0)
    return Comparison(
        systems, members, members, range(members), no_bursts, 3, in_one_process=True, mixing_s=135, has_one_reader=True
    )


COMPARISONS: Final = {
    "mesh": Comparison(
        ("nats", "pyzmq", "tcb-dynamic", "tcb-dynamic, bus", "tcb-dynamic, journal", "tcb-dynamic" + OLDER),
        4,
        4,
        range(4),
        PacedLoad(20_000, 1, 0),
        3,
    ),
    "overlays": Comparison(
        ("memberlist", "pc", "cptcast", "pc" + OLDER, "cptcast" + OLDER),
        30,
        30,
        range(30),
        PacedLoad(200, 4, 0.3),
        1,
        in_one_process=True,
        mixing_s=135,
    ),
    "topics": Comparison(
        ("nats", "mosquitto", "vcube-ps", "locamu", "locamu(routed=true)", "vcube-ps" + OLDER, "locamu" + OLDER),
        4,
        1,
        range(1, 3),
        PacedLoad(20_000, 1, 0),
        3,
        has_hub=True,
    ),
    "few_of_12": _few_readers(12),
    "few_of_40": _few_readers(40),
}


class MeasuredSystem:
    """The processes of one system. `benchmarks.peers` describes their input and output."""

    def __init__(self, name: str, comparison: Comparison) -> None:
        """Build what the system needs. Raises `UnavailableError`."""
        self.name = name
        self._comparison = comparison
        self._addresses = [free_address() for _ in range(comparison.members)]
        address = self._addresses[-1] if comparison.has_hub else free_address()
        self._server = server_command(name, address)
        if self._server and not comparison.has_hub:
            self._addresses.append(address)
        self._command = member_command(name.removesuffix(OLDER) + (ONE_READER if comparison.has_one_reader else ""))
        try:
            self._environment = environment_of(LAST_RELEASE) if name.endswith(OLDER) else None
        except RunError as error:
            raise UnavailableError(str(error)) from None
        self._members: dict[Child, range] = {}
        self._pids: list[int] = []
        self._is_isolated = False
        self._sent = 0
        self._idle = (0.0, 0.0)
        """The CPU seconds and the bytes of an idle second."""

    async def start(self, exits: AsyncExitStack, logs: Path) -> None:
        """Start all processes, and wait until they are ready. Raises `UnavailableError` and `RunError`."""
        self._is_isolated = enter_new_network()
        members = len(self._addresses)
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
            child = Child(f"{self.name} {first}", line, logs, cwd=logs)
            child.environment = self._environment
            await exits.enter_async_context(child)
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

    async def measure(self, load: PacedLoad, turn: asyncio.Lock | None = None) -> dict[str, float]:
        """Run one load, and return its figures. `turn` is held until the last delivery.

        Raises `RunError` if the deliveries are not the promised ones.
        """
        comparison = self._comparison
        numbers = range(self._sent, self._sent + load.burst * load.rounds)
        self._sent = numbers.stop
        due = {place: [n for n in numbers if n % comparison.senders != place] for place in comparison.receivers}
        if comparison.has_one_reader:
            readers = {n: reader_of(n, comparison.members) for n in numbers}
            due = {place: [n for n in numbers if readers[n] == place] for place in comparison.receivers}
        async with turn or nullcontext():
            began = time.monotonic()
            before = self._used()
            pacing = f"{load.burst} {load.rounds} {round(load.pause_s * 1e9)} {time.time_ns() + 50_000_000}"
            for child, places in self._members.items():
                child.tell(f"{numbers.start} {pacing} {sum(len(due.get(place, ())) for place in places)}")
            for child in self._members:
                await self._answer(child)
        load_s = load.rounds * load.pause_s or time.monotonic() - began
        await asyncio.sleep(comparison.tail_s)
        tail_s = time.monotonic() - began - load_s
        cpu_s, size = (
            new - old - idle * tail_s for new, old, idle in zip(self._used(), before, self._idle, strict=True)
        )
        async with turn or nullcontext():
            words = [int(word) for report in await self._ask_all() for word in report.split()]
        arrived = defaultdict(list)
        for place, number in zip(words[::3], words[1::3], strict=True):
            arrived[place].append(number)
        lost = count_lost(self.name, due, arrived, comparison.senders)
        latencies = words[2::3]
        figures = {"cpu_us": cpu_s / len(latencies) * 1e6, "median_ms": median(latencies) / 1e6, "lost": lost}
        figures["net_cpu_us"] = (cpu_s - self._idle[0] * load_s) / len(latencies) * 1e6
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


async def compare(comparison: Comparison, systems: list[MeasuredSystem], rounds: int) -> list[Case]:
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
        settled_at = time.monotonic() + comparison.mixing_s
        if comparison.has_one_reader:
            await asyncio.sleep(comparison.mixing_s)
            return await _give_loads(running, comparison.systems[0], FEW_READERS_RATES, rounds)
        loads = {"bursts": comparison.bursts, **LOW_RATES}
        if not comparison.mixing_s:
            return await _give_loads(running, comparison.systems[0], loads, rounds)
        # The bursts would outlast the mixing, because memberlist's driver waits for the messages that it loses.
        cases = await _give_loads(running, comparison.systems[0], LOW_RATES, rounds)
        await asyncio.sleep(settled_at - time.monotonic())
        settled = await _give_loads(running, comparison.systems[0], loads, rounds)
        return cases + [Case(f"settled, {case.name}", case.figures) for case in settled]


async def _give_loads(systems: list[MeasuredSystem], peer: str, loads: dict[str, PacedLoad], rounds: int) -> list[Case]:
    # The first messages shape the tree of CPTCast, and warm all caches.
    await asyncio.gather(*(system.measure(PacedLoad(1, 4, 0.6)) for system in systems))
    await asyncio.gather(*(system.rest() for system in systems))
    cases = []
    for label, load in loads.items():
        runs = [await _round(systems, load) for _ in range(rounds)]
        cases += [Case(f"{label}: {name}", _summary(name, peer, runs)) for name in runs[0]]
    return cases


async def _round(systems: list[MeasuredSystem], load: PacedLoad) -> dict[str, dict[str, float]]:
    """Give each system the load once, and return their figures by name."""
    turn = asyncio.Lock() if load.burst > 1 or load in FEW_READERS_RATES.values() else None

    async def measure(position: int, system: MeasuredSystem) -> tuple[str, dict[str, float]]:
        await asyncio.sleep(position * load.pause_s / len(systems))
        return system.name, await system.measure(load, turn)

    return dict(await asyncio.gather(*(measure(*each) for each in enumerate(systems))))


def _summary(system: str, peer: str, runs: list[dict[str, dict[str, float]]]) -> dict[str, float]:
    figures = {column: median(run[system][column] for run in runs) for column in runs[0][system]}
    figures["lost"] = sum(run[system]["lost"] for run in runs)
    if peer in runs[0]:
        figures["net_times_the_peer"] = median(run[system]["net_cpu_us"] / run[peer]["net_cpu_us"] for run in runs)
        ratios = (run[system]["cpu_us"] / run[peer]["cpu_us"] for run in runs)
        return {"cpu_us": figures["cpu_us"], "times_the_peer": median(ratios)} | figures
    return figures


def _skip(system: str, reason: UnavailableError) -> None:
    print(f"{system} is skipped: {reason}", file=sys.stderr)


def main() -> None:
    """Measure and report."""
    names = sorted({name for comparison in COMPARISONS.values() for name in comparison.systems})
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--comparisons", nargs="+", choices=COMPARISONS, default=COMPARISONS)
    parser.add_argument("--systems", nargs="+", choices=names, default=names)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    # All is built first, because a namespace reaches no package registry.
    built = defaultdict(list)
    for title in options.comparisons:
        comparison = COMPARISONS[title]
        for name in (name for name in comparison.systems if name in options.systems):
            try:
                system = MeasuredSystem(name, comparison)
                built[title].append(system)
            except UnavailableError as error:
                _skip(name, error)
    for title, systems in built.items():
        write(f"peers_{title}", asyncio.run(compare(COMPARISONS[title], systems, options.rounds)))


if __name__ == "__main__":
    main()
