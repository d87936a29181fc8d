"""Cursors and random choice for dicts, which offer neither.

A cursor is a position in insertion order, and a scan runs from the end to the start. A key that stays can only move
towards the start, so none is missed, whichever later copy of the order the cursor is used on. Copies are only a cache.
The shards of a database are scanned one after the other.
"""

from __future__ import annotations

import random
from collections import Counter
from typing import TYPE_CHECKING, Any, Final, TypeVar

if TYPE_CHECKING:
    from collections.abc import Sequence

K = TypeVar("K")
MAX_COPIES: Final = 16
_PICKS_PER_COPY: Final = 8
"""A copy serves random choices for an eighth of its length."""


class Cursors:
    """Copies of the order of the dicts in use. A copy costs O(n), a step O(count)."""

    def __init__(self) -> None:
        # The dict is held too, so that its id is not reused.
        self._copies: dict[int, tuple[object, list[Any]]] = {}
        self._uses: Counter[int] = Counter()
        self._picking: dict[int, tuple[dict[Any, Any], int]] = {}
        """For each database's shards: the one in use, and for how many more picks."""

    def _order(self, table: dict[K, Any], fresh: bool) -> list[K]:
        copy = self._copies.pop(id(table), None)
        if fresh or copy is None:
            copy, self._uses[id(table)] = (table, list(table)), 0
        self._copies[id(table)] = copy
        self._uses[id(table)] += 1
        if len(self._copies) > MAX_COPIES:
            del self._copies[next(iter(self._copies))]
        return copy[1]

    def scan(self, table: dict[K, Any], cursor: int, count: int) -> tuple[int, list[K]]:
        """The next cursor, 0 at the end, and up to `count` keys."""
        order = self._order(table, fresh=not cursor)
        stop = min(cursor, len(order)) or len(order)
        start = max(stop - count, 0)
        return start, [key for key in order[start:stop] if key in table]

    def scan_shards(self, shards: Sequence[dict[K, Any]], cursor: int, count: int) -> tuple[int, list[K]]:
        """`scan` over several dicts."""
        position, first = divmod(cursor, len(shards))
        found: list[K] = []
        for number, shard in enumerate(shards[first:], first):
            if not position and len(found) + len(shard) <= count:
                found += shard
                continue
            if len(found) == count:
                return number, found
            position, more = self.scan(shard, position, count - len(found))
            found += more
            if position:
                return position * len(shards) + number, found
        return 0, found

    def pick_from_shards(self, shards: Sequence[dict[K, Any]]) -> K:
        """A random key of dicts that are not all empty. Keys fall into shards by chance, so one serves for a while."""
        shard, left = self._picking.get(id(shards), ({}, 0))
        if not (shard and left):
            (shard,) = random.choices(shards, list(map(len, shards)))
            left = len(shard) // _PICKS_PER_COPY + 1
        self._picking[id(shards)] = shard, left - 1
        return self.pick(shard)

    def pick(self, table: dict[K, Any]) -> K:
        """A random key of a dict that is not empty."""
        while True:
            order = self._order(table, fresh=self._uses[id(table)] * _PICKS_PER_COPY >= len(table))
            if order and (key := random.choice(order)) in table:
                return key

    def drop_unused(self) -> None:
        """Forget the copies that were not used since the last call."""
        self._copies = {number: copy for number, copy in self._copies.items() if number in self._uses}
        self._uses.clear()
