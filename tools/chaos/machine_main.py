"""This is the process on one machine of `chaos.rollbacks`: a member with state, a replica or a site.

Its argument is the JSON of `Orders`, and its working directory is the machine's disk. A site serves Redis clients. The
other two take one request on each connection: a line of JSON with a method of `Application` and its arguments.
"""

import asyncio
import contextlib
import hashlib
import json
import logging
import sys
from pathlib import Path
from typing import Any, Literal, TypeAlias

import msgspec

import causalcast
from causalcast import CausalcastError, EvictedError, GroupClosedError, JoinError, Lost, datatypes
from causalcast.cli import main as command
from harness.disk import Disk, track_syncs
from harness.ports import HOST

Kind: TypeAlias = Literal["group", "replica", "store"]


class Orders(msgspec.Struct):
    """What a process is to be."""

    kind: Kind
    port: int
    """For requests."""
    lost: str
    """The file that gets the payloads of `Lost` events."""
    name: str
    listen: str
    advertise: str
    join: list[str]
    durability: str


class State(msgspec.Struct):
    """What a member says of itself."""

    identity: str
    members: int
    conflict: str
    digest: str
    """Empty while it cannot open because of the conflict."""


class Application:
    """An application keeps the set of all writes and their count, and opens its member again after an eviction."""

    def __init__(self, orders: Orders) -> None:
        self._orders = orders
        self._open = False
        self._ended = asyncio.Event()
        self._replica: datatypes.Replica | None = None

    async def run(self) -> None:
        """Serve requests until the process is killed."""
        await asyncio.start_server(self._answer, HOST, self._orders.port)
        while True:
            self._ended.clear()
            try:
                async with self._member():
                    self._open = True
                    await self._ended.wait()
                    self._open = False
            except (EvictedError, JoinError) as error:
                logging.warning("opens again: %s", error)
                await asyncio.sleep(0.5)

    async def write(self, writes: list[str], members: int, seconds: float) -> bool:
        """Write, and return whether so many members have confirmed it in time."""
        for write in writes:
            if self._replica is None:
                tag = self._group.send(write.encode())
                continue
            with self._replica.batch():
                self._replica.set("writes").add(write)
                self._replica.counter("count").increment()
                self._replica.register("last").set(len(write))
        if members:
            confirmed = (
                self._replica.replicated(members) if self._replica is not None else self._group.replicated(tag, members)
            )
            await asyncio.wait_for(confirmed, seconds)
        return True

    async def state(self) -> State:
        """Return what the run polls."""
        if not self._open:
            return State(self._orders.name, 0, self._group.status().conflict or "", "")
        values = self._replica.value if self._replica is not None else dict(self._group.state)
        digest = hashlib.sha256(msgspec.json.encode(values, order="sorted")).hexdigest()
        status = self._group.status()
        if self._group.evicted:
            raise GroupClosedError("this member was evicted")
        return State(self._group.identity, len(status.members), status.conflict or "", digest)

    async def contents(self) -> tuple[list[str], int]:
        """Return the writes that are here, and how many were applied."""
        if self._replica is not None:
            return list(self._replica.get("writes", ())), self._replica.get("count", 0)
        return [key for key in self._group.state if key != "count"], int(self._group.state.get("count", b"0"))

    async def resync(self, name: str) -> bool:
        """Give way to the member `name`."""
        await self._group.resync(name)
        return True

    def _member(self) -> contextlib.AbstractAsyncContextManager[object]:
        orders = self._orders
        options = {name: getattr(orders, name) for name in ("name", "listen", "advertise", "join", "durability")}
        options |= {"journal": "journal", "observe": self._observe}
        if orders.kind == "group":
            self._group = causalcast.open(apply=self._apply, **options)
            return self._group
        self._replica = datatypes.open(**options)
        self._group = self._replica.group
        return self._replica

    def _apply(self, message: causalcast.Message) -> None:
        state = self._group.state
        state[message.payload.decode()] = b""
        state["count"] = b"%d" % (int(state.get("count", b"0")) + 1)

    def _observe(self, event: causalcast.Event) -> None:
        if isinstance(event, Lost):
            with open(self._orders.lost, "ab") as file:
                file.write(event.payload + b"\n")

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(CausalcastError, OSError, json.JSONDecodeError):
            method, *arguments = json.loads(await reader.readline())
            if self._open or (method in ("state", "resync") and self._group.status().conflict):
                try:
                    writer.write(msgspec.json.encode(await getattr(self, method)(*arguments)))
                except EvictedError, GroupClosedError:
                    self._ended.set()


def main(orders: Orders) -> None:
    """Run on the disk that is the working directory."""
    track_syncs(Disk(Path.cwd()))
    if orders.kind != "store":
        logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
        asyncio.run(Application(orders).run())
        return
    options: dict[str, Any] = {name: getattr(orders, name) for name in ("port", "listen", "advertise", "durability")}
    options |= {"journal": "journal", "join": ",".join(orders.join)}
    sys.argv[1:] = ["store", orders.name, *(f"--{name}={value}" for name, value in options.items())]
    command()


if __name__ == "__main__":
    main(msgspec.json.decode(sys.argv[1], type=Orders))
