"""The CPU time, throughput and latency of the bus, beside the fastest peers for Python.

* `latency`: `Bus` and `SyncBus` on TCB, beside Zenoh, nats-core, nats-py and redis-py.
* `latency_sizes`: `Bus` on each of the five protocols, with payloads from 1 kB to 1 MB, beside Zenoh.

Each system has four processes on loopback. The first publishes, in one burst or at 200 messages a second, and the
other three subscribe. Those that use asyncio run on uvloop. `breadth_member.Member` says how each peer is used.

The CPU time is that of all processes, a server included, divided by the deliveries. It runs until half a second after
the last delivery, so that acknowledgements count. The throughput is the deliveries per second from the first timed
publication to the last delivery. The latency is the time from the call that publishes a message to its delivery, so in
a burst it is mostly the wait behind earlier messages. The systems take turns. The percentiles are those of all rounds
together, and each other figure is the median of the rounds. A lost message makes the run hang.

It needs Linux. Run with `python -m benchmarks.bench_latency`, or name one of the two tables.
"""

import argparse
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from statistics import median, quantiles
from typing import Final, NamedTuple, override

from benchmarks.bench_breadth import SETTLING_S, TAIL_S, System, write_lines
from benchmarks.latency_member import STREAMS, Stream
from benchmarks.report import Case, write

MEMBERS: Final = 4
PEERS: Final = ("zenoh", "nats_core", "nats", "redis")
PROTOCOLS: Final = ("tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu")
TABLES: Final = {
    "latency": (["bus", "sync_bus", *PEERS], ["100 B", "10 kB", "200 a second"]),
    "latency_sizes": ([*(f"bus:{each}" for each in PROTOCOLS), "zenoh"], ["1 kB", "10 kB", "100 kB", "1 MB"]),
}
"""The systems and the loads of each table."""
BASE: Final = " (base)"
"""Ends the name of a system that runs the sources of `--base`."""


class Round(NamedTuple):
    cpu_us: float
    per_second: float
    latencies_us: list[float]


def round_of(stream: Stream, cpu_us: float, sent: Sequence[float], arrived: Sequence[Sequence[float]]) -> Round:
    """Return the figures of a round, from the times of the publisher and of each subscriber."""
    latencies = [(end - start) * 1e6 for times in arrived for start, end in zip(sent, times, strict=True)]
    timed = (stream.messages - stream.stride + 1) * len(arrived)
    seconds = max(times[-1] for times in arrived) - sent[0]
    return Round(cpu_us / (stream.messages * len(arrived)), timed / seconds, latencies)


def figures_of(system: str, rounds: Sequence[dict[str, Round]]) -> dict[str, float]:
    """Return the figures of one system, with its CPU time as a multiple of that of each peer in the same round."""
    own = [each[system] for each in rounds]
    percentiles = quantiles([latency for each in own for latency in each.latencies_us], n=100, method="inclusive")
    figures = {
        "cpu_us": median(each.cpu_us for each in own),
        "per_second": median(each.per_second for each in own),
        "median_us": percentiles[49],
        "p99_us": percentiles[98],
    }
    others = {peer: peer for peer in PEERS if system not in PEERS} | {"base": system + BASE}
    for name, other in others.items():
        if other in rounds[0]:
            figures[f"times_{name}"] = median(each[system].cpu_us / each[other].cpu_us for each in rounds)
    return figures


class TimedSystem(System):
    """Members that report when they publish and receive."""

    def __init__(self, name: str, exits: ExitStack, sources: str | None = None) -> None:
        """With `sources`, the members import causalcast from that folder."""
        self._prefix = [] if sources is None else ["env", f"PYTHONPATH={sources}"]
        super().__init__(name, MEMBERS, exits)

    def run_round(self, load: str) -> Round:
        """Run one round of a load."""
        publisher, *subscribers = self._members
        order = [f"{load}\n".encode()]
        for each in subscribers:
            write_lines(each, order, None)
            self._line_of(each)
        began = self._cpu_ns()
        write_lines(publisher, order, None)
        sent, *arrived = ([*map(float, self._line_of(each).split())] for each in self._members)
        time.sleep(TAIL_S)
        return round_of(STREAMS[load].on(self._name), (self._cpu_ns() - began) / 1000, sent, arrived)

    @override
    def _command(self, name: str, number: int) -> list[str]:
        return [*self._prefix, sys.executable, "-m", "benchmarks.latency_member", name, str(number), *self._addresses]


def _compare(names: Sequence[str], loads: Sequence[str], rounds: int, base: str | None) -> Iterator[Case]:
    with ExitStack() as exits:
        systems = {}
        for name in names:
            systems[name] = TimedSystem(name, exits)
            if base is not None and name not in PEERS:
                systems[name + BASE] = TimedSystem(name, exits, base)
        time.sleep(SETTLING_S)
        for load in loads:
            # The first round warms up.
            _, *results = [{name: each.run_round(load) for name, each in systems.items()} for _ in range(1 + rounds)]
            yield from (Case(f"{load}: {name}", figures_of(name, results)) for name in systems)


def main() -> None:
    """Run the tables that the command line names, or both."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tables", nargs="*", choices=TABLES)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--system", action="append", help="only these, such as zenoh or bus:locamu; repeatable")
    parser.add_argument("--load", action="append", choices=STREAMS, help="only these; repeatable")
    parser.add_argument("--base", metavar="SRC", help="also measure the causalcast in this folder of another checkout")
    options = parser.parse_args()
    for name in options.tables or TABLES:
        systems, loads = TABLES[name]
        write(name, [*_compare(options.system or systems, options.load or loads, options.rounds, options.base)])


if __name__ == "__main__":
    main()
