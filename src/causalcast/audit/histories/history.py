"""A client history in memory: what each session wrote and read, as columns of small integers."""

from array import array
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Final, Literal, TypeAlias

import numpy as np

from causalcast.audit.arrays import Ints

Model: TypeAlias = Literal["register", "list", "set"]
"""What a read of a key returns: its last value, the list of what was appended, or the set of what was added."""

OK: Final = 0
MAYBE: Final = 1
"""The status of a transaction that may have taken effect at any time after it began, or never."""
FAILED: Final = 2
SET_ASIDE_SHOWN: Final = 1000


@dataclass(frozen=True, slots=True)
class KeyWrite:
    """A value written to a key; the value is unique to the key if a verdict shall rest on it."""

    key: str
    value: str


@dataclass(frozen=True, slots=True)
class KeyRead:
    """What a read of a key returned: no value (the initial state), one, or the elements of a list or set."""

    key: str
    values: tuple[str, ...]


@dataclass(slots=True)
class ClientHistory:
    """All transactions, in the order in which the file has them; a single operation is a transaction of its own.

    Per transaction: `session`, `status`, `line`. Per write: transaction, key, value. Per read: transaction, key,
    and the part of `seen` that it returned. `order` numbers writes and reads as they stand in a transaction.
    """

    model: Model
    sessions: dict[str, int] = field(default_factory=dict)
    keys: dict[str, int] = field(default_factory=dict)
    values: dict[str, int] = field(default_factory=dict)
    session: array[int] = field(default_factory=lambda: array("q"))
    status: array[int] = field(default_factory=lambda: array("q"))
    line: array[int] = field(default_factory=lambda: array("q"))
    write_txn: array[int] = field(default_factory=lambda: array("q"))
    write_key: array[int] = field(default_factory=lambda: array("q"))
    write_value: array[int] = field(default_factory=lambda: array("q"))
    write_order: array[int] = field(default_factory=lambda: array("q"))
    read_txn: array[int] = field(default_factory=lambda: array("q"))
    read_key: array[int] = field(default_factory=lambda: array("q"))
    read_order: array[int] = field(default_factory=lambda: array("q"))
    read_ends: array[int] = field(default_factory=lambda: array("q"))
    seen: array[int] = field(default_factory=lambda: array("q"))
    notes: list[str] = field(default_factory=list)
    snapshots: bool = False
    """Whether this is a workload for long forks: keys written once, and read in groups."""
    broadcasts: bool = False
    """Whether this is a workload for broadcast: a set, whose elements are added by `broadcast`."""
    final: list[int] = field(default_factory=list)
    """The transactions that read a set for the last time, after all writes."""
    unfinished: list[int] = field(default_factory=list)
    """The lines of the final reads that did not succeed."""
    start_known: bool = False
    """Whether each key is known to start with `initial`, so that any other value needs a write."""
    initial: str | None = None
    """The value of a register before its first write; `None` is nothing."""

    def add(self, session: str, status: int, line: int, operations: Sequence[KeyWrite | KeyRead]) -> None:
        """Add a transaction, after those of its session that came before it."""
        number = len(self.session)
        self.session.append(self.sessions.setdefault(session, len(self.sessions)))
        self.status.append(status)
        self.line.append(line)
        for order, operation in enumerate(operations):
            key = self.keys.setdefault(operation.key, len(self.keys))
            if isinstance(operation, KeyWrite):
                self.write_txn.append(number)
                self.write_key.append(key)
                self.write_value.append(self._value(operation.value))
                self.write_order.append(order)
            elif status == OK:
                self.read_txn.append(number)
                self.read_key.append(key)
                self.read_order.append(order)
                self.seen.extend([self._value(value) for value in operation.values])
                self.read_ends.append(len(self.seen))

    def with_reads(self, values_of: Callable[[int, array[int]], Iterable[int] | None]) -> ClientHistory:
        """Return the history with other results: `values_of` gets each read and its values; `None` drops the read."""
        kept = replace(self, read_txn=array("q"), read_key=array("q"), read_order=array("q"))
        kept.read_ends = array("q")
        kept.seen = array("q")
        for read, (start, end) in enumerate(pairwise([0, *self.read_ends])):
            if (values := values_of(read, self.seen[start:end])) is not None:
                kept.read_txn.append(self.read_txn[read])
                kept.read_key.append(self.read_key[read])
                kept.read_order.append(self.read_order[read])
                kept.seen.extend(values)
                kept.read_ends.append(len(kept.seen))
        return kept

    def from_initial(self, *, choose: bool) -> ClientHistory:
        """Return the history in which reads of `initial` return nothing, unless a write of their key has it too.

        With `choose`, only a write above the read counts.
        """
        if self.initial not in self.values:
            return self
        initial = self.values[self.initial]
        first: dict[int, tuple[int, int]] = {}
        for txn, key, value, order in zip(
            self.write_txn, self.write_key, self.write_value, self.write_order, strict=True
        ):
            if value == initial and self.status[txn] != FAILED:
                first.setdefault(key, (txn, order))

        def values_of(read: int, values: array[int]) -> Iterable[int]:
            written = first.get(self.read_key[read])
            unwritten = written is None or (choose and written > (self.read_txn[read], self.read_order[read]))
            return () if unwritten and initial in values else values

        return self.with_reads(values_of)

    def _value(self, text: str) -> int:
        return self.values.setdefault(text, len(self.values))

    @property
    def transactions(self) -> int:
        """The number of transactions."""
        return len(self.session)


@dataclass(slots=True)
class Loaded:
    """A history as it was read, with the line and the reason of each operation that could not be used."""

    history: ClientHistory
    set_aside: list[tuple[int, str]] = field(default_factory=list)
    lost: int = 0
    """The number of operations that were set aside. `set_aside` lists only the first ones."""
    uncertain_from: dict[str | None, int] = field(default_factory=dict)
    """The line from which on a key may have been written by an operation that was set aside; `None` is every key."""

    def certain(self) -> Loaded:
        """Return the history without the reads that an operation that was set aside may explain."""
        history = self.history
        names = list(self.history.keys)

        def values_of(read: int, values: array[int]) -> Iterable[int] | None:
            since = (
                self.uncertain_from[name]
                for name in (None, names[history.read_key[read]])
                if name in self.uncertain_from
            )
            return values if all(history.line[history.read_txn[read]] < line for line in since) else None

        return replace(self, history=history.with_reads(values_of))

    def reject(self, line: int, reason: str, keys: Iterable[str | None] = (None,), since: int = 0) -> None:
        """Set an operation aside that may have written `keys`, at the earliest at the line `since`."""
        for key in keys:
            self.uncertain_from[key] = min(since, self.uncertain_from.get(key, since))
        self.lost += 1
        if len(self.set_aside) < SET_ASIDE_SHOWN:
            self.set_aside.append((line, reason))


def column(values: array[int]) -> Ints:
    """Return a column as an array."""
    return np.frombuffer(values, dtype=np.int64) if values else np.zeros(0, dtype=np.int64)
