"""What one client waits for a key of an exact store of three sites, beside an ordinary durable write.

Two stores run side by side, one with each durability, and their cases take turns. So a busy disk slows all alike.
"""

import argparse
import contextlib
import socket
import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.report import Case, write
from benchmarks.store.servers import cpu, wire
from harness.processes import RunError
from harness.store_sites import Cluster, SiteProcess, until

NAMES: Final = ("paris", "london", "tokyo")
OPTIONS: Final = ("--exact", ",".join(NAMES), "--free", "cache:*")
DURABILITIES: Final = ("every-message", "interval")
REQUESTS: Final = 60
"""In one round of one case. They must outlast the syncs that `interval` allows without a pause."""
ORDINARY: Final = "an ordinary write, every-message"


class Load(NamedTuple):
    """A request, and where it is sent."""

    store: list[SiteProcess]
    site: SiteProcess
    request: bytes


@contextlib.contextmanager
def _store(durability: str) -> Iterator[list[SiteProcess]]:
    options = *OPTIONS, f"--durability={durability}"
    with tempfile.TemporaryDirectory() as folder, Cluster(Path(folder), *options, direct=True) as cluster:
        sites = [cluster.add(name) for name in NAMES]
        until(lambda: all(site.client.info("causal")["homes_settled"] for site in sites), "the home")
        yield sites


def _loads(stores: dict[str, list[SiteProcess]]) -> dict[str, Load]:
    durable = stores["every-message"]
    loads = {ORDINARY: Load(durable, durable[0], wire("SET", "cache:a", "value"))}
    lock = wire("SET", "lock:a", "value")
    for durability, sites in stores.items():
        loads[f"a write at the home, {durability}"] = Load(sites, sites[0], lock)
        loads[f"a write at another site, {durability}"] = Load(sites, sites[-1], lock)
    loads["an exact read at another site"] = Load(durable, durable[-1], wire("GET", "lock:a"))
    return loads


def _round(load: Load) -> tuple[float, float]:
    """Return the median wait for a request, and the CPU of all sites for each, in seconds."""
    waits = []
    before = sum(map(cpu, load.store))
    with socket.create_connection(("127.0.0.1", load.site.port)) as link:
        for _ in range(REQUESTS):
            began = time.perf_counter()
            link.sendall(load.request)
            reply = link.recv(1024)
            waits.append(time.perf_counter() - began)
            if reply[:1] in b"-":
                raise RunError(f"{load.site.name} answered {reply!r}")
    return statistics.median(waits), (sum(map(cpu, load.store)) - before) / REQUESTS


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    rounds = parser.parse_args().rounds
    with contextlib.ExitStack() as stack:
        loads = _loads({each: stack.enter_context(_store(each)) for each in DURABILITIES})
        results = [{name: _round(load) for name, load in loads.items()} for _ in range(rounds)]
    cases = []
    for name in loads:
        figures = {
            "median_ms": 1000 * statistics.median(each[name][0] for each in results),
            "times_an_ordinary_write": statistics.median(each[name][0] / each[ORDINARY][0] for each in results),
            "all_sites_us": 1e6 * statistics.median(each[name][1] for each in results),
        }
        cases.append(Case(name, figures))
    write("homes", cases)


if __name__ == "__main__":
    main()
