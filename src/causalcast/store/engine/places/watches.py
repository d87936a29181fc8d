"""This module lets a holder watch keys for the clients of other sites, whose requests are single calls.

A WATCH gets a token for each key, and the EXEC brings the tokens back. The clients that watch one key share a token
until the key is written. So a write costs the same however many clients have watched the key and never come back.
"""

import itertools
import secrets
from collections import OrderedDict
from typing import Final

from causalcast.store.data.operations import Name
from causalcast.store.engine.access.acl import User
from causalcast.store.engine.client import Client
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.runner import CommandRunner

MAX_WATCHED_BYTES: Final = 16 * 2**20
"""The estimated memory of the watches. Beyond it the oldest are forgotten, and their transactions fail."""
TOKEN_BYTES: Final = 8
"""The length of a token. A digest, which may stand in its place, is longer."""
_WATCH_OVERHEAD: Final = 2000


class GuestWatches:
    """The keys that the clients of other sites have watched here. A token of another site or process is unknown."""

    def __init__(self, core: SiteCore, runner: CommandRunner) -> None:
        self._runner = runner
        self._databases = core.databases
        self._waiting = core.waiting
        self._numbers = itertools.count(secrets.randbits(62))
        self._watches: OrderedDict[Name, tuple[bytes, Client]] = OrderedDict()
        """By key, the token and the session that stands for its watchers. The least recently watched comes first."""
        self._bytes = 0

    def watch(self, name: Name, user: User) -> bytes:
        """Watch a key from now on, and return the token for `has_changed`."""
        if (token := self._valid_token(name)) is not None:
            self._watches.move_to_end(name)
            return token
        if name in self._watches:
            self._forget(name)
        watcher = Client(self._runner, user)
        self._waiting.watch(watcher, name)
        token = next(self._numbers).to_bytes(TOKEN_BYTES)
        self._watches[name] = token, watcher
        self._bytes += len(name) + _WATCH_OVERHEAD
        while self._bytes > MAX_WATCHED_BYTES and len(self._watches) > 1:
            self._forget(next(iter(self._watches)))
        return token

    def has_changed(self, name: Name, seen: bytes) -> bool:
        """Return whether a key may have changed since `seen`, which is its token or its digest."""
        return seen != (self._valid_token(name) if len(seen) == TOKEN_BYTES else self._databases.of(name).digest(name))

    def _valid_token(self, name: Name) -> bytes | None:
        """Return the token of a key, unless the key was written or has expired since the token was made."""
        if (watch := self._watches.get(name)) is None:
            return None
        token, watcher = watch
        is_intact = not watcher.disturbed and watcher.watched[name] == self._databases.of(name).phase(name)
        return token if is_intact else None

    def _forget(self, name: Name) -> None:
        self._waiting.unwatch(self._watches.pop(name)[1])
        self._bytes -= len(name) + _WATCH_OVERHEAD
