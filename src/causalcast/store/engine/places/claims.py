"""This module has the values that say which keys a site has kept, and whether the store descends from them.

A change of a place hands the keys from holder to holder, so each holder has all that was stable at earlier ones. Only a
`Beginning` breaks that line: a change that no holder has made, since none was left.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Final, Protocol

import msgspec

from causalcast.store.data.operations import Beginning, LostId, Name, Place, PlaceChange
from causalcast.store.data.replication.replica import SiteReplica
from causalcast.store.engine.places.table import PlaceTable

if TYPE_CHECKING:
    from causalcast.store.rdb.model import RdbKey

PLACES_ROW: Final = "!places"
DEBTS_ROW: Final = "!debts"


class StoredPlaces(msgspec.Struct, array_like=True):
    """What all sites know of places. It is a function of the messages that all sites get."""

    places: list[Place] = []
    changes: dict[str, PlaceChange] = {}
    """The changes that are under way, by the identity of their giver."""
    removed: set[bytes] = set()
    """The patterns that were taken out of the table, which no `--place` puts back."""
    beginnings: dict[bytes, Beginning] = {}
    """By pattern, the last change that was made without a holder."""


class KeyClaim(msgspec.Struct, array_like=True, dict=True):
    """The statement that a site had all keys of one pattern at one moment."""

    store_id: str
    patterns: list[bytes]
    """The table of that moment, up to the claimed pattern, which is the last."""
    beginnings: list[str]
    """The IDs of the beginnings that were known then."""
    age: tuple[int, int]
    """The site's epoch and its number of batches, by which `best_of` chooses among copies."""

    @property
    def pattern(self) -> bytes:
        """The claimed pattern."""
        return self.patterns[-1]

    @cached_property
    def _table(self) -> PlaceTable:
        return PlaceTable(Place(pattern, ()) for pattern in self.patterns)

    def has_key(self, name: Name) -> bool:
        """Whether a key belongs to the claimed pattern, and to no earlier one."""
        return self._table.of_name(name) is self._table.places[-1]

    def has_pattern(self, pattern: bytes) -> bool:
        """Whether a pattern is the claimed one, or would get all its keys from the claimed one."""
        return self._table.source(pattern) is self._table.places[-1]


class Debts(msgspec.Struct, array_like=True):
    """The claims on keys that a site has given away, and that no new holder has acknowledged yet."""

    owner: str
    """The identity whose debts these are. A joiner copies the row of its contact, and ignores it."""
    claims: list[KeyClaim] = []


class Label(msgspec.Struct, array_like=True):
    """What a kept copy says of itself."""

    claim: KeyClaim
    digest: bytes
    """A hash of all keys in the copy; empty if it has none."""
    unconfirmed: list[LostId]
    """The batches whose effects it has, and which the list of lost writes may name."""


class KeptCopyFiles(Protocol):
    """What the engine needs of `server.recovery.kept_copies`, which describes each method."""

    def labels(self) -> dict[str, Label | None]: ...
    def keep(self, replica: SiteReplica, claims: Sequence[KeyClaim]) -> None: ...
    def entries(self, file: str) -> Iterator[RdbKey]: ...
    def remove(self, file: str) -> None: ...


def load_places(replica: SiteReplica) -> StoredPlaces:
    """Return the table in the rows of a replica."""
    row = replica.own_rows.get(PLACES_ROW)
    return msgspec.msgpack.decode(row, type=StoredPlaces) if row else StoredPlaces()


def load_debts(replica: SiteReplica) -> Debts:
    """Return the debts in the rows of a replica."""
    row = replica.own_rows.get(DEBTS_ROW)
    debts = msgspec.msgpack.decode(row, type=Debts) if row else Debts("")
    return debts if debts.owner == replica.identity else Debts(replica.identity)


def claim_on(pattern: bytes, table: PlaceTable, stored: StoredPlaces, replica: SiteReplica) -> KeyClaim:
    """Return a replica's claim, as of now, on the keys of a pattern of a table."""
    patterns = list(table.by_pattern)
    return KeyClaim(
        replica.store_id,
        patterns[: patterns.index(pattern) + 1],
        [each.id for each in stored.beginnings.values()],
        (replica.timeline.epoch, sum(replica.timeline.seen.values())),
    )


def best_of(ages: Mapping[str, tuple[int, int]]) -> str:
    """Return the name of the copy to give back, given the `KeyClaim.age` of at least one. Costs O(copies).

    The epochs of two members differ by at most one. A copy that is further behind the latest is of a site that the
    store went on without, and it loses however much that site wrote alone. Of the others, the copy with the most
    batches wins, and then the greatest name.

    For example, of the ages (11, 39), (10, 79) and (6, 500), the second wins. The first site only learnt sooner that
    epoch 10 had ended.

    Comparisons in pairs could form a cycle, in which each site waits for another. So pass all copies at once.
    """
    latest = max(epoch for epoch, _ in ages.values())
    batches = {name: count for name, (epoch, count) in ages.items() if epoch >= latest - 1}
    return max(batches, key=lambda name: (batches[name], name))


def all_claims(replica: SiteReplica) -> list[KeyClaim]:
    """Return the claims on all keys of a replica that a joiner would not get, and that may have no other copy."""
    stored = load_places(replica)
    table = PlaceTable(stored.places)
    held = [each.pattern for each in table.places if replica.identity in each.holders]
    return [*(claim_on(pattern, table, stored, replica) for pattern in held), *load_debts(replica).claims]
