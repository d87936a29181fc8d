"""Groups of 50 and 300 members on loopback sockets: idle CPU, throughput, latency, connections and memory.

The members of a group are spread over two processes, and up to ten of them send payloads of 100 bytes.

* Idle CPU is that of both processes. Overlays exchange neighbours for two minutes after a join; it is taken after that.
* Latency is from `broadcast` until another member's application has the message, at ten messages a second among 50
  members. The rate falls in proportion to the size, so that no message waits for a core.
* Throughput counts messages that reached every member, in bursts of 1,000, each after the last has arrived.
* Memory is the growth of the peak resident size, at the end.

A lost, repeated or reordered message ends the run. All cases take about 15 minutes; see `--stacks` and `--sizes`.
"""

import argparse
import asyncio
import logging
import multiprocessing
import resource
import statistics
import struct
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from multiprocessing.connection import Connection
from typing import Any

import causalcast
from benchmarks.report import Case, write
from causalcast.protocols import STACKS
from causalcast.runtime.limits import RESTING_S
from harness.ports import free_address

MESHES = (
    "tcb-dynamic",
    "tcb",
    "cbcast",
    "vcube-tree-tcb",
    "tcb-plumtree",
    "vcube-tree",
    "causal-aggregation",
    "vcube-ps",
)
LARGEST_MESH = 100
"""Members of these stacks list all others, and most connect to all: 300 would need 44,850 connections."""
SPARSE = ("pc", "prc", "cptcast", "locamu")
SIZES = (50, 300)
PROCESSES = 2
SENDERS = 10
FAN_OUT = 4
"""Children of a node of `locamu`."""
BURST = 1_000
PACED = 50
PACE_S = 0.002
"""The pause between two paced messages, for each member of the group."""
LOAD_S = 3.0
MIXING_S = 135.0
IDLE_S = 4.0
"""Two periods of the heartbeats of `MESHES`. The others idle for `RESTING_S`, the period of a tree's heartbeats."""
PATIENCE_S = 120.0
PAYLOAD = struct.Struct("!dII84x")
"""When it was sent, by which member, and its number there."""


class Worker:
    """The members of one process. Its public methods are the commands of `Cluster`."""

    def __init__(self, stack: str, addresses: Sequence[str]) -> None:
        self._stack = stack
        self._addresses = {f"m{place:03}": address for place, address in enumerate(addresses)}
        self._topic = "t" if stack in ("vcube-ps", "locamu") else ""
        self._groups: dict[int, causalcast.Group] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._sent = [0] * len(addresses)
        self._due = 0
        self._latencies: list[float] | None = None
        self._base = _peak_mib()

    async def open(self, place: int) -> None:
        """Start one member."""
        peers, addresses = dict(self._addresses), list(self._addresses.values())
        name = list(peers)[place]
        options: dict[str, Any] = {"listen": peers.pop(name), "stack": self._stack}
        if self._stack in MESHES:
            options["peers"] = peers
        elif place:
            options["join"] = addresses[(place - 1) // FAN_OUT if self._stack == "locamu" else 0]
        group = self._groups[place] = await causalcast.open(name, **options).__aenter__()
        self._tasks.append(asyncio.create_task(self._take(group)))

    async def subscribe(self) -> None:
        """Wait for the links of a mesh, and for subscriptions where the stack needs them."""
        for group in self._groups.values():
            while self._stack in MESHES and not all(link.connected for link in group.links()):
                await asyncio.sleep(0.1)
            if self._topic:
                self._due += 1
                group.subscribe(self._topic)
                await self._until_done()

    async def send(self, count: int, pace: float, begin: float) -> list[float]:
        """Send this process's share of `count` messages and wait for all; returns the latencies of paced ones."""
        self._latencies = [] if pace else None
        size = len(self._addresses)
        senders = min(SENDERS, size)
        for number in range(count):
            turn = number % senders
            place = turn * size // senders + (turn % PROCESSES if size >= PROCESSES * senders else 0)
            self._due += len(self._groups) - (place in self._groups)
            if place in self._groups:
                if pace:
                    await asyncio.sleep(begin + number * pace - time.monotonic())
                self._sent[place] += 1
                await self._groups[place].broadcast(
                    PAYLOAD.pack(time.monotonic(), place, self._sent[place]), self._topic
                )
        await self._until_done()
        return self._latencies or []

    async def cpu(self) -> float:
        """CPU seconds so far."""
        return time.process_time()

    async def connections(self) -> float:
        """Half of the ends of connections."""
        return sum(link.connected for group in self._groups.values() for link in group.links()) / 2

    async def memory(self) -> float:
        """MiB by which the peak has grown."""
        return _peak_mib() - self._base

    async def _until_done(self) -> None:
        while self._due > 0:
            await asyncio.sleep(0.002)
            for task in filter(asyncio.Task.done, self._tasks):
                task.result()

    async def _take(self, group: causalcast.Group) -> None:
        counts = [0] * len(self._addresses)
        async for event in group:
            if type(event) is causalcast.Delivered:
                sent, place, number = PAYLOAD.unpack(event.message.payload)
                counts[place] += 1
                if number != counts[place]:
                    raise RuntimeError(f"{group.name} got message {number} of member {place}, not {counts[place]}")
                self._due -= 1
                if self._latencies is not None:
                    self._latencies.append(time.monotonic() - sent)
            elif type(event) is causalcast.Subscribed:
                self._due -= 1


def _peak_mib() -> float:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / (2**20 if sys.platform == "darwin" else 2**10)


def _serve(pipe: Connection, stack: str, addresses: Sequence[str]) -> None:
    async def obey() -> None:
        worker = Worker(stack, addresses)
        while True:
            command, arguments = await asyncio.to_thread(pipe.recv)
            pipe.send(await asyncio.wait_for(getattr(worker, command)(*arguments), PATIENCE_S))

    logging.getLogger("causalcast").setLevel(logging.ERROR)
    asyncio.run(obey())


class Cluster:
    """One group, and its figures so far."""

    def __init__(self, stack: str, size: int) -> None:
        self.case = Case(f"{size} members, {stack}", {})
        self._size = size
        self._pipes: list[Connection] = []
        self._processes = []
        context = multiprocessing.get_context("spawn")
        addresses = [free_address() for _ in range(size)]
        for _ in range(PROCESSES):
            ours, theirs = context.Pipe()
            process = context.Process(target=_serve, args=(theirs, stack, addresses), daemon=True)
            process.start()
            theirs.close()
            self._pipes.append(ours)
            self._processes.append(process)
        # In a mesh the smaller name dials, so it starts later.
        for place in sorted(range(size), reverse=stack in MESHES):
            pipe = self._pipes[place % PROCESSES]
            pipe.send(("open", (place,)))
            pipe.recv()
        self.ask("subscribe")

    def ask(self, command: str, *arguments: object) -> list[Any]:
        """The answers of all processes to a method of `Worker`."""
        for pipe in self._pipes:
            pipe.send((command, arguments))
        return [pipe.recv() for pipe in self._pipes]

    def load(self) -> None:
        """Measure all but idle CPU."""
        figures = self.case.figures
        connections = sum(self.ask("connections"))
        pace_s = PACE_S * self._size
        self.ask("send", SENDERS, pace_s, time.monotonic())
        latencies = [each for part in self.ask("send", PACED, pace_s, time.monotonic() + pace_s) for each in part]
        cpu, begin, sent = sum(self.ask("cpu")), time.monotonic(), 0
        while time.monotonic() - begin < LOAD_S or sent < 2 * BURST:
            self.ask("send", BURST, 0, 0)
            sent += BURST
        figures["messages_a_second"] = sent / (time.monotonic() - begin)
        figures["cpu_us_a_delivery"] = (sum(self.ask("cpu")) - cpu) / sent / (self._size - 1) * 1e6
        figures["median_ms"] = statistics.median(latencies) * 1e3
        figures["p99_ms"] = statistics.quantiles(latencies, n=100)[-1] * 1e3
        figures["connections"] = connections
        figures["MiB_a_member"] = sum(self.ask("memory")) / self._size
        print(self.case.name, {name: round(figure, 2) for name, figure in figures.items()}, file=sys.stderr)

    def close(self) -> None:
        """End its processes."""
        for process in self._processes:
            process.kill()
        for process in self._processes:
            process.join()


def rest(clusters: Sequence[Cluster], seconds: float, figure: str) -> None:
    """Send nothing for so long, and note the percentage of a core that each group takes."""
    before = [sum(cluster.ask("cpu")) for cluster in clusters]
    time.sleep(seconds if clusters else 0)
    for cluster, cpu in zip(clusters, before, strict=True):
        cluster.case.figures[figure] = (sum(cluster.ask("cpu")) - cpu) / seconds * 100


def measure(wanted: Sequence[tuple[str, int]]) -> list[Case]:
    """The figures of each stack and size. Overlays and trees rest side by side; all load is measured in turn."""
    with ExitStack() as ending:
        clusters = {each: ending.enter_context(closing(Cluster(*each))) for each in wanted if each[0] in SPARSE}
        time.sleep(MIXING_S if any(STACKS[stack].session_links for stack, _ in clusters) else IDLE_S)
        rest(list(clusters.values()), RESTING_S, "idle_%_of_a_core")
        for each in (*clusters, *(each for each in wanted if each not in clusters)):
            if each not in clusters:
                clusters[each] = ending.enter_context(closing(Cluster(*each)))
                time.sleep(IDLE_S / 2)
                rest([clusters[each]], IDLE_S, "idle_%_of_a_core")
            clusters[each].load()
            clusters[each].close()
    return [clusters[each].case for each in wanted]


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--stacks", nargs="+", choices=(*MESHES, *SPARSE), default=(*MESHES, *SPARSE))
    parser.add_argument("--sizes", nargs="+", type=int, default=SIZES)
    arguments = parser.parse_args()
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (10_240 if files == resource.RLIM_INFINITY else files, files))
    wanted = [(stack, size) for size in arguments.sizes for stack in arguments.stacks]
    write("groups", measure([(stack, size) for stack, size in wanted if stack in SPARSE or size <= LARGEST_MESH]))


if __name__ == "__main__":
    main()
