"""What a threaded program pays for a call of `SyncReplica`, beside redis-py with a Redis on loopback.

Both sides append each write to a file before they answer, and neither waits for the disk. The CPU of Redis includes its
server. The two take turns, so that the machine's noise hits both.
"""

import gc
import statistics
import tempfile
import time
from collections.abc import Callable

from benchmarks.report import Case, write
from benchmarks.store import servers
from causalcast import datatypes

CALLS = 500
ROUNDS = 7


def _cpu_us(call: Callable[[], object], server: servers.Server) -> float:
    """Return the microseconds of CPU for one call, in this process and in the server."""
    before = time.process_time() + servers.cpu(server)
    for _ in range(CALLS):
        call()
    return (time.process_time() + servers.cpu(server) - before) / CALLS * 1e6


def main() -> None:
    """Measure each call on both sides, and report the medians."""
    with (
        tempfile.TemporaryDirectory() as folder,
        servers.redis("redis-server", "--appendonly", "yes") as (server,),
        datatypes.SyncReplica(datatypes.open("web", listen="127.0.0.1:0", journal=f"{folder}/journal")) as replica,
    ):
        client = server.client
        replica.map("sessions")["ada"] = "x" * 100
        client.hset("sessions", "ada", "x" * 100)
        calls = {
            "read a field": (lambda: replica.map("sessions").get("ada"), lambda: client.hget("sessions", "ada")),
            "increment in a map": (
                lambda: replica.map("cart").counter("tea").increment(),
                lambda: client.hincrby("cart", "tea"),
            ),
        }
        gc.freeze()
        cases = []
        for name, (ours, theirs) in calls.items():
            rounds = [(_cpu_us(ours, server), _cpu_us(theirs, server)) for _ in range(ROUNDS)]
            call_us, redis_us = map(statistics.median, zip(*rounds, strict=True))
            cases.append(Case(name, {"call_us": call_us, "redis_us": redis_us}))
    write("blocking", cases)


if __name__ == "__main__":
    main()
