"""This module remembers which keys a copy has met, in about nine bytes for each."""

from array import array
from collections import defaultdict
from functools import partial
from typing import Final

_BUCKETS: Final = 2**16


class KeySet:
    """A set of keys that keeps only their hashes of 64 bits. Each operation reads one bucket of 65,536."""

    def __init__(self) -> None:
        self._buckets: defaultdict[int, array[int]] = defaultdict(partial(array, "q"))

    def __len__(self) -> int:
        return sum(map(len, self._buckets.values()))

    def __contains__(self, key: bytes) -> bool:
        code = hash(key)
        return code in self._buckets.get(code % _BUCKETS, ())

    def add(self, key: bytes) -> None:
        """Add a key, unless the set has it."""
        code = hash(key)
        bucket = self._buckets[code % _BUCKETS]
        if code not in bucket:
            bucket.append(code)

    def discard(self, key: bytes) -> None:
        """Remove a key, if the set has it."""
        if key in self:
            code = hash(key)
            self._buckets[code % _BUCKETS].remove(code)
