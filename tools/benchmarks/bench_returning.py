"""What a site's absence and its idleness cost: the CPU of catching up, of a restart, and of two idle sites.

* Catching up: one of two sites is stopped while a client sends a mix of six kinds of writes to the other. The figure is
  the CPU of its next start, without the imports, until it serves clients. A client that waits for each reply makes a
  batch of each command, which is the dearest case.
* Restarting: the CPU of a start after a kill, without the imports, with one long list.
* Idling: the share of a core that a site takes while a comparison of its keys is under way.

`--scale 0.1` runs a tenth of the sizes.
"""

import argparse
import time
from typing import Final

from benchmarks.report import Case, write
from benchmarks.store.servers import cpu, fill, imports, rest, sites, wire
from causalcast.datatypes.comparing.comparer import COMPARE_S

COMMANDS: Final = 480_000
SINGLE_COMMANDS: Final = 48_000
KEYS: Final = 10_000
"""Of each kind, among which the commands choose."""
LIST_ELEMENTS: Final = 1_000_000
PUSHED_AT_ONCE: Final = 10
IDLE_KEYS: Final = 1_000_000
IDLE_S: Final = 40.0


def request(number: int) -> bytes:
    """Return one of the mixed writes."""
    key = number * 7919 % KEYS
    kinds = (
        ("SET", f"string:{key}", "x" * 100),
        ("INCR", f"counter:{key}"),
        ("HSET", f"hash:{key}", f"field{number % 7}", "x" * 20),
        ("SADD", f"set:{key}", number % 19),
        ("ZADD", f"zset:{key}", number, number % 19),
        ("LPUSH", "list", "x" * 20),
    )
    return wire(*kinds[number % len(kinds)])


def catching_up(commands: int, at_once: int) -> Case:
    """Measure the return of a site that has missed so many commands, which were sent `at_once` at a time."""
    with sites(2, "interval") as (writer, absent):
        rest([writer, absent])
        absent.end()
        fill(writer, request, commands, at_once)
        absent.start()
        seconds = cpu(absent) - imports(absent)
        assert absent.client.llen("list") == writer.client.llen("list")
    return Case(f"catching up {commands:,} commands, {at_once} in a batch", {"cpu_s": seconds})


def restarting(elements: int) -> Case:
    """Measure the start of a single site that was killed with one list of so many elements."""
    with sites(1, "interval") as (site,):
        fill(site, push, elements // PUSHED_AT_ONCE)
        rest([site])
        site.kill()
        site.start()
        seconds = cpu(site) - imports(site)
        assert site.client.llen("long") == elements
    return Case(f"restarting with a list of {elements:,}", {"cpu_s": seconds})


def push(number: int) -> bytes:
    """Return a request that adds `PUSHED_AT_ONCE` elements to the long list."""
    first = number * PUSHED_AT_ONCE
    return wire("RPUSH", "long", *(f"{each:010}" for each in range(first, first + PUSHED_AT_ONCE)))


def idling(keys: int) -> Case:
    """Measure two sites with so many keys. The figure is that of the dearer one."""
    with sites(2, "interval") as group:
        for site in group:
            site.client.config_set("compare-interval", 0)
        fill(group[0], lambda number: wire("SET", f"key:{number}", "x" * 100), keys)
        rest(group)
        for site in group:
            site.client.config_set("compare-interval", round(1000 * COMPARE_S))
        time.sleep(COMPARE_S + 2)  # until the last snapshot is written, and a comparison has begun
        before = [cpu(site) for site in group]
        time.sleep(IDLE_S)
        seconds = max(cpu(site) - start for site, start in zip(group, before, strict=True))
    return Case(f"idling with {keys:,} keys", {"idle_%_of_a_core": 100 * seconds / IDLE_S})


def main() -> None:
    """Measure all cases."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=1.0)
    scale = parser.parse_args().scale
    cases = [catching_up(round(COMMANDS * scale), 20), catching_up(round(SINGLE_COMMANDS * scale), 1)]
    write("returning", [*cases, restarting(round(LIST_ELEMENTS * scale)), idling(round(IDLE_KEYS * scale))])


if __name__ == "__main__":
    main()
