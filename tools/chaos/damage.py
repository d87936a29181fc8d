"""A difference is planted in one site's memory while clients write: `python -m chaos.damage --keys 200000`.

The sites must name its key within a minute, with their default settings, and one `CAUSAL RESYNC` must mend it.
"""

import argparse
import contextlib
import random
import shutil
import sys
import threading
import time
from pathlib import Path
from typing import Final

import redis

from harness.processes import RunError
from harness.store_sites import Cluster, SiteProcess, connect, until

FIND_SECONDS: Final = 60.0
KEYS_AT_ONCE: Final = 2_000
PAUSE_SECONDS: Final = 0.002
"""Between two writes at one site."""


def _write(site: SiteProcess, keys: int, over: threading.Event) -> None:
    client = connect(site.port)
    while not over.wait(PAUSE_SECONDS):
        with contextlib.suppress(redis.RedisError):  # it is copying
            client.set(f"key {random.randrange(keys)}", site.name)


def _run(cluster: Cluster, keys: int) -> float:
    """Return the seconds until the difference was named."""
    paris, tokyo, _ = map(cluster.add, ("paris", "tokyo", "lima"))
    for first in range(0, keys, KEYS_AT_ONCE):
        paris.client.mset({f"key {number}": number for number in range(first, first + KEYS_AT_ONCE)})
    paris.client.set("damaged", "right")
    cluster.converge()
    over = threading.Event()
    writers = [threading.Thread(target=_write, args=(site, keys, over)) for site in cluster.sites]
    for writer in writers:
        writer.start()
    try:
        began = time.monotonic()
        tokyo.damage("damaged")
        until(lambda: paris.causal("DIFFERENCES"), "the difference to be found", FIND_SECONDS)
        seconds = time.monotonic() - began
        if (named := paris.causal("DIFFERENCES")) != [[b"tokyo", 0, b"damaged"]]:
            raise RunError(f"paris names {named}")
        tokyo.causal("RESYNC", "paris")
        until(lambda: tokyo.log.read_text().count("is ready") == 2, "the new copy")
    finally:
        over.set()
        for writer in writers:
            writer.join()
    until(lambda: len({site.causal("DIGEST") for site in cluster.sites}) == 1, "equal sites")
    return seconds


def main() -> int:
    """Run; the status is 1 if it fails. Journals and logs stay in build/chaos-damage."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=200_000)
    keys, folder = parser.parse_args().keys, Path("build/chaos-damage").resolve()
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    try:
        with Cluster(folder, "--durability=interval") as cluster:
            print(f"ok     a difference among {keys:,} keys was named after {_run(cluster, keys):.0f} s, and mended")
    except (RunError, TimeoutError) as error:
        sys.exit(f"chaos: {error}; see {folder}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
