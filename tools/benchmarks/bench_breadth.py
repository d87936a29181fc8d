"""Each interface beside NATS, redis-py and pyzmq, with a process for each member.

* `breadth`: four members of TCB, which all read all topics, under each of `breadth_member.LOADS`.
* `breadth_few`: forty members, which publish in turn, 50 messages a second in all. Each message has one reader.

A figure is the CPU time of all processes of a system, its server included, divided by the deliveries at other members.
It runs until half a second after the last delivery, so that acknowledgements count. The systems take turns, and a ratio
is the median of the rounds' ratios to NATS. A node's input and output are lines, and the CPU time of their writer and
reader does not count. Only a node has `Stable` events. A lost message makes the run hang.
It needs Linux, and skips pyzmq if that is not installed.

Run with `python -m benchmarks.bench_breadth`, or name one of the two tables.
"""

import argparse
import importlib.util
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Final, override

from benchmarks.breadth_member import ALL_LOADS, LOADS, ONE_READER
from benchmarks.peers.programs import server_command
from benchmarks.report import Case, write
from harness.ports import free_address
from harness.processes import SyncChild, running

SYSTEMS: Final = ("nats", "redis", "pyzmq", "bus", "sync_bus", "group", "sync_group", "node")
FEW_READERS_SYSTEMS: Final = ("nats", "bus", "bus:locamu(routed=true)")
SETTLING_S: Final = 3.0
"""For so long after their start, the members make their connections."""
TAIL_S: Final = 0.5


class System:
    """The processes of one system."""

    def __init__(self, name: str, members: int, exits: ExitStack) -> None:
        self._name = name
        self._exits = exits
        self._processes: list[SyncChild] = []
        self._addresses = [free_address() for _ in range(members)]
        self._due = [0] * members
        if name in ("nats", "nats_core"):
            self._start(server_command("nats", self._addresses[0]), stderr=subprocess.DEVNULL)
        elif name == "redis":
            host, _, port = self._addresses[0].partition(":")
            self._start(["redis-server", "--bind", host, "--port", port, "--save", ""])
        time.sleep(TAIL_S * len(self._processes))
        self._members = [self._start(self._command(name, number)) for number in range(members)]
        self._wait_until_ready()

    def measure(self, name: str) -> float:
        """Run one round of a load, and return the microseconds of CPU time for a delivery."""
        members = len(self._members)
        shares = [ALL_LOADS[name].share_of(number, members, self._name) for number in range(members)]
        addressed = Counter(topic for share in shares for topic, _ in share)
        owed = [
            addressed[f"to{number}"] if name == ONE_READER else addressed.total() - len(share)
            for number, share in enumerate(shares)
        ]
        began = self._cpu_ns()
        self._run(name, shares, owed)
        time.sleep(TAIL_S)
        return (self._cpu_ns() - began) / sum(owed) / 1000

    def _start(self, line: list[str], stderr: int | None = None) -> SyncChild:
        pipe = subprocess.PIPE
        self._processes.append(self._exits.enter_context(running(line, stdin=pipe, stdout=pipe, stderr=stderr)))
        return self._processes[-1]

    def _command(self, name: str, number: int) -> list[str]:
        return [sys.executable, "-m", "benchmarks.breadth_member", name, str(number), *self._addresses]

    def _wait_until_ready(self) -> None:
        self._expect(b"ready\n")

    def _run(self, name: str, shares: list[list[tuple[str, bytes]]], owed: list[int]) -> None:
        for number, member in enumerate(self._members):
            self._due[number] += owed[number]
            write_lines(member, [f"{self._due[number]} {name}\n".encode()], None)
        self._expect(b"done\n")

    def _expect(self, line: bytes) -> None:
        for member in self._members:
            if (found := self._line_of(member)) != line:
                raise SystemExit(f"{member.args!r} has printed {found!r} instead of {line!r}")

    def _line_of(self, member: SyncChild) -> bytes:
        line: bytes = member.stdout.readline() if member.stdout else b""
        if not line:
            raise SystemExit(f"{member.args!r} has ended")
        return line

    def _cpu_ns(self) -> int:
        files = (file for each in self._processes for file in Path(f"/proc/{each.pid}/task").glob("*/schedstat"))
        return sum(int(file.read_text().split()[0]) for file in files)


class Nodes(System):
    """Members that are `causalcast node`."""

    @override
    def _command(self, name: str, number: int) -> list[str]:
        peers = ",".join(f"m{each}={address}" for each, address in enumerate(self._addresses))
        where = ["--listen", self._addresses[number], "--peers", peers]
        return [sys.executable, "-m", "causalcast", name, f"m{number}", *where, "--topics", "--log-level", "error"]

    @override
    def _wait_until_ready(self) -> None:
        """A node says nothing. The first round waits for it."""

    @override
    def _run(self, name: str, shares: list[list[tuple[str, bytes]]], owed: list[int]) -> None:
        def read(member: SyncChild, deliveries: int, broadcasts: int) -> None:
            assert member.stdout is not None
            while deliveries or broadcasts:
                start = member.stdout.readline()[:30]
                if not start:
                    raise SystemExit(f"{member.args!r} has ended")
                deliveries -= b'"delivered"' in start
                broadcasts -= b'"broadcast"' in start

        with ThreadPoolExecutor(2 * len(self._members)) as pool:
            work = []
            for member, share, count in zip(self._members, shares, owed, strict=True):
                lines = [b"pub %s %s\n" % (topic.encode(), payload) for topic, payload in share]
                work.append(pool.submit(write_lines, member, lines, ALL_LOADS[name].pause_s))
                work.append(pool.submit(read, member, count, len(share)))
            for each in work:
                each.result()


def write_lines(member: SyncChild, lines: list[bytes], pause_s: float | None) -> None:
    """Write to the input of `member`, all at once or with a pause after each line."""
    assert member.stdin is not None
    for part in lines if pause_s else [b"".join(lines)]:
        member.stdin.write(part)
        member.stdin.flush()
        time.sleep(pause_s or 0)


def _compare(names: Iterable[str], members: int, loads: Iterable[str], rounds: int) -> list[Case]:
    cases = []
    with ExitStack() as exits:
        systems = {name: (Nodes if name == "node" else System)(name, members, exits) for name in names}
        time.sleep(SETTLING_S)
        for load in loads:
            # The first round warms up.
            _, *costs = [{name: each.measure(load) for name, each in systems.items()} for _ in range(1 + rounds)]
            ratios = {name: median(each[name] / each["nats"] for each in costs) for name in systems if name != "nats"}
            cases.append(Case(load, {"nats_us": median(each["nats"] for each in costs), **ratios}))
    return cases


def main() -> None:
    """Run the tables that the command line names, or both."""
    systems = [name for name in SYSTEMS if name != "pyzmq" or importlib.util.find_spec("zmq")]
    tables = {"breadth": (systems, 4, [*LOADS]), "breadth_few": ([*FEW_READERS_SYSTEMS], 40, [ONE_READER])}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tables", nargs="*", metavar="TABLE")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    for name in options.tables or tables:
        write(name, _compare(*tables[name], options.rounds))


if __name__ == "__main__":
    main()
