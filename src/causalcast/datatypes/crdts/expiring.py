"""Entries with a deadline are a map of values beside a sorted set of their deadlines.

Every write sets both in one batch, so they have the same timestamp: the same write wins in both, and a removal takes
both or neither. No new type is needed. Only `touch`
sets a deadline alone. If that outlives a concurrent removal, it stands for no entry, and is swept like any other.

Members that begin one counter concurrently each give it a deadline, and the later write wins. So that no increment
outlasts the deadline under which it was made, a third field counts the increments by that deadline, their *window*.
A read takes the windows that have ended off the counter.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, Never, override

from causalcast.datatypes.core.copies import check_use
from causalcast.datatypes.core.shared import described
from causalcast.datatypes.core.values import checked_number, checked_text, refusal
from causalcast.datatypes.crdts.counter import Counter
from causalcast.datatypes.crdts.map import SharedMap
from causalcast.datatypes.crdts.sorted_set import SharedSortedSet

SWEEP_S: Final = 1.0
"""The mean time between two looks for expired entries, times the number of members that look."""
SWEPT_AT_ONCE: Final = 200
"""Expired entries that one batch removes."""

VALUES: Final = "values"
"""The field that has the entries."""

_ADVICE: Final = "set() the whole value"


class ExpiringMap(Mapping[str, Any]):
    """A map whose entries each have a time to live (TTL). `Replica.expiring` returns the map.

    The TTL is stored as a *deadline*. From its deadline on, by the time of the reading member, an entry cannot be
    read. Replicas that have asked for the map remove an entry in the background once it has expired by clocks that
    agree. Of concurrent writes to one name, the last writer wins, with its deadline.
    """

    __slots__ = ("_map", "_now")

    def __init__(self, inner: SharedMap, now: Callable[[], float]) -> None:
        self._map = inner
        self._now = now

    @override
    def __repr__(self) -> str:
        return described(self, self.__len__, self._map._path[-1][1:])

    @property
    def path(self) -> tuple[str, ...]:
        """The names from the top down to the entries, as `Change` has them and `subscribe` takes them."""
        return (*self._map.path, VALUES)

    @property
    def value(self) -> dict[str, Any]:
        """A copy of the entries that have not expired, sorted by name."""
        check_use(entries := {name: self._read(name) for name in self}, _ADVICE)
        return entries

    @override
    def __getitem__(self, name: str) -> Any:
        if self.deadline(name) is None:
            raise KeyError(name)
        check_use(value := self._read(name), _ADVICE, "__getitem__")
        return value

    def __setitem__(self, name: str, value: Never) -> None:
        raise TypeError(
            f"the entry {name!r:.80} needs a lifetime; count with increment(name, seconds=...), "
            "or replace it with set(name, value, seconds=...)"
        )

    @override
    def __iter__(self) -> Iterator[str]:
        now = self._now()
        values = self._values
        live = (name for name, deadline in self._deadlines.range_by_score(now) if deadline > now)
        return iter(sorted(name for name in live if name in values))

    @override
    def __len__(self) -> int:
        values = self._values
        return len(values) - sum(name in values for name, _ in self._deadlines.range_by_score(high=self._now()))

    def __delitem__(self, name: str) -> None:
        if self.deadline(name) is None:
            raise KeyError(name)
        self.discard(name)

    @override
    def get(self, name: str, default: Any = None) -> Any:
        """Return a copy of the value of a name, or `default`."""
        if (value := super().get(name, default)) is not default:
            check_use(value, _ADVICE, "get")
        return value

    def deadline(self, name: str) -> float | None:
        """Return when an entry expires, in seconds since 1970, or `None` if there is no such entry."""
        deadline = self._deadlines.score(name) if isinstance(name, str) else None
        return deadline if deadline is not None and deadline > self._now() and name in self._values else None

    def set(self, name: str, value: object, *, seconds: float) -> None:
        """Assign a plain value with a TTL of `seconds`."""
        deadline = self._after(seconds)
        with self._map._document.batch():
            self._remove_value(name)
            self._values[name] = value
            self._deadlines.add(name, deadline)

    def touch(self, name: str, *, seconds: float) -> bool:
        """Give an entry the TTL `seconds` from now, and return whether there was one.

        Unlike `set`, this does not bring back an entry that another member removes at the same time.
        """
        deadline = self._after(seconds)
        if self.deadline(checked_text(name, "a name")) is None:
            return False
        self._deadlines.add(name, deadline)
        return True

    def increment(self, name: str, amount: int = 1, *, seconds: float) -> int:
        """Add to a counter, and return its value at this replica. Only a new counter gets the TTL `seconds`.

        The increments of all members count. No increment outlasts the deadline that its own member knew. Raises
        `WrongTypeError` if the entry was made by `set`.
        """
        fresh = self._after(seconds)
        deadline = self.deadline(checked_text(name, "a name"))
        with self._map._document.batch():
            if deadline is None:
                self._remove_value(name)
                deadline = fresh
            windows = self._windows.map(name)
            counts = windows.value
            if counts and repr(deadline) not in counts:  # an earlier release has begun the counter anew
                windows.clear()
                counts = {}
            counter = self._values.counter(name)
            counter.increment(amount)
            windows.counter(repr(deadline)).increment(amount)
            # An increment that outlives a concurrent removal needs a deadline too.
            self._deadlines.add(name, deadline)
            return counter.value - self._ended(counts, deadline)

    def discard(self, name: str) -> None:
        """Remove an entry, if there is one. A concurrent write stays."""
        with self._map._document.batch():
            is_unseen = self._map._document.removes_unseen and name not in self._values
            self._remove_value(name)
            if is_unseen:
                self._values.discard(name)
                self._windows.discard(name)
            if is_unseen or name in self._deadlines:
                self._deadlines.discard(name)

    def clear(self) -> None:
        """Remove all entries. Concurrent writes stay."""
        self._map.clear()

    def _read(self, name: str) -> Any:
        """Return the value of an entry; of a counter, less the increments whose window has ended."""
        values = self._values
        is_counter = values._state().shown_key(name) == Counter.code + name
        if not is_counter:
            return values[name]
        return values[name] - self._ended(self._windows.map(name).value, self._deadlines.score(name))

    def _ended(self, counts: dict[str, int], deadline: float | None) -> int:
        """Return the sum of the windows that have ended, given the counts by window and the entry's deadline.

        Windows that lack this deadline are not the counter's: an earlier release leaves them when it begins anew.
        """
        if repr(deadline) not in counts:
            return 0
        now = self._now()
        return sum(count for window, count in counts.items() if float(window) <= now)

    def _remove_value(self, name: str) -> None:
        """In a batch: remove the value of an entry and its windows, as an expiry if its deadline has passed."""
        values = self._values
        key = values._state().shown_key(checked_text(name, "a name"))
        if key is not None and self.deadline(name) is None:
            self._map._document.mark_expired((*values._path, key))
        values._discard_seen(name)
        self._windows._discard_seen(name)

    def _sweep(self, now: float) -> bool:
        """Remove some entries that had expired by the time `now`, and return whether more may be left."""
        deadlines = self._deadlines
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
        return float(self._now() + seconds)

    @property
    def _values(self) -> SharedMap:
        return self._map.map(VALUES)

    @property
    def _deadlines(self) -> SharedSortedSet:
        return self._map.sorted_set("deadlines")

    @property
    def _windows(self) -> SharedMap:
        return self._map.map("windows")
