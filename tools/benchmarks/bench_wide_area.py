"""Three sites on long links, beside a Redis primary with two replicas on the same links.

Paris and London are 10 ms apart, and Tokyo is 220 ms from both. Every link has 100 Mbit/s. The processes are real, and
so is TCP, see `harness.wide_area`. Values do not compress, and both servers sync every write. The figures are wall
times, since the links are what is measured. Without root, the benchmark says so and measures nothing.
"""

import argparse
import contextlib
import random
import statistics
import time
from collections.abc import Callable
from typing import Final

import redis

from benchmarks.report import Case, write
from causalcast.support.waiting import block_until
from harness.far_servers import PATIENCE_S, ROUND_TRIP_S, far_servers
from harness.processes import RunError
from harness.wide_area import isolate

VALUE_BYTES: Final = 10_000
PIPELINE: Final = 20
LARGE_WRITE_BYTES: Final = 3_000_000
SITES: Final = ("paris", "london", "tokyo")
IDLE_S: Final = 250
"""The periodic work of idle sites has come to rest after so long, and then repeats within as long."""
_noise: Final = random.Random(1).randbytes


def _bulk(options: tuple[str, ...] | None, megabytes: float) -> dict[str, tuple[float, float]]:
    """Return, for each way in which Tokyo gets a load, the seconds and the bytes that it took over those needed."""
    figures = {}
    with far_servers(options, "london") as servers:
        paris = servers.client("paris")
        for way in ("join", "live", "catch-up"):
            if way == "catch-up":
                servers.kill("tokyo")
            before = servers.carried_to("tokyo")
            began = time.monotonic()
            for first in range(0, int(megabytes * 1e6 / VALUE_BYTES), PIPELINE):
                pipeline = paris.pipeline(transaction=False)
                for number in range(first, first + PIPELINE):
                    pipeline.set(f"key:{number}", _noise(VALUE_BYTES))
                pipeline.execute()
            paris.set("mark", way)
            if way != "live":
                servers.await_mark("london", way)
                began = time.monotonic()
                servers.start("tokyo")
            servers.await_mark("tokyo", way)
            seconds = time.monotonic() - began
            time.sleep(4)  # for what still travels a second time
            figures[way] = seconds, (servers.carried_to("tokyo") - before) / (megabytes * 1e6)
    return figures


def _overhead(options: tuple[str, ...] | None) -> dict[str, float]:
    """Return the bytes on all links, with their headers: in an idle second, and for a SET of 100 bytes by itself.

    The latter is the difference between two rates, since the first write also ends the rest of the periodic work.
    """
    with far_servers(options, "london", "tokyo") as servers:
        paris = servers.client("paris")

        def bytes_per_s(seconds: int, sets_per_s: int) -> float:
            before = sum(map(servers.carried_to, SITES))
            began = time.monotonic()
            for _ in range(seconds * sets_per_s):
                paris.set("key:12345", _noise(100))
                time.sleep(1 / sets_per_s)
            time.sleep(0 if sets_per_s else seconds)
            return (sum(map(servers.carried_to, SITES)) - before) / (time.monotonic() - began)

        time.sleep(IDLE_S)
        idle = bytes_per_s(IDLE_S, 0)
        slower = bytes_per_s(60, 1)
        return {"an idle second": idle, "a single SET": (bytes_per_s(60, 3) - slower) / 2}


def _median_s(step: Callable[[], object], times: int) -> float:
    seconds = []
    for _ in range(times):
        began = time.monotonic()
        step()
        seconds.append(time.monotonic() - began)
    return statistics.median(seconds)


def _exact() -> list[Case]:
    """Measure the requests to an exact store whose leader is Paris."""
    with far_servers(
        ("--exact", "paris,london,tokyo", "--free", "visits", "--free", "mark"), "london", "tokyo"
    ) as servers:
        tokyo = servers.client("tokyo")
        london = servers.client("london")
        block_until(lambda: tokyo.info("causal")["homes_settled"], deadline=time.monotonic() + PATIENCE_S)

        def watched_write() -> None:
            with tokyo.pipeline() as pipeline:
                pipeline.watch("exact:watched")  # type: ignore[no-untyped-call]
                pipeline.get("exact:watched")
                pipeline.multi()
                pipeline.set("exact:watched", 1)
                pipeline.execute()

        def exact_write_s() -> float:
            """Return the median time of London's exact write, each of which follows a write of Tokyo."""
            seconds = []
            for _ in range(30):
                tokyo.incr("visits")
                time.sleep(0.1)
                seconds.append(_median_s(lambda: london.incr("exact:count"), 1))
            return statistics.median(seconds)

        cases = [Case("exact WATCH, GET, MULTI", {"round_trips": _median_s(watched_write, 5) / ROUND_TRIP_S})]
        before = servers.network.carried("tokyo", "paris") + servers.network.carried("tokyo", "london")
        with contextlib.suppress(redis.RedisError):
            tokyo.set("exact:large", _noise(LARGE_WRITE_BYTES))
        time.sleep(4)
        sent = servers.network.carried("tokyo", "paris") + servers.network.carried("tokyo", "london") - before
        cases.append(Case("an exact write of 3 MB, out of Tokyo", {"bytes_over_needed": sent / LARGE_WRITE_BYTES}))
        usual_s = exact_write_s()
        servers.network.set_down("tokyo", "london", down=True)
        time.sleep(5)
        beside_s = exact_write_s()
        figures = {"median_ms": 1000 * beside_s, "usual_ms": 1000 * usual_s}
        return [*cases, Case("an exact write while another link is down", figures)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=float, default=50)
    megabytes = parser.parse_args().megabytes
    try:
        isolate()
    except RunError as error:
        print(f"not measured: {error}")
        return
    ours = _bulk((), megabytes)
    theirs = _bulk(None, megabytes)
    cases = []
    for way, (seconds, bytes_over_needed) in ours.items():
        redis_s = theirs[way][0]
        figures = {"wall_s": seconds, "redis_seconds": redis_s, "times_redis": seconds / redis_s}
        cases.append(Case(f"{megabytes:g} MB, {way}", figures | {"bytes_over_needed": bytes_over_needed}))
    write("wide_area", [*cases, *_exact()])
    our_bytes = _overhead(())
    redis_bytes = _overhead(None)
    cases = [
        Case(what, {"bytes": size, "bytes_of_redis": redis_bytes[what], "times_redis": size / redis_bytes[what]})
        for what, size in our_bytes.items()
    ]
    write("wide_area_bytes", cases)


if __name__ == "__main__":
    main()
