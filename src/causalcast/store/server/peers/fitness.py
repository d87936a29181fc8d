"""This module has a site's one verdict on whether it can serve. A site that cannot is *unfit*.

| Trouble | The site is unfit while | after |
|---|---|---|
| `disk` | its journal or its backlog cannot be written: the disk is full, fails or hangs | 1 s |
| `quorum` | in an exact store, it reaches no majority of voters that can vote | 3 s |
| `deliveries` | it lacks a write to a place, and so applies no later write of any site | 5 s |

`/readyz`, INFO, the metrics and `check-store` show the verdict. Sentinel names an unfit site last, and requests for a
place go to an unfit holder last. Other sites learn the verdict from an announcement. A site without a disk can
announce nothing, so its group disconnects them.

What is only slow is no trouble: a sync that ends, a voter whose bytes come, a write that is on its way. Nor is what
hits all sites alike, such as a full backlog, or what hits only some keys, such as a home of `lock:*` with no quorum.
Another site would serve no better. An unfit site goes on serving what it can.

For example, the disk of paris hangs for 7 s, works for 2 s, and hangs again. paris is unfit from the sixth second, and
fit as soon as the sync ends. The second trouble is a *relapse*, after which paris stays unfit until it has been well
for `RELAPSE_HOLD_S`. So its clients move once more, and not every few seconds.
"""

from __future__ import annotations

import logging
import math
from typing import TYPE_CHECKING, Final, NamedTuple

from causalcast import Group, member_name
from causalcast.store.data.operations import SiteFitness
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.group import timeouts
from causalcast.store.engine.homes.directory import HomeDirectory
from causalcast.store.engine.homes.terms import sites_of

if TYPE_CHECKING:
    from causalcast.store.engine.places.directory import PlaceDirectory

logger = logging.getLogger("causalcast")

DISK: Final = "disk"
QUORUM: Final = "quorum"
DELIVERIES: Final = "deliveries"
LASTING_S: Final = {DISK: 1.0, QUORUM: 3.0, DELIVERIES: 5.0}
"""For how long a trouble must last. A relay around a broken link begins within the time of `QUORUM`."""
POLL_INTERVAL_S: Final = 0.25
RELAPSE_S: Final = 60.0
"""A site that becomes unfit within this time of becoming fit has a relapse."""
RELAPSE_HOLD_S: Final = 10.0
"""Longer than it takes to find the next sync of a hanging disk overdue."""


class Unfitness(NamedTuple):
    """Why a site cannot serve."""

    kind: str
    awaited: str
    """What the site waits for, such as `room on the disk of the journal J`."""


class FitnessVerdict:
    """Turns the troubles of single moments into a steady verdict. It has no input or output; times are in seconds."""

    def __init__(self) -> None:
        self.trouble: Unfitness | None = None
        """Why the site is unfit; `None` while it is fit."""
        self._since: dict[str, float] = {}
        """When each present kind of trouble began."""
        self._last_trouble = -math.inf
        self._became_fit = -math.inf
        self._hold_s = 0.0

    def update(self, troubles: list[Unfitness], now: float) -> None:
        """Take the troubles of this moment, the gravest first."""
        self._since = {each.kind: self._since.get(each.kind, now) for each in troubles}
        lasting = [each for each in troubles if now - self._since[each.kind] >= LASTING_S[each.kind]]
        if lasting and self.trouble is None:
            self._hold_s = RELAPSE_HOLD_S if now - self._became_fit < RELAPSE_S else 0.0
        if lasting:
            self.trouble = lasting[0]
        if troubles:
            self._last_trouble = now
        elif self.trouble is not None and now - self._last_trouble >= self._hold_s:
            self.trouble = None
            self._became_fit = now


class Fitness:
    """Looks for the troubles of one incarnation of a site, and gives the verdict to its `Neighbours` to announce."""

    def __init__(self, core: SiteCore, group: Group, homes: HomeDirectory, places: PlaceDirectory) -> None:
        self._name = core.name
        self._sites = core.sites
        self._neighbours = core.neighbours
        self._timeline = core.replica.timeline
        self._group = group
        self._homes = homes
        self._places = places
        self._verdict = FitnessVerdict()
        self._looked = -math.inf
        self._applied_of_awaited: tuple[str, int] | None = None
        """The author of the write that was awaited at the last look, and how many of its batches were applied."""

    @property
    def trouble(self) -> Unfitness | None:
        """Why the site is unfit; `None` while it is fit."""
        return self._verdict.trouble

    def tick(self, now: float) -> None:
        """Bring the verdict up to date, and log a change. O(sites)."""
        if now - self._looked < POLL_INTERVAL_S:
            return
        self._looked = now
        before = self.trouble
        self._verdict.update(
            [each for each in (self._of_disk(), self._of_deliveries(), self._of_quorum()) if each], now
        )
        trouble = self.trouble
        kind = trouble.kind if trouble else ""
        self._neighbours.own_fitness = SiteFitness(kind, votes=kind in {"", QUORUM} and not self._homes.abstains)
        if trouble and (before is None or before.kind != kind):
            logger.warning("%s is not ready, since it waits for %s", self._name, trouble.awaited)
        elif before and not trouble:
            logger.warning("%s is ready again", self._name)

    def _of_disk(self) -> Unfitness | None:
        if self._group.has_room:
            return None
        status = self._group.status()
        return Unfitness(DISK, status.obstacle) if status.obstacle_kind == "disk" else None

    def _of_deliveries(self) -> Unfitness | None:
        awaited = self._group.status().awaited_message if self._places.active else None
        before = self._applied_of_awaited
        if awaited is None:
            self._applied_of_awaited = None
            return None
        author = awaited[0]
        self._applied_of_awaited = author, self._timeline.seen.get(author, 0)
        is_on_its_way = author in self._sites.connected() and timeouts.is_congested(self._sites.link(author))
        if is_on_its_way or before != self._applied_of_awaited:
            return None
        return Unfitness(DELIVERIES, f"a write of {member_name(author)} to a place, and applies no later write")

    def _of_quorum(self) -> Unfitness | None:
        if (home := self._homes.exact_home) is None:
            return None
        connected = self._sites.connected()
        heard = [each for each in self._sites.others() if each in connected or self._sites.link(each).relayed_by]
        voting = {member_name(each) for each in heard if self._neighbours.fitness_of(each).votes}
        if not self._homes.abstains:
            voting.add(self._name)
        voters = sites_of(home)
        missing = [each for each in voters if each not in voting]
        if 2 * len(missing) < len(voters):
            return None
        lacking = " and ".join(missing)
        return Unfitness(QUORUM, f"a quorum of its {len(voters)} voters, and lacks the votes of {lacking}")
