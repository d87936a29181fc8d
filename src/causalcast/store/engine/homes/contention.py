"""This module finds the keys without a home that two sites pop or lock, for which both may get the same element or
lock.

A site records the key of each attempt, successful or not, and announces a sample. Whoever finds an announced key among
its own warns, so idle workers reveal a queue before its first job. An attempt costs one look-up in a set.
"""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING, Final

from causalcast import member_name
from causalcast.store.data.database import Database
from causalcast.store.data.operations import Name, key_of
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.homes.directory import HomeDirectory
from causalcast.store.engine.homes.library_homes import SCRIPTED, advice
from causalcast.store.resp import Arguments, quoted
from causalcast.store.table import Command

if TYPE_CHECKING:
    from causalcast.store.engine.places.directory import PlaceDirectory

logger = logging.getLogger("causalcast")

WINDOW_S: Final = 60.0
"""A key is remembered for one to two windows, and announced once in each."""
MAX_NOTED_KEYS: Final = 5000
"""The most keys that are remembered in one window: so many of this site, and so many of the others."""
MAX_ANNOUNCED_KEYS: Final = 20
"""The most keys in one announcement."""
MAX_KEY_BYTES: Final = 512
MAX_ADVICE: Final = 32


class Contention:
    """The keys that this site and the others have lately popped or locked, and the advice that follows."""

    def __init__(self, core: SiteCore, places: PlaceDirectory, directory: HomeDirectory) -> None:
        self._name = core.name
        self._places = places
        self._directory = directory
        self._own: set[Name] = set()
        """The keys of this site's attempts in the present window. `_earlier` has those of the window before."""
        self._earlier: set[Name] = set()
        self._heard: dict[Name, str] = {}
        """The keys that other sites have announced in this window, each with one of these sites."""
        self._unannounced: list[Name] = []
        self._window_ends = 0.0
        self._advice: dict[str, bytes] = {}
        """The options that this site has advised, each with the key that has led to it."""

    def record_command(self, db: Database, entry: Command, args: Arguments) -> None:
        """Record the keys of a command that `Command.contends`."""
        if entry.runs_scripts:
            hands_out_jobs = len(args) >= 4 and args[3].startswith(SCRIPTED)
            if not hands_out_jobs:
                return
        if len(self._own) >= MAX_NOTED_KEYS:
            return
        keys = entry.keys(args)
        for key in keys[:1] if entry.runs_scripts or entry.name.endswith(("move", "lpush")) else keys:
            self.record(db, key)

    def record(self, db: Database, key: bytes) -> None:
        """Record an attempt to pop or lock a key."""
        own = self._own
        is_beyond_bounds = len(own) >= MAX_NOTED_KEYS or len(key) > MAX_KEY_BYTES
        if is_beyond_bounds or (name := db.name(key)) in own:
            return
        if self._directory.of(key) is None:
            own.add(name)
            self._unannounced.append(name)

    def take(self) -> list[Name]:
        """Return the keys for the next announcement."""
        if (now := time.monotonic()) > self._window_ends:
            self._window_ends = now + WINDOW_S
            self._earlier = self._own
            self._own = set(self._unannounced[:MAX_ANNOUNCED_KEYS])
            self._heard = {}
            del self._unannounced[MAX_ANNOUNCED_KEYS:]
        names = self._unannounced[:MAX_ANNOUNCED_KEYS]
        self._unannounced[:MAX_ANNOUNCED_KEYS] = []
        names = list(filter(self._places.is_public, names))
        for name in names:
            if name in self._heard:
                self._warn(self._heard[name], name)
        return names

    def hear(self, origin: str, names: list[Name]) -> None:
        """Take the keys that another site has announced."""
        for name in names:
            if name in self._own or name in self._earlier:
                self._warn(origin, name)
            elif len(self._heard) < MAX_NOTED_KEYS:
                self._heard[name] = origin

    def missing_homes(self) -> list[str]:
        """Return the options that this site has advised, as long as their keys have no home."""
        self._advice = {text: key for text, key in self._advice.items() if self._directory.of(key) is None}
        return list(self._advice)

    def _warn(self, origin: str, name: Name) -> None:
        key = key_of(name)
        needs_no_advice = len(self._advice) >= MAX_ADVICE or self._directory.of(key)
        if needs_no_advice or (text := advice(key)) in self._advice:
            return
        self._advice[text] = key
        logger.warning(
            "%s and %s both pop or lock %s, which has no home, so they may both get a job or lock: add %s=SITES",
            self._name, member_name(origin), quoted([key]), text,
        )  # fmt: skip
