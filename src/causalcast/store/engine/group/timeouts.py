"""The one rule of the store's time-outs: a wait does not end while bytes are moving ahead of what it waits for.

The group measures each link (`LinkHealth`). A link is *congested* if it is not silent, and has a queue in either
direction. A time-out counts only while no link is congested, since an answer may depend on the messages of any site.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Final

from causalcast import LinkHealth
from causalcast.store.config import Config
from causalcast.store.engine.group.sites import SiteGroup

ANSWERED_SHARE: Final = 0.8
"""The share of `home-timeout` after which a client gets an error.

redis-py repeats a command after 5 s without a reply, which is the default of that setting. The error must come first.
"""
LAST_SHARE: Final = 1 / 8
"""In this last share of its time a write is not sent any more, since its client would be left in doubt."""
POLL_INTERVAL_S: Final = 0.25
"""How often a wait looks at the links. A quicker answer costs no look, and no probe."""
BULK_BYTES: Final = 64 * 1024
"""So many bytes take a slow link longer than its round trip."""
MAX_EXTENSION_S: Final = 120.0
"""The most by which congestion extends one wait. A link can stay full for ever."""
_TIMER_SLACK_S: Final = 0.001
"""The event loop may run a timer a little early."""


def request_s(config: Config) -> float:
    """Return the seconds for which a client's request waits for other sites, over all its attempts."""
    return ANSWERED_SHARE * config.home_timeout / 1000


def is_congested(link: LinkHealth) -> bool:
    """Return whether a link is alive, and messages wait for their turn on it."""
    if link.is_silent:
        return False
    if link.behind_s > 0:
        return link.is_receiving  # messages that are due and do not come wait for the other site's disk
    return link.queued_bytes > BULK_BYTES


def congestion_s(sites: SiteGroup) -> float:
    """Return 0 if no link is congested, and else how long an answer may take once the queues have drained."""
    return max((link.patience_s for link in map(sites.link, sites.connected()) if is_congested(link)), default=0.0)


@contextlib.asynccontextmanager
async def timeout(
    sites: SiteGroup, seconds: float | None, is_sending: Callable[[], bool] | None = None
) -> AsyncIterator[None]:
    """Do what `asyncio.timeout` does, but not while a link is congested, or while `is_sending` is true."""
    if seconds is None:
        yield
        return
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    latest = deadline + MAX_EXTENSION_S
    timer: asyncio.TimerHandle

    def poll() -> None:
        nonlocal deadline, timer
        now = loop.time()
        if is_sending is not None and is_sending():
            deadline = max(deadline, now + seconds)
        elif extension := congestion_s(sites):
            deadline = max(deadline, now + extension)
        deadline = min(deadline, latest)
        if deadline - now > _TIMER_SLACK_S:
            timer = loop.call_at(min(now + POLL_INTERVAL_S, deadline), poll)
        else:
            limit.reschedule(now)

    async with asyncio.timeout(None) as limit:
        timer = loop.call_later(min(POLL_INTERVAL_S, seconds), poll)
        try:
            yield
        finally:
            timer.cancel()
