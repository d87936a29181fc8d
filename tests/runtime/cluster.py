"""Members on loopback, the applications that use them, and proxies between them."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import causalcast
from causalcast import Delivered, Event, Group, Stable, Tag
from harness.proxy import Proxy
from tests import clock

DIALS_US = "127.0.0.1:1"
"""Stands for the address of a peer whose name is smaller: it is not used."""


def run(main: Coroutine[Any, Any, None], seconds: float = 30, *, real_time: bool = False) -> None:
    """Run on the jumping clock, or in `real_time` beside child processes. No task may be left."""

    async def bounded() -> None:
        async with asyncio.timeout(seconds):
            await main
        # A connection that arrives as the listener closes leaves a task of asyncio's own, which ends by itself.
        if accepting := [task for task in asyncio.all_tasks() if "_accept_connection2" in repr(task)]:
            await asyncio.wait(accepting, timeout=5)
        left = {task for task in asyncio.all_tasks() if task is not asyncio.current_task()}
        assert not left, f"tasks are left: {left}"

    (asyncio.run if real_time else clock.run)(bounded())


@asynccontextmanager
async def members(
    names: str, through: Callable[[str, str, str], Coroutine[Any, Any, str]] | None = None, **options: Any
) -> AsyncIterator[list[Group]]:
    """One group a letter, in order of name; `through(dialler, dialled, address)` may give another address to dial."""
    opened: dict[str, Group] = {}
    async with AsyncExitStack() as stack:
        for name in sorted(names, reverse=True):
            peers = {}
            for peer in names:
                if peer > name:
                    address = opened[peer].address
                    peers[peer] = await through(name, peer, address) if through else address
                elif peer < name:
                    peers[peer] = DIALS_US
            group = causalcast.open(name, listen="127.0.0.1:0", peers=peers, **{"stack": "tcb", **options})
            opened[name] = await stack.enter_async_context(group)
        yield [opened[name] for name in sorted(names)]


class Application:
    """Takes every event as it comes, and remembers it."""

    def __init__(self, group: Group) -> None:
        self.group = group
        self.delivered: list[Delivered] = []
        self.stable: list[Tag] = []
        self.eviction: causalcast.EvictedError | None = None
        self._news = asyncio.Condition()
        self.resume()

    def resume(self) -> None:
        """Begin to take events, or go on after `pause`."""
        self.task = asyncio.create_task(self._run())

    def pause(self) -> None:
        """Take no more events."""
        self.task.cancel()

    async def _run(self) -> None:
        try:
            async for event in self.group:
                async with self._news:
                    self._note(event)
                    self._news.notify_all()
        except causalcast.EvictedError as error:
            self.eviction = error

    def _note(self, event: Event) -> None:
        match event:
            case Delivered():
                self.delivered.append(event)
            case Stable(tag):
                self.stable.append(tag)

    async def until(self, condition: Callable[[Application], bool]) -> None:
        async with self._news:
            await self._news.wait_for(lambda: condition(self))

    async def until_delivered(self, count: int) -> None:
        await self.until(lambda app: len(app.delivered) >= count)

    async def until_stable(self, count: int) -> None:
        await self.until(lambda app: len(app.stable) >= count)

    def payloads(self, origin: str | None = None) -> list[bytes]:
        return [
            event.message.payload for event in self.delivered if origin is None or event.message.tag.origin == origin
        ]

    async def finished(self) -> None:
        await self.task


@asynccontextmanager
async def applications(groups: list[Group]) -> AsyncIterator[list[Application]]:
    """An application for each group, for as long as the groups live; closes the groups."""
    apps = [Application(group) for group in groups]
    yield apps
    await asyncio.gather(*(group.close() for group in groups))
    for app in apps:
        await app.finished()


@asynccontextmanager
async def proxies() -> AsyncIterator[tuple[dict[tuple[str, str], Proxy], Callable[[str, str, str], Any]]]:
    """Proxies by (dialler, dialled), and the `through` for `members`."""
    made: dict[tuple[str, str], Proxy] = {}

    async def through(dialler: str, dialled: str, address: str) -> str:
        proxy = made[dialler, dialled] = Proxy(address)
        return await proxy.start()

    try:
        yield made, through
    finally:
        for proxy in made.values():
            await proxy.stop()
