"""What a home and a holder of a place both do to run the request of another site's client."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable
from typing import TYPE_CHECKING

from causalcast.store.data.operations import NEVER, Forward, Name
from causalcast.store.engine.access.acl import User
from causalcast.store.engine.client import Client
from causalcast.store.engine.remote.pops import POPS
from causalcast.store.engine.runner import CommandRunner
from causalcast.store.errors import ReplyError
from causalcast.store.resp import Arguments

if TYPE_CHECKING:
    from causalcast.store.lua.runner import Scripts


@functools.lru_cache(maxsize=128)
def _user_with(rules: tuple[bytes, ...]) -> User:
    return User(b"forwarded", rules)


class RemoteClient(Client):
    """Stands for a client of the site `origin` during one request, with that client's rights, database and protocol."""

    def __init__(self, runner: CommandRunner, request: Forward, origin: str) -> None:
        Client.__init__(self, runner, _user_with(tuple(request.rules)), request.database)
        self.resp3 = request.resp3
        self.no_touch = request.no_touch
        self.address = f"{origin}:0"
        self.deadlines: dict[bytes, int] = {}
        """The deadlines that the keys of this client's pops had, for those keys that had one."""
        self._runner = runner

    def note_deadlines(self, args: Arguments) -> None:
        """Note the deadlines of a pop's keys. Call this before a command runs, since a pop may remove its key."""
        if args[0].lower() in POPS:
            with contextlib.suppress(ReplyError):  # the command itself will give that error
                for key in filter(self.db.kind, self._runner.command(args).keys(args)):
                    self.deadlines[key] = self.db.deadline(key)
                    if self.deadlines[key] == NEVER:
                        del self.deadlines[key]

    def first_command(self, request: Forward, has_changed: Callable[[Name, bytes], bool]) -> Arguments:
        """Return what to execute first: the request's command, or EXEC once its transaction is queued here.

        The client's site has sent what it has seen of each watched key. If a key `has_changed` since, EXEC will give
        the null reply.
        """
        if request.watched is None:
            return request.commands[0]
        self.queued = request.commands
        self.disturbed = any(has_changed(name, seen) for name, seen in request.watched.items())
        return [b"exec"]


def load_scripts(request: Forward, scripts: Scripts) -> bool:
    """Load the scripts that a request carries, and return whether this site has all that the request names."""
    for source in request.scripts:
        scripts.load(source)
    return all(sha in scripts.cache for sha in request.needs)
