"""Memory, restart and pauses with much data."""

import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any, Final

from benchmarks.report import Case
from benchmarks.store.servers import (
    RedisProcess,
    Server,
    cpu,
    fill,
    imports,
    longest_step,
    redis,
    resident,
    rest,
    sites,
    wire,
)
from causalcast.store.server.server import TRIM_S
from harness.store_sites import SiteProcess, connect, until

SHAPE_COUNT: Final = 100_000
LONG_COUNT: Final = 1_000_000
"""Of the elements of one key. With fewer, what a journal leaves allocated would be nearly all of the figure."""
_LONG_SHAPES: Final = ("long-list", "stream")
MANY_KEYS: Final = 1_000_000
LARGE_KEY: Final = 300_000
_PER_COMMAND: Final = 100
_VALUE: Final = "value-0123"
_FIVE: Final = range(5)

SHAPES: Final[dict[str, tuple[str, Callable[[int], bytes]]]] = {
    "strings": ("strings of 100 bytes", lambda n: wire("SET", f"s:{n:08}", "x" * 100)),
    "hashes": (
        "hashes of five",
        lambda n: wire("HSET", f"h:{n:08}", *(x for i in _FIVE for x in (f"field{i}", _VALUE))),
    ),
    "sets": ("sets of five", lambda n: wire("SADD", f"u:{n:08}", *(f"member-{i:03}" for i in _FIVE))),
    "zsets": (
        "sorted sets of five",
        lambda n: wire("ZADD", f"z:{n:08}", *(x for i in _FIVE for x in (n + i, f"member-{i:03}"))),
    ),
    "lists": ("lists of five", lambda n: wire("RPUSH", f"l:{n:08}", *[_VALUE] * 5)),
    "long-list": ("elements of one list", lambda n: wire("RPUSH", "l", f"{n:010}")),
    "stream": ("entries of one stream", lambda n: wire("XADD", "x", "*", "field0", _VALUE, "field1", n)),
}


def _held(server: Server, request: Callable[[int], bytes], count: int) -> tuple[float, float]:
    """Resident bytes for a request's data at rest, and the seconds of CPU that all of it adds to a restart."""
    start, empty = cpu(server) - imports(server), resident(server)
    fill(server, request, count)
    rest([server])
    if isinstance(server, RedisProcess):
        server.client.save()
    time.sleep(TRIM_S + 1 if isinstance(server, SiteProcess) else 0.3)  # both bring the figure up to date by a timer
    size, keys = (resident(server) - empty) / count, server.client.dbsize()
    server.kill()
    server.start()
    restart = cpu(server) - imports(server) - start
    assert server.client.dbsize() == keys
    return size, restart


def memory(shape: str, scale: float) -> Case:
    """One Redis with a snapshot beside one site with a journal."""
    (title, request), count = SHAPES[shape], round((LONG_COUNT if shape in _LONG_SHAPES else SHAPE_COUNT) * scale)
    with redis() as (server,):
        theirs = _held(server, request, count)
    with sites(1, "interval") as (site,):
        ours = _held(site, request, count)
    figures = {"redis_bytes": theirs[0], "store_bytes": ours[0], "memory_over_redis": ours[0] / max(theirs[0], 1)}
    figures |= {"redis_restart_s": theirs[1], "store_restart_s": ours[1]}
    return Case(f"{count:,} {title}", figures | {"restart_over_redis": ours[1] / max(theirs[1], 0.001)})


def _step(title: str, group: Sequence[SiteProcess], action: Callable[[], object]) -> Case:
    for site in group:
        longest_step(site)
    action()
    rest(group)
    return Case(title, dict(zip(("longest_step_ms", "other_site_ms"), map(longest_step, group), strict=True)))


def many_keys(scale: float) -> Iterator[Case]:
    """The longest step at two sites with journals, while they get many keys and lose them."""
    count = round(MANY_KEYS * scale)

    def request(number: int) -> bytes:
        return SHAPES["strings"][1](number) if number % 5 else wire("ZADD", f"z:{number:08}", 1, "member")

    with sites(2, "interval") as group:
        title = f"filling {count:,} keys, a fifth of them sorted sets"
        yield _step(title, group, partial(fill, group[0], request, count))
        yield _step("FLUSHALL ASYNC of them", group, partial(group[0].client.flushall, asynchronous=True))


def large_key(scale: float) -> Iterator[Case]:
    """The longest step at two sites with journals, while one large sorted set comes, is renamed and goes."""
    commands = max(round(LARGE_KEY * scale / _PER_COMMAND), 1)

    def request(number: int) -> bytes:
        members = range(number * _PER_COMMAND, (number + 1) * _PER_COMMAND)
        return wire("ZADD", "new", *(word for each in members for word in (each, f"member:{each}")))

    with sites(2, "interval") as group:
        client, build = group[0].client, partial(fill, group[0], request, commands, 2)

        def expire() -> None:
            client.pexpire("new", 1)
            until(lambda: client.info("stats")["expired_keys"], "the expiry")

        yield _step(f"filling a sorted set of {commands * _PER_COMMAND:,}", group, build)
        yield _step("ZSCAN of it", group, lambda: sum(1 for _ in client.zscan_iter("new", count=1000)))
        yield _step("RENAME of it", group, partial(client.rename, "new", "board"))
        yield _step("UNLINK of it", group, partial(client.unlink, "board"))
        build()
        rest(group)
        yield _step("expiry of it", group, expire)


def _slowest_set(port: int, during: Future[Any]) -> float:
    """Milliseconds that the slowest SET takes until `during` is done."""
    client, pause = connect(port), 0.0
    while not during.done():
        began = time.monotonic()
        client.set("probe", 1)
        pause = max(pause, time.monotonic() - began)
        time.sleep(0.002)
    return pause * 1000


def join(scale: float) -> Iterator[Case]:
    """The slowest SET, in real time, at a site with many keys: beside an endless script, and while another joins."""
    count = round(MANY_KEYS * scale)
    with sites(1, "interval") as (site,), ThreadPoolExecutor() as pool:
        fill(site, SHAPES["strings"][1], count)
        script = pool.submit(site.client.eval, "while true do end", 0)
        yield Case(f"an endless script beside {count:,} keys", {"slowest_set_ms": _slowest_set(site.port, script)})
        assert "script-time-limit" in str(script.exception())
        joiner = SiteProcess("tokyo", site.folder, [f"--join={site.address}"])
        pause = _slowest_set(site.port, joined := pool.submit(joiner.start))
        try:
            joined.result()
            assert joiner.client.dbsize() == count + 1
        finally:
            joiner.kill()
        yield Case("a second site joins", {"slowest_set_ms": pause})


PAUSES: Final = {"many-keys": many_keys, "large-key": large_key, "join": join}
