"""This module keeps the generated defaults that reads have drawn, until they are stored with their records.

A class may gain a field such as `id: UUID = field(default_factory=uuid4)`. An older record must show the same id in
each read. So the first read keeps its id here, and has it stored as a mark in the background: a read never waits or
fails for that. Until the mark arrives, other processes may draw their own. Then all take the lowest. A follower that
may not write keeps its own for as long as it runs.
"""

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

STORED_AT_ONCE: Final = 50
"""The most records whose defaults are stored in one step of the background."""


class DrawnDefaults:
    """The defaults of one map of records in one process.

    `write_later` is that of the host. Any thread may call `keep_first` and `forget`.
    """

    def __init__(self, write_later: Callable[[Callable[[], None], Callable[[], None]], bool]) -> None:
        self._by_key: dict[str, dict[str, bytes]] = {}
        self._write_later = write_later
        self._waiting: dict[str, Callable[[], None]] = {}
        self._is_writing = False

    def keep_first(self, key: str, place: str, packed: bytes) -> bytes:
        """Return the first default that was given for a place in a record."""
        return self._by_key.setdefault(key, {}).setdefault(place, packed)

    def forget(self, key: str | None = None) -> None:
        """Drop the defaults of a record that has them stored or is deleted, or those of all records."""
        if key is None:
            self._by_key.clear()
        else:
            self._by_key.pop(key, None)

    def store_later(self, key: str, store: Callable[[], None]) -> None:
        """Have `store` run in the background. After a failure, the next read asks again."""
        self._waiting[key] = store
        if not self._is_writing:
            self._write_next()

    def _write_next(self) -> None:
        stores = [self._waiting.pop(key) for key in list(islice(self._waiting, STORED_AT_ONCE))]
        self._is_writing = bool(stores) and self._write_later(partial(_run_all, stores), self._write_next)


def _run_all(functions: list[Callable[[], None]]) -> None:
    for function in functions:
        function()
