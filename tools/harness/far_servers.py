"""Sites, or a Redis primary with replicas, on three machines of a `WideArea`.

Paris and London are 10 ms apart, and Tokyo is 220 ms from both. Both kinds of server sync every write.
"""

import contextlib
import secrets
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from causalcast.support.waiting import block_until
from harness.processes import RunError, SyncChild
from harness.wide_area import WideArea

ROUND_TRIP_S: Final = 0.22
ROUND_TRIPS_S: Final = {("paris", "london"): 0.01, ("paris", "tokyo"): ROUND_TRIP_S, ("london", "tokyo"): ROUND_TRIP_S}
MBIT: Final = 100
PATIENCE_S: Final = 180


class FarServers:
    """The servers of one kind, one on each machine."""

    def __init__(self, network: WideArea, folder: Path, options: tuple[str, ...] | None) -> None:
        """`options` are those of the sites; `None` stands for Redis."""
        self.network = network
        self.folder = folder
        self._options = options
        self._processes: dict[str, SyncChild] = {}
        (folder / "secret").touch(0o600)
        (folder / "secret").write_text(secrets.token_hex(32))

    def start(self, name: str) -> None:
        """Start the server of a machine. All but the one in Paris join there."""
        paris = self.network.address("paris")
        (self.folder / name).mkdir(exist_ok=True)
        socket = str(self.folder / f"{name}.socket")
        if self._options is None:
            line = ["redis-server", "--unixsocket", socket, "--dir", name, "--protected-mode", "no"]
            line += ["--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"]
            line += [] if name == "paris" else ["--replicaof", paris, "6379"]
        else:
            line = [sys.executable, "-m", "causalcast", "store", name, f"--unixsocket={socket}", *self._options]
            line += [f"--listen={self.network.address(name)}:7400", f"--journal={name}/journal", "--secret-file=secret"]
            line += [] if name == "paris" else [f"--join={paris}:7400"]
        self._processes[name] = self.network.start(name, line, self.folder)

    def kill(self, name: str) -> None:
        """End a server as `kill -9` does."""
        self._processes[name].kill()
        self._processes[name].wait()

    def client(self, name: str) -> redis.Redis:
        """Return a client that repeats nothing."""
        return redis.Redis(
            unix_socket_path=str(self.folder / f"{name}.socket"),
            socket_timeout=PATIENCE_S,
            retry=Retry(NoBackoff(), 0),
        )

    def await_mark(self, name: str, mark: str) -> None:
        """Wait until a server has the `mark` that Paris wrote last. Raises `RunError`."""
        client = self.client(name)

        def has_mark() -> bool:
            with contextlib.suppress(redis.RedisError):
                return client.get("mark") == mark.encode()
            return False

        if not block_until(has_mark, deadline=time.monotonic() + PATIENCE_S):
            raise RunError(f"{name} lacks {mark!r}: {(self.folder / f'{name}.log').read_text()[-2000:]}")

    def carried_to(self, receiver: str) -> int:
        """Return the bytes that have come to a machine so far."""
        return sum(self.network.carried(each, receiver) for each in {"paris", "london", "tokyo"} - {receiver})


@contextlib.contextmanager
def far_servers(options: tuple[str, ...] | None, *others: str, mbit: float = MBIT) -> Iterator[FarServers]:
    """Run the server in Paris, and those of `others`. See `FarServers` for `options`."""
    with tempfile.TemporaryDirectory() as folder, WideArea(ROUND_TRIPS_S, mbit) as network:
        servers = FarServers(network, Path(folder), options)
        servers.start("paris")

        def has_written() -> bool:
            with contextlib.suppress(redis.RedisError):
                return bool(servers.client("paris").set("mark", "start"))
            return False

        block_until(has_written, deadline=time.monotonic() + PATIENCE_S)
        for name in others:
            servers.start(name)
            servers.await_mark(name, "start")
        yield servers
