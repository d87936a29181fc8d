"""LoCaMu beside the systems it is compared with: 511 nodes in a binary tree at 10 Mb/s, 32 publishers, 255 groups."""

from __future__ import annotations

import time

from benchmarks.report import Case, write
from causalcast.lab.metrics.tree import SYSTEMS, tree_load


def main() -> None:
    cases = []
    for system in SYSTEMS:
        started = time.process_time()
        load = tree_load(system, nodes=511, groups="subtrees", publishers=32, rate=100, mbps=10, f=1, link_ms=1)
        cpu = time.process_time() - started
        figures = {"deliveries_per_virtual_s": load.deliveries_per_second, "metadata_bytes": load.metadata_bytes}
        cases.append(Case(system, figures | {"cpu_s": cpu}))
    write("tree", cases)


if __name__ == "__main__":
    main()
