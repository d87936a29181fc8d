"""The store beside `redis-server`: CPU for a request, memory, restart, and the longest step.

Valkey is measured too if `valkey-server` is on the PATH, and a BullMQ job if `bullmq` is installed.
One row in a few seconds: `python -m benchmarks.bench_store hset --pipelines 16 --rounds 1`.
"""

import argparse
import contextlib
import importlib.util
import shutil
from collections.abc import Sequence
from typing import Final

from benchmarks.report import Case, write
from benchmarks.store import requests, sizes
from benchmarks.store.servers import Server, redis, sites

DURABLE: Final = {"durable-set": "set", "durable-hset": "hset"}
"""Rows with the default durability, beside `appendfsync always`."""
DURABLE_SHARE: Final = 0.25
TABLES: Final[dict[str, list[str]]] = {
    "requests": [*requests.WORKLOADS],
    "values": [*requests.LARGE_VALUES],
    "durable": [*DURABLE],
    "memory": [*sizes.SHAPES],
    "pauses": [*sizes.PAUSES],
}


def costs(rows: Sequence[str], options: argparse.Namespace, *, durable: bool) -> list[Case]:
    """The CPU for these rows' requests."""
    log = ("--appendonly", "yes", "--appendfsync", "always") if durable else ()
    with contextlib.ExitStack() as stack:
        servers: dict[str, Sequence[Server]] = {"redis": stack.enter_context(redis("redis-server", *log))}
        servers["store"] = stack.enter_context(sites(3, "every-message" if durable else ""))
        if valkey := shutil.which(options.valkey):
            servers["valkey"] = stack.enter_context(redis(valkey, *log))
        scale = options.scale * (DURABLE_SHARE if durable else 1)
        return list(requests.measure(rows, servers, options.pipelines, options.rounds, scale))


def main() -> None:
    listing = "\n".join(f"{table}: {' '.join(rows)}" for table, rows in TABLES.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=listing, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("rows", nargs="*", default=[*TABLES], help="tables or rows, listed below; by default all")
    parser.add_argument("--rounds", type=int, default=5, help="for each cost of a request")
    parser.add_argument("--pipelines", type=int, nargs="+", default=[16, 1], metavar="DEPTH")
    parser.add_argument(
        "--scale", type=float, default=1, help="a factor for the numbers of requests, keys and elements"
    )
    parser.add_argument("--valkey", default="valkey-server", metavar="PROGRAM")
    options = parser.parse_args()
    wanted = [row for each in options.rows for row in TABLES.get(each, [each])]
    if unknown := set(wanted).difference(*TABLES.values()):
        parser.error(f"there is no row {min(unknown)}; there are\n{listing}")
    if "bullmq" in wanted and not importlib.util.find_spec("bullmq"):
        print("The BullMQ job is left out: pip install bullmq")
        wanted = [row for row in wanted if row != "bullmq"]
    rows = {table: [row for row in wanted if row in known] for table, known in TABLES.items()}
    if rows["requests"]:
        write("store", costs(rows["requests"], options, durable=False))
    if rows["values"]:
        write("store_values", costs(rows["values"], options, durable=False))
    if rows["durable"]:
        write("store_durable", costs([DURABLE[row] for row in rows["durable"]], options, durable=True))
    if rows["memory"]:
        write("store_memory", [sizes.memory(row, options.scale) for row in rows["memory"]])
    if rows["pauses"]:
        write("store_pauses", [case for row in rows["pauses"] for case in sizes.PAUSES[row](options.scale)])


if __name__ == "__main__":
    main()
