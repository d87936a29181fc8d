"""What places save: six sites with each key at two, beside six that hold all. Values have 1,000 random bytes."""

import argparse
import random
import tempfile
import time
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.report import Case, write
from benchmarks.store.servers import fill, resident, wire
from causalcast.store.server.server import TRIM_S
from harness.store_sites import Cluster, SiteProcess, until

NAMES: Final = ("paris", "london", "lima", "quito", "tokyo", "seoul")
KEYS: Final = 60_000
SINGLE_KEYS: Final = 1200
PIPELINE: Final = 50
VALUE_BYTES: Final = 1000
PLACES: Final = [f"{name}:*={name},{NAMES[at - 1]}" for at, name in enumerate(NAMES)]


def request(name: str, number: int) -> bytes:
    """A write of one site's own keys."""
    return wire("SET", f"{name}:{number:08}", random.randbytes(VALUE_BYTES))


def _sent(sites: list[SiteProcess]) -> int:
    return sum(site.client.info("causal")["total_net_repl_output_bytes"] for site in sites)


def _is_whole(site: SiteProcess) -> bool:
    figures = site.client.info("causal")
    return figures["sites_connected"] == len(NAMES) and not figures["places_incomplete"] + figures["places_changing"]


def _traffic(sites: list[SiteProcess], keys: int, pipeline: int) -> float:
    """Have each site write a sixth of the keys; returns the bytes that pass between all sites for each."""
    before = _sent(sites)
    for site in sites:
        fill(site, partial(request, site.name), keys // len(sites), pipeline)
    for token in [site.causal("TOKEN") for site in sites]:
        for site in sites:
            site.causal("AFTER", token, 0)
    return (_sent(sites) - before) / keys


def measure(options: list[str], keys: int) -> dict[str, float]:
    with (
        tempfile.TemporaryDirectory() as folder,
        Cluster(Path(folder), "--set=compare-interval=0", *options, direct=True, journaled=False) as cluster,
    ):
        sites = [cluster.add(name) for name in NAMES]
        until(lambda: all(map(_is_whole, sites)), "the places")
        empty, pipelined = list(map(resident, sites)), _traffic(sites, keys, PIPELINE)
        time.sleep(TRIM_S + 1)
        grown = max(resident(site) - before for site, before in zip(sites, empty, strict=True))
        return {"memory_mb": grown / 1e6, "pipelined_bytes": pipelined, "single_bytes": _traffic(sites, SINGLE_KEYS, 1)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=KEYS)
    keys = parser.parse_args().keys
    full = measure([], keys)
    cases = [Case(f"{keys:,} keys at all sites", full)]
    for title, option in (("each at two", "--place"), ("each at two, strict", "--strict-place")):
        placed = measure([f"{option}={each}" for each in PLACES], keys)
        cases += [Case(title, placed), Case("share", {name: placed[name] / full[name] for name in full})]
    write("places", cases)


if __name__ == "__main__":
    main()
