"""This module keeps what a site knows of how its clock differs from those of other sites.

Only a round trip says anything about a clock, since a message that has waited for eight hours looks like one from a
clock that is eight hours behind. If a probe leaves at `sent`, is answered at `theirs` by the other clock, and is back
at `now`, then this site's clock is ahead by between `sent - theirs` and `now - theirs` (Cristian, 1989). Measurements
that agree narrow these bounds. One that contradicts them shows that a clock has moved, and replaces them.

A leader can be lost before its successor has had a round trip with it. The successor then goes by *ceilings*. If one
event follows another, the difference of their readings is at least the lead of the later event's clock. A voter's vote
follows the leader's entry, and the successor's receipt follows that voter's fence. The sum of the two ceilings errs by
the time of a commit and of an election, however long an entry has waited for the successor, and never shortens a TTL.
"""

from collections.abc import Collection
from functools import partial
from typing import Final

import msgspec

from causalcast import Tag
from causalcast.store.data.replication.replica import SiteReplica

AGREEMENT_MS: Final = 20
"""Two clocks agree unless the round trips prove that they differ by more. A batch's time is that of its first write, so
a measurement can be off by the time for which a batch stays open."""
_ROW: Final = "!clocks"


class _ClocksRow(msgspec.Struct, array_like=True):
    """The row of what this site knows of the clocks of homes."""

    owner: str
    """The identity whose clock `bounds` is about."""
    one_way: msgspec.Raw = msgspec.Raw(msgspec.msgpack.encode({}))
    """It is unused. Stored rows have this position."""
    masters: dict[bytes, str] = {}
    """By pattern, the identity by whose clock the deadlines stand."""
    bounds: dict[str, tuple[int, int]] = {}
    """By identity, the least and the most milliseconds by which this site's clock is ahead."""
    contact: str = ""
    """The identity from which this site has copied its data."""
    contact_bounds: dict[str, tuple[int, int]] = {}
    """The `bounds` of that site. They cover leaders that this site has never met."""
    ceilings: dict[str, dict[str, int]] = {}
    """By two identities, the most milliseconds by which the first one's clock is ahead. Any site can use them."""


class HomeClocks:
    """One site's measurements of other clocks, and for each pattern the site by whose clock its deadlines stand."""

    def __init__(self, replica: SiteReplica) -> None:
        self._replica = replica
        data = replica.own_rows.get(_ROW)
        row = msgspec.msgpack.decode(data, type=_ClocksRow) if data else _ClocksRow(replica.identity)
        if row.owner == replica.identity:
            self._row = _ClocksRow(
                row.owner,
                masters=row.masters,
                bounds=row.bounds,
                contact=row.contact,
                contact_bounds=row.contact_bounds,
            )
        else:
            self._row = _ClocksRow(replica.identity, masters=row.masters, contact=row.owner, contact_bounds=row.bounds)
            self.save()
        self._row.ceilings = row.ceilings
        self._last_entries: dict[str, tuple[int, int]] = {}
        """By identity, the counter and the time of its last batch that had an entry."""

    def save(self) -> None:
        """Have the row written with the next batch."""
        self._replica.store_later(_ROW, partial(msgspec.msgpack.encode, self._row))

    def measure(self, origin: str, sent_ms: int, their_ms: int) -> bool:
        """Take a round trip to the site of that identity, which ends now. Returns whether the bounds have changed."""
        least = sent_ms - their_ms
        most = self._replica.now - their_ms
        assert least <= most
        known = self._row.bounds.get(origin)
        if known and least <= known[1] and known[0] <= most:
            least = max(least, known[0])
            most = min(most, known[1])
        self._row.bounds[origin] = least, most
        return known != (least, most)

    def note_entry(self, origin: str, counter: int, wall_ms: int) -> None:
        """Note the batch in which the site of that identity has sent an entry, and that site's time."""
        self._last_entries[origin] = counter, wall_ms

    def note_vote(self, tag: Tag, wall_ms: int) -> None:
        """Take the ceilings that follow from another site's vote, which arrives now. This costs O(sites)."""
        self._lower_ceiling(self._replica.identity, tag.origin, self._replica.now - wall_ms)
        for leader, (counter, entry_ms) in self._last_entries.items():
            if leader != tag.origin and tag.saw((leader, counter)):
                self._lower_ceiling(tag.origin, leader, wall_ms - entry_ms)

    def _lower_ceiling(self, later: str, earlier: str, most: int) -> None:
        ceilings = self._row.ceilings.setdefault(later, {})
        if earlier not in ceilings or most < ceilings[earlier]:
            ceilings[earlier] = most
            self.save()

    def _ceiling(self, origin: str) -> int:
        """Return the lowest ceiling of this site's lead over another, also through a third site; 0 if there is none."""
        ceilings = self._row.ceilings
        own = ceilings.get(self._replica.identity, {})
        found = [most + ceilings[voter][origin] for voter, most in own.items() if origin in ceilings.get(voter, ())]
        if origin in own:
            found.append(own[origin])
        return min(found, default=0)

    def knows(self, origin: str) -> bool:
        """Return whether a round trip to the site of that identity has been measured."""
        return origin in self._row.bounds

    def forget_all_but(self, needed: Collection[str]) -> None:
        """Drop the measurements of identities that are neither `needed` nor the master of a pattern."""
        row = self._row
        kept = {*needed, *row.masters.values(), row.contact, row.owner}
        row.bounds = _only(kept, row.bounds)
        row.ceilings = {later: _only(kept, each) for later, each in _only(kept, row.ceilings).items()}
        self._last_entries = _only(kept, self._last_entries)

    def lead(self, origin: str) -> int:
        """Return the most milliseconds by which this site's clock is ahead of another's.

        The result is 0 if the clocks may agree, so that deadlines stay as they are where clocks are right.
        """
        row = self._row
        if origin in row.bounds:
            least, most = row.bounds[origin]
        elif origin in row.contact_bounds and row.contact in row.bounds:
            least = row.bounds[row.contact][0] + row.contact_bounds[origin][0]
            most = row.bounds[row.contact][1] + row.contact_bounds[origin][1]
        else:
            least = most = self._ceiling(origin)
        return 0 if least <= AGREEMENT_MS and most >= -AGREEMENT_MS else most

    def master_of(self, pattern: bytes) -> str | None:
        """Return the identity by whose clock the deadlines of a pattern's keys stand."""
        return self._row.masters.get(pattern)

    def pass_on(self, patterns: list[bytes], master: str, in_table: list[bytes]) -> None:
        """Record that the deadlines of `patterns` now stand by the clock of `master`. Only patterns `in_table` stay."""
        masters = self._row.masters
        kept = {pattern: masters[pattern] for pattern in in_table if pattern in masters}
        self._row.masters = kept | dict.fromkeys(patterns, master)
        self.save()


def _only[T](kept: Collection[str], by_identity: dict[str, T]) -> dict[str, T]:
    return {identity: each for identity, each in by_identity.items() if identity in kept}
