"""The latency of SET followed by `WAIT 1` at one of two sites, over that at a Redis with one replica.

Both sync each write on both servers: the default durability stands beside `appendfsync always`. Each client waits for
each reply. The two systems take turns, and each figure is the median of the rounds.

Run with `python -m benchmarks.bench_wait`.
"""

import argparse
import asyncio
import time
from statistics import mean, median
from typing import Final

from benchmarks.bench_one_client import replicated_redis
from benchmarks.report import Case, write
from benchmarks.store.servers import rest, sites, wire
from harness.processes import RunError

CLIENTS: Final = {"one client": 1, "50 clients": 50}
PATIENCE_MS: Final = 10_000


async def _client(port: int, key: str, writes: int) -> list[float]:
    """Return the seconds that each of so many `writes` takes with its WAIT."""
    steps = (wire("SET", key, "x" * 100), b"+OK\r\n"), (wire("WAIT", 1, PATIENCE_MS), b":1\r\n")
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    seconds = []
    try:
        for _ in range(writes):
            began = time.perf_counter()
            for request, expected in steps:
                writer.write(request)
                if (reply := await reader.readline()) != expected:
                    raise RunError(f"the server answered {reply!r}, not {expected!r}")
            seconds.append(time.perf_counter() - began)
    finally:
        writer.close()
    return seconds


async def latency_ms(port: int, clients: int, writes: int) -> float:
    """Return the mean of the median latencies of concurrent `clients`."""
    seconds = await asyncio.gather(*(_client(port, f"key:{number}", writes) for number in range(clients)))
    return 1000 * mean(map(median, seconds))


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--writes", type=int, default=60, help="of each client in one round")
    options = parser.parse_args()
    cases = []
    with sites(2, "every-message") as group, replicated_redis("always", replicas=1) as primary:
        rest(group)
        for name, clients in CLIENTS.items():
            rounds = [
                [asyncio.run(latency_ms(server.port, clients, options.writes)) for server in (group[0], primary)]
                for _ in range(options.rounds)
            ]
            figures = {
                "redis_ms": median(theirs for _, theirs in rounds),
                "store_ms": median(ours for ours, _ in rounds),
                "latency_over_redis": median(ours / theirs for ours, theirs in rounds),
            }
            cases.append(Case(name, figures))
    write("wait", cases)


if __name__ == "__main__":
    main()
