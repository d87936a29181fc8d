"""The servers that the store's benchmark compares, and what it reads off them."""

import contextlib
import os
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final, TypeAlias

from harness.ports import free_port
from harness.processes import RunError, SyncChild
from harness.store_sites import PATIENCE_S, SiteProcess, connect, until

REQUESTS_PER_WRITE: Final = 200
_NAMES: Final = ("paris", "tokyo", "lima")
_PRELUDE: Final = """\
import asyncio, os, signal, sys, time
import causalcast.cli, causalcast.store.server.server
with open(sys.argv[3] + ".imported", "w") as file:
    file.write(str(time.process_time()))
def time_steps():
    loop, steps = asyncio.get_running_loop(), [0.0, time.thread_time()]
    def tick():
        now = time.thread_time()
        steps[:] = max(steps[0], now - steps[1]), now
        loop.call_later(0.001, tick)
    def tell(*_):
        with open(sys.argv[2] + ".part", "w") as file:
            file.write(str(steps[0] * 1000))
        os.rename(file.name, sys.argv[2] + ".step")
        steps[0] = 0.0
    signal.signal(signal.SIGUSR2, lambda *_: loop.call_soon_threadsafe(loop.call_later, 0.003, tell))
    tick(), tell()
signal.signal(signal.SIGUSR2, lambda *_: asyncio.get_running_loop().call_soon_threadsafe(time_steps))
"""
"""Runs in a site before its `main`, for `imports` and `longest_step`."""


class RedisProcess:
    """One `redis-server` or `valkey-server`, which can be killed and started again."""

    def __init__(self, folder: Path, program: str, *options: str) -> None:
        self.port, self.folder = free_port(), folder
        self.client = connect(self.port)
        self.line = [program, "--bind", "127.0.0.1", "--port", str(self.port), "--save", "", *options]

    def start(self) -> None:
        """Start the process, and wait until it has loaded its data."""
        environment = os.environ | {"LC_ALL": "C"}
        self.process = SyncChild(self.line, cwd=self.folder, stdout=subprocess.DEVNULL, env=environment)
        until(self.client.ping, self.line[0])

    def kill(self) -> None:
        """End the process by SIGKILL."""
        self.process.kill()
        self.process.wait()
        self.client.connection_pool.disconnect()


Server: TypeAlias = RedisProcess | SiteProcess


@contextlib.contextmanager
def redis(program: str = "redis-server", *options: str) -> Iterator[list[RedisProcess]]:
    """One Redis or Valkey, as a list like that of `sites`."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        server = RedisProcess(Path(folder), program, *options)
        stack.callback(server.kill)
        server.start()
        yield [server]


@contextlib.contextmanager
def sites(count: int, durability: str = "") -> Iterator[list[SiteProcess]]:
    """Sites of one store. They have journals if a `durability` is given."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        started: list[SiteProcess] = []
        for name in _NAMES[:count]:
            options = [f"--journal={name}.journal", f"--durability={durability}"] if durability else []
            site = SiteProcess(name, Path(folder), options + [f"--join={each.address}" for each in started[:1]])
            site.line[2] = _PRELUDE + site.line[2]
            site.start()
            stack.callback(site.kill)
            started.append(site)
        yield started


def cpu(server: Server) -> float:
    """The seconds of CPU that a server's process has used, in all its threads."""
    with contextlib.suppress(OSError):  # Linux tells it without troubling the server
        return time.clock_gettime(~server.process.pid << 3 | 2)
    used = server.client.info("cpu")
    return float(used["used_cpu_sys"] + used["used_cpu_user"])


def imports(server: Server) -> float:
    """The seconds of CPU that a site's imports took. They vary by more than a restart with little data takes."""
    return float((server.folder / f"{server.name}.imported").read_text()) if isinstance(server, SiteProcess) else 0


def resident(server: Server) -> int:
    """The bytes of a server's resident memory."""
    return int(server.client.info("memory")["used_memory_rss"])


def longest_step(site: SiteProcess) -> float:
    """The milliseconds of CPU in the longest turn of a site's event loop since the last call; 0 at the first."""
    answer = site.folder / f"{site.name}.step"
    site.process.send_signal(signal.SIGUSR2)
    until(answer.exists, "the longest step")
    found = float(answer.read_text())
    answer.unlink()
    return found


def rest(servers: Sequence[Server], *, cleaned: bool = True) -> None:
    """Wait until all servers have the first one's writes and, if `cleaned`, have done the work that these leave."""
    if isinstance(servers[0], SiteProcess):
        servers[0].client.wait(len(servers) - 1, 0)
        for site in servers if cleaned else ():
            until(partial(_is_clean, site), "a site at rest", 10 * PATIENCE_S)


def _is_clean(site: Server) -> bool:
    time.sleep(0.2)  # asking costs CPU too
    return not site.client.info("causal")["unsettled_keys"] and not site.client.info("memory").get(
        "lazyfree_pending_objects"
    )


def wire(*words: object) -> bytes:
    """A request in RESP."""
    encoded = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(encoded) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in encoded)


def fill(server: Server, request: Callable[[int], bytes], count: int, step: int = REQUESTS_PER_WRITE) -> None:
    """Send the requests numbered 0 to `count`, `step` at a time. Raises `RunError` if one is refused."""
    with socket.create_connection(("127.0.0.1", server.port)) as link, link.makefile("rb") as replies:
        for start in range(0, count, step):
            link.sendall(b"".join(map(request, range(start, min(start + step, count)))) + wire("PING"))
            while (line := replies.readline()) != b"+PONG\r\n":
                if line[:1] in b"-":
                    log = server.log.read_text() if isinstance(server, SiteProcess) else ""
                    raise RunError(f"the server answered {line!r} {log}")
