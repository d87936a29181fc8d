"""The client of `chaos.upgrade`.

One client works at random sites throughout. A write without a reply may or may not have happened, so each increment
shares a transaction with a unique member of a set: the counter must equal the set's size.
"""

import contextlib
import itertools
import random
import re
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path
from typing import Any, Final

import redis

from harness.store_sites import SiteProcess, connect

DAY_S: Final = 86_400
SESSIONS: Final = 2
REGISTERS: Final = 2


class Sessions:
    """Sessions that change sites at every step, and their history for `causalcast history`."""

    def __init__(self, name: str, client: Any) -> None:
        client.mset({f"{name}:{key}": 0 for key in range(REGISTERS)})
        self.name = name
        self._sessions: list[list[str]] = [[] for _ in range(SESSIONS)]
        self._ended = [[f"w {key} 0" for key in range(REGISTERS)]]
        self._tokens: dict[int, bytes] = {}

    def step(self, client: Any, rng: random.Random, value: int) -> None:
        """Read or write one key in one session."""
        number, key = rng.randrange(SESSIONS), rng.randrange(REGISTERS)
        if number in self._tokens:
            client.execute_command("CAUSAL", "AFTER", self._tokens[number], 100)
        pipeline, steps = client.pipeline(transaction=False), self._sessions[number]
        if rng.random() < 0.6:
            found, self._tokens[number] = (
                pipeline.get(f"{self.name}:{key}").execute_command("CAUSAL", "TOKEN").execute()
            )
            steps.append(f"r {key} {int(found)}")
            return
        steps.append(f"w {key} {value}")
        try:
            _, self._tokens[number] = (
                pipeline.set(f"{self.name}:{key}", value).execute_command("CAUSAL", "TOKEN").execute()
            )
        except redis.RedisError:
            self._ended.append(steps)  # nothing may follow a write whose fate is unknown
            self._sessions[number] = []
            raise

    def verdict(self, folder: Path) -> int:
        """The exit status of `causalcast history`."""
        file = folder / f"{self.name}.txt"
        file.write_text("\n=\n".join("\n-\n".join(steps) for steps in self._ended + self._sessions if steps) + "\n")
        return subprocess.run([sys.executable, "-m", "causalcast", "history", file], check=False).returncode


class Workload:
    """The writes, and what must be true of them in the end."""

    def __init__(self, sites: list[SiteProcess], rng: random.Random) -> None:
        self._clients = [connect(site.port, socket_timeout=0.5) for site in sites]
        self._rng, self._numbers = rng, itertools.count(1)
        self.sessions = Sessions("tokens", sites[0].client)
        self.outcomes: Counter[str] = Counter()
        self._counted: set[int] = set()
        self._deleted: set[str] = set()
        self._popped: list[bytes] = []

    def run(self, seconds: float) -> None:
        """Work for a while; a site that fails is left alone for a second."""
        end, resting = time.monotonic() + seconds, dict.fromkeys(range(len(self._clients)), 0.0)
        while (now := time.monotonic()) < end:
            at = self._rng.choice([each for each, since in resting.items() if now > since + 1] or [0])
            try:
                self._step(self._clients[at], next(self._numbers))
                self.outcomes["done"] += 1
            except redis.RedisError as error:
                code = re.search("HOMEDOWN|TIMEOUT|MISCONF|BACKLOG", str(error))
                if code is None and isinstance(error, redis.ResponseError):
                    raise
                self.outcomes[code[0] if code else "no reply"] += 1
                resting[at] = 0.0 if code else time.monotonic()

    def _step(self, client: Any, number: int) -> None:
        rng = self._rng
        match rng.randrange(12):
            case 0:
                client.pipeline().incr("count").sadd("counted", number).set("ballast", bytes(100_000)).execute()
                self._counted.add(number)
            case 1:
                client.pipeline().set(f"once:{number}", 1).sadd("doomed", number).execute()
            case 2:
                if (found := client.spop("doomed")) and client.delete(key := f"once:{int(found)}"):
                    self._deleted.add(key)
            case 3:
                script = "if redis.call('incr', KEYS[1]) == 1 then redis.call('expire', KEYS[1], ARGV[1]) end"
                client.eval(script, 1, f"limit:{rng.randrange(50)}", rng.choice((1, 1, 1, 3, DAY_S)))
            case 4:
                client.rpush("queue", number)
                self._popped += filter(None, [rng.choice(self._clients).lpop("queue")])
            case 5:
                line = rng.choice(
                    ("hincrby {} f 1", "zincrby {} 0.1 m", "lpush {} x", "append {} x", "del {}", "expire {} 1")
                )
                with contextlib.suppress(redis.ResponseError):  # the types collide on purpose
                    client.execute_command(*line.format(f"mixed:{rng.randrange(5)}").split())
            case _:
                self.sessions.step(client, rng, number)

    def checks(self, client: Any) -> dict[str, bool]:
        """What holds at a site."""
        members, limits = set(map(int, client.smembers("counted"))), client.keys("limit:*")
        return {
            f"{len(self._counted)} acknowledged increments are there": self._counted <= members,
            "the counter is exact": int(client.get("count")) == len(members),
            f"none of {len(self._deleted)} deleted keys is back": not client.exists("", *self._deleted),
            f"all {len(limits)} rate limits have a deadline": all(client.ttl(key) != -1 for key in limits),
            f"none of {len(self._popped)} elements was popped twice": len(set(self._popped)) == len(self._popped),
        }


def verdict(checks: dict[str, bool]) -> int:
    """Print each check, and return the exit status."""
    for text, holds in checks.items():
        print("ok    " if holds else "FAILED", text)
    return int(not all(checks.values()))
