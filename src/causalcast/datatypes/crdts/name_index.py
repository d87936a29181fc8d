"""This module finds the last name of a large map, so that `popitem` does not sort all names at each call."""

from collections.abc import Callable, Iterable

from sortedcontainers import SortedSet

INDEXED_NAMES = 64
"""A map with more names gets an index at its first `popitem`."""


class NameIndex:
    """The names that a map may show, in order. Making it costs O(n log n), and each later call O(log n) amortized.

    The map reports each name that it opens, and no removal. So the index has all shown names, and some stale ones.
    """

    def __init__(self, names: Iterable[str]) -> None:
        self._names = SortedSet(names)
        self._most = 2 * len(self._names)

    def add(self, name: str) -> bool:
        """Enter a name, and return whether the index is still worth keeping: stale names must not pile up for ever."""
        self._names.add(name)
        return len(self._names) <= self._most

    def last(self, is_shown: Callable[[str], bool]) -> str | None:
        """Return the last name that `is_shown`, and drop the later ones."""
        names = self._names
        while names and not is_shown(names[-1]):
            names.pop()
        return names[-1] if names else None
