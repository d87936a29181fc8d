"""This module takes a request to its home alone, by a call, so that no other site receives or stores it.

A call can be lost, and needs a link between the two sites. So a request whose call is not confirmed soon is sent in a
message to all as well. The home may then get it twice, and remembers what it has taken until it would come too late.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
from typing import TYPE_CHECKING, Final

from causalcast import CallError, member_name

if TYPE_CHECKING:
    from causalcast.store.data.operations import Forward
    from causalcast.store.engine.core import SiteCore
    from causalcast.store.engine.remote.calls import SiteCalls

REMEMBERED_MS: Final = 10_000
"""A request is remembered for so long after its last moment, in case the clock is set back."""


class DirectRequests:
    """The calls of one site to homes, and the requests that it has taken as a home."""

    def __init__(self, core: SiteCore, calls: SiteCalls) -> None:
        self._replica = core.replica
        self._sites = core.sites
        self._config = core.config
        self._calls = calls
        self._taken: set[tuple[str, int]] = set()
        """The origin and number of each request that this site has taken."""
        self._ends: list[tuple[int, str, int]] = []
        """A heap of the same requests, by the time at which they may be forgotten."""

    async def deliver(self, site: str, request: Forward) -> bool:
        """Call the site of that name with a request, and return whether that site has confirmed it in time."""
        for identity in (each for each in self._sites.connected() if member_name(each) == site):
            with contextlib.suppress(CallError, TimeoutError):
                async with asyncio.timeout(self._config.failover_timeout / 2000):
                    await self._calls.ask_home(identity, request)
                    return True
        return False

    def is_new(self, origin: str, request: Forward) -> bool:
        """Return whether a request has not come before, and remember it."""
        while self._ends and self._ends[0][0] < self._replica.now:
            self._taken.remove(heapq.heappop(self._ends)[1:])
        if (origin, request.number) in self._taken:
            return False
        self._taken.add((origin, request.number))
        heapq.heappush(self._ends, (request.not_after_ms + REMEMBERED_MS, origin, request.number))
        return True
