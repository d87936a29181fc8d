"""Entries with a deadline are a map of values beside a sorted set of their deadlines.

Every write sets both in one batch, so they have the same stamp: the same write wins in both, and a removal takes both
or neither. No new type is needed, and earlier releases keep the entries as they keep any map.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final, Never

from causalcast.datatypes.copies import check_use
from causalcast.datatypes.values import checked_number, checked_text, refusal

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from causalcast.datatypes.crdts.map import SharedMap
    from causalcast.datatypes.crdts.sorted_set import SharedSortedSet

SWEEP_S: Final = 1.0
"""The mean time between two looks for expired entries, times the number of members that look."""
SWEPT_AT_ONCE: Final = 200
"""Expired entries that one batch removes."""

_ADVICE: Final = "set() the whole value"


class ExpiringMap(Mapping[str, Any]):
    """A map whose entries each have a deadline. `Replica.expiring` returns it.

    An entry cannot be read from its deadline on, by the wall clock of the member that reads. Replicas that have asked
    for the map remove such entries in the background. Of concurrent writes to one name the later wins, with its
    deadline.
    """

    __slots__ = ("_map", "_now")

    def __init__(self, inner: SharedMap, now: Callable[[], float]) -> None:
        self._map = inner
        self._now = now

    def __repr__(self) -> str:
        return f"<ExpiringMap {self._map._path[-1][1:]!r}>"

    @property
    def value(self) -> dict[str, Any]:
        """A copy of the entries that have not expired, sorted by name."""
        values = self._values
        check_use(entries := {name: values[name] for name in self}, _ADVICE)
        return entries

    def __getitem__(self, name: str) -> Any:
        if self.deadline(name) is None:
            raise KeyError(name)
        check_use(value := self._values[name], _ADVICE, "__getitem__")
        return value

    def __setitem__(self, name: str, value: Never) -> None:
        raise TypeError(f"the entry {name!r:.80} needs a lifetime; call set(name, value, seconds=...)")

    def __iter__(self) -> Iterator[str]:
        now = self._now()
        return iter(sorted(name for name, deadline in self._deadlines.range_by_score(now) if deadline > now))

    def __len__(self) -> int:
        return len(self._deadlines) - len(self._deadlines.range_by_score(high=self._now()))

    def __delitem__(self, name: str) -> None:
        if self.deadline(name) is None:
            raise KeyError(name)
        self.discard(name)

    def get(self, name: str, default: Any = None) -> Any:
        """Return a copy of the value of a name, or `default`."""
        if (value := super().get(name, default)) is not default:
            check_use(value, _ADVICE, "get")
        return value

    def deadline(self, name: str) -> float | None:
        """Return when an entry expires, in seconds since 1970, or `None` if there is no such entry."""
        deadline = self._deadlines.score(name) if isinstance(name, str) else None
        return deadline if deadline is not None and deadline > self._now() else None

    def set(self, name: str, value: object, *, seconds: float) -> None:
        """Assign a plain value that expires after so many seconds."""
        deadline = self._after(seconds)
        with self._map._document.batch():
            self._values.discard(name)
            self._values[name] = value
            self._deadlines.add(name, deadline)

    def increment(self, name: str, amount: int = 1, *, seconds: float) -> int:
        """Add to a counter and return its value here. Only a new counter gets a deadline from `seconds`.

        All members' increments count. Raises `WrongTypeError` if the entry was made by `set`.
        """
        fresh, deadline = self._after(seconds), self.deadline(checked_text(name, "a name"))
        with self._map._document.batch():
            if deadline is None:
                self._values.discard(name)
            counter = self._values.counter(name)
            counter.increment(amount)
            # An increment that outlives a concurrent removal needs a deadline too.
            self._deadlines.add(name, fresh if deadline is None else deadline)
            return counter.value

    def discard(self, name: str) -> None:
        """Remove an entry, if there is one. A concurrent write stays."""
        with self._map._document.batch():
            self._values.discard(name)
            if name in self._deadlines:
                self._deadlines.discard(name)

    def clear(self) -> None:
        """Remove all entries. Concurrent writes stay."""
        self._map.clear()

    def _sweep(self) -> bool:
        """Remove some expired entries, and return whether more may be left."""
        now, deadlines = self._now(), self._deadlines
        if not any(deadline <= now for _, deadline in deadlines.range(0, 1)):
            return False
        expired = [name for name, deadline in deadlines.range(0, SWEPT_AT_ONCE) if deadline <= now]
        with self._map._document.batch():
            for name in expired:
                self.discard(name)
        return len(expired) == SWEPT_AT_ONCE

    def _after(self, seconds: float) -> float:
        if checked_number(seconds, "a number of seconds") <= 0:
            raise refusal(seconds, "the lifetime of an entry", "a number of seconds above 0")
        return self._now() + seconds

    @property
    def _values(self) -> SharedMap:
        return self._map.map("values")

    @property
    def _deadlines(self) -> SharedSortedSet:
        return self._map.sorted_set("deadlines")
