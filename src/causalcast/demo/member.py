"""One member of the demonstration, a process of its own, which takes part in one run after the other.

Each line of its standard input is an order in JSON, and it answers each with a line. It ends with its input.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import socket
import sys
import time
from typing import TYPE_CHECKING, Final

import msgspec

import causalcast
from causalcast import Delivered, Stable
from causalcast.demo.network import HOST
from causalcast.demo.workload import MEMBERS, SCRIPT, Participant, Score, TalkPlan
from causalcast.protocols import stack

if TYPE_CHECKING:
    from causalcast import Group

TOPIC: Final = "friends"
"""Where all talk on a stack of publish and subscribe."""


class PickPort(msgspec.Struct, frozen=True, tag=True):
    """Answer with a free port, on which the member listens next."""


class Enter(msgspec.Struct, frozen=True, tag=True):
    """Enter a group, with these arguments of `causalcast.open`."""

    stack: str
    trace: str
    link_trace: str
    peers: dict[str, str] = {}
    join: list[str] = []
    advertise: str | None = None


class TakeTopic(msgspec.Struct, frozen=True, tag=True):
    """Subscribe to `TOPIC`, and talk there."""


class Talk(msgspec.Struct, frozen=True, tag=True):
    """Play the plan from `start_at` on, by the clock `time.time`. Answer with a `Played` once all of it is seen."""

    plan: TalkPlan
    start_at: float
    judges_prices: bool


class Close(msgspec.Struct, frozen=True, tag=True):
    """Close the group."""


class Played(msgspec.Struct, frozen=True):
    """What a member has noticed in a run."""

    score: Score
    late_seconds: list[float]
    """How late each of its timers came. On a machine that is not overloaded, that is about a millisecond."""


class DemoMember:
    """The member's present group, and its part in the talk."""

    _group: Group
    _participant: Participant
    _reserved: socket.socket
    """Holds the picked port until the member enters, or the kernel might give it to a relay or to another member."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._topic = ""
        self._stability = False
        self._late: list[float] = []

    async def obey(self, order: PickPort | Enter | TakeTopic | Talk | Close) -> object:
        """Carry out an order, and return its answer."""
        match order:
            case PickPort():
                self._reserved = socket.socket()
                self._reserved.bind((HOST, 0))
                return self._reserved.getsockname()[1]
            case Enter():
                self._topic = ""
                self._stability = "stability" in stack(order.stack).capabilities
                with self._reserved:
                    port = self._reserved.getsockname()[1]
                    group = causalcast.open(self._name, listen=f"{HOST}:{port}", **msgspec.structs.asdict(order))
                self._group = await group.__aenter__()
            case TakeTopic():
                self._topic = TOPIC
                await self._group.topic(TOPIC).subscribe()
            case Talk():
                return await self._talk(order)
            case Close():
                await self._group.close(1)
        return None

    async def _talk(self, order: Talk) -> Played:
        self._participant = Participant(self._name, order.plan, judges_prices=order.judges_prices)
        self._late = []
        await asyncio.gather(self._listen(order.plan), self._trade(order), self._converse(order))
        return Played(self._participant.score, self._late)

    async def _listen(self, plan: TalkPlan) -> None:
        score = self._participant.score
        others = plan.messages - plan.broadcasts_of(self._name)
        stable = plan.messages if self._stability else 0
        async for event in self._group:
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
        self._participant.sent(payload, await self._group.broadcast(payload, self._topic))

    async def _trade(self, order: Talk) -> None:
        # The members take turns, so that five processes do not need two cores at the same instant.
        turn = MEMBERS.index(self._name) / len(MEMBERS)
        for number in range(order.plan.ticks):
            await self._wait_until(order.start_at + (number + turn) * order.plan.tick_seconds)
            await self._say(self._participant.tick())

    async def _converse(self, order: Talk) -> None:
        for number in range(order.plan.rounds if self._name == SCRIPT[0][0] else 0):
            await self._wait_until(order.start_at + number * order.plan.round_seconds)
            await self._say(self._participant.begin_round(number))

    async def _wait_until(self, moment: float) -> None:
        await asyncio.sleep(moment - time.time())
        self._late.append(time.time() - moment)


async def _main(name: str) -> None:
    member = DemoMember(name)
    orders = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(orders), sys.stdin)
    decode = msgspec.json.Decoder(PickPort | Enter | TakeTopic | Talk | Close).decode

    async def answer(line: bytes) -> None:
        print(msgspec.json.encode(await member.obey(decode(line))).decode(), flush=True)

    # The input is read meanwhile, so that a member whose parent is killed does not wait for ever.
    async with asyncio.TaskGroup() as tasks:
        working = None
        while line := await orders.readline():
            working = tasks.create_task(answer(line))
        if working is not None:
            working.cancel()


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with contextlib.suppress(BrokenPipeError):
        asyncio.run(_main(sys.argv[1]))
