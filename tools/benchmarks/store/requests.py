"""CPU for a request at one Redis and at each of three sites, in alternating rounds."""

import asyncio
import contextlib
import random
import re
import socket
import statistics
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from benchmarks.report import Case
from benchmarks.store.servers import Server, cpu, fill, rest, wire

KEYS: Final = 10_000
CLIENTS: Final = 20
UNPIPELINED_SHARE: Final = 8
"""Without a pipeline, a round has this many times fewer requests."""
_N: Final = "__rand_int__"
_LONG, _SHORT = "x" * 100, "x" * 20
_LIMITER: Final = "local n=redis.call('INCR',KEYS[1]) if n==1 then redis.call('EXPIRE',KEYS[1],ARGV[1]) end return n"


@dataclass(frozen=True)
class Workload:
    """What one row of the table sends."""

    title: str
    count: int
    """Requests in a round with a pipeline."""
    words: Sequence[str] = ()
    """For `redis-benchmark`. The first argument of EVALSHA is the script itself."""
    send: Callable[[int, int, int], None] | None = None
    """Otherwise, what sends to a port, with a depth of pipeline, so many requests."""
    before: str = ""
    """A command that each of the keys gets before a round, once for each request that it can expect."""
    policy: str = ""
    plain: str = ""
    """The row whose speed this one should keep."""
    prepare: Callable[[Server, int], None] | None = None
    """What else a server gets before a round of so many requests."""


def _transactions(port: int, depth: int, count: int) -> None:
    with contextlib.ExitStack() as stack:
        links = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(CLIENTS)]
        for _ in range(count // depth // CLIENTS):
            for link in links:
                link.sendall(b"".join(map(_transaction, random.choices(range(KEYS), k=depth))))
            for link in links:
                _lines(link, 6 * depth)  # OK, QUEUED twice, and an array of two numbers


def _transaction(number: int) -> bytes:
    return wire("MULTI") + wire("INCR", f"mc:{number}") + wire("HSET", f"mh:{number}", "name", number) + wire("EXEC")


def _add_entries(server: Server, count: int) -> None:
    server.client.delete("group")
    server.client.xgroup_create("group", "g", mkstream=True)
    fill(server, lambda number: wire("XADD", "group", f"1-{number + 1}", "name", _SHORT), count // 2)


def _consume(port: int, depth: int, count: int) -> None:
    """Consumers read one entry with each request, and then acknowledge one with each."""
    with contextlib.ExitStack() as stack:
        links = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(CLIENTS)]
        reads = [wire("XREADGROUP", "GROUP", "g", name, "COUNT", 1, "STREAMS", "group", ">") for name in range(CLIENTS)]
        for _ in range(count // depth // CLIENTS // 2):
            for link, read in zip(links, reads, strict=True):
                link.sendall(read * depth)
            ids = [re.findall(r"1-\d+", _lines(link, 13 * depth).decode()) for link in links]
            # All are made first, so that they arrive as close together as those of `redis-benchmark`.
            acknowledgements = [b"".join(wire("XACK", "group", "g", each) for each in own) for own in ids]
            for link, request in zip(links, acknowledgements, strict=True):
                link.sendall(request)
            for link in links:
                assert _lines(link, depth) == b":1\r\n" * depth


def _set_values(size: int, port: int, depth: int, count: int) -> None:
    """Each client sets one key to random bytes, which no link can compress."""
    with contextlib.ExitStack() as stack:
        links = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(CLIENTS)]
        for _ in range(count // depth // CLIENTS):
            for number, link in enumerate(links):
                start = b"*3\r\n$3\r\nSET\r\n$4\r\nv:%02d\r\n$%d\r\n" % (number, size)
                link.sendall(b"".join(start + random.randbytes(size) + b"\r\n" for _ in range(depth)))
            for link in links:
                assert _lines(link, depth) == b"+OK\r\n" * depth


def _lines(link: socket.socket, count: int) -> bytes:
    found = b""
    while found.count(b"\n") < count:
        found += (replies := link.recv(1 << 16))
        assert replies, "the server has closed the connection"
    return found


def _jobs(port: int, depth: int, count: int) -> None:
    """BullMQ's own client adds jobs, `depth` at a time, and its worker completes as many at a time."""
    from bullmq import Queue, Worker  # noqa: PLC0415

    async def run() -> None:
        done, left = asyncio.Event(), count

        async def work(*_: object) -> str:
            return "done"

        def completed(*_: object) -> None:
            nonlocal left
            left -= 1
            if not left:
                done.set()

        options: Any = {"connection": f"redis://127.0.0.1:{port}"}
        queue, worker = Queue("jobs", options), Worker("jobs", work, options | {"concurrency": depth})
        worker.on("completed", completed)
        for _ in range(count // depth):
            await asyncio.gather(
                *(queue.add("job", {"text": _SHORT}, {"removeOnComplete": True}) for _ in range(depth))
            )
        await done.wait()
        await worker.close()
        await queue.close()

    asyncio.run(run())


LARGE_VALUES: Final = {
    "set-1kb": Workload("SET of 1 kB", 16_000, send=partial(_set_values, 1000)),
    "set-10kb": Workload("SET of 10 kB", 8000, send=partial(_set_values, 10_000)),
    "set-100kb": Workload("SET of 100 kB", 1600, send=partial(_set_values, 100_000)),
    "set-1mb": Workload("SET of 1 MB", 320, send=partial(_set_values, 1_000_000)),
}
WORKLOADS: Final = {
    "get": Workload("GET", 96_000, ("GET", f"s:{_N}"), before=f"SET s:{_N} {_LONG}"),
    "set": Workload("SET", 96_000, ("SET", f"s:{_N}", _LONG)),
    "incr": Workload("INCR", 64_000, ("INCR", f"c:{_N}")),
    "hset": Workload("HSET", 48_000, ("HSET", f"h:{_N}", "name", _SHORT)),
    "sadd": Workload("SADD", 48_000, ("SADD", f"u:{_N}", "member")),
    "zadd": Workload("ZADD", 32_000, ("ZADD", f"z:{_N}", _N, "member")),
    "lpush": Workload("LPUSH", 32_000, ("LPUSH", f"l:{_N}", _SHORT)),
    "lpop": Workload("LPOP", 32_000, ("LPOP", f"p:{_N}"), before=f"LPUSH p:{_N} {_SHORT}"),
    "xadd": Workload("XADD", 16_000, ("XADD", f"x:{_N}", "*", "name", _SHORT)),
    "xreadgroup": Workload("XREADGROUP, then XACK", 16_000, send=_consume, prepare=_add_entries),
    "pfadd": Workload("PFADD", 32_000, ("PFADD", "visitors", f"{_N}:{_N}")),
    "pfadd-new": Workload("PFADD to small keys", 16_000, ("PFADD", f"v:{_N}", f"{_N}:{_N}")),
    "geoadd": Workload("GEOADD", 32_000, ("GEOADD", f"g:{_N}", f"13.{_N}", f"52.{_N}", "member")),
    "multi": Workload("MULTI of two", 12_800, send=_transactions),
    "script": Workload("a rate limiter's script", 12_800, ("EVALSHA", _LIMITER, "1", f"r:{_N}", "600")),
    "set-ex": Workload("SET EX", 96_000, ("SET", f"e:{_N}", _LONG, "EX", "600"), plain="set"),
    "get-lru": Workload(
        "GET under allkeys-lru", 96_000, ("GET", f"s:{_N}"), None, f"SET s:{_N} {_LONG}", "allkeys-lru", plain="get"
    ),
    "bullmq": Workload("a BullMQ job", 640, send=_jobs),
}


def _prepare(workload: Workload, servers: Sequence[Server], count: int) -> None:
    for server in servers:
        server.client.config_set("maxmemory", "4gb" if workload.policy else 0)
        server.client.config_set("maxmemory-policy", workload.policy or "noeviction")
    if words := workload.before.split():
        if words[0] == "LPUSH":  # nearly every pop finds an element
            servers[0].client.delete(*(words[1].replace(_N, f"{number:012}") for number in range(KEYS)))
            words += words[2:] * (2 * count // KEYS + 1)
        request = wire(*words)
        fill(servers[0], lambda number: request.replace(_N.encode(), b"%012d" % number), KEYS)
    if workload.prepare:
        workload.prepare(servers[0], count)
    rest(servers)


def _send(workload: Workload, server: Server, depth: int, count: int) -> None:
    if workload.send:
        workload.send(server.port, depth, count)
        return
    words = list(workload.words)
    if words[0] == "EVALSHA":
        words[1] = server.client.script_load(words[1])
    line = f"redis-benchmark -q -h 127.0.0.1 -p {server.port} -c {CLIENTS} -r {KEYS} -P {depth} -n {count}"
    subprocess.run([*line.split(), *words], check=True, capture_output=True)


def _round(workload: Workload, servers: Sequence[Server], depth: int, scale: float) -> tuple[float, float]:
    """Microseconds of CPU for a request to the first server, at that one and at the last, with the clean-up."""
    unit = depth * (1 if workload.send is _jobs else 2 * CLIENTS if workload.send is _consume else CLIENTS)
    count = max(round(workload.count * scale / (1 if depth > 1 else UNPIPELINED_SHARE) / unit), 1) * unit
    _prepare(workload, servers, count)
    first, last = cpu(servers[0]), cpu(servers[-1])
    _send(workload, servers[0], depth, count)
    rest(servers)
    return (cpu(servers[0]) - first) / count * 1e6, (cpu(servers[-1]) - last) / count * 1e6


def measure(
    rows: Sequence[str], servers: Mapping[str, Sequence[Server]], depths: Sequence[int], rounds: int, scale: float
) -> Iterator[Case]:
    """A case for each row and depth. `servers` has "redis" and "store", and perhaps "valkey".

    Each figure is the median of the rounds, and each ratio is taken within a round.
    """
    for row in rows:
        workload = (WORKLOADS | LARGE_VALUES)[row]
        for depth in depths:
            found: list[dict[str, float]] = []
            for _ in range(rounds):
                costs = {label: _round(workload, each, depth, scale) for label, each in servers.items()}
                theirs, (ours, remote) = costs["redis"][0], costs["store"]
                figures = {"redis_us": theirs, "store_us": ours, "speed_of_redis": theirs / ours}
                figures["other_site_us"] = remote
                if "valkey" in costs:
                    figures["valkey_speed_of_redis"] = theirs / costs["valkey"][0]
                if workload.plain:
                    plain = _round(WORKLOADS[workload.plain], servers["store"], depth, scale)[0]
                    figures["speed_of_plain_command"] = plain / ours
                found.append(figures)
            medians = {name: statistics.median(each[name] for each in found) for name in found[0]}
            yield Case(f"{workload.title}, pipeline {depth}", medians)
