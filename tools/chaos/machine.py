"""A machine of `chaos.rollbacks` has a disk, an address and one process. This module also has the clients for it."""

import asyncio
import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

import msgspec
import redis.asyncio
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from causalcast.cli.app import EXIT_UNUSABLE
from chaos.machine_main import Orders, State
from harness.disk import Disk
from harness.ports import HOST
from harness.processes import ROOT, RunError, SyncChild

ANSWER_SECONDS: Final = 20.0
WRITE: Final = re.compile(rb"w\d+w")
"""The form of a write, by which it is found in a payload or a file of any format."""


class UnavailableError(Exception):
    """A member is down, is opening, or has refused a request."""


class Machine:
    """A machine lasts over all its processes. A clone is another machine with the same member's name."""

    def __init__(self, folder: Path, orders: Orders, environment: dict[str, str]) -> None:
        self.name, self.label, self.orders = orders.name, folder.name, orders
        self.disk, self.log = Disk(folder), folder.with_suffix(".log")
        self.client = SiteClient(orders) if orders.kind == "store" else MemberClient(orders)
        self.may_be_refused = False
        """A site may end because its clone or its original still had the name."""
        paths = filter(None, (environment.get("PYTHONPATH"), str(ROOT / "tools")))
        self._environment = environment | {"PYTHONPATH": os.pathsep.join(paths)}
        self._process: SyncChild | None = None

    def start(self) -> None:
        """Start the process, without waiting for it."""
        line = [sys.executable, "-m", "chaos.machine_main", msgspec.json.encode(self.orders).decode()]
        with self.log.open("ab") as log:
            self._process = SyncChild(line, cwd=self.disk.folder, env=self._environment, stderr=log)

    async def confirm_move(self) -> None:
        """Run `causalcast moved` on the journal, without which a copy refuses to start at a new address."""
        line = [sys.executable, "-m", "causalcast", "moved", "--journal", "journal"]
        with self.log.open("ab") as log:  # a release without that rule refuses the command
            await asyncio.to_thread(
                subprocess.run, line, cwd=self.disk.folder, env=self._environment, stdout=log, stderr=log, check=False
            )

    def kill(self) -> None:
        """End the process by SIGKILL, if there is one."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def check(self) -> None:
        """Raise `RunError` if the process has ended by itself, or start it again as a supervisor would."""
        if self._process is None or self._process.poll() is None:
            return
        if self.may_be_refused and self._process.returncode == EXIT_UNUSABLE:
            self.start()
        else:
            said = self.log.read_text(errors="replace").strip().rpartition("\n")[2]
            raise RunError(f"{self.label} ended with {self._process.returncode}: {said}")

    def back_up(self, backup: Path) -> None:
        """Copy the disk at one moment, while the process goes on before and after."""
        self.check()
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        self.disk.back_up(backup)
        self._process.send_signal(signal.SIGCONT)

    def listed(self) -> set[str]:
        """Return the writes that this machine has listed as lost."""
        found: set[str] = set()
        for path in (self.orders.lost, self.disk.folder / "journal.lost"):
            with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
                found.update(map(bytes.decode, WRITE.findall(file.read())))
        return found


class MemberClient:
    """This client asks a member with state or a replica. Its methods raise `UnavailableError`."""

    def __init__(self, orders: Orders) -> None:
        self._port = orders.port

    async def write(self, writes: list[str], members: int, seconds: float) -> bool:
        """Write, and return whether so many members have confirmed it in time; 1 is the own disk."""
        return bool(await self._ask("write", writes, members, seconds))

    async def state(self) -> State:
        """Return what the member says of itself."""
        return msgspec.convert(await self._ask("state"), State)

    async def contents(self) -> tuple[set[str], int]:
        """Return the writes that the member has, and how many it has applied."""
        writes, count = await self._ask("contents")
        return set(writes), count

    async def resync(self, name: str) -> None:
        """Make the member give way to `name`."""
        await self._ask("resync", name)

    async def _ask(self, *request: object) -> Any:
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                reader, writer = await asyncio.open_connection(HOST, self._port)
                with contextlib.closing(writer):
                    writer.write(msgspec.json.encode(request) + b"\n")
                    return msgspec.json.decode(await reader.read())
        except (OSError, msgspec.DecodeError) as error:
            raise UnavailableError(repr(error)) from None


class SiteClient:
    """This client asks a site the same as `MemberClient` asks a member."""

    def __init__(self, orders: Orders) -> None:
        self._port, self._durable = orders.port, orders.durability == "every-message"

    async def write(self, writes: list[str], members: int, seconds: float) -> bool:
        commands: list[tuple[object, ...]] = []
        for write in writes:
            commands += [("MULTI",), ("SADD", "writes", write), ("INCR", "count"), ("EXEC",)]
        if members < 2:
            await self._ask(*commands)
            return self._durable
        *_, others = await self._ask(*commands, ("WAIT", members - 1, int(seconds * 1000)))
        return bool(others >= members - 1)

    async def state(self) -> State:
        (info,) = await self._ask(("INFO",))
        conflict = str(info.get("causal_conflict") or "")
        if conflict and info["loading"]:
            return State(info["site"], 0, conflict, "")
        info, digest = await self._ask(("INFO",), ("CAUSAL", "DIGEST"))
        return State(info["identity"], info["sites"], conflict, digest)

    async def contents(self) -> tuple[set[str], int]:
        writes, count = await self._ask(("SMEMBERS", "writes"), ("GET", "count"))
        return set(writes), int(count or 0)

    async def resync(self, name: str) -> None:
        await self._ask(("CAUSAL", "RESYNC", name))

    async def _ask(self, *commands: tuple[object, ...]) -> Any:
        """Use one new connection and no retry, so that WAIT answers for these very writes."""
        client: Any = redis.asyncio.Redis(
            host=HOST,
            port=self._port,
            retry=Retry(NoBackoff(), 0),
            decode_responses=True,
            protocol=2,
            socket_timeout=None,
        )
        try:
            async with asyncio.timeout(ANSWER_SECONDS), client:
                pipeline = client.pipeline(transaction=False)
                for words in commands:
                    pipeline.execute_command(*words)
                return await pipeline.execute()
        except (OSError, redis.RedisError) as error:
            raise UnavailableError(repr(error)) from None
