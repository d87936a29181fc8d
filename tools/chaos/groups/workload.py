"""The applications of a run send, subscribe and unsubscribe at random, and most often while a fault begins or ends."""

from __future__ import annotations

import asyncio
import random
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from chaos.groups.members import Member, World

SIZES: Final = (8, 8, 100, 600)
"""The sizes of payloads in bytes. A few of the largest fill the small limits."""
BUSY_S: Final = 6.0
"""For so long before and after the beginning or end of a fault, there is a step every `BUSY_PAUSE_S` on average."""
BUSY_PAUSE_S: Final = 0.3
CALM_STEPS: Final = 60
"""About so many steps are spread over the rest of the run."""


class Workload:
    """What the applications do."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._chance = random.Random(f"workload {world.plan.seed}")

    async def run(self) -> None:
        """Take steps until cancelled."""
        world = self._world
        chance = self._chance
        edges = [3.0, *(edge for fault in world.plan.faults for edge in (fault.at, fault.at + fault.seconds))]
        calm_pause_s = max(world.plan.seconds / CALM_STEPS, 1.0)
        while True:
            now = world.loop.time()
            if any(abs(edge - now) <= BUSY_S for edge in edges):
                await asyncio.sleep(chance.choice((0, 0.001, 1, 1, 3)) * chance.expovariate(1 / BUSY_PAUSE_S))
            else:
                await asyncio.sleep(min([calm_pause_s, *(edge - BUSY_S / 2 - now for edge in edges if edge > now)]))
            self._step(world.members[chance.choice(sorted(world.members))], chance.choice(world.topics))

    def _step(self, member: Member, topic: str) -> None:
        if (active := member.active) is None:
            return
        run, group, life = active
        draw = self._chance.random()
        if topic and topic not in life.asked and draw < 0.5:
            self._world.oracle.note(f"{life.identity} subscribes to {topic}")
            member.subscribe(topic)
        elif topic in life.since and topic and draw < 0.05:
            self._world.oracle.note(f"{life.identity} unsubscribes from {topic}")
            life.asked.remove(topic)
            del life.since[topic]
            run.process.call(lambda: group.unsubscribe(topic))
        else:
            self.send(member, topic)

    def send(self, member: Member, topic: str) -> int:
        """Have `member` send a message if it can, and return the message's bit, or else 0."""
        oracle = self._world.oracle
        if (active := member.active) is None:
            return 0
        run, group, life = active
        if not group.has_room or (self._world.plan.system == "vcube-ps" and topic not in life.since):
            return 0
        payload = oracle.next_payload(self._chance.choice(SIZES))
        tag = run.process.call(lambda: group.send(payload, topic))
        run.sent += 1
        return oracle.sent(life, topic, tag)
