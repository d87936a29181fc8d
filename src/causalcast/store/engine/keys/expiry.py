"""The removal of keys and fields that have expired. A removal is an operation, so it takes effect at every site.

The site that set a key's TTL removes the key. While that site is unreachable, another does. An expired field is removed
once its deadline has passed at all connected sites: by the key's home, or else by the site whose name sorts first.
"""

from __future__ import annotations

import contextlib
import heapq
from typing import TYPE_CHECKING, Final

from causalcast import member_name
from causalcast.datatypes.core.timeline import dot_of
from causalcast.store.data.keys.keyspace import DATABASES
from causalcast.store.data.operations import NEVER, Name, key_of
from causalcast.store.data.types.values import Value
from causalcast.store.errors import TooLargeError

if TYPE_CHECKING:
    from collections.abc import Collection

    from causalcast.store.engine.core import SiteCore
    from causalcast.store.engine.homes.directory import HomeDirectory
    from causalcast.store.engine.homes.serving import HomeServing
    from causalcast.store.engine.places.directory import PlaceDirectory


RECHECK_MS: Final = 5000
"""How soon a site looks again at an expired key that another site should remove."""


class Expiry:
    """Decides which site removes what has expired. Reads do not wait for that: each site hides it by its own clock."""

    def __init__(
        self, core: SiteCore, places: PlaceDirectory, home_directory: HomeDirectory, home_serving: HomeServing
    ) -> None:
        self._replica = core.replica
        self._sites = core.sites
        self._name = core.name
        self._places = places
        self._databases = core.databases
        self._writer = core.writer
        self._home_directory = home_directory
        self._home_serving = home_serving

    def has_due(self, now_ms: int) -> bool:
        """Return whether `sweep` would have a deadline to look at."""
        keyspace = self._replica.keyspace
        has_due_key = bool(keyspace.timers) and keyspace.timers[0][0] < now_ms
        return has_due_key or keyspace.field_timers.due(now_ms) is not None

    def sweep(self, most: int) -> bool:
        """Look at up to `most` due deadlines of keys, and as many of fields. Returns whether more are due."""
        return self._sweep_keys(most) | self._sweep_fields(most)

    def _sweep_keys(self, most: int) -> bool:
        """Remove the expired keys for which this site is responsible. Returns whether more are due.

        One site removes a key: its home, else the site that began its lease, else, while that site is away, the first
        holder. So a clock that runs ahead hides the others' keys early, but does not remove them.
        """
        replica = self._replica
        timers = self._replica.keyspace.timers
        if not timers or timers[0][0] >= replica.now:
            return False
        present = {replica.identity, *self._sites.connected()}
        for _ in range(most):
            if not timers or timers[0][0] >= replica.now:
                return False
            _, name = heapq.heappop(timers)
            db = self._databases.of(name)
            if name not in db.deadlines:
                continue
            if db.deadlines[name] >= replica.now:
                heapq.heappush(timers, (db.deadlines[name], name))
                continue
            if self._is_responsible(name, present):
                self._writer.make_way()
                # The removal names the key's unsettled sums, which may be too many until an absent site is back.
                with contextlib.suppress(TooLargeError):
                    db.remove_expired(key_of(name))
                    continue
            heapq.heappush(timers, (replica.now + RECHECK_MS, name))
        return True

    def _is_responsible(self, name: Name, present: Collection[str]) -> bool:
        """Whether this site is the one of the `present` sites that removes an expired key now."""
        if not self._places.may_write(name):
            return False
        if home := self._home_directory.of(key_of(name)):
            return self._home_serving.expires(home, name)
        author = dot_of(self._replica.keyspace.lease(name))[0]
        able = self._able(name, present)
        return member_name(author if author in able else min(able)) == self._name

    def _sweep_fields(self, most: int) -> bool:
        """Remove the expired fields for which this site is responsible. Returns whether more are due.

        A field does not remember who gave its deadline. Its home removes it. A field without a home is removed by the
        first site by name, once the deadline has passed by the clocks of all sites that this site reaches.
        """
        replica = self._replica
        keyspace = self._replica.keyspace
        now = self._replica.now
        if keyspace.field_timers.due(now) is None:
            return False
        present = [replica.identity, *self._sites.connected()]
        lead = max(keyspace.field_timers.leads.get(each, 0) for each in present)
        while most > 0 and (name := keyspace.field_timers.due(now)):
            db = self._databases.of(name)
            home = self._home_directory.of(key_of(name))
            removed = 0
            is_first = self._places.may_write(name) and member_name(min(self._able(name, present))) == self._name
            # The hidden key of a large move must be the same at every site, so only its author writes it.
            removes = db.number < DATABASES and (self._home_serving.expires(home, name) if home else is_first)
            if removes:
                self._writer.make_way()
                with contextlib.suppress(TooLargeError):
                    removed = db.remove_expired_fields(key_of(name), now if home else now - lead, most)
            most -= removed or 1
            if not removed:
                found = db.values.get(name)
                later = NEVER
                if isinstance(found, Value) and found.expiring:
                    later = min(now + RECHECK_MS, now + lead if removes and lead else NEVER, found.next_deadline(now))
                keyspace.field_timers.set(name, later)
        return most <= 0

    def _able(self, name: Name, present: Collection[str]) -> Collection[str]:
        """Return those of the present sites that hold a key."""
        place = self._places.table.of_name(name) if self._places.active else None
        return present if place is None else [each for each in present if each in place.holders]
