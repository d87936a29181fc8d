"""This module says what a site still owes to its places: for INFO, for its readiness, and before it leaves."""

from __future__ import annotations

from typing import TYPE_CHECKING

from causalcast import member_name
from causalcast.store.data.operations import (
    Place,
)
from causalcast.store.engine.core import SiteCore
from causalcast.store.errors import ReplyError, shown

if TYPE_CHECKING:
    from causalcast.store.engine.places.custody import Custody
    from causalcast.store.engine.places.directory import PlaceDirectory


class PlaceDuties:
    """Reads the table of places and the kept copies of one site, and changes nothing."""

    def __init__(self, core: SiteCore, places: PlaceDirectory, custody: Custody) -> None:
        self._replica = core.replica
        self._sites = core.sites
        self._name = core.name
        self._places = places
        self._custody = custody

    def require_none_held(self) -> None:
        """Raise `ReplyError` if this site is listed in a place. Two last holders could otherwise leave at once."""
        for place in (
            *self._places.table.places,
            *(each for change in self._places.changes.values() for each in change.updates),
        ):
            if self._places.holds(place):
                raise ReplyError(f"ERR {self._name} holds '{shown(place.pattern)}': move it with CAUSAL PLACE first")
        if claims := self._custody.pending():
            raise ReplyError(
                f"ERR {self._name} may have the last copy of '{shown(claims[0].pattern)}', which no holder has "
                "shown yet: bring a holder back, or evict it"
            )

    def _is_incomplete(self, place: Place) -> bool:
        """Whether a listed site does not hold a place."""
        return not set(place.sites) <= set(map(member_name, self._places.present(place)))

    def unmet_duty(self) -> str:
        """Return a sentence if this site is listed for a place and can still get its keys; else nothing."""
        sites = self._sites
        for place in self._places.table.places:
            if self._name not in place.sites or self._places.holds(place):
                continue
            if givers := [name for name in map(member_name, self._places.present(place)) if name != self._name]:
                return f"it waits for the keys of '{shown(place.pattern)}' from {' or '.join(givers)}"
            if self._custody.age_of_copy(place.pattern):
                return f"it has kept the keys of '{shown(place.pattern)}', and has not restored them yet"
            if not place.holders and set(sites.others()) <= set(sites.connected()):
                return f"it is creating the place '{shown(place.pattern)}'"
        return ""

    def causal_fields(self) -> dict[str, int]:
        """Return the counts of places for the section `causal` of INFO."""
        places = self._places.table.places
        reached = {self._replica.identity, *self._sites.connected()}
        return {
            "places_here": sum(map(self._places.holds, places)),
            "places_elsewhere": sum(not self._places.holds(each) for each in places),
            "places_unreachable": sum(reached.isdisjoint(each.holders) for each in places),
            "places_incomplete": sum(map(self._is_incomplete, places)) + len(self._places.awaited),
            "places_changing": len(self._places.changes),
            "places_kept": len(self._custody.pending()),
            "places_in_conflict": len(self._custody.conflicts()),
        }
