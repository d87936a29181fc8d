"""This module paces a site's periodic work. `jobs` has the work itself.

A tick does a bounded share of each job, so that clients are served between. An idle site leaves most ticks out.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from causalcast.store.engine.core import SiteCore
from causalcast.store.server.peers.readiness import Readiness

TICK_S: Final = 0.1
"""The pause between two ticks, unless a job has more to do."""
IDLE_TICKS: Final = 5
"""While nothing happens and no job waits for a time, a site makes only one of so many ticks."""


@dataclass(slots=True)
class Tick:
    """What the jobs of one tick share."""

    others: list[str]
    """The identities of the other sites."""
    connected: list[str]
    """The identities of the other sites that can be reached."""
    is_busy: bool = False
    """A job has more to do, so the next tick follows at once."""


class Job(Protocol):
    """One kind of periodic work."""

    def tick(self, tick: Tick, /) -> None:
        """Do a bounded share of the work. The caller is within a step of the writer."""

    def is_idle(self) -> bool:
        """Return whether the job can do without the next few ticks, as long as no request or batch arrives."""


class Upkeep:
    """Runs the jobs of a site in their order, in one step of the writer for each tick."""

    def __init__(self, core: SiteCore, readiness: Readiness, jobs: Sequence[Job]) -> None:
        self._core = core
        self._readiness = readiness
        self._jobs = jobs
        self._activity: tuple[object, ...] = ()
        """Figures of which one changes with every request, client, batch and link, as they were last seen."""

    async def run(self, ready: Callable[[], None]) -> None:
        """Tick until cancelled. Calls `ready` once, when the site may serve clients."""
        core = self._core
        while True:
            tick = Tick(core.sites.others(), core.sites.connected())
            with core.writer.step(at_once=True):
                core.writer.close_batch()
                for job in self._jobs:
                    job.tick(tick)
            core.writer.close_batch()  # rows change without a batch too
            if self._readiness.tick():
                ready()
            core.statistics.sample(core.databases.used_memory, time.monotonic())
            await self._pause(0 if tick.is_busy else TICK_S)
            for _ in range(IDLE_TICKS - 1):
                if tick.is_busy or not self._is_idle():
                    break
                await self._pause(TICK_S)

    async def _pause(self, seconds: float) -> None:
        """Sleep, and record by how much the event loop is late."""
        ends = time.monotonic() + seconds
        await asyncio.sleep(seconds)
        self._core.statistics.record_latency("event-loop", time.monotonic() - ends)

    def _is_idle(self) -> bool:
        """Return whether nothing has happened since the last call, and no job depends on the time of the next tick."""
        core = self._core
        before = self._activity
        self._activity = core.statistics.reads, len(core.clients), core.replica.timeline.clock, core.sites.connected()
        if self._activity != before or not core.sites.has_room():
            return False
        is_starting = self._readiness.catch_up is not None or self._readiness.unmet
        return not is_starting and all(job.is_idle() for job in self._jobs)
