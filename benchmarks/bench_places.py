"""What places save: six sites with each key at two, beside six that hold all. Values have 1,000 random bytes."""

from __future__ import annotations

import argparse
import random
import tempfile
import time
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.report import Case, write
from benchmarks.store.servers import cpu, fill, resident, wire
from causalcast.store.server.server import TRIM_S
from harness.store_sites import Cluster, SiteProcess, until

NAMES: Final = ("paris", "london", "lima", "quito", "tokyo", "seoul")
KEYS: Final = 60_000
VALUE_BYTES: Final = 1000
PLACES: Final = [f"--place={name}:*={name},{NAMES[at - 1]}" for at, name in enumerate(NAMES)]


def request(name: str, number: int) -> bytes:
    """A write of one site's own keys."""
    return wire("SET", f"{name}:{number:08}", random.randbytes(VALUE_BYTES))


def _sent(sites: list[SiteProcess]) -> int:
    return sum(site.client.info("causal")["total_net_repl_output_bytes"] for site in sites)


def _is_whole(site: SiteProcess) -> bool:
    figures = site.client.info("causal")
    return figures["sites_connected"] == len(NAMES) and not figures["places_incomplete"] + figures["places_changing"]


def measure(options: list[str], keys: int, pipeline: int) -> dict[str, float]:
    """Return the figures of a store whose sites write a sixth of the keys each."""
    with (
        tempfile.TemporaryDirectory() as folder,
        Cluster(Path(folder), "--set=compare-interval=0", *options, direct=True, journaled=False) as cluster,
    ):
        sites = [cluster.add(name) for name in NAMES]
        until(lambda: all(map(_is_whole, sites)), "the places")
        empty, sent, began = list(map(resident, sites)), _sent(sites), sum(map(cpu, sites))
        for site in sites:
            fill(site, partial(request, site.name), keys // len(sites), pipeline)
        for token in [site.causal("TOKEN") for site in sites]:
            for site in sites:
                site.causal("AFTER", token, 0)
        figures = {"sent_bytes": (_sent(sites) - sent) / keys, "cpu_us": 1e6 * (sum(map(cpu, sites)) - began) / keys}
        time.sleep(TRIM_S + 1)
        grown = max(resident(site) - before for site, before in zip(sites, empty, strict=True))
        return {"memory_mb": grown / 1e6, **figures}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=KEYS)
    keys, cases = parser.parse_args().keys, []
    for count, pipeline in ((keys, 16), (keys // 20, 1)):
        full, placed = measure([], count, pipeline), measure(PLACES, count, pipeline)
        placed["traffic_share"] = placed["sent_bytes"] / full["sent_bytes"]
        if count == keys:
            placed["memory_share"] = placed["memory_mb"] / full["memory_mb"]
        else:
            del full["memory_mb"], placed["memory_mb"]
        how = f"{count:,} keys, {pipeline} at a time"
        cases += Case(f"{how}: at all sites", full), Case(f"{how}: at two", placed)
    write("places", cases)


if __name__ == "__main__":
    main()
