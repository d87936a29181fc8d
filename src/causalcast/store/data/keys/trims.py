"""This module applies a `Trim`, which removes ranges of a list, stream or sorted set without naming their elements.

A trim means the same as a write that removes, by name, each element that its author had in these ranges. So what was
added or changed concurrently stays: this is the observed-remove rule.

An example. paris and tokyo have the sorted set `z`, with a=1, b=2 and hundreds of members up to the score 9. Then:

    paris: ZREMRANGEBYSCORE z 0 9       tokyo, concurrently: ZADD z 5 c
                                                             ZINCRBY z 10 b

paris sends only the two ends of the range. When the trim arrives, tokyo has a=1, c=5 and b=12.

- a lies in the range, and the trim has seen its write. It goes.
- c lies in the range, but the trim has not seen its write. It stays.
- b lies outside the range now. tokyo counts only the writes to b that the trim has seen, gets the score 2, and so
  knows that paris has removed b. That takes the 2 and leaves the increment.

Both sites end with c=5 and b=10, as after ZREM of each member by name.

In a list or stream a field never moves, so only the first two cases exist. In a sorted set the third case works if the
author saw a single write to the member: a concurrent write leaves that one in place, or replaces it whole. If the
author saw several unstable writes (the member has a *cell*), a concurrent write may have replaced only some, and the
receiver could not compute the author's score. For such a member the author therefore says what it did: it names the
member in `Write.assign` if it has removed it, and else in `Trim.spared`.

The fields that have neither a cell nor an unseen write are taken out together, and `TrimmedRows` deletes their rows in
steps. That costs what `take` of the value's type does, and a scan of the unsettled fields. The others cost what a
removal by name does.

Since a trim and a removal by name mean the same, the two are tested against each other. The tombstones of the rows
never cover a live field, so a restart needs no timestamps to tell garbage from data.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from causalcast.datatypes.core.timeline import Context
from causalcast.store.data.forms.key import Key
from causalcast.store.data.keys.large import MAX_REMOVED_AT_ONCE, contested_fields
from causalcast.store.data.operations import Bound, Name, Trim
from causalcast.store.data.types.sorted_set_values import SortedSet
from causalcast.store.data.types.values import Ordered

if TYPE_CHECKING:
    from causalcast.store.data.keys.keyspace import Keyspace


class Trims:
    """The part of a key space that removes ranges."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace

    def apply(self, key: Key, kind: str, trim: Trim, context: Context) -> None:
        """Remove from a key's value of one kind what a trim has seen in its ranges. `Key.apply` must follow."""
        part = key.parts.get(kind)
        if not isinstance(part, Ordered | SortedSet):
            return
        spared = set(trim.spared)
        for low, high in trim.ranges:
            contested = contested_fields(key, part, context)
            kept = [field for field in dict.fromkeys(contested + trim.spared) if part.lies_in(field, low, high)]
            self._remove_all_but(kept, key, part, low, high)
            for field in contested:
                if field not in spared and _was_seen_in(part, field, low, high, context):
                    self._keyspace.changing(key, part, field)
                    part.assign(field, None, None, context)

    def _remove_all_but(self, kept: list[bytes], key: Key, part: Ordered | SortedSet, low: Bound, high: Bound) -> None:
        """Remove the fields of a range, except those that are `kept`."""
        keyspace = self._keyspace
        ranks = part.ranks(low, high)
        if len(ranks) <= max(MAX_REMOVED_AT_ONCE, 2 * len(kept)):
            staying = set(kept)
            for field in [field for field in part.fields_at(ranks) if field not in staying]:
                self._set(key, part, field, (None, None))
            return
        states = [part.remember(field) for field in kept]
        for field in kept:
            self._set(key, part, field, (None, None))
        taken = part.take(low, high)
        keyspace.storage.take(key.name, taken)
        if keyspace.undo is not None:
            keyspace.undo.append(partial(self._put_back, key.name, taken))
        for field, state in zip(kept, states, strict=True):
            self._set(key, part, field, state)

    def _set(self, key: Key, part: Ordered | SortedSet, field: bytes, state: tuple[Any, Any]) -> None:
        """Give a field a state that `Value.remember` has returned."""
        self._keyspace.changing(key, part, field)
        part.revert(field, *state)

    def _put_back(self, name: Name, taken: Ordered | SortedSet) -> None:
        del self._keyspace.storage.taken_ranges[taken]
        part: Any = self._keyspace.keys[name].part(taken.kind)
        part.put_back(taken)


def _was_seen_in(part: Ordered | SortedSet, field: bytes, low: Any, high: Any, context: Context) -> bool:
    """Return whether the writes to a field that a trim has seen put the field into a range."""
    found = part.unsettled[field]
    if isinstance(found, bytes):
        return False  # a contested field without a cell has one write, which the trim has not seen
    if isinstance(part, Ordered):
        return part.lies_in(field, low, high)
    seen = found.copy()
    seen.discard(lambda timestamp: not context.saw(timestamp))
    return seen.value is not None and bool(low <= (seen.value, field) <= high)
