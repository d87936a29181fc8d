"""The CPU for each command at a site over that at Redis, on keys of 100,000 elements.

Both have a journal that is synced once a second. A case runs once to warm up, and is then repeated in one pipeline for
about 20 ms of the site's CPU. The median of three such rounds counts, since one may meet work that earlier cases have
left. The cases that write or remove much run once, on a site at rest, up to their reply.
Every case is printed, and the report has a line for each group. A *cliff* costs over 20 times Redis's CPU and over
100 µs, or over 100 ms where Redis takes under 10. Run with `python -m benchmarks.bench_commands`.
"""

import argparse
import socket
import statistics
import time
from collections.abc import Sequence
from typing import Final, NamedTuple

from benchmarks.report import Case, write
from benchmarks.store import servers
from benchmarks.store.command_cases import ONCE, REPEATED, filling
from benchmarks.store.servers import Server, wire
from harness.processes import RunError
from harness.store_sites import until

ROUNDS: Final = 3
ROUND_S: Final = 0.02
MAX_REPETITIONS: Final = 100
FALLING_ASLEEP_S: Final = 0.001
IDLE_S: Final = 0.5
IDLE_SHARE: Final = 0.02
"""A site is idle once it has used less than this share of a core for `IDLE_S`."""
FILLING_STEP: Final = 50
_END: Final = b"the end of the case"
_READ_BYTES: Final = 2**20


class Cost(NamedTuple):
    """The seconds of CPU for one case."""

    line: str
    site: float
    redis: float

    @property
    def ratio(self) -> float:
        """The site's CPU, with Redis's as 1."""
        return self.site / self.redis

    @property
    def is_cliff(self) -> bool:
        """Whether users who come from Redis would be surprised by the cost."""
        is_slow = self.ratio > 20 and self.site > 100e-6
        stops_the_site = self.site > 0.1 and self.redis < 0.01
        return is_slow or stops_the_site


def requests_of(line: str, size: int, repetition: int) -> list[list[str]]:
    """Return the words of each request in one repetition of a case."""
    text = line.format(size=size, half=size // 2, tenth=size // 10, i=repetition + 1, at=repetition * 7919 % size)
    return [request.split() for request in text.split(";")]


def _run(server: Server, line: str, size: int, repetitions: range) -> float:
    """Return a server's seconds of CPU for each repetition of a case. Raises `RunError` if it begins with an error."""
    requests = b"".join(wire(*words) for each in repetitions for words in requests_of(line, size, each))
    with socket.create_connection(("127.0.0.1", server.port)) as link:
        _exchange(link, b"")  # accepting the connection is no part of the case
        before = _cpu_so_far(server)
        replies = _exchange(link, requests)
        seconds = _cpu_so_far(server) - before
    if replies.startswith(b"-"):
        raise RunError(f"{line}: the server answered {replies[:200]!r}")
    return seconds / len(repetitions)


def _cpu_so_far(server: Server) -> float:
    """Return a server's CPU time once it sleeps. Linux adds the time of a running process only at its next tick."""
    time.sleep(FALLING_ASLEEP_S)
    return servers.cpu(server)


def _exchange(link: socket.socket, requests: bytes) -> bytearray:
    link.sendall(requests + wire("ECHO", _END))
    replies = bytearray()
    while not replies.endswith(_END + b"\r\n"):
        if not (more := link.recv(_READ_BYTES)):
            raise RunError("the server has closed the connection")
        replies += more
    return replies


def _repeated(site: Server, redis: Server, line: str, size: int) -> Cost:
    seconds = _run(site, line, size, range(1))
    _run(redis, line, size, range(1))
    rounds: list[Cost] = []
    done = 1
    for _ in range(ROUNDS):
        count = max(1, int(ROUND_S / max(seconds, ROUND_S / MAX_REPETITIONS)))
        rounds.append(Cost(line, *(_run(server, line, size, range(done, done + count)) for server in (site, redis))))
        seconds = min(seconds, rounds[-1].site)
        done += count
    return Cost(line, statistics.median(each.site for each in rounds), statistics.median(each.redis for each in rounds))


def _once(site: Server, redis: Server, line: str, size: int) -> Cost:
    _rest(site)
    return Cost(line, *(_run(server, line, size, range(1)) for server in (site, redis)))


def _rest(site: Server) -> None:
    """Wait until a site has done the work that earlier cases have left, that of its journal's thread included."""

    def is_idle() -> bool:
        before = servers.cpu(site)
        time.sleep(IDLE_S)
        return servers.cpu(site) - before < IDLE_SHARE * IDLE_S

    servers.rest([site])
    until(is_idle, "an idle site")


def _summary(group: str, costs: Sequence[Cost]) -> Case:
    for cost in costs:
        figures = f"{cost.site * 1e6:10,.0f} µs, Redis {cost.redis * 1e6:9,.1f}, {cost.ratio:6.1f} times"
        print(f"{cost.line:60.60} {figures}{', a cliff' * cost.is_cliff}", flush=True)
    return _figures(group, costs)


def _figures(group: str, costs: Sequence[Cost]) -> Case:
    ratios = [cost.ratio for cost in costs]
    figures = {"cases": len(costs), "median_over_redis": statistics.median(ratios), "most_over_redis": max(ratios)}
    return Case(group, figures | {"cliffs": sum(cost.is_cliff for cost in costs)})


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size", type=int, default=100_000, help="the elements of each large key, at least 5,000")
    size = parser.parse_args().size
    journal = "--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"
    with servers.sites(1, "interval") as (site,), servers.redis("redis-server", *journal) as (redis,):
        site.client.config_set("compare-interval", 0)
        requests = [wire(*words) for words in filling(size)]
        for server in (redis, site):
            servers.fill(server, requests.__getitem__, len(requests), FILLING_STEP)
        cases = []
        every: list[Cost] = []
        for group, lines in REPEATED.items():
            _rest(site)
            costs = [_repeated(site, redis, line, size) for line in lines]
            cases.append(_summary(group, costs))
            every += costs
        costs = [_once(site, redis, line, size) for line in ONCE]
        cases.append(_summary("large writes and removals", costs))
    write("commands", [*cases, _figures("all", every + costs)])


if __name__ == "__main__":
    main()
