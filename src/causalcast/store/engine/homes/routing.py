"""This module decides whether a write runs here or at the home of its keys.

A request travels by a call (see `direct`), and the reply in the same message as its effects. The home waits until it
has seen all that the client has, and the client's site has the effects before the client has the reply. Sites need
neither each other's client addresses nor passwords. The home keeps nothing for a blocked client: the client waits at
its own site, which asks when the key has elements there.

A script that writes a home's key without naming it in KEYS is rolled back, and runs again at the leader. A request that
writes the keys of a home with several sites may read any key, and publish.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from causalcast.store.engine.client import Client
from causalcast.store.engine.homes.changes import CHANGING
from causalcast.store.engine.homes.directory import HomeDirectory
from causalcast.store.engine.homes.patterns import EVERY_KEY
from causalcast.store.engine.homes.serving import HomeServing
from causalcast.store.errors import ElsewhereError, ReplyError
from causalcast.store.resp import Arguments, Reply
from causalcast.store.table import Command

if TYPE_CHECKING:
    from causalcast.store.engine.homes.forwarding import HomeForwarding


class HomeRouter:
    """Routes the writes of one site's clients and scripts."""

    def __init__(
        self, name: str, directory: HomeDirectory, home_serving: HomeServing, home_forwarding: HomeForwarding
    ) -> None:
        self._name = name
        self._directory = directory
        self._home_serving = home_serving
        self._home_forwarding = home_forwarding

    def _is_here(self, home: str) -> bool:
        """Whether the keys of a home may be written here now: directly, or by the request that is running for that
        home.
        """
        return home == self._home_serving.home or self._directory.is_direct(home)

    def require_here(self, entry: Command, args: Arguments) -> None:
        """Raise `ElsewhereError` if a command of a script writes what belongs to another home."""
        exact_home = self._directory.exact_home
        if exact_home and self._directory.writes_whole_home(entry) and not self._is_here(exact_home):
            raise ElsewhereError(EVERY_KEY, exact_home)
        for key in entry.keys(args):
            if (home := self._directory.of(key)) and not self._is_here(home):
                raise ElsewhereError(key, home, is_closed=home == CHANGING)

    def route(self, client: Client, steps: list[tuple[Command, Arguments]], met: str | None = None) -> Reply:
        """Return `None` if a command or transaction is to run here, and else the wait for its home. Raises
        `ReplyError`.

        `met` is the home of a key that a script has tried to write without naming it.
        """
        homes = self._directory.written_homes(steps)
        if met:
            homes = {CHANGING} if CHANGING in (met, *homes) else {met, *homes}
        if all(map(self._is_here, homes)):
            return None
        if len(homes) > 1:
            raise ReplyError(
                f"CROSSHOME the keys have different homes ({', '.join(sorted(homes))}): write them separately"
            )
        home = homes.pop()
        if not client.id:
            raise ReplyError(f"CROSSHOME {self._name} takes {home} for the home: give all the same --home")
        return self._home_forwarding.forward(client, home, steps)
