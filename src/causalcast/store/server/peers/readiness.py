"""This module decides when a site that has started is ready for all that it is listed for.

An orchestrator takes the next site down as soon as this one is ready. So a site is not ready while it lacks the keys of
a place that lists it, or does not vote yet for a home that lists it. Only a site that has just joined can lack either.
A site that has been ready stays so for that incarnation, unless `fitness` finds that it cannot serve.
"""

from __future__ import annotations

import logging
import math
import time
from typing import TYPE_CHECKING, Any

from causalcast import Group
from causalcast.store.config import Config
from causalcast.store.engine.homes.directory import HomeDirectory
from causalcast.store.engine.info import as_field
from causalcast.store.engine.places.duties import PlaceDuties
from causalcast.store.server.peers.catch_up import STANDSTILL_S, StartupCatchUp
from causalcast.store.server.peers.fitness import Fitness
from causalcast.store.server.peers.membership import SiteMembership

if TYPE_CHECKING:
    from causalcast.store.engine.places.moving import Moving

logger = logging.getLogger("causalcast")


class Readiness:
    """The start of one incarnation of a site. Times are seconds of the monotonic clock."""

    def __init__(
        self,
        group: Group,
        config: Config,
        membership: SiteMembership,
        home_directory: HomeDirectory,
        place_duties: PlaceDuties,
        moving: Moving,
        fitness: Fitness,
    ) -> None:
        self.fitness = fitness
        self._group = group
        self._config = config
        self._membership = membership
        self._home_directory = home_directory
        self._place_duties = place_duties
        self._moving = moving
        self.catch_up: StartupCatchUp | None = StartupCatchUp(time.monotonic())
        """The wait for the other sites' writes; `None` once the site serves clients."""
        self.unmet = ""
        """What the site cannot do yet although it is listed for it; empty if there is nothing."""
        self._has_been_ready = False
        self._began = time.monotonic()
        self._last_progress = self._began
        self._most_chunks = 0

    def causal_fields(self) -> dict[str, Any]:
        """Return what the site still lacks, for the section `causal` of INFO."""
        behind_s = round(self.catch_up.behind_s, 3) if self.catch_up else 0
        trouble = self.fitness.trouble
        unready = f"it waits for {trouble.awaited}" if trouble else self.unmet
        return {"unready": as_field(unready), "unfit": trouble.kind if trouble else "", "behind_seconds": behind_s}

    def tick(self) -> bool:
        """Look at the site's duties and progress. Returns true once: when the site may begin to serve clients."""
        self._update_duties(time.monotonic())
        self.fitness.tick(time.monotonic())
        if self.catch_up is None or self._keeps_clients_waiting(time.monotonic()):
            return False
        if not self._has_caught_up(self.catch_up):
            return False
        self.catch_up = None
        return True

    def _update_duties(self, now: float) -> None:
        if self._has_been_ready:
            return
        self.unmet = self._place_duties.unmet_duty() or self._home_directory.unmet_duty()
        # Before the site has caught up, its tables may be out of date.
        self._has_been_ready = self.catch_up is None and not self.unmet
        chunks = self._moving.chunks_received
        if chunks > self._most_chunks:  # a copy that fails and begins again makes no progress
            self._most_chunks = chunks
            self._last_progress = now

    def _keeps_clients_waiting(self, now: float) -> bool:
        """Whether the site should answer -LOADING, since it is about to be ready.

        If that may take long, the site serves its clients meanwhile, and only its health check fails.
        """
        if not self.unmet:
            return False
        is_overdue = 0 <= self._config.catch_up_timeout <= 1000 * (now - self._began)
        has_stalled = now - self._last_progress > STANDSTILL_S
        reaches_all = set(self._membership.others()) <= set(self._membership.connected())
        return reaches_all and not (is_overdue or has_stalled)

    def _has_caught_up(self, catch_up: StartupCatchUp) -> bool:
        """Whether the site has the writes of all sites that it can reach, or has given up waiting for them."""
        others = self._membership.others()
        # A link that has never failed is still being made.
        links = [link for link in self._group.links() if link.connected or link.reason is None]
        reachable = [link.peer for link in links if link.peer in others and link.peer not in self._membership.silent]
        for site in reachable:
            health = self._group.link_health(site)
            if health.behind_s > 0 and health.is_receiving:
                catch_up.receiving(site, time.monotonic())
        limit_ms = self._config.catch_up_timeout
        is_over = catch_up.is_over(reachable, math.inf if limit_ms < 0 else limit_ms / 1000, time.monotonic())
        if is_over and catch_up.awaited and limit_ms:
            logger.warning("%s serves before it has caught up with %s", self._group.name, ", ".join(catch_up.awaited))
        return is_over
