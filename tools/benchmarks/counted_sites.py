"""The program that `instructions` runs under callgrind. Each argument is a case, as TURNSxDEPTH, and gives one dump.

It also runs with the code of 0.1.2, so it imports nothing of the benchmarks, and tries both names of a class.
"""

import asyncio
import gc
import inspect
import itertools
import os
import socket
import subprocess
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any, Final

import causalcast
from causalcast.store.config import Config
from causalcast.store.engine.access.acl import Users
from causalcast.store.resp import encode
from causalcast.store.server import server
from causalcast.store.server.clients import connection

SITE: Final = vars(server).get("SiteServer") or vars(server)["Server"]
OPEN: Final = getattr(inspect.getmodule(causalcast.open), "open_member", causalcast.open)  # new after 0.11.0
CONNECTION: Final = vars(connection).get("ClientConnection") or vars(connection)["Connection"]
WARM_UP: Final = ((100, 1), (20, 50))
CLOCK_STEP_S: Final = 2e-6
"""What one reading of the monotonic clock adds to it. Under callgrind, real time would end every turn early."""


class Client:
    """One client of a site, which is also the transport of its own connection."""

    def __init__(self, site: Any) -> None:
        self._socket = socket.socket()
        self._keys = itertools.count()
        self._connection = CONNECTION(site)
        self._connection.connection_made(self)

    def requests(self, turns: int, depth: int) -> list[bytes]:
        """Return so many pipelines of SETs to new keys."""
        return [b"".join(self._request() for _ in range(depth)) for _ in range(turns)]

    def _request(self) -> bytes:
        return encode([b"SET", b"key:%08d" % next(self._keys), b"x" * 16])

    async def send(self, pipelines: list[bytes]) -> None:
        """Send each pipeline once the one before is answered."""
        loop = asyncio.get_running_loop()
        for pipeline in pipelines:
            self._answered = loop.create_future()
            self._connection.data_received(pipeline)
            await self._answered

    def write(self, data: bytes) -> None:
        """Take the site's replies."""
        assert data.startswith(b"+OK"), data
        self._answered.set_result(None)

    def get_extra_info(self, name: str) -> object:
        """Return the socket, or the address of either end."""
        return self._socket if name == "socket" else ("127.0.0.1", 1)

    def set_write_buffer_limits(self, high: int) -> None:
        """Do nothing: there is no buffer."""

    def is_closing(self) -> bool:
        """Return that the client stays."""
        return False


def control(*arguments: str) -> None:
    """Give callgrind a command for this process."""
    subprocess.run(["callgrind_control", *arguments, str(os.getpid())], capture_output=True, check=True)


async def main(cases: list[str]) -> None:
    """Start the sites with journals in the present folder, count each case, and end the process."""
    servers: list[Any] = []
    tasks = []
    for name in ("paris", "tokyo"):
        join = tuple(each.site.group.address for each in servers)
        open_group = partial(OPEN, name, listen="127.0.0.1:0", join=join, journal=name, compression="never")
        config = Config()
        config.update({"compare-interval": "0", "slowlog-log-slower-than": "-1"})
        # Only a site that was evicted reads the state of a closed journal.
        newer = {"read_state": None} if "read_state" in inspect.signature(SITE).parameters else {}
        flags = vars(server).get("TableFlags", tuple)()
        servers.append(SITE(open_group, config, Users(), flags, Path(f"{name}.lost"), journaled=True, **newer))
        tasks.append(asyncio.create_task(servers[-1].serve("127.0.0.1", 0, None)))
        while not servers[-1].ready:
            await asyncio.sleep(0.05)
    await asyncio.sleep(1)
    vars(connection)["TURN_S"] = 1e9
    time.monotonic = itertools.count(time.monotonic(), CLOCK_STEP_S).__next__
    gc.set_threshold(10_000)
    gc.freeze()
    client = Client(servers[0].site)
    for turns, depth in WARM_UP:
        await client.send(client.requests(turns, depth))
    counted = [client.requests(*map(int, case.split("x"))) for case in cases]
    control("--instr=on")
    await client.send(client.requests(5, 1))
    control("--zero")
    for pipelines in counted:
        await client.send(pipelines)
        control("--dump")
    os._exit(0)  # closing the sites would take callgrind long


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
