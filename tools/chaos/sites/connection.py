"""A client of RESP2 that repeats nothing and sends nothing by itself, so that the fate of each request is known."""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from chaos.sites.world import World

type Command = Sequence[object]

REPLY_S: Final = 6.0
"""Longer than a site waits for a home or a place."""
READ_BYTES: Final = 2**18


class Error(str):
    """An error reply."""

    __slots__ = ()


class NoReplyError(Exception):
    """The connection could not be made, has ended, or was silent for too long."""


class Connection:
    """One connection to a site, which is made when it is needed. Replies are text, integers, lists or `None`."""

    def __init__(self, world: World, site: str) -> None:
        self.site = site
        self._world = world
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._buffer = ""
        self._position = 0

    @property
    def is_open(self) -> bool:
        """Whether the next request goes to the same connection as the last."""
        return self._streams is not None

    async def open(self) -> None:
        """Connect, unless that is done. Raises `NoReplyError`."""
        if self._streams is None:
            try:
                self._streams = await self._world.dial(self.site)
            except OSError as error:
                raise NoReplyError(f"{self.site} takes no connection: {error.strerror}") from None

    def close(self) -> None:
        """Hang up."""
        if self._streams is not None:
            self._streams[1].transport.abort()
        self._streams = None
        self._buffer = ""
        self._position = 0

    def write(self, *commands: Command) -> None:
        """Send commands over the open connection, without reading."""
        assert self._streams is not None
        self._streams[1].write("".join(map(encoded, commands)).encode("latin-1"))

    async def call(self, *words: object, seconds: float = REPLY_S) -> Any:
        """Send one command, and return its reply. Raises `NoReplyError`."""
        return (await self.pipeline(words, seconds=seconds))[0]

    async def pipeline(self, *commands: Command, seconds: float = REPLY_S) -> list[Any]:
        """Send commands at once, and return their replies. Raises `NoReplyError`."""
        await self.open()
        self.write(*commands)
        return await self.read(len(commands), seconds)

    async def read(self, count: int, seconds: float = REPLY_S) -> list[Any]:
        """Return the next replies. Raises `NoReplyError`."""
        replies: list[Any] = []
        try:
            async with asyncio.timeout(seconds):
                while len(replies) < count:
                    reply = await self._reply()
                    replies.append(reply)
                    if isinstance(reply, Error) and reply.startswith("LOADING this site"):
                        self.close()  # as the site does
                        return replies + [reply] * (count - len(replies))
        except (OSError, EOFError) as error:
            self.close()
            raise NoReplyError(f"{self.site} gave no reply: {type(error).__name__}") from None
        return replies

    async def _reply(self) -> Any:
        assert self._streams is not None
        while (parsed := parse(self._buffer, self._position)) is None:
            data = await self._streams[0].read(READ_BYTES)
            if not data:
                raise EOFError
            self._buffer = self._buffer[self._position :] + data.decode("latin-1")
            self._position = 0
        reply, self._position = parsed
        return reply


async def ask(world: World, site: str, *words: object, seconds: float = REPLY_S) -> Any:
    """Return the reply to one command on a new connection. No reply counts as the error `NOREPLY`."""
    connection = Connection(world, site)
    try:
        return await connection.call(*words, seconds=seconds)
    except NoReplyError as error:
        return Error(f"NOREPLY {error}")
    finally:
        connection.close()


def as_dict(flat: Sequence[Any]) -> dict[str, Any]:
    """Return a reply of names and values as a dict."""
    return dict(zip(flat[::2], flat[1::2], strict=True))


def encoded(command: Command) -> str:
    """Return a command in RESP."""
    return f"*{len(command)}\r\n" + "".join([f"${len(word)}\r\n{word}\r\n" for word in map(str, command)])


def parse(text: str, position: int) -> tuple[Any, int] | None:
    """Return the reply at `position` and the position after it; `None` if the reply is not whole."""
    open_lists: list[tuple[list[Any], int]] = [([], 1)]
    while (end := text.find("\r\n", position)) >= 0:
        kind = text[position]
        line = text[position + 1 : end]
        position = end + 2
        value: Any
        if kind in "+-":
            value = Error(line) if kind == "-" else line
        elif kind == ":":
            value = int(line)
        elif (size := int(line)) < 0:
            value = None
        elif kind == "$":
            if position + size + 2 > len(text):
                return None
            value = text[position : position + size]
            position += size + 2
        elif size:
            open_lists.append(([], size))
            continue
        else:
            value = []
        open_lists[-1][0].append(value)
        while len(open_lists[-1][0]) == open_lists[-1][1]:
            whole, _ = open_lists.pop()
            if not open_lists:
                return whole[0], position
            open_lists[-1][0].append(whole)
    return None
