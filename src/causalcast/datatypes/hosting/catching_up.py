"""This module has a replica that comes back from its journal wait for the writes that it has missed.

The replica broadcasts an empty batch. What shows that a member has taken this batch is delivered after all that the
member had by then. So a replica has caught up with a member once that member is known to have the batch.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from causalcast.model import CausalcastError
from causalcast.printable import logger_named
from causalcast.waiting import poll_until

if TYPE_CHECKING:
    from causalcast.datatypes.hosting.host import GroupHost
    from causalcast.model import Tag


_log = logger_named("causalcast.datatypes")


class ReplicaCatchUp:
    """The wait of a replica at each of its starts, which lasts `seconds` at most."""

    def __init__(self, seconds: float) -> None:
        self.waiting = ""
        """What the replica waits for; empty before and after the wait."""
        self._seconds = seconds

    async def run(self, host: GroupHost) -> None:
        """Return once all that the linked members had is applied, the time is up, or the member has ended."""
        if not self._seconds:
            return
        self.waiting = "it is catching up"
        try:
            async with asyncio.timeout(self._seconds):
                with suppress(CausalcastError):  # an eviction or a full disk shows at the application's first call
                    await self._wait_for_members(host)
                    await _apply_what_is_delivered(host)
        except TimeoutError:
            _log.warning("%s opens after %g s although %s", host.group.name, self._seconds, self.waiting)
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
    """Return the members that are heard, and are not known to have an own batch."""
    sent_since = host.document.timeline.seen[probe.origin] - probe.counter
    status = host.group.status()
    heard = [link for link in status.links if link.connected and link.peer not in status.silent]
    return [link.peer for link in heard if link.lag > sent_since]


async def _apply_what_is_delivered(host: GroupHost) -> None:
    """Wait for the events that are queued now. Under load the queue need never be empty."""
    status = host.group.status()
    goal = status.deliveries + status.stable + status.untaken
    while status.untaken and status.deliveries + status.stable < goal:
        await asyncio.sleep(0)
        host.check_open()
        status = host.group.status()
