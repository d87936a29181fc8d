"""This module writes the reply to a transaction that changes its own connection, as Redis does.

CLIENT REPLY takes effect in the middle of EXEC's array: the elements before it are sent, and the later ones are not.
Redisson relies on that for an atomic batch without results.

Another site cannot change the connection. So in a transaction for a home or a place, each CLIENT command travels as an
ECHO of a random mark. It runs here once the reply has come, and its own reply takes the place of the mark.
"""

import math
import secrets
from typing import Final

from causalcast.store.engine.client import Client
from causalcast.store.engine.runner import CommandRunner
from causalcast.store.resp import Arguments, Encoded, Reply, Several, encode
from causalcast.store.table import Command, find

_MARK_BYTES: Final = 16


def sets_replies(args: Arguments) -> bool:
    """Return whether a command that has been queued is CLIENT REPLY."""
    return find(args).name == "client|reply"


def concerns_connection(entry: Command) -> bool:
    """Return whether a command of a transaction for another site is to run at the client's own site."""
    return entry.local and entry.name.startswith("client|")


class Transcript:
    """The part of EXEC's array that the client is to get."""

    def __init__(self, client: Client, elements: int) -> None:
        self._client = client
        self._parts = [] if client.muted else [b"*%d\r\n" % elements]
        self._is_skipped = 0 < client.muted < math.inf

    def add(self, args: Arguments | None, encoded: bytes) -> None:
        """Add the reply to a command that has just run, or without `args` some replies of another site."""
        is_skip = args is not None and sets_replies(args) and args[2].lower() == b"skip"
        if not (is_skip or self._is_skipped or self._client.muted == math.inf):
            self._parts.append(encoded)

    def send(self) -> Reply:
        """Send the parts, whether or not replies are off by now, and return what stands in for the reply."""
        self._client.push(Encoded(b"".join(self._parts)))
        return Several()


class DeferredSettings:
    """The CLIENT commands of one transaction that runs at another site."""

    def __init__(self, steps: list[tuple[Command, Arguments]]) -> None:
        self._own = [step for step in steps if concerns_connection(step[0])]
        self._mark = secrets.token_hex(_MARK_BYTES).encode() if self._own else b""
        echo = [b"echo", self._mark]
        self.steps = [(find(echo), echo) if concerns_connection(step[0]) else step for step in steps]
        """The transaction as it travels."""

    def apply(self, runner: CommandRunner, client: Client, reply: bytes) -> Reply:
        """Run the CLIENT commands if the transaction has run, and return the reply to EXEC."""
        if not self._own:
            return Encoded(reply)
        first, *others = reply.partition(b"\r\n")[2].split(encode(self._mark))
        if len(others) != len(self._own):
            return Encoded(reply)
        transcript = Transcript(client, len(self.steps))
        transcript.add(None, first)
        for (entry, args), following in zip(self._own, others, strict=True):
            transcript.add(args, encode(runner.call(client, entry, args), client.resp3))
            transcript.add(None, following)
        return transcript.send()
