"""The order of a sorted set: a `SortedList` from which a whole range can be taken at once."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import chain
from operator import itemgetter
from typing import Any, Final

from sortedcontainers import SortedList

_MEMBER: Final = itemgetter(1)


class ScoreOrder(SortedList):  # type: ignore[misc]
    """Pairs of score and member, in order.

    `SortedList` deletes a range element by element, or sorts all the others again. The methods here move its blocks
    instead. They rely on the attributes that the library's documentation describes under "Implementation Details", and
    the tests check them with the library's own `_check`.
    """

    _lists: list[list[Any]]
    _maxes: list[Any]
    _index: list[int]
    _len: int
    _load: int

    def rank_of_member(self, member: bytes) -> int:
        """Return the number of members below one, in a set whose scores are all equal. In others it is some rank."""
        index = bisect_left(self._maxes, member, key=_MEMBER)
        if index == len(self._maxes):
            return self._len
        block = self._lists[index]
        return int(self.bisect_left(block[min(bisect_left(block, member, key=_MEMBER), len(block) - 1)]))

    def add_all(self, pairs: Iterable[tuple[float, bytes]]) -> None:
        """Add new pairs. Those beyond the last pair, as most are in a copy or a time series, go in as whole blocks."""
        ascending = sorted(pairs)
        inside = bisect_right(ascending, self._maxes[-1]) if self._maxes else 0
        if inside < len(ascending):
            end = len(self._lists)
            self._replace(end, end, [ascending[inside:]])
            self._even_out(end + 1)
        if inside:
            self.update(ascending[:inside])

    def take(self, low: tuple[float, bytes], high: tuple[float, bytes]) -> ScoreOrder:
        """Take out the pairs from `low` to `high`, and return them as an order. It costs a step for each block."""
        start = self._divide(low)
        stop = self._divide((high[0], high[1] + b"\0"))
        taken = ScoreOrder()
        taken._replace(0, 0, self._lists[start:stop])
        self._replace(start, stop, [])
        self._even_out(start)
        return taken

    def put_back(self, taken: ScoreOrder) -> None:
        """Undo `take`. No pair may lie between those that were taken."""
        if taken:
            index = self._divide(taken[0])
            self._replace(index, index, taken._lists)
            self._even_out(index + len(taken._lists))
            self._even_out(index)

    def _divide(self, pair: tuple[float, bytes]) -> int:
        """Divide the block that has pairs below and from `pair`, and return how many blocks lie below."""
        index = bisect_left(self._maxes, pair)
        block = self._lists[index] if index < len(self._lists) else []
        at = bisect_left(block, pair)
        if not at:
            return index
        self._replace(index, index + 1, [block[:at], block[at:]])
        return index + 1

    def _even_out(self, seam: int) -> None:
        """Share out the pairs around the beginning of a block, since the library wants blocks at least half full."""
        start = max(seam - 2, 0)
        pairs = list(chain.from_iterable(self._lists[start : seam + 2]))
        count = -(-len(pairs) // self._load)
        blocks = [pairs[len(pairs) * each // count : len(pairs) * (each + 1) // count] for each in range(count)]
        self._replace(start, seam + 2, blocks)

    def _replace(self, start: int, stop: int, blocks: list[list[Any]]) -> None:
        self._len += sum(map(len, blocks)) - sum(map(len, self._lists[start:stop]))
        self._lists[start:stop] = blocks
        self._maxes[start:stop] = [block[-1] for block in blocks]
        self._index.clear()
