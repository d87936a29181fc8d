"""Runs `demo.pubsub` once: topics of different popularity, and subscribers that come and go while all publish."""

import asyncio
import contextlib
import random
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from causalcast.support.waiting import poll_until
from harness.node import Node, NodeEvent
from harness.ports import free_ports
from harness.processes import RunError

START_LIMIT: Final = 120.0
FINISH_LIMIT: Final = 90.0
QUIET_SECONDS: Final = 1.0
"""Nobody delivers anything for so long before the run counts as over."""


class Plan(msgspec.Struct, frozen=True):
    """Who is there, and what they do."""

    stack: str = "vcube-ps"
    members: int = 16
    topics: int = 6
    exponent: float = 0.825
    """Of Zipf's law for the topics, which de Araujo 2019, section 5.6.5, takes from Twitter."""
    subscribers: int = 6
    """Of each topic, at every moment."""
    seconds: float = 15.0
    publications: int = 700
    changes: int = 40
    """How often a subscriber goes and another comes."""
    seed: int = 5

    @property
    def names(self) -> list[str]:
        """Of all members."""
        return [f"m{number:02}" for number in range(self.members)]


class Step(msgspec.Struct, frozen=True):
    """What a member is told, and when, in seconds since the start."""

    at: float
    member: str
    word: str
    topic: str
    instead_of: str = ""
    """Of a subscription: who goes once it is complete."""


def steps(plan: Plan) -> list[Step]:
    """The whole run, in order of time: the first subscriptions at 0, the rest drawn from the seed.

    Only subscribers publish, and whoever has been one for longest goes first.
    """
    source = random.Random(plan.seed)
    topics = [f"t{number}" for number in range(plan.topics)]
    weights = [(rank + 1) ** -plan.exponent for rank in range(plan.topics)]
    inside = {topic: source.sample(plan.names, plan.subscribers) for topic in topics}
    drawn = [Step(0.0, name, "sub", topic) for topic, names in inside.items() for name in names]
    happenings = ["pub"] * plan.publications + ["change"] * plan.changes
    source.shuffle(happenings)
    for number, what in enumerate(happenings):
        at = plan.seconds * (0.1 + 0.9 * number / len(happenings))
        topic = source.choices(topics, weights)[0]
        if what == "pub":
            drawn.append(Step(at, source.choice(inside[topic]), "pub", topic))
            continue
        goes = inside[topic].pop(0)
        comes = source.choice([name for name in plan.names if name not in inside[topic] and name != goes])
        inside[topic].append(comes)
        drawn.append(Step(at, comes, "sub", topic, instead_of=goes))
    return drawn


class Outcome(msgspec.Struct, frozen=True):
    """A run that ended."""

    traces: Path
    delivered: int
    start_seconds: float
    settle_seconds: float
    """From the last command until all that was published had been delivered."""


class Writer:
    """A node of the run, with counts of what it was told and has done."""

    def __init__(self, name: str, ports: dict[str, int], plan: Plan, traces: Path) -> None:
        peers = ",".join(f"{peer}=127.0.0.1:{port}" for peer, port in ports.items() if peer != name)
        options = ["--stack", plan.stack, "--group", "pubsub", "--topics", "--peers", peers]
        self.name = name
        self.node = Node(name, ports[name], traces, options, self._on_event)
        self.told = 0
        self.done = 0
        """The commands that are carried out. A subscription and its end count when they are complete."""
        self.delivered = 0

    def tell(self, word: str, topic: str) -> None:
        """Give the node a command: `sub`, `unsub` or `pub`."""
        self.node.tell(f"pub {topic} something new" if word == "pub" else f"{word} {topic}")
        self.told += 1

    def has_done_all(self) -> bool:
        """Whether the node has done all that it was told."""
        return self.done == self.told

    def _on_event(self, event: NodeEvent) -> None:
        if event.event == "delivered":
            self.delivered += 1
        elif event.event in ("broadcast", "subscribed", "unsubscribed"):
            self.done += 1


async def perform(plan: Plan, folder: Path, news: Callable[[str], None]) -> Outcome:
    """Run `plan` with traces below `folder`, and tell the news; raises `RunError`."""
    shutil.rmtree(folder, ignore_errors=True)
    traces = folder / "traces"
    traces.mkdir(parents=True)
    ports = dict(zip(plan.names, free_ports(plan.members), strict=True))
    writers = {name: Writer(name, ports, plan, traces) for name in plan.names}
    began = time.monotonic()
    async with contextlib.AsyncExitStack() as processes:
        for writer in writers.values():
            await processes.enter_async_context(writer.node)
        started_at, settle_seconds = await _act(plan, writers, news)
        delivered = sum(writer.delivered for writer in writers.values())
        await asyncio.gather(*(writer.node.terminate() for writer in writers.values()))
    return Outcome(traces, delivered, started_at - began, settle_seconds)


async def _act(plan: Plan, writers: dict[str, Writer], news: Callable[[str], None]) -> tuple[float, float]:
    """Carry out the steps. Return when the first subscriptions were complete, and how long the end took."""

    def check() -> None:
        for writer in writers.values():
            if not writer.node.is_alive:
                raise writer.node.failure()

    async def until(condition: Callable[[], object], limit: float, otherwise: str) -> None:
        if not await poll_until(condition, deadline=time.monotonic() + limit, check=check):
            raise RunError(f"{otherwise} after {limit:.0f} s")

    def is_all_done() -> bool:
        return all(writer.has_done_all() for writer in writers.values())

    async def change(comes: Writer, goes: Writer, topic: str) -> None:
        comes.tell("sub", topic)
        await until(comes.has_done_all, FINISH_LIMIT, f"{comes.name} has not subscribed to {topic}")
        goes.tell("unsub", topic)

    await until(lambda: all(each.node.trace_files() for each in writers.values()), START_LIMIT, "not all have started")
    news(f"{plan.members} processes are running")
    plan_steps = steps(plan)
    for step in plan_steps:
        if not step.at:
            writers[step.member].tell(step.word, step.topic)
    await until(is_all_done, START_LIMIT, "not everyone has subscribed")
    news("the first subscriptions are complete")
    started_at = time.monotonic()
    changes = 0
    for step in plan_steps:
        await asyncio.sleep(started_at + step.at - time.monotonic())
        if step.word == "pub":
            writers[step.member].tell(step.word, step.topic)
        elif step.instead_of:
            await change(writers[step.member], writers[step.instead_of], step.topic)
            changes += 1
            if changes % 10 == 0:
                news(f"{changes} subscribers have gone, and others have come in their place")
    ended_at = time.monotonic()
    before = -1
    same_since = ended_at

    def is_quiet() -> bool:
        nonlocal before, same_since
        progress = sum(writer.done + writer.delivered for writer in writers.values())
        if progress != before:
            before = progress
            same_since = time.monotonic()
        return is_all_done() and time.monotonic() - same_since >= QUIET_SECONDS

    await until(is_quiet, FINISH_LIMIT, "the members have not done all they were told")
    return started_at, same_since - ended_at
