"""What a backup costs a site that has many keys: CPU, the longest turn of its event loop, and memory. Linux only."""

import argparse
import contextlib
import random
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from benchmarks.report import Case, write
from benchmarks.store.servers import cpu, fill, longest_step, resident, rest, sites, wire
from causalcast.store.server.server import TRIM_S
from harness.store_sites import SiteProcess, connect

KEYS: Final = 1_000_000
LARGE_ELEMENTS: Final = 100_000
PIPELINE: Final = 50


def request(number: int) -> bytes:
    """A fifth of the keys are hashes, and the others strings of 100 bytes."""
    if number % 5:
        return wire("SET", f"s:{number:08}", "x" * 100)
    return wire("HSET", f"h:{number:08}", "name", "value-0123", "visits", number)


def _forked(site: SiteProcess) -> int:
    """The bytes of memory that a site's children do not share with it."""
    pid, size = site.process.pid, 0
    with contextlib.suppress(OSError):
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            size += sum(map(int, re.findall(r"Private_Dirty: +(\d+)", Path(f"/proc/{child}/smaps_rollup").read_text())))
    return size * 1024


def measure(title: str, site: SiteProcess, keys: int, *, writing: bool) -> Case:
    rest([site])
    time.sleep(TRIM_S + 1)
    before, began, peak, writes = resident(site), cpu(site), 0, 0
    longest_step(site)
    with ThreadPoolExecutor() as pool:
        saving = pool.submit(connect(site.port, socket_timeout=None).save)
        while not saving.done():
            if writing:
                fill(site, lambda _: request(random.randrange(keys // 5) * 5 + 1), PIPELINE)
                writes += PIPELINE
            else:
                time.sleep(0.01)
            peak = max(peak, resident(site) + _forked(site))
        saving.result()
    figures = {"cpu_s": cpu(site) - began, "longest_step_ms": longest_step(site), "resident_mb": before / 1e6}
    return Case(title, figures | {"more_memory_percent": 100 * (peak / before - 1), "writes": writes})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=KEYS)
    keys = parser.parse_args().keys
    with sites(1) as (site,):
        fill(site, request, keys)
        cases = [measure(f"{keys:,} keys, a fifth of them hashes", site, keys, writing=False)]
        cases.append(measure("while a client writes to random keys", site, keys, writing=True))
        fill(site, lambda at: wire("ZADD", "board", at, f"member:{at}"), LARGE_ELEMENTS)
        cases.append(measure(f"with a sorted set of {LARGE_ELEMENTS:,} too", site, keys, writing=False))
    write("backup", cases)


if __name__ == "__main__":
    main()
