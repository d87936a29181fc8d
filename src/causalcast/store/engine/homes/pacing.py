"""This module keeps bulk data from delaying the requests and answers of homes.

A request runs after all earlier writes of its site, and its answer follows all earlier writes of the leader. That order
is what lets a program write a job's data on one connection, and push the job on another. So a request cannot overtake
the queue of its link, and the queue is kept short instead: to about `QUEUE_S` at the link's measured rate.

The price is that a client which writes much is slowed to the rate of such a link. Only links that have lately carried a
request count, and a client that writes less than `PACED_BYTES` a second loses no throughput.
"""

import time
from dataclasses import dataclass
from typing import Final

from causalcast.store.engine.client import Client
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.remote.requests import size_of
from causalcast.store.resp import Arguments
from causalcast.store.table import Command
from causalcast.support.waiting import poll_until

QUEUE_S: Final = 1.0
"""The time that a protected link's queue may take to drain. It is also the longest pause of a client."""
MIN_QUEUE_BYTES: Final = 2**20
"""A queue may always have so many bytes. From here the bound grows with the measured rate."""
PACED_BYTES: Final = 64 * 1024
"""A client may be paused after each so many bytes that it writes."""
PROTECTED_S: Final = 60.0
"""A link is protected for so long after its last request, since the holder of a lock renews the lock by requests."""
_SAMPLE_S: Final = 0.25


@dataclass(slots=True)
class _ProtectedLink:
    """The rate of a link, as measured by the bytes that have left its queue. Times are of the monotonic clock."""

    until: float
    sampled_at: float = 0.0
    drained_bytes: int = 0
    bytes_per_s: float = 0.0


class Pacing:
    """Pauses the clients of one site that fill a link which homes need."""

    def __init__(self, core: SiteCore) -> None:
        self._sites = core.sites
        self._peers = core.peers
        self._links: dict[str, _ProtectedLink] = {}
        """By the name of the other site."""
        self._written_bytes = 0

    def protect(self, site: str) -> None:
        """Record that a request for a home has gone to the site of that name, or has come from there."""
        until = time.monotonic() + PROTECTED_S
        if site in self._links:
            self._links[site].until = until
        else:
            self._links[site] = _ProtectedLink(until)

    def must_pause(self, client: Client, steps: list[tuple[Command, Arguments]]) -> bool:
        """Return whether a request that would run here must first `pause`. Otherwise its bytes are counted."""
        if not self._links or not any(entry.replicates for entry, _ in steps):
            return False
        if client.unpaced_bytes > PACED_BYTES:
            client.unpaced_bytes = 0
            if self._is_queue_long():
                return True
        size = size_of([args for _, args in steps])
        client.unpaced_bytes += size
        self._written_bytes += size
        return False

    async def pause(self) -> None:
        """Wait until the queues are short, but no longer than `QUEUE_S`."""
        await poll_until(lambda: not self._is_queue_long(), deadline=time.monotonic() + QUEUE_S)

    def _is_queue_long(self) -> bool:
        now = time.monotonic()
        self._links = {site: link for site, link in self._links.items() if link.until > now}
        is_long = False
        for site, link in self._links.items():
            if (identity := self._peers.identity_of(site)) is None:
                continue
            health = self._sites.link(identity)
            if now - link.sampled_at >= _SAMPLE_S:
                drained_bytes = self._written_bytes - health.queued_bytes
                link.bytes_per_s = (drained_bytes - link.drained_bytes) / (now - link.sampled_at)
                link.drained_bytes = drained_bytes
                link.sampled_at = now
            bound = max(MIN_QUEUE_BYTES, QUEUE_S * link.bytes_per_s)
            is_long |= not health.is_silent and health.queued_bytes > bound
        return is_long
