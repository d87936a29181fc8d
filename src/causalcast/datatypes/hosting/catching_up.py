"""This module has a replica that comes back from its journal wait for the writes that it has missed.

The replica broadcasts an empty batch. What shows that a member has taken this batch is delivered after all that the
member had by then. So a replica has caught up with a member once that member is known to have the batch.
"""

import asyncio
from contextlib import suppress

from causalcast.datatypes.hosting.host import GroupHost
from causalcast.model import CausalcastError, Tag
from causalcast.support.printable import logger_named
from causalcast.support.waiting import poll_until

_log = logger_named("causalcast.datatypes")


class ReplicaCatchUp:
    """The wait of a replica at each of its starts. Entering waits `seconds` at most, and `waiting` tells the rest."""

    def __init__(self, seconds: float) -> None:
        self.waiting = ""
        """What the replica still lacks; empty before the wait, and once it has caught up."""
        self._seconds = seconds
        self._task: asyncio.Task[None] | None = None

    async def run(self, host: GroupHost) -> None:
        """Return once all that the reachable members had is applied, the time is up, or the member has ended."""
        if not self._seconds:
            return
        self.waiting = "it is catching up"
        self._task = asyncio.create_task(self._catch_up(host))
        await asyncio.wait([self._task], timeout=self._seconds)
        if self.waiting:
            _log.warning("%s opens after %g s although %s", host.group.name, self._seconds, self.waiting)

    def stop(self) -> None:
        """Wait no longer, because the replica closes."""
        if self._task is not None:
            self._task.cancel()

    async def _catch_up(self, host: GroupHost) -> None:
        try:
            with suppress(CausalcastError):  # an eviction or a full disk shows at the application's first call
                await self._wait_for_members(host)
                await _apply_what_is_delivered(host)
        finally:
            self.waiting = ""

    async def _wait_for_members(self, host: GroupHost) -> None:
        await host.group.wait_for_room()
        probe = host.send_anchor()

        def is_caught_up() -> bool:
            if lacking := _lacking(host, probe):
                self.waiting = f"it is catching up with {', '.join(lacking)}"
            return not lacking

        await poll_until(is_caught_up, check=host.check_open)


def _lacking(host: GroupHost, probe: Tag) -> list[str]:
    """Return the members that are reachable, and are not known to have an own batch."""
    sent_since = host.document.timeline.seen[probe.origin] - probe.counter
    reachable = host.group.reachable()
    return [link.peer for link in host.group.links() if link.peer in reachable and (link.lag or 0) > sent_since]


async def _apply_what_is_delivered(host: GroupHost) -> None:
    """Wait for the events that are queued now. Under load the queue need never be empty."""
    status = host.group.status()
    goal = status.deliveries + status.stable + status.untaken
    while status.untaken and status.deliveries + status.stable < goal:
        await asyncio.sleep(0)
        host.check_open()
        status = host.group.status()
