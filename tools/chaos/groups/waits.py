"""Applications of TCB wait for acknowledgements. These must be true at any time, and prompt in a healthy group."""

from __future__ import annotations

import asyncio
import contextlib
import random
from typing import TYPE_CHECKING, Final

from chaos.groups.members import Member, Run, World
from chaos.groups.oracle import Life

if TYPE_CHECKING:
    from causalcast import Group, Tag

WAITING_SHARE: Final = 0.3
"""While faults last, this share of the messages is waited for."""
PATIENCE_S: Final = 20.0
PROMPT_S: Final = 1.0
"""More than the longest round trip with its syncs, and less than any `ack_delay` of a plan."""


class Waits:
    """The calls of `replicated` and `stored` in one run."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._chance = random.Random(f"waits {world.plan.seed}")
        self.is_healthy = False
        """Set once the group has recovered. Every message is then waited for, and within `PROMPT_S`."""

    def sent(self, member: Member, tag: Tag, bit: int) -> None:
        """Perhaps have `member` wait for the message that it has just sent."""
        if not self._world.plan.waits or (active := member.active) is None:
            return
        run, group, _ = active
        if self.is_healthy:
            run.do(self._replicated_promptly(group, tag))
        elif self._chance.random() < WAITING_SHARE:
            lives = [life for life in self._world.lives if life.identity in group.members]
            run.do(self._stored_truly(member, run, tag, bit, lives))

    async def _replicated_promptly(self, group: Group, tag: Tag) -> None:
        oracle = self._world.oracle
        try:
            async with asyncio.timeout(PROMPT_S):
                await group.replicated(tag, 1 + len(group.connected()))
        except TimeoutError:
            oracle.fail("slow wait", f"{tag} has only {group.holders(tag)} holders after {PROMPT_S:g} s")
        oracle.counts["prompt waits judged"] += 1

    async def _stored_truly(self, member: Member, run: Run, tag: Tag, bit: int, lives: list[Life]) -> None:
        """Wait for some of `lives`, which were members when the message was sent, and check the journals named."""
        world = self._world
        group = run.group
        assert group is not None
        with member.refusals(run), contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE_S):
                await group.replicated(tag, self._chance.randint(2, max(len(lives), 2)))
                await group.stored(tag, bool)
            disks = group.disks(tag)
            for life in lives:
                if life.name in disks and life in world.lives and not life.has & bit:
                    world.oracle.fail("false wait", f"{life.identity} is said to have stored {tag}, and lacks it")
            world.oracle.counts["waits judged"] += 1
