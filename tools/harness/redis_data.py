"""This module makes random data and writes for a Redis or a site, and reads all data back with redis-py alone."""

import contextlib
import random
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import redis

from harness.processes import SyncChild
from harness.store_sites import PATIENCE_S, connect, until

FAR_MS: Final = 4_000_000_000_000
"""A deadline in 2096."""
LIBRARY: Final = "#!lua name=kept\nredis.register_function('f', function() return 1 end)"

_INTEGERS: Final = [
    sign * 2**bits + near for bits in (0, 3, 7, 12, 15, 23, 31, 63) for sign in (1, -1) for near in (-1, 0, 1)
]
_SIZES: Final = (0, 1, 3, 8, 63, 64, 125, 126, 253, 254, 4095, 4096, 16_377, 16_378, 16_379, 16_384)
"""Those at which an encoding changes."""
_SCORES: Final = (0, 1, -1, 0.1, -2.5e-300, 1e300, 2**53, 12, "inf", "-inf")
_READS: Final = {
    b"string": "GET {}",
    b"hash": "HGETALL {}",
    b"set": "SMEMBERS {}",
    b"zset": "ZRANGE {} 0 -1 WITHSCORES",
    b"list": "LRANGE {} 0 -1",
    b"stream": "XRANGE {} - +",
}
_WRITES: Final = """set K V; set K V px 30; set K V ex 5000; set K V xx keepttl; mset K V K V; incr K;
    incrbyfloat K 0.5; append K V; setrange K 3 V;
    setbit K 9 1; getdel K; getex K px 40; del K K; expire K 5000; pexpire K 20; persist K;
    rename K K; copy K K replace; move K 1; copy K K db 1 replace; hset K V V; hincrby K n 2; hincrbyfloat K x 0.25;
    hdel K V; sadd K V V; spop K; smove K K V; sunionstore K K K; rpush K V V; lpush K V; lpop K; ltrim K 0 5;
    lmove K K left right; linsert K before V V; sort K alpha store K; zadd K 1.5 V; zincrby K 0.1 V; zpopmin K;
    zunionstore K 2 K K; xadd K * f V; xadd K maxlen ~ 2 * f V; xtrim K maxlen 1; pfadd K V; geoadd K 13.4 38.1 V;
    xgroup create K g 0 mkstream; xreadgroup group g V count 1 streams K >; xautoclaim K g V 0 0 count 1;
    xreadgroup group g V noack streams K >; xgroup delconsumer K g V; xgroup setid K g 0; xgroup destroy K g;
    publish K V; hsetex K fields 1 V V; hgetdel K fields 1 V; msetex 2 K V K V ex 5000;
    delifeq K V"""


def raw(port: int, database: int = 0) -> Any:
    """Return a client whose replies are as they were sent."""
    client = connect(port, db=database, protocol=2)
    client.response_callbacks.clear()
    return client


def _word(rng: random.Random, style: int) -> bytes:
    """The styles are integers, short words, and anything."""
    if style == 0 or rng.random() < 0.3:
        return b"%d" % rng.choice([rng.choice(_INTEGERS[: rng.randint(1, len(_INTEGERS))]), rng.randrange(10**4)])
    size = rng.choice(_SIZES) if style == 2 and rng.random() < 0.1 else rng.randrange(20)
    return rng.randbytes(size) if rng.random() < 0.5 else rng.randbytes(1) * size


def random_key(rng: random.Random, key: bytes, most: int = 600) -> list[tuple[Any, ...]]:
    """Return the commands for a key of any type, whose size and elements lead to any of Redis's encodings."""
    style = rng.randrange(3)
    count = rng.choice((1, 2, 5, 5, 20, most))
    words = [_word(rng, style) for _ in range(count)]
    made: list[tuple[Any, ...]]
    match rng.randrange(6):
        case 0:
            made = [("SET", key, _word(rng, 2))]
        case 1:
            made = [("HSET", key, *(each for word in words for each in (word, _word(rng, style))))]
        case 2:
            made = [("SADD", key, *words)]
        case 3:
            made = [("ZADD", key, *(each for word in words for each in (rng.choice((*_SCORES, rng.random())), word)))]
        case 4:
            made = [("RPUSH", key, *words)]
        case _:
            parts = (0, 1, 200, 2**63, 2**64 - 1)
            ids = sorted(
                {(rng.choice(parts[1:]) - rng.randrange(2) * at % 200, rng.choice(parts)) for at in range(count)}
            )
            texts = [f"{ms}-{sequence}" for ms, sequence in ids if ms > 0] or ["1-1"]
            # Versions of Redis disagree on how a stream holds a value of this size, so no file suits them all.
            values = [word + b"!" * (len(word) == 16_378) for word in words]
            made = [("XADD", key, text, *("f", rng.choice(values)) * rng.choice((1, 1, 2))) for text in texts]
            if rng.random() < 0.5:
                made += [("XGROUP", "CREATE", key, name, rng.choice(("0", "0", "$"))) for name in sorted({*words[:2]})]
                made += [("XREADGROUP", "GROUP", words[0], word, "COUNT", 3, "STREAMS", key, ">") for word in words[:3]]
            made += [("XDEL", key, text) for text in texts if rng.random() < 0.2]
    return made + [("PEXPIREAT", key, FAR_MS + rng.randrange(10**9))] * (rng.random() < 0.3)


def fill(port: int, rng: random.Random, keys: int) -> None:
    """Write so many random keys into three databases, and a library of functions if the server has such."""
    pipeline = raw(port).pipeline(transaction=False)
    for number in range(keys):
        pipeline.execute_command("SELECT", rng.choice((0, 0, 3, 15)))
        for command in random_key(rng, b"%d%b" % (number, b":" + _word(rng, 1) if number % 2 else b"")):
            pipeline.execute_command(*command)
    pipeline.execute_command("SELECT", 0).execute()
    with contextlib.suppress(redis.ResponseError):
        raw(port).execute_command("FUNCTION", "LOAD", LIBRARY)


def churn(port: int, rng: random.Random, count: int) -> None:
    """Run so many random writes and transactions on a few keys that share a slot. Many fail, as their types collide."""
    pipeline = raw(port).pipeline(transaction=False)
    for _ in range(count):
        steps = rng.choices(_WRITES.split(";"), k=rng.choice((1, 1, 1, 3)))
        for step in ["multi", *steps, "exec"] if len(steps) > 1 else steps:
            draws = {"K": [f"{{hot}}{number}" for number in range(30)], "V": list("0123")}
            pipeline.execute_command(*(rng.choice(draws.get(word, [word])) for word in step.split()))
    with contextlib.suppress(redis.exceptions.ClusterError):
        pipeline.execute(raise_on_error=False)


def contents(*ports: int) -> dict[Any, Any]:
    """Return all keys and functions of these servers. Deadlines before `FAR_MS` are given only as true."""
    found: dict[Any, Any] = {}
    for port in ports:
        for database in (int(name[2:]) for name in connect(port).info("keyspace")):
            client = raw(port, database)
            for key in client.execute_command("KEYS", "*"):
                if (kind := client.execute_command("TYPE", key)) == b"none":
                    continue
                words = client.execute_command(*(key if word == "{}" else word for word in _READS[kind].split()))
                if kind in {b"hash", b"zset"}:
                    words = dict(zip(words[::2], map(float if kind == b"zset" else bytes, words[1::2]), strict=True))
                elif kind == b"stream":
                    about = client.execute_command("XINFO", "STREAM", key)
                    words = about[about.index(b"last-generated-id") + 1], words, _groups(client, key)
                found[database, key] = kind, set(words) if kind == b"set" else words, _deadline(client, key)
        with contextlib.suppress(redis.ResponseError):
            found |= {each[1]: each[-1] for each in raw(port).execute_command("FUNCTION", "LIST", "WITHCODE")}
    return found


def _groups(client: Any, key: bytes) -> dict[bytes, Any]:
    """Return the last delivered ID of each group, and its pending entries with their consumers."""
    found = {}
    for group in client.execute_command("XINFO", "GROUPS", key):
        pending = client.execute_command("XPENDING", key, group[1], "-", "+", 10**6)
        found[group[1]] = group[group.index(b"last-delivered-id", 2) + 1], [each[:2] for each in pending]
    return found


def _deadline(client: Any, key: bytes) -> int:
    try:
        deadline = int(client.execute_command("PEXPIRETIME", key))
    except redis.ResponseError:  # Redis 6
        return client.execute_command("PTTL", key) > 0 or -1
    return deadline if deadline >= FAR_MS else deadline > 0 or -1


def without_deadlines(found: dict[Any, Any]) -> dict[Any, Any]:
    """Return `contents` with only whether each key has a deadline, which is all that Redis 6 tells."""
    return {name: (*each[:2], each[2] > 0) for name, each in found.items() if isinstance(name, tuple)}


class Follower:
    """A `causalcast store import --follow`, whose output goes to the file `log`. Use it with `with`."""

    def __init__(self, log: Path, source: int, site: int, *options: str) -> None:
        self.log = log
        line = [sys.executable, "-m", "causalcast", "store", "import", f"redis://127.0.0.1:{source}", "--follow"]
        with log.open("wb") as file:
            self.process = SyncChild([*line, f"--port={site}", *options], stdout=file, stderr=file)

    def __enter__(self) -> Follower:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    def has_said(self, text: str) -> bool:
        """Return whether it has printed `text`. Raises `AssertionError` if it has ended without."""
        has_ended = self.process.poll() is not None
        said = text in self.log.read_text()
        assert said or not has_ended, self.log.read_text()
        return said

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        """A block during which it falls behind, for long enough that the short deadlines of `churn` pass."""
        self.process.send_signal(signal.SIGSTOP)
        yield
        time.sleep(0.05)
        self.process.send_signal(signal.SIGCONT)

    def end(self) -> int:
        """End it as an operator does when it is ready, and return its exit status."""
        until(lambda: self.has_said("ready to switch"), "the follower")
        self.process.send_signal(signal.SIGINT)
        return self.process.wait(PATIENCE_S)
