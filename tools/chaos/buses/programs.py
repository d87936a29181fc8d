"""The program of one process. It uses only the public interface of the last release, unless the plan has services.

What it does depends on its name and on the time alone, so that a message has the same key on two releases.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import random
import re
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final

import causalcast
from causalcast.virtual.process import VirtualMachine, VirtualProcess
from chaos.buses.readers import Reader
from chaos.buses.record import READ_TOPICS, TOPICS, Life
from chaos.buses.services import ServiceProgram
from chaos.buses.verdicts import Call

if TYPE_CHECKING:
    from causalcast.virtual.network import Wire
    from chaos.buses.members import Member, World

QUEUE: Final = 200
"""The bound of a subscription in these runs."""
PACES_S: Final = (0.5, 2, 2, 10, math.inf, math.inf)
"""The mean pauses between the publications of a member. Some only read."""
PADDING: Final = bytes(5_000)
"""What each payload ends with in a plan with small bounds."""
FLUSHED_SHARE: Final = 0.06
FLUSH_S: Final = 10.0
"""A program pauses for so long after it has called `flush`, so that the call's length moves no later message."""
VISIT_S: Final = (0.001, 1, 10)
VERDICT: Final = re.compile(
    "closes although|closes while it is connected to no member|acknowledged the last messages of"
    "|before any member had acknowledged|messages, since they wait for|and Lost events have"
)
"""The words of a warning by which `close` tells of a possible loss."""


class Process:
    """A process with one bus. It has one lasting reader, and may have visitors."""

    def __init__(self, world: World, member: Member, life: Life, options: dict[str, Any]) -> None:
        self.life = life
        self.process = VirtualProcess(VirtualMachine(life.host, member.disk))  # type: ignore[arg-type] # a bus has none
        self.process.machine.clock_offset_s = member.clock_offset_s
        self.is_ready = False
        """Whether its lasting subscription has been entered."""
        self.is_job = False
        self.warnings: list[str] = []
        self.services: ServiceProgram | None = None
        self._world = world
        self._record = world.record
        self._member = member
        self.bus = self.process.call(lambda: self._open(options))
        self._tasks: list[asyncio.Task[None]] = []
        self._serial_numbers = itertools.count()

    def _open(self, options: dict[str, Any]) -> Any:
        return causalcast.Bus(self.life.name, **options)

    @property
    def was_stuck(self) -> bool:
        """Whether a fault has ever kept the readers of its member from reading."""
        return self._member.was_stuck

    def do(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work` as a part of this program, which ends before the bus is closed."""
        self._tasks.append(self._world.loop.create_task(work, context=self.process.context()))
        return self._tasks[-1]

    # ------------------------------------------------------------------ the two programs

    async def serve(self) -> None:
        """Be a server: publish at the member's pace, and perhaps have visitors."""
        await self._enter()
        if self._record.plan.has_services:
            self.services = ServiceProgram(self._world, self)
        chance = random.Random(f"program {self._record.plan.seed} {self._member.name}")
        pace_s = chance.choice(PACES_S)
        topics = chance.choice((READ_TOPICS, TOPICS))
        if chance.random() < 0.5:
            self.do(self._have_visitors(random.Random(chance.random())))
        at = 0.0
        began = self._record.now()
        for turn in itertools.count() if pace_s < math.inf else ():
            at += pace_s * chance.uniform(0.5, 1.5)
            topic = chance.choice(topics)
            is_flushed = chance.random() < FLUSHED_SHARE
            due = at
            at += FLUSH_S * is_flushed
            if due < began:
                continue
            await asyncio.sleep(due - self._record.now())
            if not (self._member.pauses or self._world.is_at_rest):
                await self.publish(topic, f"turn {turn} of {self.life.name}")
                if is_flushed:
                    await self.flush()

    async def be_a_job(self, count: int) -> None:
        """Give the readers a second, and publish `count` messages."""
        await self._enter()
        await asyncio.sleep(1)
        await self.publish_many(count)

    async def publish_many(self, count: int) -> None:
        """Publish in a loop, in the first of the topics and then in the second."""
        for number in range(count):
            await self.publish(READ_TOPICS[2 * number // count])

    async def publish_and_flush(self, *, after_s: float) -> None:
        """Pause, publish once, and call `flush`."""
        await asyncio.sleep(after_s)
        await self.publish(READ_TOPICS[0])
        await self.flush()

    async def publish(self, topic: str, key: str = "") -> None:
        """Publish. The record learns of the message when it is sent, which a wait may delay."""
        record = self._record
        token = f"{self.life.label} {next(self._serial_numbers)}\n".encode()
        payload = token + PADDING * bool(record.plan.limits)
        began = record.now()
        await self.bus.publish(topic, payload)
        self._world.numbers[token] = record.publish(self.life, topic, len(payload), key)
        record.history.waited(self.life.name, "in publish", max(began, self.life.woke_at))

    # ------------------------------------------------------------------ reading

    async def _enter(self) -> None:
        """Enter the bus and the lasting subscription. After a `JoinError` this never returns: the process exits."""
        life = self.life
        record = self._record
        try:
            await self.bus.__aenter__()
        except causalcast.JoinError as error:
            record.history.raised(life.name, error)
            record.note(f"{life.label} cannot start: {error}")
            if life.host in life.contacts:
                record.fail("start", f"{life.label} is on its own list, and has got {error!r}")
            self._world.exit_soon(self)
            await asyncio.Future()
        self._note_entered()
        while (messages := await self._subscribe(READ_TOPICS)) is None:
            pass
        self.look_for_rejoins()  # one before the first subscription gives no gap
        self.do(self._read(self._world.readers.begin(life, READ_TOPICS, is_lasting=True), messages))
        self.is_ready = True
        self._member.changed.set()

    def _note_entered(self) -> None:
        life = self.life
        record = self._record
        life.entered_at = record.now()
        record.counts["starts"] += 1
        record.note(f"{life.label} is in")
        record.history.waited(life.name, "to get in", max(life.started_at, life.woke_at))
        self._world.reach.entered(life)

    async def _subscribe(self, topics: tuple[str, ...]) -> causalcast.Subscription | None:
        try:
            messages: causalcast.Subscription = await self.bus.subscribe(*topics).__aenter__()
        except causalcast.SubscriptionTimeoutError as error:
            self._record.note(f"{self.life.label} cannot subscribe: {error}")
            return None
        return messages

    async def _have_visitors(self, chance: random.Random) -> None:
        while not self._world.is_at_rest:
            await asyncio.sleep(chance.choice((0.001, 5, 20)))
            topics = tuple(chance.sample(TOPICS, chance.randint(1, 2)))
            seconds = chance.choice(VISIT_S)
            if (messages := await self._subscribe(topics)) is not None:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(seconds):
                        await self._read(self._world.readers.begin(self.life, topics, is_lasting=False), messages)

    async def _read(self, reader: Reader, messages: causalcast.Subscription) -> None:
        """Read until the task is cancelled. After a gap, the lasting reader of every second member says so to all."""
        world = self._world
        is_lasting = reader in world.readers.lasting
        answers_gaps = is_lasting and random.Random(f"gaps {self._record.plan.seed} {self._member.name}").random() < 0.5
        try:
            while True:
                try:
                    await self._member.until(lambda: not self._member.stuck)
                    message = await anext(messages)
                except causalcast.GapError as gap:
                    self.took_gap(reader, gap.reason, is_lasting=is_lasting)
                    if answers_gaps and not world.is_at_rest:
                        self.do(self.publish(READ_TOPICS[0]))
                else:
                    self.took(reader, message)
        finally:
            await messages.__aexit__()

    def took(self, reader: Reader, message: causalcast.Message) -> None:
        """Have a message judged that `reader` has got."""
        token = message.payload[: message.payload.index(b"\n") + 1]
        self._world.readers.took(reader, self._world.numbers[token], message.topic)

    def took_gap(self, reader: Reader, reason: str, *, is_lasting: bool) -> None:
        """Have a gap judged that `reader` has got."""
        world = self._world
        unread = self._record.in_topics(reader.topics) & ~reader.got & ~reader.earlier
        has_overflowed = "behind" in reason and unread.bit_count() >= QUEUE and self._member.was_stuck
        if has_overflowed:
            world.overflowed.add(reader)
        if is_lasting:
            self._record.history.errors[f"{self.life.name} gets GapError"].append(self._record.now())
        self.look_for_rejoins()
        world.readers.took_gap(reader, reason, has_overflowed=has_overflowed)

    def look_for_rejoins(self) -> None:
        """Have it judged if the bus has joined again since the last look."""
        rejoins = self.process.call(self.bus.status).rejoins
        if rejoins > self.life.rejoins:
            self.life.rejoins = rejoins
            self._record.history.errors[f"{self.life.name} is evicted"].append(self._record.now())
            self._world.readers.joined_again(self.life)

    # ------------------------------------------------------------------ ends

    async def flush(self) -> None:
        """Call `flush`, and have its verdict judged."""
        await self._call("flush", self.bus.flush)

    async def close(self) -> str:
        """End the program, close the bus, and return the verdict."""
        if self.services is not None:
            await self.services.finish()
        self.look_for_rejoins()
        for task in self._tasks:
            task.cancel()
        await asyncio.wait(self._tasks)
        return await self._call("close", self.bus.close)

    async def _call(self, name: str, method: Callable[[], Coroutine[Any, Any, None]]) -> str:
        life = self.life
        record = self._record
        began = record.now()
        own = life.own
        earlier_warnings = len(self.warnings)
        verdict = "quiet"
        text = ""
        try:
            await method()
        except causalcast.LastHolderError as error:
            verdict = "error"
            text = str(error)
            record.history.errors[f"{life.name} gets LastHolderError from {name}"].append(record.now())
        warnings = [each for each in self.warnings[earlier_warnings:] if VERDICT.search(each)]
        if name == "close" and warnings and verdict == "quiet":
            verdict = "warning"
            text = warnings[0]
            if len(warnings) > 1:
                record.fail("warnings", f"close of {life.label} has logged {warnings}")
        if life.woke_at < began:
            record.history.waited(life.name, f"in {name}", began)
        life.last_words = text
        self._world.verdicts.judge(Call(life, name, began, record.now(), verdict, own, text))
        return verdict

    def end(self, how: str, end_wire: Callable[[Wire], None]) -> None:
        """End the process at once. `how` becomes its `Life.end`."""
        loop = self._world.loop
        self.life.end = how
        self.life.ended_at = loop.time()
        self.process.alive = False
        loop.network.end_process(self.process, end_wire)
        loop.resume(self.process)
        for task in loop.tasks_of(self.process):
            task.cancel()
        self.do(self.bus.close(0))
        self._world.reach.look()
