"""This module decides when a site that has started has caught up with those that it can reach.

Every site answers a `SiteProbe` with an `Echo`. By causal delivery, whoever applies that echo has all that its author
had. An echo that took long leaves out what was written meanwhile, so the site asks again for as long as the echoes
become much quicker. It stops waiting for a site from which nothing comes. The module has no input or output; times are
in seconds.
"""

import math
from collections.abc import Iterable
from typing import Final

FRESH_S: Final = 1.0
"""An echo that comes within this time ends the wait for its author."""
STANDSTILL_S: Final = 10.0
"""A site gives up waiting when nothing has come for so long from the sites with which it has not caught up."""


class StartupCatchUp:
    """The wait of a site that has started for the writes of the others."""

    def __init__(self, now: float) -> None:
        self.awaited: list[str] = []
        """The sites whose echo was still missing at the last call of `is_over`."""
        self.wants_probe = False
        """An echo was slow, so the site should send another probe."""
        self.behind_s = 0.0
        """The age of the last batch that was applied from a site with which this one has not caught up."""
        self._began = now
        self._moved = now
        """When the wait has last made progress."""
        self._probes: dict[int, float] = {}
        """When each probe left, by the time of day that it carries."""
        self._caught_up: set[str] = set()
        """The sites whose writes this site has."""
        self._slow: dict[str, tuple[float, float]] = {}
        """By site, when its last echo came, and how long that took."""

    def probed(self, sent_ms: int, now: float) -> None:
        """Record that this site has sent a probe."""
        self._probes[sent_ms] = now
        self.wants_probe = False

    def applied(self, origin: str, age_s: float, now: float) -> None:
        """Record the progress by a batch that is more than a probe or an echo."""
        if origin not in self._caught_up:
            self._moved = now
            self.behind_s = max(age_s, 0.0)

    def receiving(self, origin: str, now: float) -> None:
        """Record that the bytes of a site's backlog are arriving, although they may complete no batch."""
        if origin not in self._caught_up:
            self._moved = now

    def echoed(self, origin: str, sent_ms: int, now: float) -> None:
        """Take an echo to this site.

        One that answers an earlier process, or a probe before the last echo, is ignored.
        """
        came, took = self._slow.get(origin, (self._began, math.inf))
        if (sent := self._probes.get(sent_ms, -math.inf)) < came or origin in self._caught_up:
            return
        self._moved = now
        if FRESH_S < now - sent < took / 2:
            self._slow[origin] = (now, now - sent)
            self.wants_probe = True
        else:
            self._caught_up.add(origin)

    def is_over(self, reachable: Iterable[str], limit_s: float, now: float) -> bool:
        """Whether the site should serve now. If `awaited` is not empty then, it has stopped waiting for those."""
        self.awaited = [each for each in reachable if each not in self._caught_up]
        return not self.awaited or now - self._moved > STANDSTILL_S or now - self._began >= limit_s
