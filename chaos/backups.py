"""Backups under load and faults: `python -m chaos.backups --seconds 120`.

A client at each site moves amounts between accounts of several types in transactions, so their sum is 0. It also counts
up, and notes the other sites' counts that it has seen. Each backup is loaded into `redis-server`. There the sum must be
0, and no note may be ahead of its count: such a file would have a write without its cause.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import random
import re
import secrets
import shutil
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import redis

from chaos.store import suffering, verdict
from harness.store_sites import PATIENCE_S, Cluster, SiteProcess, connect, redis_server

NAMES: Final = ("paris", "tokyo", "lima")
ACCOUNTS: Final = 20_000
LEDGER_FIELDS: Final = 5000
"""So many make a collection that a forked process writes."""
FAULTS: Final = ("", "cut", "kill", "", "full disk", "kill")
_HOMED: Final = "{homed}"
_LEDGER: Final = "account:ledger"
_PADDING: Final = {f"pad{number}": 0 for number in range(LEDGER_FIELDS)}


def work(site: SiteProcess, rng: random.Random, done: threading.Event) -> int:
    """Write until `done`; returns the number of transactions."""
    client, count = connect(site.port, socket_timeout=2), 0
    while not done.wait(0.002):
        with contextlib.suppress(redis.RedisError):
            seen, amount, pipeline = (
                client.mget(f"count:{name}" for name in NAMES),
                rng.randrange(99),
                client.pipeline(),
            )
            if rng.random() < 0.05:
                pipeline.incrby(f"{_HOMED}a", amount).decrby(f"{_HOMED}b", amount).execute()
            pipeline.decrby(f"account:{rng.randrange(ACCOUNTS)}", 3 * amount)
            pipeline.hincrby(f"account:h{rng.randrange(500)}", "f", amount)
            pipeline.zincrby(f"account:z{rng.randrange(500)}", amount, "m")
            pipeline.hincrby(rng.choice((_LEDGER, "account:h0")), rng.randrange(9), amount)
            pipeline.incr(f"count:{site.name}").rpush(f"log:{site.name}", 1)
            pipeline.set(f"seen:{site.name}", b" ".join(each or b"0" for each in seen)).execute()
            count += 1
    return count


def judge(client: Any) -> dict[str, bool]:
    """Return what holds of a loaded backup."""
    total = sum(int(each or 0) for each in client.mget(f"account:{number}" for number in range(ACCOUNTS)))
    reads = client.pipeline(transaction=False)
    for key in client.keys("account:[hlz]*"):
        reads.zmscore(key, ["m"]) if key.startswith(b"account:z") else reads.hvals(key)
    total += sum(map(int, itertools.chain.from_iterable(reads.execute())))
    counts = [int(client.get(f"count:{name}") or 0) for name in NAMES]
    notes = [map(int, note.split()) for name in NAMES if (note := client.get(f"seen:{name}"))]
    return {
        "whole": client.dbsize() > ACCOUNTS,
        "untorn": total == 0 and counts == [client.llen(f"log:{name}") for name in NAMES],
        "untorn at a home": sum(int(each or 0) for each in client.mget(f"{_HOMED}a", f"{_HOMED}b")) == 0,
        "causal": all(seen <= count for note in notes for seen, count in zip(note, counts, strict=True)),
    }


def back_up(site: SiteProcess, way: str) -> Path | None:
    """Return the file of a new backup, or after a failure the one that is there."""
    file = site.folder / f"{site.name}.rdb"
    if way == "redis-cli":
        line = ["redis-cli", "-p", str(site.port), "--rdb", str(fetched := site.folder / "fetched.rdb")]
        if subprocess.run(line, capture_output=True, timeout=PATIENCE_S, check=False).returncode == 0:
            return fetched
    else:
        with contextlib.suppress(redis.RedisError):
            connect(site.port).save()
    return file if file.exists() else None


def main() -> int:
    """Run; status 1 if a check fails. Journals, logs and backups stay in build/chaos-backups."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=120)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6))
    options, folder = parser.parse_args(), Path("build/chaos-backups").resolve()
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    rng, done, held, files = random.Random(options.seed), threading.Event(), Counter[str](), 0
    moments = set()
    with Cluster(folder, f"--home={_HOMED}*={','.join(NAMES)}") as cluster, ThreadPoolExecutor() as pool:
        sites = [cluster.add(name, f"--set=dbfilename={name}.rdb") for name in NAMES]
        sites[0].client.mset({f"account:{number}": 0 for number in range(ACCOUNTS)})
        cluster.converge()
        workers = [pool.submit(work, site, random.Random(rng.random()), done) for site in sites]
        try:
            end, faults = time.monotonic() + options.seconds, itertools.cycle(FAULTS)
            for turn in itertools.takewhile(
                lambda turn: turn < len(FAULTS) or time.monotonic() < end, itertools.count()
            ):
                site, fault = rng.choice(sites), next(faults)
                with contextlib.suppress(redis.RedisError):  # the ledger is large in every other backup
                    site.client.hset(_LEDGER, mapping=_PADDING) if turn % 2 else site.client.hdel(_LEDGER, *_PADDING)
                with suffering(cluster, site, fault) if fault else contextlib.nullcontext():
                    found = [back_up(site, "save")]
                found.append(back_up(rng.choice(sites), rng.choice(("save", "redis-cli"))))
                for file in filter(None, found):
                    with redis_server("--dir", str(folder), "--dbfilename", file.name) as port:
                        held.update(name for name, holds in judge(connect(port)).items() if holds)
                        moments.add(tuple(connect(port).mget(f"count:{name}" for name in NAMES)))
                    files += 1
        finally:
            done.set()
        print(f"seed {options.seed}; {sum(each.result() for each in workers):,} transactions", flush=True)
    return verdict(
        {
            f"{files} backups of {len(moments)} moments load in redis-server": held["whole"]
            == files
            < 3 * len(moments),
            "no transaction in them is torn": held["untorn"] == held["untorn at a home"] == files,
            "no write in them lacks its cause": held["causal"] == files,
            "no site logged a defect": not any(re.search("Traceback|defect", site.log.read_text()) for site in sites),
        }
    )


if __name__ == "__main__":
    sys.exit(main())
