"""This module takes a request to its home alone, by a call, so that no other site receives or stores it.

A call can be lost, and needs a link between the two sites. So a request whose call has failed, or whose link is
silent, is sent in a message to all as well. The home may then get it twice, and remembers what it has taken until it
would come too late. A call that is only slow is never repeated.
"""

from __future__ import annotations

import asyncio
import heapq
import math
import time
from typing import TYPE_CHECKING, Any, Final

from causalcast import CallError
from causalcast.store.data.operations import Forward
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.group import timeouts
from causalcast.store.engine.remote.requests import size_of
from causalcast.support.waiting import poll_until

if TYPE_CHECKING:
    from causalcast.store.engine.remote.calls import SiteCalls

REMEMBERED_MS: Final = 10_000
"""A request is remembered for so long after its last moment, in case the clock is set back."""
_POLL_INTERVAL_S: Final = 0.1
"""How often an unconfirmed call asks whether its link is silent."""
LARGE_BYTES: Final = 16 * 1024
"""Larger requests have a connection of their own, so that the renewal of a lock does not wait behind them."""


def _is_bulk(request: Forward) -> bool:
    return size_of(request.commands) + sum(map(size_of, request.more)) > LARGE_BYTES


class DirectRequests:
    """The calls of one site to homes, and the requests that it has taken as a home."""

    def __init__(self, core: SiteCore, calls: SiteCalls) -> None:
        self._replica = core.replica
        self._sites = core.sites
        self._peers = core.peers
        self._calls = calls
        self._under_way: dict[tuple[str, bool], dict[int, float]] = {}
        """By site, and by whether they are large: the numbers of the unconfirmed requests, and when each has left."""
        self._taken: set[tuple[str, int]] = set()
        """The origin and number of each request that this site has taken."""
        self._ends: list[tuple[int, str, int]] = []
        """A heap of the same requests, by the time at which they may be forgotten."""

    async def wait_for_turn(self, site: str, request: Forward, limit: float) -> None:
        """Wait while earlier requests to a site queue on the link, at most until the monotonic time `limit`.

        A request that waits here can still be dropped, or be given a later last moment. One on the link cannot.
        """
        under_way = self._under_way.get((site, _is_bulk(request)))
        if not under_way or (identity := self._peers.identity_of(site)) is None:
            return

        def has_turn() -> bool:
            waited_s = time.monotonic() - next(iter(under_way.values()), math.inf)
            return waited_s < timeouts.POLL_INTERVAL_S or waited_s < self._sites.link(identity).patience_s

        await poll_until(has_turn, deadline=limit)

    def is_sending(self, request: Forward) -> bool:
        """Return whether a large request is still on its way to a site that is not silent."""
        return any(is_bulk and request.number in calls for (_, is_bulk), calls in self._under_way.items())

    async def deliver(self, site: str, request: Forward, answer: asyncio.Future[Any]) -> bool:
        """Call the site of that name with a request, until the `answer` comes or the link fails.

        Returns whether the site has the request, or no longer needs it.
        """
        if (identity := self._peers.identity_of(site)) is None:
            return False
        is_bulk = _is_bulk(request)
        under_way = self._under_way.setdefault((site, is_bulk), {})
        number = request.number
        under_way[number] = time.monotonic()
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def poll() -> None:
            nonlocal timer
            if answer.done() or self._sites.link(identity).is_silent:
                limit.reschedule(loop.time())
            else:
                timer = loop.call_later(_POLL_INTERVAL_S, poll)

        timer = loop.call_later(_POLL_INTERVAL_S, poll)
        try:
            async with asyncio.timeout(None) as limit:
                await self._calls.ask_home(identity, request, is_bulk=is_bulk)
        except CallError, TimeoutError:
            return answer.done()
        finally:
            timer.cancel()
            del under_way[number]
        return True

    def is_new(self, origin: str, request: Forward) -> bool:
        """Return whether a request has not come before, and remember it."""
        while self._ends and self._ends[0][0] < self._replica.now:
            self._taken.remove(heapq.heappop(self._ends)[1:])
        if (origin, request.number) in self._taken:
            return False
        self._taken.add((origin, request.number))
        heapq.heappush(self._ends, (request.not_after_ms + REMEMBERED_MS, origin, request.number))
        return True
