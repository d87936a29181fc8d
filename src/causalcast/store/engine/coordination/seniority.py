"""A site's rank among the sites that can be Sentinel's master. The site with the least rank is the *senior* site.

A rank comes from the ranks that the other sites announce, never from the time of day:

- A site that was away ranks behind all that were not. Once it reaches a majority, it takes the last place for good.
  Several such sites do so in their order, so that the master stays.
- The senior site of a majority moves ahead of all ranks that it knows. So a lost master does not get its name back,
  even if it has not noticed its absence.

For example, paris, london and tokyo have the ranks 1, 2 and 3. While paris is partitioned, london takes 0. On its
return paris takes 4.
"""

import math
from typing import Final

ABSENT_S: Final = 5.0
"""A site was away if it has been paused, or without a majority, for so long."""
_PRESENT: Final = 2**50
"""The ranks of sites that were not away are below this. Each kind of absence adds a multiple of it."""
_PARTITIONED: Final = 2 * _PRESENT
_PAUSED: Final = 3 * _PRESENT
_NEW: Final = 4 * _PRESENT


class Seniority:
    """The rank of one site. It has no input or output; times are seconds of the monotonic clock."""

    def __init__(self) -> None:
        self._place = 0
        self._absence = _NEW
        self._was_senior = False
        self._updated_at = self._majority_at = math.inf
        self._woke_at = -math.inf

    @property
    def rank(self) -> int:
        """What the site announces."""
        return self._absence + self._place

    def update(self, now: float, known: list[int], ahead: list[int], *, serves: bool, has_majority: bool) -> None:
        """Take the last ranks of all other sites, and of those that can be reached and are `ahead` of this one."""
        places = [each for each in known if each < _PRESENT]
        if not serves:
            self._absence = _NEW
        elif now - self._updated_at > ABSENT_S:
            self._absence = max(self._absence, _PAUSED)
            self._woke_at = now
        elif not has_majority or now - self._woke_at < ABSENT_S:  # after a pause, what the site knows is out of date
            if now - self._majority_at > ABSENT_S:
                self._absence = max(self._absence, _PARTITIONED)
        elif not self._absence and not ahead:
            self._place = min([self._place, *(each - 1 for each in places)])
            self._was_senior = True
        elif (self._absence or self._was_senior) and all(each < _PRESENT for each in ahead):
            self._place = max(places, default=0) + 1
            self._absence = 0
            self._was_senior = False
        self._updated_at = now
        if has_majority:
            self._majority_at = now
