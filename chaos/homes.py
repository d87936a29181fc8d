"""A lock, a queue and a counter while their home is killed, cut off and handed over: `python -m chaos.homes`.

Two clients work at each site, whose clocks are an hour apart. Each fault gets new keys, so that each history is short
enough to be judged.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import math
import random
import re
import secrets
import shutil
import sys
import threading
import time
from collections import defaultdict
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import redis

from chaos.store import CLOCKS, suffering, verdict
from harness.linearizability import Call, judge
from harness.store_sites import PATIENCE_S, Cluster, SiteProcess, connect, until

if TYPE_CHECKING:
    from collections.abc import Iterator

PLANNED: Final = ("hand-over", "SIGTERM", "new table")
FAULTS: Final = ("kill", "hand-over", "cut", "SIGTERM", "stop", "new table", "lost disk")
TTL_MS: Final = 6000
"""Longer than a failover, so that locks are held across it."""
THINK_S: Final = 0.03
_KEYS: Final = {"acquire": "lock", "release": "lock", "push": "queue", "pop": "queue", "incr": "counter"}


class Clients:
    """The clients of all sites, and what they have seen."""

    def __init__(self, sites: list[SiteProcess], seed: int) -> None:
        self.history: list[tuple[str, Call]] = []
        self.failures: list[tuple[str, float, str]] = []
        """Site, time and text of each error and lost connection."""
        self.round, self._numbers, self._ends = 0, itertools.count(1), threading.Event()
        self._threads = [
            threading.Thread(target=self._work, args=(site, random.Random(f"{seed} {number}")), daemon=True)
            for number, site in enumerate(sites * 2)
        ]
        for thread in self._threads:
            thread.start()

    def _work(self, site: SiteProcess, rng: random.Random) -> None:
        client, held = connect(site.port), None
        while not self._ends.wait(rng.uniform(0, 2 * THINK_S)):
            with contextlib.suppress(redis.ConnectionError):
                client.ping()  # so that a site which is down leaves no call with an unknown fate
                if held and rng.random() < 0.03:
                    call, held = Call("release", held.key, held.value, time.monotonic()), None
                else:
                    kind = rng.choice(("acquire", "push", "pop", "pop", "incr"))
                    call = Call(kind, f"h:{_KEYS[kind]}:{self.round}", next(self._numbers), time.monotonic(), TTL_MS)
                self._call(site, client, call)
                held = call if call.kind == "acquire" and call.reply else held

    def _call(self, site: SiteProcess, client: Any, call: Call) -> None:
        try:
            reply = client.execute_command(*call.command())
            call.end(time.monotonic(), reply)
        except redis.RedisError as error:
            self.failures.append((site.name, time.monotonic(), f"{type(error).__name__}: {error}"))
            if isinstance(error, redis.BusyLoadingError | redis.ResponseError):
                return  # it must not have run
        self.history.append((site.name, call))

    def served(self, names: set[str]) -> float:
        """Wait until calls that begin from now on are answered at these sites; returns how long that took."""
        began, skipped = time.monotonic(), len(self.history)

        def counts() -> list[str]:
            return [name for name, call in self.history[skipped:] if began < call.began and call.ended < math.inf]

        until(lambda: names <= set(counts()), f"the home to answer {', '.join(sorted(names))}")
        return time.monotonic() - began

    def end(self, site: SiteProcess) -> None:
        """Stop the work, and read what is left of every queue and counter."""
        self._ends.set()
        for thread in self._threads:
            thread.join(PATIENCE_S)
        for number in range(self.round + 1):
            self._call(site, site.client, Call("incr", f"h:counter:{number}", 0, time.monotonic()))
            for _ in range(site.client.llen(f"h:queue:{number}") + 1):
                self._call(site, site.client, Call("pop", f"h:queue:{number}", 0, time.monotonic()))


def home_of(cluster: Cluster) -> SiteProcess:
    """Return the site that acts as the home."""
    found: list[SiteProcess] = []

    def look() -> bool:
        found[:] = [site for site in cluster.sites if site.client.info("causal")["homes_here"]]
        return len(found) == 1

    until(look, "one home")
    return found[0]


@contextlib.contextmanager
def afflicted(cluster: Cluster, home: SiteProcess, fault: str, rng: random.Random) -> Iterator[None]:
    """A block during which the home has a fault, or after it was moved."""
    if fault in {"cut", "stop"}:
        with suffering(cluster, home, fault):
            yield
    elif fault == "hand-over":
        home.causal("HANDOVER", rng.choice([site.name for site in cluster.sites if site is not home]))
        yield
    elif fault == "new table":
        home.causal("HOME", "h:*", ",".join(site.name for site in rng.sample(cluster.sites, len(cluster.sites))))
        yield
    else:
        home.end() if fault == "SIGTERM" else home.kill()
        yield
        for file in home.folder.glob(f"{home.name}.journal*") if fault == "lost disk" else ():
            file.unlink()
        if "--join" not in home.line:
            home.line += ["--join", ",".join(site.address for site in cluster.sites if site is not home)]
        home.start()


def main() -> int:
    """Run; the status is 1 if a check fails. Journals and logs stay in build/chaos-homes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=200, help="at least; every fault happens once")
    parser.add_argument("--sites", type=int, choices=(3, 5), default=3)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6))
    options, folder = parser.parse_args(), Path("build/chaos-homes").resolve()
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    rng, clocks = random.Random(options.seed), dict(itertools.islice(CLOCKS.items(), options.sites))
    pauses, disturbed, ordinary = defaultdict[str, list[float]](list), list[str](), 0
    settings = f"--home=h:*={','.join(clocks)}", "--set=compare-interval=2000", "--set=home-timeout=10000"
    with Cluster(folder, *settings) as cluster:
        sites = [cluster.add(name, clock_ahead_s=ahead) for name, ahead in clocks.items()]
        clients, end = Clients(sites, options.seed), time.monotonic() + options.seconds
        for fault in itertools.cycle(FAULTS):
            clients.served(set(clocks))
            until(lambda: all(_is_whole(site, len(sites)) for site in sites), "all sites to vote")
            if time.monotonic() > end and len(pauses) == len(FAULTS):
                break
            clients.round += 1
            time.sleep(rng.uniform(0.5, 1.5))
            home, began = home_of(cluster), time.monotonic()
            with afflicted(cluster, home, fault, rng):
                clients.served(others := set(clocks) - {home.name})
                ordinary += fault == "cut" and bool(home.client.incr("ordinary"))
                time.sleep(rng.uniform(0.5, 3))
            calls = [call for name, call in clients.history if name in others and began < call.ended < math.inf]
            pauses[fault].append(max(call.ended - call.began for call in calls))
            failed = [f"{fault}: {text}" for name, at, text in clients.failures if name in others and at > began]
            disturbed += failed if fault in PLANNED else ()
        clients.end(sites[0])
        print(
            f"seed {options.seed}; {len(clients.history):,} calls, {len(clients.failures)} errors or lost connections"
        )
        for fault, seconds in pauses.items():
            print(f"{fault}, {len(seconds)} times: clients at other sites waited at most {max(seconds):.1f} s")
        print(f"all {len(sites)} sites are equal: {cluster.converge()}")
    verdicts, logs = judge([call for _, call in clients.history]), "".join(site.log.read_text() for site in sites)
    wrong = {key: found for key, found in verdicts.items() if found is False}
    decided = sum(found is not None for found in verdicts.values())
    return verdict(
        {
            f"{decided} of {len(verdicts)} histories are judged, and linearizable {wrong or ''}": not wrong
            and decided >= 0.9 * len(verdicts),
            f"planned moves gave clients at other sites no error {disturbed[:3] or ''}": not disturbed,
            "a home that was cut off took ordinary writes": ordinary > 0,
            "no site logged a defect or a difference": not re.search("Traceback|defect|after the same writes", logs),
        }
    )


def _is_whole(site: SiteProcess, size: int) -> bool:
    figures = site.client.info("causal")
    return bool(figures["sites"] == figures["sites_connected"] == size and figures["homes_settled"])


if __name__ == "__main__":
    sys.exit(main())
