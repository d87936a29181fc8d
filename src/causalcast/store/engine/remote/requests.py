"""The request that a site sends for its client to a home or to a holder of a place.

A request has one command or transaction, and in `Forward.more` those behind it in the client's pipeline that can go
along. The other site answers a prefix of these. A command leaves the pipeline only with its reply, so the rest goes the
ordinary way as if it had never been sent. That keeps a connection's order, lets the other site stop where it likes, and
suits the homes of the first release, which answer only the first command.
"""

from __future__ import annotations

import itertools
import math
from typing import TYPE_CHECKING, Final, TypeVar

from causalcast.store.data.operations import Forward
from causalcast.store.errors import ReplyError
from causalcast.store.resp import Arguments, Encoded, Reply, encode
from causalcast.store.table import find

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Mapping

    from causalcast.store.data.operations import Name
    from causalcast.store.engine.client import Client
    from causalcast.store.engine.core import SiteCore
    from causalcast.store.lua.runner import Scripts
    from causalcast.store.table import Command


T = TypeVar("T")

MAX_REQUEST_COMMANDS: Final = 2000
MAX_REQUEST_BYTES: Final = 2**20
"""The most bytes of a request's commands, and of its writes and replies. The first command may be larger."""
_NEEDS_FORMAT: Final = 2
"""Sites that read this format know `Forward.needs`. To other sites a script travels whole."""
_ARGUMENT_BYTES: Final = 5
"""The most that a message adds to an argument."""


class Requests:
    """Builds the requests of one site's clients."""

    def __init__(self, core: SiteCore, scripts: Scripts) -> None:
        self._replica = core.replica
        self._statistics = core.statistics
        self._formats = core.formats
        self._databases = core.databases
        self._scripts = scripts

    def prepare(
        self, client: Client, steps: list[tuple[Command, Arguments]], sources: dict[bytes, bytes]
    ) -> list[Arguments]:
        """Return the commands as they travel, and add the scripts that they name to `sources`. Raises `ReplyError`."""
        commands = [args for _, args in steps]
        for at, (entry, args) in enumerate(steps):
            try:
                portable = self._scripts.portable(entry, args)
            except ReplyError:
                if client.queued is None:
                    raise
                continue  # as in Redis, an unknown script fails by itself, and the rest of its transaction runs
            if portable is not args and self._formats.lagging(_NEEDS_FORMAT):
                commands[at] = portable
            elif portable is not args:
                sources[args[1].lower()] = portable[1]
        return commands

    def build(self, client: Client, home: str, commands: list[Arguments], watched: dict[Name, bytes] | None) -> Forward:
        """Return a client's request that another site run a command, or with `watched` a transaction.

        `home` is empty for a place. The request carries the user's rights, since sites share no users.
        """
        rules = client.user.rights(client.db.number, first_release=home in self._formats.lagging(_NEEDS_FORMAT))
        return Forward(home, 0, 0, client.db.number, client.resp3, rules, commands, watched)

    def refuse_all(self, client: Client, request: Forward, error: ReplyError) -> Reply:
        """Give one error to every command of a request, and return the replies."""
        self._statistics.count_error(error)
        replies: list[Reply] = [error]
        for unit in request.more:
            replies += ["OK", *["QUEUED"] * (len(unit) - 2), error] if len(unit) > 1 else [error]
        drop(client, len(replies) - 1)
        return Encoded(b"".join(map(encode, replies)))

    def gather(
        self,
        client: Client,
        request: Forward,
        sources: dict[bytes, bytes],
        belongs: Callable[[list[tuple[Command, Arguments]]], bool | None],
    ) -> None:
        """Add to a request what follows in the client's pipeline, as far as it `belongs` there and fits.

        `belongs` gets a command or transaction. If it returns `None`, that goes along only if a later one does.
        """
        request.more = []
        if 0 < client.muted < math.inf:  # CLIENT REPLY SKIP leaves out one reply, and these would be joined
            return
        room = min(MAX_REQUEST_BYTES, self._replica.value_limit) - size_of([*request.commands, list(sources.values())])
        pipeline = itertools.islice(client.pipeline(MAX_REQUEST_BYTES), MAX_REQUEST_COMMANDS)
        units: list[list[Arguments]] = []
        try:
            for unit in _units(pipeline):
                inner = slice(1, -1) if len(unit) > 1 else slice(None)
                steps = [(find(args), args) for args in unit[inner]]
                is_watched_transaction = len(unit) > 1 and client.watched
                if is_watched_transaction or not all(_may_travel(client, *step) for step in steps):
                    break
                if (verdict := belongs(steps)) is False:
                    break
                named: dict[bytes, bytes] = {}
                unit[inner] = self.prepare(client, steps, named)
                if (room := room - size_of([*unit, [named[sha] for sha in named.keys() - sources.keys()]])) < 0:
                    break
                sources |= named
                units.append(unit)
                if verdict:
                    request.more += units
                    units.clear()
        except ReplyError:
            pass  # the request gets this error when its turn comes

    def watched_digests(self, client: Client, given: Mapping[Name, bytes]) -> dict[Name, bytes]:
        """Return a digest of each key that a client watches, unless a holder's digest or a version is `given`."""
        return {name: given.get(name) or self._databases.of(name).digest(name) for name in client.watched}


async def send_with_scripts(
    request: Forward, sources: dict[bytes, bytes], send: Callable[[], Awaitable[T]], lacks_script: Callable[[T], bool]
) -> T:
    """Return what `send` gives for a request. Its scripts travel by name, and only on a second attempt as text.

    The scripts of a job queue are many times as long as its jobs. A site that lacks a script has run nothing, so the
    second attempt cannot run a command twice.
    """
    request.needs = list(sources)
    request.scripts = []
    result = await send()
    if lacks_script(result):
        request.needs = []
        request.scripts = list(sources.values())
        request.number = 0
        result = await send()
    return result


def drop(client: Client, count: int) -> None:
    """Take so many answered commands out of a client's pipeline."""
    pipeline = client.pipeline(0)
    for _ in range(count):
        pipeline.popleft()


def _units(pipeline: Iterator[Arguments]) -> Iterator[list[Arguments]]:
    """Yield single commands, and whole transactions from MULTI to EXEC."""
    for args in pipeline:
        unit = [args]
        if find(args).name == "multi":
            for each in pipeline:
                unit.append(each)
                if find(each).name == "exec":
                    break
            else:
                return
        yield unit


def _may_travel(client: Client, entry: Command, args: Arguments) -> bool:
    """Whether a command may go along with another: it neither waits nor concerns the connection, and is allowed."""
    if entry.local or "blocking" in entry.flags or "no_multi" in entry.flags:
        return False
    return client.user.unrestricted or client.user.denial(entry, args, client.db.number) is None


def size_of(commands: list[Arguments]) -> int:
    """Return at least the bytes that commands take in a message."""
    return sum(sum(map(len, args)) + _ARGUMENT_BYTES * (len(args) + 2) for args in commands)
