"""One client that waits for each reply, as a web worker does: CPU for a write at a site, over that at Redis.

The site is one of three, and Redis has two replicas. The default durability stands beside `appendfsync always`, and
`interval` beside `everysec`. The two take turns, and each figure is the median of the rounds. CPU is that of all
threads of the process that the client talks to. Run it on a quiet machine: a site's periodic work counts too, and on a
busy machine fewer writes share that.
"""

import argparse
import contextlib
import itertools
import socket
import statistics
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from benchmarks.report import Case, write
from benchmarks.store.servers import RedisProcess, Server, cpu, redis, rest, sites, wire
from harness.processes import RunError
from harness.store_sites import until

SERVERS: Final = 3
APPENDFSYNC: Final = {"every-message": "always", "interval": "everysec"}
"""By durability, the setting of Redis that promises the same."""
COMMANDS: Final[dict[str, Callable[[int], bytes]]] = {
    "SET": lambda number: wire("SET", f"key:{number}", "x" * 100),
    "INCR": lambda number: wire("INCR", f"counter:{number % 50}"),
}


@contextlib.contextmanager
def replicated_redis(appendfsync: str, replicas: int = SERVERS - 1) -> Iterator[RedisProcess]:
    """A Redis whose replicas are connected."""
    options = "--appendonly", "yes", "--appendfsync", appendfsync, "--repl-diskless-sync-delay", "0"
    with contextlib.ExitStack() as stack:
        (primary,) = stack.enter_context(redis("redis-server", *options))
        for _ in range(replicas):
            follows = "--replicaof", "127.0.0.1", str(primary.port)
            (replica,) = stack.enter_context(redis("redis-server", *options, *follows))
            until(partial(_is_linked, replica), "a replica of Redis")
        yield primary


def _is_linked(replica: RedisProcess) -> bool:
    return bool(replica.client.info("replication")["master_link_status"] == "up")


def cost_us(server: Server, requests: list[bytes]) -> float:
    """Send the requests one by one, and return the microseconds of the server's CPU for each."""
    with socket.create_connection(("127.0.0.1", server.port)) as link, link.makefile("rb") as replies:
        before = cpu(server)
        for request in requests:
            link.sendall(request)
            if (reply := replies.readline()).startswith(b"-"):
                raise RunError(f"the server answered {reply!r}")
        return (cpu(server) - before) / len(requests) * 1e6


def measure(durability: str, rounds: int, writes: int) -> Iterator[Case]:
    """Yield a case for each command."""
    numbers = itertools.count()
    with sites(SERVERS, durability) as group, replicated_redis(APPENDFSYNC[durability]) as primary:
        rest(group)
        for name, command in COMMANDS.items():
            ours = []
            theirs = []
            for _ in range(rounds):
                requests = [command(next(numbers)) for _ in range(writes)]
                ours.append(cost_us(group[0], requests))
                theirs.append(cost_us(primary, requests))
            figures = {
                "redis_us": statistics.median(theirs),
                "store_us": statistics.median(ours),
                "cpu_over_redis": statistics.median(mine / other for mine, other in zip(ours, theirs, strict=True)),
            }
            yield Case(f"{name}, {durability}", figures)


def main() -> None:
    """Measure both modes of durability."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--writes", type=int, default=400, help="in one round")
    options = parser.parse_args()
    write("one_client", [case for mode in APPENDFSYNC for case in measure(mode, options.rounds, options.writes)])


if __name__ == "__main__":
    main()
