"""The hand-off of a place's keys: a site deletes its keys only after a holder has acknowledged them.

An example. The place `eu:*` moves from paris to london.

1. paris sends its keys, and the change of places is done. paris serves `eu:*` no more, but keeps the keys in memory:
   the hand-off is *pending*. Its journal records that.
2. paris asks london whether london's disk has all that paris has. If london acknowledges, paris deletes the keys.
3. Suppose that london has lost its disk, and cannot acknowledge. paris writes the keys to a *kept copy*, a file beside
   its journal, and only then deletes them from memory.
4. london joins again, empty, so `eu:*` has no holder. paris loads the file, and gives the keys back by a change of
   places. That change records a `Beginning`: the place starts anew, from the keys with the file's digest.
5. Once london has acknowledged these keys, paris removes the file. Had an operator started the place anew without
   them, the `Beginning` would have another digest, and paris would leave the file to the operator.

Keys also leave a site's memory before it joins again as another identity, for whatever reason. Nobody can be asked
then, so they go into a kept copy at once. Each kept copy has one of three ends:

| The store | The site |
|---|---|
| has holders that descend from the copy | removes the file, once it is a holder again or is listed no more |
| has no holder left | gives the keys back by a change, unless another site has a copy that has seen more |
| has begun the place with other keys | leaves the file to the operator, and raises an alarm until the file is gone |

A site that resynchronizes always writes its places to a file, and decides about them in its next incarnation. It
cannot ask first whether another holder will remain, since that holder may be about to resynchronize too. Waiting with
its old journal, as a holder of a topic does, would also take its vote and its ordinary keys out of service. The file
has values without timestamps, because these would name dots of a history that the group lacks.

Of several kept copies, the copy that has seen the most writes of the store wins: see `claims.best_of`.

Returned keys contain all writes that their holder had applied. The list of lost writes may name those writes too, and
a replay skips them. Until that list is replayed, a returned key can show a write whose causes in other keys are
missing.

A site that has no disk space for the file ends with an error, and keeps its journal. A site without a journal waits
for space.

A site may return with keys from before those keys got their place, for example from an old snapshot. The site copies
such keys from `JOURNAL.previous` just after it has joined. If that fails, the site renames that journal to
`JOURNAL.kept-*.journal` for an import. A lost batch that wrote both such keys and other keys is replayed as a
whole, so an increment in that batch can count twice.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractContextManager
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast import CallError
from causalcast.store.data.exchange import copies
from causalcast.store.data.operations import Beginning, Name, Place, PlaceChange
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.places.claims import DEBTS_ROW, KeyClaim, Label, best_of, claim_on, load_debts
from causalcast.store.engine.places.table import PlaceTable
from causalcast.store.engine.remote.calls import Confirm, Result, SiteCalls
from causalcast.store.errors import ReplyError, StoreError, shown
from causalcast.support.waiting import SLOW_POLL_S, poll_until

if TYPE_CHECKING:
    from causalcast.store.engine.places.directory import PlaceDirectory

logger = logging.getLogger("causalcast")

RETURN_S: Final = 10.0
"""A site that could give keys back waits so long for the listed sites that are not in the store. Holders often join
again together, and another may have the better copy."""
STEP: Final = 500
"""Keys that are loaded, or batches that are marked, in one turn of the event loop."""


class Custody:
    """The keys that one site answers for although it does not hold them.

    A `KeyClaim` names the keys of one hand-off. The journal stores the pending ones as `Debts`.

    Invariant: a hand-off ends only when a holder has acknowledged its keys, or when a kept copy of them is on the disk.
    """

    def __init__(
        self,
        core: SiteCore,
        places: PlaceDirectory,
        calls: SiteCalls,
        atomic: Callable[[], AbstractContextManager[None]],
    ) -> None:
        self._replica = core.replica
        self._sites = core.sites
        self._config = core.config
        self._name = core.name
        self._run_id = core.run_id
        self._peers = core.peers
        self._places = places
        self._databases = core.databases
        self._writer = core.writer
        self._calls = calls
        self._atomic = atomic
        self._debts = load_debts(core.replica)
        self._copies: dict[str, Label | None] = {}
        """The kept copies by their files. One that cannot be read has no label."""
        self._unheld_since: dict[Place, float] = {}
        """For each place without holders of which this site has a kept copy: since when it has known that."""
        self._reported: set[str] = set()
        """The files in conflict that the log has named."""

    def look_at_files(self) -> None:
        """Find the kept copies, of which an operator may have removed some."""
        self._copies = self._sites.kept_copies.labels()

    @property
    def has_copies(self) -> bool:
        """Whether there is a kept copy."""
        return bool(self._copies)

    @property
    def has_debts(self) -> bool:
        """Whether a hand-off is pending, so that this site `owes` some key."""
        return bool(self._debts.claims)

    def pending(self) -> list[KeyClaim]:
        """Return the claims on keys that may yet have to be given back."""
        return [*self._debts.claims, *(label.claim for label in self._usable().values())]

    def conflicts(self) -> list[str]:
        """Return the files that are left to the operator."""
        return sorted(self._copies.keys() - self._usable().keys())

    def _usable(self) -> dict[str, Label]:
        """Return the kept copies that are not left to the operator, by their files."""
        return {file: label for file, label in self._copies.items() if label and not self._is_in_conflict(label)}

    # Keys that a change takes away

    def changed(self, change: PlaceChange, before: PlaceTable) -> None:
        """Record a pending hand-off of the keys that this site held before a change that is done, and holds no more."""
        places = self._places
        replica = self._replica
        for update in change.updates:
            had_keys = places.holds(before.source(update.pattern))
            if had_keys and not places.holds(update):
                table = places.table if update.sites else before
                if update.pattern in table.by_pattern:
                    self._debts.claims.append(claim_on(update.pattern, table, places.stored, replica))
                    self._save_debts()

    def owes(self, name: Name) -> bool:
        """Whether a key must stay in memory, since neither a holder nor a kept copy is known to have it."""
        return any(claim.has_key(name) for claim in self._debts.claims)

    async def discharge_debts(self) -> None:
        """End each pending hand-off, by an acknowledgement or else by a kept copy. Raises `StoreError`."""
        while claims := list(self._debts.claims):
            unacknowledged = [claim for claim in claims if not await self._is_acknowledged(claim)]
            if unacknowledged:
                self._sites.kept_copies.keep(self._replica, unacknowledged)
                self.look_at_files()
            del self._debts.claims[: len(claims)]
            self._save_debts()

    def _save_debts(self) -> None:
        dump = partial(msgspec.msgpack.encode, self._debts) if self._debts.claims else None
        self._replica.store_later(DEBTS_ROW, dump)

    # The rule

    def _current_places(self, claim: KeyClaim) -> list[Place]:
        """Return the places that the claimed keys have by now. Keys that have none are at this site too."""
        table = self._places.table
        current = [place for place in table.places if claim.has_pattern(place.pattern)]
        wider = table.source(claim.pattern)
        return current if wider is None or wider in current else [*current, wider]

    def _new_beginnings(self, claim: KeyClaim) -> list[Beginning]:
        """Return the beginnings that concern the claimed keys, and were made since the claim."""
        current = {place.pattern for place in self._current_places(claim)}
        return [
            beginning
            for pattern, beginning in self._places.stored.beginnings.items()
            if (pattern in current or claim.has_pattern(pattern)) and beginning.id not in claim.beginnings
        ]

    def _is_in_conflict(self, label: Label) -> bool:
        """Whether no holder can acknowledge the keys of a copy, and the copy cannot be given back either."""
        claim = label.claim
        if claim.store_id != self._replica.store_id:
            return True
        if any(each.digest != label.digest for each in self._new_beginnings(claim)):
            return True
        # A wider place has more keys than the copy could give back.
        wider = [each for each in self._current_places(claim) if not claim.has_pattern(each.pattern)]
        return not all(map(self._places.present, wider))

    async def _is_acknowledged(self, claim: KeyClaim, digest: bytes | None = None) -> bool:
        """Whether holders that descend from the claimed keys, or from a copy of this `digest`, have them on disk."""
        current = self._current_places(claim)
        for place in current:
            if not await self._has_living_holder(place):
                return False
        descends = all(each.digest == digest for each in self._new_beginnings(claim))
        return descends and current == self._current_places(claim)

    async def _has_living_holder(self, place: Place) -> bool:
        """Whether some holder of a place confirms that its disk has all that this site has."""
        if self._places.holds(place):
            return await self._sites.reaches_disk(0)
        for site in self._places.present(place):
            if (await self._ask(site, Confirm())).run:
                return True
        return False

    async def _ask(self, site: str, question: Confirm) -> Result:
        """Return a site's reply, which names its run only if the site has all that this one has, and on its disk."""
        with contextlib.suppress(CallError, TimeoutError):
            return await self._calls.call(site, question, self._config.home_timeout / 1000)
        return Result()

    # Kept copies

    async def review(self) -> None:
        """Remove the kept copies that are needed no more, and report those that are left to the operator."""
        self.look_at_files()
        for file, label in list(self._copies.items()):
            if label and await self._is_redundant(label):
                if label.digest and self._new_beginnings(label.claim):
                    await self._mark_replayed(label)
                self._sites.kept_copies.remove(file)
                del self._copies[file]
        for file in self.conflicts():
            if file not in self._reported:
                self._reported.add(file)
                logger.error(
                    "%s has keys that this site held, and the store has gone on without them: bring back those that "
                    "it lacks by `causalcast store import --only-missing`, or do not; then remove the file",
                    file,
                )

    async def _is_redundant(self, label: Label) -> bool:
        """Whether a kept copy may be removed: a holder has acknowledged its keys, or it has none."""
        if self._is_in_conflict(label):
            return not label.digest
        places = self._places
        name = self._name
        current = self._current_places(label.claim)
        awaits_keys = any(name in each.sites and not places.holds(each) for each in current)
        return not awaits_keys and await self._is_acknowledged(label.claim, label.digest)

    async def _mark_replayed(self, label: Label) -> None:
        """Record that the lost batches in a copy that was given back must not be replayed. They would count twice."""
        async for chunk in self._in_chunks(label.unconfirmed):
            with self._writer.step(), self._atomic():
                for lost in chunk:
                    if not self._replica.has_replayed(lost):
                        self._replica.mark_replayed(lost)
        await self._sites.reaches_disk(0)

    # Giving back

    def _best_copy(self, pattern: bytes) -> tuple[str, Label] | None:
        """Return the file and label of the copy that has seen most of a pattern's keys."""
        usable = {file: label for file, label in self._usable().items() if label.claim.has_pattern(pattern)}
        if not usable:
            return None
        best = best_of({file: label.claim.age for file, label in usable.items()})
        return best, usable[best]

    def age_of_copy(self, pattern: bytes) -> tuple[int, int] | None:
        """Return the `KeyClaim.age` of this site's best kept copy of a pattern's keys, if it has one."""
        best = self._best_copy(pattern)
        return best and best[1].claim.age

    async def next_to_give_back(self) -> Place | None:
        """Return a place without holders, if this site has the best copy of its keys."""
        places = self._places
        members = set(self._peers.member_names())
        unheld = [each for each in places.table.places if not places.present(each) and self._best_copy(each.pattern)]
        self._unheld_since = {each: self._unheld_since.get(each, time.monotonic()) for each in unheld}
        for place, since in self._unheld_since.items():
            has_waited = time.monotonic() - since > RETURN_S
            can_take_keys = members.issuperset(place.sites) or (has_waited and not members.isdisjoint(place.sites))
            if can_take_keys and await self._has_best_copy(place.pattern):
                return place
        return None

    async def _has_best_copy(self, pattern: bytes) -> bool:
        """Whether every other site answers, and none has a kept copy of a pattern that has seen more."""
        me = self._replica.identity
        ages = {}
        for site in self._sites.others():
            reply = await self._ask(site, Confirm(kept=pattern))
            if not reply.run:
                return False
            if reply.kept_age is not None:
                ages[site] = reply.kept_age
        own_age = self.age_of_copy(pattern)
        return own_age is not None and best_of({**ages, me: own_age}) == me

    async def begin(self, source: Place, before: PlaceTable, after: PlaceTable) -> Beginning:
        """Load what this site has kept of the keys that a change takes from a place without holders.

        Returns what the change has to say of them. Raises `ReplyError` if the copy cannot be read.
        """
        beginning_id = f"{self._run_id}:{self._replica.now}"
        if (best := self._best_copy(source.pattern)) is None:
            return Beginning(beginning_id)
        file, label = best
        try:
            async for chunk in self._in_chunks(self._sites.kept_copies.entries(file)):
                with self._writer.step():
                    for entry in chunk:
                        if before.of(entry.key) == source != after.of(entry.key):
                            copies.revive(self._databases[entry.database], entry)
        except StoreError as error:
            self.look_at_files()
            raise ReplyError(f"ERR {error}") from None
        logger.warning(
            "no holder of '%s' is left, so %s restores the keys from %s", shown(source.pattern), self._name, file
        )
        return Beginning(beginning_id, label.digest)

    async def mark_given_back(self, pattern: bytes) -> None:
        """Keep a replay from repeating the lost batches in the copy that `begin` has loaded.

        Call this before the change is done, since a replay can run as soon as the place has a holder.
        """
        if (best := self._best_copy(pattern)) is not None and best[1].digest:
            await self._mark_replayed(best[1])

    async def _in_chunks[T](self, items: Iterable[T]) -> AsyncIterator[list[T]]:
        """Yield a few items at a time, each time with room for a batch. The batch is sent before the next items."""
        sites = self._sites
        rest = iter(items)
        while chunk := list(islice(rest, STEP)):
            await poll_until(sites.has_room_to_remove, every_s=SLOW_POLL_S)
            yield chunk
            self._writer.close_batch()
            await asyncio.sleep(0)
