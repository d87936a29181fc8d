"""This module finds out when a member last had all that a majority of its group had. Followers get their age from it.

A round probes one member of each other machine, waits for all that it has sent or acknowledged so far, and then until
that is applied. Machines vote as in `group_clock`. A round sends no batch, so an idle group stays idle.
"""

import asyncio
import math
import random
from collections import defaultdict
from contextlib import suppress

from causalcast.datatypes.hosting.machines import voters_of
from causalcast.model import CausalcastError
from causalcast.runtime import Group
from causalcast.runtime.api.internals import GroupInternals
from causalcast.runtime.limits import SILENCE_S
from causalcast.support.waiting import poll_until


class Freshness:
    """The rounds of one member. At most one runs at a time, and only on demand."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._now = asyncio.get_running_loop().time
        self._current_at = -math.inf
        """When the last round began that has succeeded."""
        self._began_at = -math.inf
        self._round: asyncio.Task[None] | None = None

    @property
    def age_s(self) -> float:
        """The seconds since the member was last known to be current; infinite if it never was."""
        return self._now() - self._current_at

    def refresh(self) -> asyncio.Task[None]:
        """Begin a round unless one runs, and return the round that runs."""
        if self._round is None or self._round.done():
            self._began_at = self._now()
            self._round = asyncio.create_task(self._run(self._began_at), name="causalcast freshness")
        return self._round

    async def confirm(self, *, within_s: float, timeout: float) -> bool:
        """Return whether the member is known, after `timeout` at most, to have been current `within_s` ago or later."""
        since = self._now() - within_s
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                while self._current_at < since:
                    running = self.refresh()
                    is_decisive = self._began_at >= since
                    await asyncio.wait([running])
                    if is_decisive:
                        break
        return self._current_at >= since

    def stop(self) -> None:
        """End the round that runs."""
        if self._round is not None:
            self._round.cancel()

    async def _run(self, began_at: float) -> None:
        with suppress(CausalcastError, TimeoutError):  # the member has ended, or waits for what may never come
            if await asyncio.wait_for(self._catch_up_with_majority(), SILENCE_S):
                await self._apply_what_has_come()
                status = self._group.status()
                if status.phase == "member" and not (status.conflict or status.isolation):
                    self._current_at = began_at

    async def _catch_up_with_majority(self) -> bool:
        group = self._group
        voters = voters_of({*group.members, group.identity})
        reachable = defaultdict(list)
        for peer in group.reachable():
            if voters.get(peer, voters[group.identity]) != voters[group.identity]:
                reachable[voters[peer]].append(peer)
        needed = len(set(voters.values())) // 2
        catch_up_with = GroupInternals(group).catch_up_with
        asked = [asyncio.create_task(catch_up_with(random.choice(peers))) for peers in reachable.values()]
        try:
            while needed > 0 and len(asked) >= needed:
                done, _ = await asyncio.wait(asked, return_when=asyncio.FIRST_COMPLETED)
                asked = [task for task in asked if task not in done]
                needed -= sum(task.result() for task in done)
        finally:
            for task in asked:
                task.cancel()
        return needed <= 0

    async def _apply_what_has_come(self) -> None:
        """Wait for the events that are queued now. Under load the queue need never be empty."""
        status = self._group.status
        first = status()
        goal = first.deliveries + first.stable + first.untaken
        await poll_until(lambda: not (now := status()).untaken or now.deliveries + now.stable >= goal)
