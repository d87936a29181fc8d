"""The orderly end of a site's requests to homes.

A home pops an element a round trip before the client has it. A site that just closed its clients would therefore lose
the jobs that are under way, and at every deploy.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

    from causalcast.store.engine.engine import Engine

QUIET_S: Final = 0.25
"""A worker that has sent a home nothing for so long is taken to have recorded the job that it has popped."""
PHASE_S: Final = 2.0
"""The bound on each of the two phases."""
_POLL_S: Final = 0.01


class Draining:
    """The count of the requests whose clients wait for a home's answer."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.begun = False
        """Blocking pops stay blocked from now on."""
        self._under_way = 0
        self._last_answer = -math.inf

    @contextlib.contextmanager
    def request(self) -> Iterator[None]:
        """A block that waits for a home's answer."""
        self._under_way += 1
        try:
            yield
        finally:
            self._under_way -= 1
            self._last_answer = time.monotonic()

    async def run(self) -> None:
        """Let workers finish without giving them new jobs; then hold all writes, and wait for the last answers."""
        self.begun = True
        self._engine.places.serving.dismiss()
        await self._until_quiet(QUIET_S)
        self._engine.paused_until = math.inf
        self._engine.configure()
        await self._until_quiet(0)

    async def _until_quiet(self, seconds: float) -> None:
        limit = time.monotonic() + PHASE_S
        while (now := time.monotonic()) < limit and (self._under_way or now < self._last_answer + seconds):
            await asyncio.sleep(_POLL_S)
