"""The eviction of keys under `maxmemory`. An eviction is an operation, so it takes effect at every site."""

from __future__ import annotations

import random
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from causalcast.datatypes.core.timeline import clock_of
from causalcast.store.data.database import Database
from causalcast.store.data.keys.keyspace import DATABASES
from causalcast.store.data.keys.shards import SHARDS
from causalcast.store.data.operations import Name, key_of
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.cursors import Cursors
from causalcast.store.engine.homes.directory import HomeDirectory
from causalcast.store.engine.homes.staging import Staging

if TYPE_CHECKING:
    from causalcast.store.engine.places.directory import PlaceDirectory

MAX_EVICTIONS: Final = 1000
"""The most keys that are evicted for one write. The following writes go on evicting."""
MAX_EXCESS: Final = 0.05
"""By this share of `maxmemory` a site may pass the limit while it waits for the exact home to evict. Beyond that it
evicts free keys, whatever their worth."""
_EVICTIONS_PER_SURVEY: Final = 32
"""After so many evictions the site finds out anew which databases are empty, which costs more than an eviction."""
_SAMPLINGS: Final = 20
"""How many samples are drawn before a site gives up. A sample may have only keys that this site must not write."""
TRAFFIC_PER_REPORT: Final = 4
"""A site reports the use of keys in at most one byte for so many of all sites' writes. Without writes nothing is
evicted, so reads alone cause no messages, and they cannot fill the backlog of an absent site."""
REPORT_MS: Final = 200
"""The least time between two reports."""
REPORT_BYTES: Final = 64 * 1024
"""The most bytes in one report."""
MAX_UNREPORTED: Final = 100_000
"""Keys that wait for a report. Beyond that a key's turn comes with a later use, so the hottest come first."""
LRU_RESOLUTION_MS: Final = 100
"""A use so soon after the last one is not recorded. Redis's resolution is a second."""
_ENTRY_BYTES: Final = 8
_ENVELOPE_BYTES: Final = 128
_SHARDS_PER_CLEANING: Final = 4
_MAX_COUNT: Final = 255
_UNREPORTED: Final = 256
_TIME_SHIFT: Final = 9
_NEW_COUNT: Final = 5
_LOG_FACTOR: Final = 10
_DECAY_MS: Final = 60_000


class KeyEviction:
    """Redis's sampled policies, by the use of keys at all sites. Use is recorded only under an LRU or LFU policy.

    An eviction removes a key at every site. So each site reports to the others which keys its clients use.
    """

    def __init__(
        self, core: SiteCore, cursors: Cursors, places: PlaceDirectory, home_directory: HomeDirectory, staging: Staging
    ) -> None:
        self._replica = core.replica
        self._config = core.config
        self._cursors = cursors
        self._places = places
        self._databases = core.databases
        self._writer = core.writer
        self._home_directory = home_directory
        self._staging = staging
        self._started = core.replica.now
        self._records: list[dict[Name, int]] = [{} for _ in range(SHARDS)]
        """By shard and key, one integer: the time of the last use, the bit `_UNREPORTED`, and in the lowest byte a
        logarithmic count of uses."""
        self._unreported: deque[Name] = deque()
        """The keys whose use the other sites have not heard of."""
        self._traffic = 0
        """The bytes of batches that have not paid for a report yet. See `TRAFFIC_PER_REPORT`."""
        self._reported_at = 0
        self._next_shard = 0
        self._filled: list[Database] = []
        """The databases that had keys at the last survey."""
        self.evicted = 0

    def stats_fields(self) -> dict[str, int]:
        """Return for INFO how many keys this site has evicted."""
        return {"evicted_keys": self.evicted}

    def reset_stats(self) -> None:
        """Set the count of evicted keys to 0."""
        self.evicted = 0

    def use_key(self, name: Name, counted: bool) -> None:
        """Record that a command has found or created a key. Only an LFU policy needs each use `counted`."""
        records = self._records[hash(name) % SHARDS]
        now = self._replica.now
        record = records.get(name, 0)
        if not counted and 0 <= now - (record >> _TIME_SHIFT) < LRU_RESOLUTION_MS:
            return
        count = _count(record, now) if record else _NEW_COUNT
        if counted and count < _MAX_COUNT and random.random() * ((count - _NEW_COUNT) * _LOG_FACTOR + 1) < 1:
            count += 1
        if record & _UNREPORTED:
            count |= _UNREPORTED
        elif len(self._unreported) < MAX_UNREPORTED:
            self._unreported.append(name)
            count |= _UNREPORTED
        records[name] = now << _TIME_SHIFT | count

    def use(self, name: Name) -> tuple[int, int]:
        """Return the seconds since a key's last known use, and its count, which falls by one each minute."""
        record = self._record(name)
        now = self._replica.now
        return max(now - (record >> _TIME_SHIFT), 0) // 1000, _count(record, now)

    def _record(self, name: Name) -> int:
        """Return a key's record. Another site's write that no report has told of yet counts as a use."""
        if record := self._records[hash(name) % SHARDS].get(name, 0):
            return record
        timestamp = self._replica.keyspace.last_write(name)
        return (min(clock_of(timestamp) // 1000, self._replica.now) or self._started) << _TIME_SHIFT | _NEW_COUNT

    def count_traffic(self, size: int) -> None:
        """Count the bytes of a batch of any site."""
        self._traffic += size

    def report(self) -> dict[Name, int]:
        """Return the keys that were used here since they were last reported, in the form that `hear` takes."""
        now = self._replica.now
        used = dict[Name, int]()
        if 0 <= now - self._reported_at < REPORT_MS:
            return used
        self._reported_at = now
        room = min(self._traffic // TRAFFIC_PER_REPORT, REPORT_BYTES)
        while self._unreported and room > 0:
            name = self._unreported.popleft()
            records = self._records[hash(name) % SHARDS]
            if (record := records.get(name, 0)) & _UNREPORTED:
                records[name] = record ^ _UNREPORTED
                if len(name) < REPORT_BYTES and self._places.is_public(name):
                    # An age, since clocks differ.
                    used[name] = max(now - (record >> _TIME_SHIFT), 0) << _TIME_SHIFT | record & _MAX_COUNT
                    room -= len(name) + _ENTRY_BYTES
        self._traffic = min(self._traffic - (TRAFFIC_PER_REPORT + 1) * _size(used), TRAFFIC_PER_REPORT * REPORT_BYTES)
        return used

    def hear(self, used: dict[Name, int]) -> None:
        """Take another site's report. Of two records of a key, the later time and the higher count stay."""
        self._traffic -= _size(used)  # reports pay for no further ones
        now = self._replica.now
        for name, reported in used.items() if self._config.maxmemory_policy.endswith(("lru", "lfu")) else ():
            records = self._records[hash(name) % SHARDS]
            own = records.get(name, 0)
            theirs = now - (reported >> _TIME_SHIFT) << _TIME_SHIFT | reported & _MAX_COUNT
            at = max(own, theirs) >> _TIME_SHIFT
            records[name] = at << _TIME_SHIFT | own & _UNREPORTED | max(_count(own, at), _count(theirs, at))

    def drop_unused(self) -> None:
        """Forget, in the next few shards, the use of keys that are gone, once they are the majority there."""
        values = self._replica.keyspace.values
        for _ in range(_SHARDS_PER_CLEANING):
            number = (self._next_shard + 1) % SHARDS
            self._next_shard = number
            records = self._records[number]
            if records and len(records) > 2 * sum(len(each.dicts[number]) for each in values.values()):
                self._records[number] = {name: at for name, at in records.items() if name in values[name[0]]}

    def make_room(self) -> bool:
        """Evict keys while memory is over the limit. Returns false if memory stays over it, since no key may go."""
        self._staging.is_eviction_due = False
        if self._replica.keyspace.storage.disposal.flushes:
            return True  # the estimate still counts flushed keys, which go faster than clients write
        scope, _, order = self._config.maxmemory_policy.partition("-")
        for _ in range(MAX_EVICTIONS):
            if self._databases.used_memory <= self._config.maxmemory:
                break
            if not order:
                return False
            if self._staging.home and not self._staging.is_exact:
                return self._staging.has_memory
            if not (self.evicted % _EVICTIONS_PER_SURVEY and (names := self._candidates(scope))):
                self._filled = [db for db in self._databases[:DATABASES] if db.values]
                if not (names := next(filter(None, map(self._candidates, [scope] * _SAMPLINGS)), [])):
                    # The exact home evicts its keys within its next entry.
                    may_go = any(db.values if scope == "allkeys" else db.deadlines for db in self._filled)
                    may_go &= self._home_directory.exact_home is not None
                    self._staging.is_eviction_due = may_go and not self._staging.home
                    return may_go
            name = min(names, key=partial(self._worth, order))
            if not self._staging.home and self._home_directory.stages(key_of(name)):
                self._staging.is_eviction_due = True
                return True
            self._writer.make_way()
            self._databases.of(name).delete(key_of(name))
            self._databases.of(name).notify("e", "evicted", key_of(name))
            self._records[hash(name) % SHARDS].pop(name, None)
            self.evicted += 1
        return True

    def _candidates(self, scope: str) -> list[Name]:
        """Return a sample of the keys that this site may evict. `scope` is `allkeys` or `volatile`.

        Keys of the exact home compete too while the excess is small, or they would push out all free keys.
        """
        cursors = self._cursors
        samples = range(self._config.maxmemory_samples)
        if scope == "allkeys":
            picks = [cursors.pick_from_shards(db.values.dicts) for db in self._filled if db.values for _ in samples]
        else:
            picks = [cursors.pick(db.deadlines) for db in self._filled if db.deadlines for _ in samples]
        if self._staging.home:
            return [name for name in picks if self._home_directory.of(key_of(name)) == self._staging.home]
        may_wait = self._databases.used_memory <= (1 + MAX_EXCESS) * self._config.maxmemory
        competing = self._home_directory.exact_home if may_wait else None
        names = []
        for name in picks:
            home = self._home_directory.of(key_of(name))
            if (not home or home == competing or self._home_directory.is_direct(home)) and self._places.may_write(name):
                names.append(name)
        return names

    def _worth(self, order: str, name: Name) -> float:
        """Return a key's rank under the policy's `order`. The key with the lowest rank is evicted."""
        if order == "ttl":
            return self._databases.of(name).deadlines[name]
        if order == "random":
            return random.random()
        return self._record(name) if order == "lru" else self.use(name)[1]


def _count(record: int, now: int) -> int:
    """Return a record's count at a later time."""
    minutes = (now - (record >> _TIME_SHIFT)) // _DECAY_MS
    count = record & _MAX_COUNT
    return count if minutes <= 0 else count - minutes if count > minutes else 0


def _size(used: dict[Name, int]) -> int:
    """Return about how many bytes a report takes in a message."""
    return sum(map(len, used)) + _ENTRY_BYTES * len(used) + _ENVELOPE_BYTES if used else 0
