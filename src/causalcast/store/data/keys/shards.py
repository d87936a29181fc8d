"""The keys of one database, spread over dicts so that no resize and no copy stops the site for long.

A dict cannot be iterated while it changes, so joins, SCAN and key eviction must copy the names. They copy one of the
256 dicts at a time.
"""

from collections.abc import Iterator
from itertools import chain
from typing import Final

from causalcast.store.data.operations import Name
from causalcast.store.data.types.values import Value

SHARDS: Final = 256
"""A power of two, so that a mask can stand for `% SHARDS`."""


class Shards:
    """A mapping from a name to what is shown: a compact string, a packed row or a `Value`. `len` costs O(`SHARDS`).

    Code that runs for every command spares the call of `of`, and takes `dicts[hash(name) % SHARDS]` itself.
    """

    __slots__ = ("dicts",)

    def __init__(self) -> None:
        self.dicts: list[dict[Name, bytes | Value]] = [{} for _ in range(SHARDS)]

    def of(self, name: Name) -> dict[Name, bytes | Value]:
        """Return the dict in which a name belongs."""
        return self.dicts[hash(name) % SHARDS]

    def get(self, name: Name) -> bytes | Value | None:
        """Return what a name shows, or `None`."""
        return self.dicts[hash(name) % SHARDS].get(name)

    def __getitem__(self, name: Name) -> bytes | Value:
        return self.dicts[hash(name) % SHARDS][name]

    def __contains__(self, name: Name) -> bool:
        return name in self.dicts[hash(name) % SHARDS]

    def __iter__(self) -> Iterator[Name]:
        return chain.from_iterable(self.dicts)

    def __len__(self) -> int:
        return sum(map(len, self.dicts))

    def __bool__(self) -> bool:
        return any(self.dicts)
