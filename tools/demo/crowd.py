"""Runs `demo.gossip` once: members that join, leave and are killed while all talk, until those who are left agree."""

import asyncio
import contextlib
import random
import shutil
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from causalcast.support.waiting import poll_until
from harness.node import Node, NodeEvent
from harness.ports import free_ports
from harness.processes import RunError

STARTING: Final = 6
"""Processes that start at the same time: interpreters take a processor each."""
START_LIMIT: Final = 120.0
CONVERGENCE_LIMIT: Final = 90.0
REPLIES: Final = 0.01
"""The share of the news that a member answers. Answers are not answered."""
QUIET_SECONDS: Final = 1.5
"""Nobody hears anything new for so long before the run counts as over."""


class Plan(msgspec.Struct, frozen=True):
    """How large the crowd is, and what happens to it while it talks."""

    stack: str = "cptcast"
    members: int = 34
    """Who are there before anybody talks."""
    joins: int = 6
    leaves: int = 3
    kills: int = 5
    """The contact of the first members is killed first."""
    seconds: float = 20.0
    interval_seconds: float = 2.0
    seed: int = 11

    @property
    def names(self) -> list[str]:
        """Of everyone who is ever there."""
        return [f"m{number:02}" for number in range(self.members + self.joins)]

    def events(self) -> list[str]:
        """What happens, in order, at equal distances."""
        events = ["join"] * self.joins + ["leave"] * self.leaves + ["kill"] * self.kills
        random.Random(f"{self.seed}/events").shuffle(events)
        return events


class Outcome(msgspec.Struct, frozen=True):
    """A run that ended."""

    traces: Path
    killed: list[str]
    left: list[str]
    joined: list[str]
    messages: int
    start_seconds: float
    """Until all of the beginning had joined."""
    settle_seconds: float
    """From the last message until everyone had all."""


class Actor:
    """A node of the crowd, with what it was told to say and what it has heard."""

    def __init__(self, name: str, port: int, contact: str, plan: Plan, traces: Path) -> None:
        """`contact` is the address of a member, or empty for the founder."""
        options = ["--stack", plan.stack, "--group", "gossip", "--join", contact]
        self.name = name
        self.node = Node(name, port, traces, options, self._on_event)
        self.told = 0
        self.sent = 0
        self.heard: dict[str, int] = {}
        """By origin, the counter of the latest message that the node has delivered."""
        self.gone = False
        self._interval_seconds = plan.interval_seconds
        self._random = random.Random(f"{plan.seed}/{name}")
        self._talking: asyncio.Task[None] | None = None

    def talk(self) -> None:
        """Have the node send news now and then, and answer some of the news of others."""
        self._talking = asyncio.create_task(self._talk())

    def fall_silent(self) -> None:
        """Have the node send no more."""
        if self._talking is not None:
            self._talking.cancel()
            self._talking = None

    def go(self, how: signal.Signals) -> None:
        """End the node: it leaves at SIGTERM, and crashes at SIGKILL."""
        self.gone = True
        self.fall_silent()
        self.node.send_signal(how)

    def check(self) -> None:
        """Raise `RunError` if the node has ended by itself."""
        if not self.gone and not self.node.is_alive:
            raise self.node.failure()

    async def _talk(self) -> None:
        while True:
            self._say("news")
            await asyncio.sleep(self._random.uniform(0.5, 1.5) * self._interval_seconds)

    def _say(self, line: str) -> None:
        self.told += 1
        self.node.tell(line)

    def _on_event(self, event: NodeEvent) -> None:
        if event.event == "broadcast":
            self.sent += 1
        elif event.event == "delivered":
            self.heard[event.origin] = event.counter
            may_answer = event.payload == "news" and self._talking is not None
            if may_answer and self._random.random() < REPLIES:
                self._say("answer")


class Crowd:
    """Everyone who is or was there."""

    def __init__(self, plan: Plan, folder: Path, news: Callable[[str], None]) -> None:
        self._plan = plan
        self._folder = folder
        self._news = news
        self._random = random.Random(f"{plan.seed}/crowd")
        self._processes = contextlib.AsyncExitStack()
        self._ports = dict(zip(plan.names, free_ports(len(plan.names)), strict=True))
        self._starting = asyncio.Semaphore(STARTING)
        self.actors: dict[str, Actor] = {}
        self.killed: list[str] = []
        self.left: list[str] = []
        self.joined: list[str] = []

    async def run(self) -> Outcome:
        """The whole of it; raises `RunError`."""
        plan = self._plan
        first, *others = plan.names[: plan.members]
        async with self._processes:
            began = time.monotonic()
            contact = await self._start(first, "")
            starts = (self._start(name, contact.node.address) for name in others)
            # Every start is waited for, so that none begins a process after the block has ended.
            for result in await asyncio.gather(*starts, return_exceptions=True):
                if isinstance(result, BaseException):
                    raise result
            start_seconds = time.monotonic() - began
            self._news(f"{plan.members} processes have joined through {first} after {start_seconds:.1f} s")
            for actor in self._live():
                actor.talk()
            events = plan.events()
            for event in events:
                await asyncio.sleep(plan.seconds / (len(events) + 1))
                await self._happen(event)
            await asyncio.sleep(plan.seconds / (len(events) + 1))
            for actor in self._live():
                actor.fall_silent()
            stopped = time.monotonic()
            await self._converge()
            settle_seconds = time.monotonic() - stopped - QUIET_SECONDS
            messages = sum(actor.sent for actor in self.actors.values())
            # The end of the block kills all. Who left now would be owed nothing, and the audit has to judge what is.
        return Outcome(
            self._folder / "traces", self.killed, self.left, self.joined, messages, start_seconds, settle_seconds
        )

    def _live(self) -> list[Actor]:
        return [actor for actor in self.actors.values() if not actor.gone]

    async def _start(self, name: str, contact: str) -> Actor:
        actor = Actor(name, self._ports[name], contact, self._plan, self._folder / "traces")
        async with self._starting:
            await self._processes.enter_async_context(actor.node)
            self._processes.callback(actor.fall_silent)
            deadline = time.monotonic() + START_LIMIT
            if not await poll_until(actor.node.trace_files, deadline=deadline, check=actor.check):
                raise RunError(f"{name} has not joined within {START_LIMIT:.0f} s")
        self.actors[name] = actor
        return actor

    async def _happen(self, event: str) -> None:
        live = self._live()
        if event == "join":
            name = self._plan.names[self._plan.members + len(self.joined)]
            self.joined.append(name)
            contact = self._random.choice(live)
            (await self._start(name, contact.node.address)).talk()
            self._news(f"{name} joins through {contact.name}")
            return
        # Who was there from the start goes; the contact of all is killed first.
        staying = [actor for actor in live if actor.name not in self.joined]
        first = self._plan.names[0]
        if event == "kill":
            actor = staying[0] if not self.killed else self._random.choice(staying)
            self.killed.append(actor.name)
            actor.go(signal.SIGKILL)
            self._news(f"{actor.name} is killed")
        else:
            actor = self._random.choice([actor for actor in staying if actor.name != first])
            self.left.append(actor.name)
            actor.go(signal.SIGTERM)
            self._news(f"{actor.name} leaves")

    async def _converge(self) -> None:
        """Until everyone left has heard the same of everybody, and nothing new comes."""
        deadline = time.monotonic() + CONVERGENCE_LIMIT
        same_since = time.monotonic()
        before = None
        while True:
            await asyncio.sleep(0.1)
            for actor in self._live():
                actor.check()
            now = [(actor.name, actor.sent, dict(actor.heard)) for actor in self._live()]
            if now != before:
                same_since = time.monotonic()
                before = now
            lacks = self._lacks()
            if not lacks and time.monotonic() - same_since >= QUIET_SECONDS:
                return
            if time.monotonic() > deadline:
                why = "; ".join(lacks[:3]) or "messages go on coming"
                raise RunError(f"the members do not agree {CONVERGENCE_LIMIT:.0f} s after the last message: {why}")

    def _lacks(self) -> list[str]:
        """Who has not heard all that others have; who joined late need not have heard of who was silent since."""
        live = self._live()
        lacks = [f"{actor.name} has not sent all" for actor in live if actor.sent < actor.told]
        for origin in self.actors.values():
            heard = {actor.name: actor.heard.get(origin.name) for actor in live if actor is not origin}
            numbers = [number for number in heard.values() if number is not None]
            most = max(numbers, default=0) if origin.gone else origin.sent
            lacks += [
                f"{name} has {number or 'none'} of {most} of {origin.name}"
                for name, number in heard.items()
                if (number is not None and number != most) or (number is None and most and name not in self.joined)
            ]
        return lacks


async def perform(plan: Plan, folder: Path, news: Callable[[str], None]) -> Outcome:
    """Run `plan` with traces below `folder`, and tell the news; raises `RunError`."""
    shutil.rmtree(folder, ignore_errors=True)
    (folder / "traces").mkdir(parents=True)
    return await Crowd(plan, folder, news).run()
