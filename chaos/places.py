"""Places that move while sites are killed, stopped, cut off and lose their disks: `python -m chaos.places`.

The two registers of the sessions have different places, so their history tests the order across places. The keys `eu:*`
never have tokyo among their sites, although its clients use them.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import random
import re
import secrets
import shutil
import sys
import threading
import time
from collections import Counter
from pathlib import Path
from typing import Any, Final

import redis

from chaos.store import CLOCKS, FAULTS, Sessions, suffering, verdict
from harness.store_sites import PATIENCE_S, Cluster, SiteProcess, connect, until

PATTERNS: Final = ("eu:*", "session:0", "session:1")
MARKER: Final = "only-in-europe"
BALLAST_KEYS: Final = 3000
_EXPECTED: Final = "PLACEDOWN|TRYAGAIN|TIMEOUT|MISCONF|BACKLOG|cannot be reached"


class Workload:
    """The requests, and what must be true of them in the end."""

    def __init__(self, sites: list[SiteProcess], rng: random.Random) -> None:
        self._clients = [connect(site.port, socket_timeout=1) for site in sites]
        self._rng, self._numbers = rng, itertools.count(1)
        self.sessions = Sessions("session", sites[0].client, with_tokens=True)
        self.outcomes: Counter[str] = Counter()
        self.counted: set[int] = set()
        self.unread = 0
        """Writes that the connection's next command did not see."""

    def run(self, seconds: float) -> None:
        """Work for a while; a site that gives no reply is left alone for a second."""
        end, resting = time.monotonic() + seconds, dict.fromkeys(range(len(self._clients)), 0.0)
        while (now := time.monotonic()) < end:
            at = self._rng.choice([each for each, since in resting.items() if now > since + 1] or [0])
            try:
                self._step(self._clients[at], next(self._numbers))
                self.outcomes["done"] += 1
            except redis.RedisError as error:
                code = re.search(_EXPECTED, f"{type(error).__name__.upper()} {error}")
                if code is None and isinstance(error, redis.ResponseError):
                    raise
                self.outcomes[code[0] if code else "no reply"] += 1
                resting[at] = time.monotonic() - 0.9 * isinstance(error, redis.ResponseError)

    def _step(self, client: Any, number: int) -> None:
        match self._rng.randrange(6):
            case 0:
                client.pipeline().incr("eu:count").sadd("eu:counted", number).set("eu:note", MARKER).execute()
                self.counted.add(number)
                self.unread += not client.sismember("eu:counted", number)
            case 1:
                key = f"eu:{self._rng.randrange(BALLAST_KEYS)}"
                client.pipeline(transaction=False).append(key, "x").expire(key, 86_400).incr("ordinary").execute()
            case _:
                self.sessions.step(client, self._rng, number)


def move(sites: list[SiteProcess], rng: random.Random, ends: threading.Event, outcomes: Counter[str]) -> None:
    """Give random patterns random sites, by commands at random sites."""
    while not ends.wait(rng.uniform(0, 1)):
        pattern = rng.choice(PATTERNS)
        names = [site.name for site in sites if pattern != "eu:*" or site.name != "tokyo"]
        chosen = rng.sample(names, rng.choice((1, 2, 2, 3) if pattern == "eu:*" else (0, 1, 2, 2)))
        try:
            connect(rng.choice(sites).port).execute_command("CAUSAL", "PLACE", pattern, ",".join(chosen))
            outcomes["made"] += 1
        except redis.RedisError:
            outcomes["failed"] += 1


def _is_whole(site: SiteProcess, size: int) -> bool:
    figures = site.client.info("causal")
    linked = figures["sites"] == figures["sites_connected"] == size
    return linked and not (figures["places_incomplete"] or figures["places_changing"])


def settle(cluster: Cluster) -> dict[str, list[SiteProcess]]:
    """Wait until no place changes and all sites have all writes; returns the holders by pattern."""
    until(lambda: all(_is_whole(site, len(cluster.sites)) for site in cluster.sites), "the places to be whole")
    cluster.converge()
    rows = cluster.sites[0].causal("PLACES")
    places = [row if isinstance(row, dict) else dict(zip(row[::2], row[1::2], strict=True)) for row in rows]
    return {
        each[b"pattern"].decode(): [x for x in cluster.sites if x.name.encode() in each[b"holders"].split(b",")]
        for each in places
    }


def lose_a_disk(cluster: Cluster, rng: random.Random) -> bool:
    """Start a holder again without its journal, if there is one whose keys others have too."""
    holders = list(settle(cluster).values())
    spare = [site for site in cluster.sites if [site] not in holders and any(site in each for each in holders)]
    if spare:
        (site := rng.choice(spare)).kill()
        for file in site.folder.glob(f"{site.name}.journal*"):
            file.unlink()
        if "--join" not in site.line:
            site.line += ["--join", ",".join(each.address for each in cluster.sites if each is not site)]
        site.start()
    return bool(spare)


def main() -> int:
    """Run; the status is 1 if a check fails. Journals, logs and the history stay in build/chaos-places."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=200)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6))
    options, folder = parser.parse_args(), Path("build/chaos-places").resolve()
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    rng, faults, moves = random.Random(options.seed), Counter[str](), Counter[str]()
    with Cluster(folder, "--place=eu:*=paris,lima", "--set=compare-interval=2000") as cluster:
        sites = [cluster.add(name, clock_ahead_s=ahead) for name, ahead in list(CLOCKS.items())[:4]]
        workload = Workload(sites, rng)
        sites[1].client.mset({f"eu:{number}": MARKER for number in range(BALLAST_KEYS)})
        settle(cluster)
        end = time.monotonic() + options.seconds
        while time.monotonic() < end:
            ends = threading.Event()
            mover = threading.Thread(target=move, args=(sites, random.Random(rng.random()), ends, moves), daemon=True)
            mover.start()
            for fault in FAULTS:
                workload.run(4)
                with suffering(cluster, rng.choice(sites), fault):
                    faults[fault] += 1
                    workload.run(rng.choice((2, 4, 6)))
            ends.set()
            mover.join(PATIENCE_S)
            faults["lost disk"] += lose_a_disk(cluster, rng)
        holders = settle(cluster)
        print(f"seed {options.seed}; faults {dict(faults)}; changes {dict(moves)}; requests {dict(workload.outcomes)}")
        digests = [{site.causal("DIGEST", pattern) for site in each} for pattern, each in holders.items()]
        members, count = set(map(int, sites[1].client.smembers("eu:counted"))), int(sites[1].client.get("eu:count"))
        others = [site for site in sites if site not in holders["eu:*"]]
        with contextlib.suppress(TimeoutError):
            until(lambda: all(site.client.dbsize() <= len(PATTERNS) for site in others), "former holders to delete")
        checks = {
            f"places moved {moves['made']} times": moves["made"] > 0,
            "the holders of each place are equal": all(len(each) == 1 for each in digests),
            "the other sites keep none of its keys": all(site.client.dbsize() <= len(PATTERNS) for site in others),
            f"{len(workload.counted)} acknowledged increments are there": workload.counted <= members,
            "the counter is exact": count == len(members),
            "no key is missing": holders["eu:*"][0].client.exists(*(f"eu:{n}" for n in range(BALLAST_KEYS)))
            == BALLAST_KEYS,
            "each connection has read its own writes": not workload.unread,
        }
    marked = {file.name.partition(".")[0] for file in folder.iterdir() if MARKER.encode() in file.read_bytes()}
    checks[f"the marker is in the files of {', '.join(sorted(marked))}"] = bool(marked) and "tokyo" not in marked
    logs = "".join(site.log.read_text() for site in sites)
    checks["no site logged a defect or a difference"] = not re.search("Traceback|defect|after the same writes", logs)
    checks["sessions that change sites pass `causalcast history`"] = workload.sessions.verdict(folder) == 0
    return verdict(checks)


if __name__ == "__main__":
    sys.exit(main())
