"""This module puts a proxy between every two members, so that a run can break any link."""

import asyncio
import contextlib
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from functools import partial
from typing import Self, TypeAlias

from causalcast import member_name
from causalcast.runtime.transport.frames import Hello, LinkError, read_hello
from harness.ports import HOST, free_port
from harness.proxy import CHUNK_BYTES, Proxy

Pair: TypeAlias = frozenset[str]


class Network:
    """A network listens once for each member, and learns from the first frame of a connection who dials.

    `ports[b]` is where others dial to reach b. A dialler is known by the port that it advertises, or else by its name,
    so a clone can be added under a label of its own. Links with TLS cannot pass, since that frame must be readable.
    """

    def __init__(self, one_way_s: float = 0.0) -> None:
        """With `one_way_s`, bytes take so long on every link."""
        self._delays = (lambda: one_way_s, lambda: one_way_s) if one_way_s else None
        self.ports: dict[str, int] = {}
        self.heard: defaultdict[str, bytearray] | None = None
        """If it is set before the first connection: by member, all that was sent to it."""
        self._proxies: dict[tuple[str, str], Proxy] = {}
        """By dialler and dialled."""
        self._cuts: Counter[Pair] = Counter()
        self._servers: list[asyncio.Server] = []
        self._greeting: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for server in self._servers:
            server.close()
        for task in self._greeting:
            task.cancel()
        await asyncio.gather(*self._greeting, return_exceptions=True)
        await asyncio.gather(*(proxy.stop() for proxy in self._proxies.values()))

    async def add(self, name: str, port: int) -> int:
        """Carry what is for the member `name`, which listens on `port`. Returns where others reach it."""
        self.ports[name] = free_port()
        self._servers.append(await asyncio.start_server(partial(self._accept, name, port), HOST, self.ports[name]))
        return self.ports[name]

    async def distant(self, port: int) -> int:
        """Return a port that leads to a server which is no member, with the delay of the links."""
        proxy = Proxy(f"{HOST}:{port}", self._delays)
        self._proxies["", str(port)] = proxy
        return int((await proxy.start()).rpartition(":")[2])

    def reset(self, pair: Pair) -> None:
        """Reset the connections between two members."""
        for proxy in self._between(pair):
            proxy.cut()

    def cut(self, pairs: Iterable[Pair]) -> None:
        """Let nothing more through between two members: what is sent is held, and new connections hang."""
        for pair in pairs:
            self._cuts[pair] += 1
            for proxy in self._between(pair):
                proxy.open.clear()

    def heal(self, pairs: Iterable[Pair]) -> None:
        """Let everything through again, what was held first, unless another cut lasts."""
        for pair in pairs:
            self._cuts[pair] -= 1
            if not self._cuts[pair]:
                for proxy in self._between(pair):
                    proxy.open.set()

    async def partition(self, side: Collection[str], names: Collection[str], seconds: float) -> None:
        """Cut `side` off from the rest of `names` for a time."""
        pairs = [frozenset((one, other)) for one in side for other in names if other not in side]
        self.cut(pairs)
        await asyncio.sleep(seconds)
        self.heal(pairs)

    def _between(self, pair: Pair) -> list[Proxy]:
        return [proxy for ends, proxy in self._proxies.items() if frozenset(ends) == pair]

    def _accept(self, name: str, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(self._route(name, port, reader, writer))
        self._greeting.add(task)
        task.add_done_callback(self._greeting.discard)

    async def _route(self, name: str, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, LinkError), contextlib.ExitStack() as on_failure:
            on_failure.callback(writer.transport.abort)
            hello, head = await _introduced(reader)
            on_failure.pop_all()
            labels = (label for label, advertised in self.ports.items() if advertised == hello.port)
            dialler = next(labels, member_name(hello.sender))
            if (dialler, name) not in self._proxies:
                proxy = Proxy(f"{HOST}:{port}", self._delays)
                self._proxies[dialler, name] = proxy
                if self.heard is not None:
                    proxy.heard = self.heard[name], self.heard[dialler]
                if self._cuts[frozenset((dialler, name))]:
                    proxy.open.clear()
            self._proxies[dialler, name].carry(reader, writer, head)


async def _introduced(reader: asyncio.StreamReader) -> tuple[Hello, bytes]:
    """Return the dialler's hello, and all that it has said so far."""
    head = b""
    while (found := read_hello(head)) is None:
        chunk = await reader.read(CHUNK_BYTES)
        if not chunk:
            raise LinkError("it has gone")
        head += chunk
    return found[0], head
