"""This module lets a holder watch keys for the clients of other sites, whose requests are single calls.

A WATCH gets a token for each key, and the EXEC brings the tokens back. The clients that watch one key share a token
until the key is written. So a write costs the same however many clients have watched the key and never come back.

A token has a serial number and a fingerprint of the key. While the holder remembers the watch, the number decides, so a
change that was undone is noticed. A forgotten watch fails its transaction, which the client then retries. Only for a
transaction so large that it may displace its own watches at every attempt does the fingerprint decide.
"""

import hashlib
import secrets
from collections import OrderedDict
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, NamedTuple

from causalcast.store.data.operations import Name
from causalcast.store.engine.access.acl import User
from causalcast.store.engine.client import Client
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.runner import CommandRunner

MAX_WATCHED_BYTES: Final = 16 * 2**20
"""The estimated memory of the watches. Beyond it the oldest are forgotten, and their transactions fail."""
TOKEN_BYTES: Final = 19
"""The length of a token. A digest, which may stand in its place, is longer."""
_NUMBER_BYTES: Final = 8
_WATCH_OVERHEAD: Final = 2000


class _Watch(NamedTuple):
    """The latest watch of one key."""

    token: bytes
    watcher: Client
    """The session that stands for all clients with this token."""
    since: int
    """The number of the first token since which the key has been watched without a pause."""


class GuestWatches:
    """The keys that the clients of other sites have watched here. A token of another site or process always fails."""

    def __init__(self, core: SiteCore, runner: CommandRunner) -> None:
        self._runner = runner
        self._databases = core.databases
        self._waiting = core.waiting
        self._first_number = self._next_number = secrets.randbits(62)
        self._watches: OrderedDict[Name, _Watch] = OrderedDict()
        """The least recently watched key comes first."""
        self._bytes = 0

    def watch(self, name: Name, user: User) -> bytes:
        """Watch a key from now on, and return the token for the test of `check_for`."""
        since = self._next_number
        if (earlier := self._watches.get(name)) is not None:
            if self._is_intact(name, earlier):
                self._watches.move_to_end(name)
                return earlier.token
            since = earlier.since
            self._forget(name)
        watcher = Client(self._runner, user)
        self._waiting.watch(watcher, name)
        token = self._next_number.to_bytes(_NUMBER_BYTES) + self._fingerprint(name)
        self._next_number += 1
        self._watches[name] = _Watch(token, watcher, since)
        self._bytes += len(name) + _WATCH_OVERHEAD
        while self._bytes > MAX_WATCHED_BYTES and len(self._watches) > 1:
            self._forget(next(iter(self._watches)))
        return token

    def check_for(self, watched: Iterable[Name]) -> Callable[[Name, bytes], bool]:
        """Return the test of whether a key counts as changed, for a transaction that watches these keys."""
        is_large = sum(len(name) + _WATCH_OVERHEAD for name in watched) > MAX_WATCHED_BYTES // 2
        return partial(self._has_changed, is_large=is_large)

    def _has_changed(self, name: Name, seen: bytes, *, is_large: bool) -> bool:
        """Return whether a key counts as changed since `seen`, which is its token or its digest."""
        if len(seen) != TOKEN_BYTES:
            return seen != self._databases.of(name).digest(name)
        number = int.from_bytes(seen[:_NUMBER_BYTES])
        if not self._first_number <= number < self._next_number:
            return True
        if (watch := self._watches.get(name)) is not None and number >= watch.since:
            return seen != watch.token or not self._is_intact(name, watch)
        return not is_large or seen[_NUMBER_BYTES:] != self._fingerprint(name)

    def _is_intact(self, name: Name, watch: _Watch) -> bool:
        """Return whether a key was not written and has not expired since the token of its watch was made."""
        return not watch.watcher.disturbed and watch.watcher.watched[name] == self._databases.of(name).phase(name)

    def _fingerprint(self, name: Name) -> bytes:
        """Return a hash of a key as clients see it. Its digest alone stays the same until an expired key is removed."""
        db = self._databases.of(name)
        phase = db.phase(name)
        state = b"%d %b" % (phase, db.digest(name) if phase else b"")
        return hashlib.blake2b(state, digest_size=TOKEN_BYTES - _NUMBER_BYTES).digest()

    def _forget(self, name: Name) -> None:
        self._waiting.unwatch(self._watches.pop(name).watcher)
        self._bytes -= len(name) + _WATCH_OVERHEAD
