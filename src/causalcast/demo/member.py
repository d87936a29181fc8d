"""One member of the demonstration, a process of its own, which takes part in one run after the other."""

import asyncio
import contextlib
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final, override

import msgspec

from causalcast import Delivered, LastHolderError, Stable
from causalcast.demo import network
from causalcast.demo.workload import MEMBERS, SCRIPT, Participant, Score, TalkPlan
from causalcast.lab.sockets.children import ChildMember
from causalcast.protocols import stack

TOPIC: Final = "friends"
"""Where all talk on a stack of publish and subscribe."""


class Played(msgspec.Struct, frozen=True):
    """What a member has noticed in a run."""

    score: Score
    late_seconds: list[float]
    """How late each of its timers came. On a machine that is not overloaded, that is about a millisecond."""


class DemoMember(ChildMember):
    """The member's part in the talk. Its public coroutines are the commands of a run."""

    _participant: Participant

    def __init__(self, name: str, plan: TalkPlan) -> None:
        super().__init__(name)
        self._plan = plan
        self._topic = ""
        self._stability = False
        self._start_at = time.time()
        self._late: list[float] = []

    @override
    def delay(self, sender: str, receiver: str) -> float:
        return network.delay(self._plan.seed, sender, receiver, time.time() - self._start_at)

    async def open(self, system: str, addresses: Mapping[str, str], contact: str, secret: str, folder: Path) -> None:
        """Enter a group on the stack `system`, with its traces below `folder`."""
        self._topic = ""
        self._stability = "stability" in stack(system).capabilities
        await self.enter(
            stack(system), addresses, contact, secret, trace=folder / "traces", link_trace=folder / "links"
        )

    async def take_topic(self) -> None:
        """Subscribe to `TOPIC`, and talk there."""
        self._topic = TOPIC
        await self.group.topic(TOPIC).subscribe()

    async def talk(self, start_at: float, judges_prices: bool) -> Played:
        """Play the plan from `start_at` on, by the clock `time.time`. Return once all of it is seen."""
        self._participant = Participant(self.name, self._plan, judges_prices=judges_prices)
        self._start_at = start_at
        self._late = []
        await asyncio.gather(self._take(), self._trade(), self._converse())
        return Played(self._participant.score, self._late)

    async def close(self) -> None:
        """Close the group."""
        with contextlib.suppress(LastHolderError):  # the result is taken, and the others end too
            await self.group.close(1)

    async def _take(self) -> None:
        plan = self._plan
        score = self._participant.score
        others = plan.messages - plan.broadcasts_of(self.name)
        stable = plan.messages if self._stability else 0
        async for event in self.group:
            match event:
                case Delivered(message):
                    answer = self._participant.receive(message.payload, message.tag)
                    if answer is not None:
                        await self._say(answer)
                case Stable():
                    score.stable += 1
            if score.delivered >= others and score.stable >= stable:
                return

    async def _say(self, payload: bytes) -> None:
        self._participant.sent(payload, await self.group.broadcast(payload, self._topic))

    async def _trade(self) -> None:
        # The members take turns, so that five processes do not need two cores at the same instant.
        turn = MEMBERS.index(self.name) / len(MEMBERS)
        for number in range(self._plan.ticks):
            await self._wait_until(self._start_at + (number + turn) * self._plan.tick_seconds)
            await self._say(self._participant.tick())

    async def _converse(self) -> None:
        for number in range(self._plan.rounds if self.name == SCRIPT[0][0] else 0):
            await self._wait_until(self._start_at + number * self._plan.round_seconds)
            await self._say(self._participant.begin_round(number))

    async def _wait_until(self, moment: float) -> None:
        await asyncio.sleep(moment - time.time())
        self._late.append(time.time() - moment)
