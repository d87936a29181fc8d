"""This module serves the clients of a site that has no data to serve yet."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Final, cast, override

from causalcast import CausalcastError, Group
from causalcast.store.engine.access.acl import DEFAULT, User, Users
from causalcast.store.engine.info import REDIS_VERSION, as_text
from causalcast.store.errors import ReplyError
from causalcast.store.resp import Arguments, Reply, RequestParser, Verbatim, encode
from causalcast.store.server.clients.listeners import addresses_of
from causalcast.store.table import find

if TYPE_CHECKING:
    from causalcast.store.server.server import SiteServer

MAX_REQUEST_BYTES: Final = 64 * 1024
"""The most bytes of all requests of one connection. The connection is closed beyond that."""
_LOADING: Final = "LOADING this site is reading its journal, joining the other sites or catching up with them"


class Loading(asyncio.Protocol):
    """A client of a site that is not ready. It can log in, and use INFO, CAUSAL RESYNC and CAUSAL FOUND.

    Any other command gets -LOADING, and closes the connection. Without a `server` every command is refused. The
    connection is in `connections` until it is closed or handed over.
    """

    def __init__(self, users: Users, server: SiteServer | None, connections: dict[Loading, None]) -> None:
        self._users = users
        self._server = server
        self._connections = connections
        self._user: User | None = None
        self._resp3 = False
        self._parser = RequestParser()
        self._received = 0
        self._requests: deque[Arguments] = deque()
        self._serving: asyncio.Task[None] | None = None
        self._setup: list[Arguments] = []
        """The requests that have logged the client in, named it or chosen its protocol."""

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._address = addresses_of(transport)[0]
        if self._users.is_open_to(self._address):
            self._user = self._users.default
        self._connections[self] = None
        self.hand_over()  # the site may have become ready since it accepted the connection

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._connections.pop(self, None)

    @override
    def data_received(self, data: bytes) -> None:
        self._received += len(data)
        if self._received <= MAX_REQUEST_BYTES:
            self._requests += self._parser.feed(data)
        if self._received > MAX_REQUEST_BYTES or self._parser.error:
            self._refuse()
        self._serve()

    def hand_over(self) -> None:
        """Make this an ordinary client, if the site is ready and no request is under way.

        Disconnecting instead would cross a request that is on its way, and its client could not tell whether it has
        run.
        """
        is_idle = self._serving is None and not self._parser.buffered and not self._transport.is_closing()
        if is_idle and self._server is not None and self._server.ready:
            del self._connections[self]
            self._server.adopt(self._transport, self._setup)

    def _serve(self) -> None:
        while self._requests and self._serving is None and not self._transport.is_closing():
            try:
                self._answer(self._requests.popleft())
            except ReplyError as error:
                self._reply(error)
        self.hand_over()

    def _answer(self, args: Arguments) -> None:
        """Answer one request, or refuse it and disconnect. Raises `ReplyError`."""
        words = [word.lower() for word in args[:2]]
        if self._server is None:
            self._refuse()
        elif words[0] == b"auth" and len(args) in {2, 3}:
            self._log_in(args[1] if args[2:] else DEFAULT, args[-1])
            self._setup.append(args)
            self._reply("OK")
        elif words[0] == b"hello":
            self._hello(args)
            self._setup.append(args)
        elif words in ([b"client", b"setinfo"], [b"client", b"setname"]):
            self._setup.append(args)
            self._reply("OK")
        elif words == [b"client", b"maint_notifications"]:
            self._reply(ReplyError("ERR unknown subcommand"))
        elif words[0] == b"info":
            self._authorize(args)
            self._reply(Verbatim(as_text(self._server.loading_sections())))
        elif words == [b"causal", b"resync"]:
            self._authorize(args)
            self._serving = asyncio.create_task(
                self._resync(self._server.site.group, args[2][:256].decode(errors="replace"))
            )
        elif words == [b"causal", b"found"]:
            self._authorize(args)
            try:
                self._server.site.group.found()
            except RuntimeError:
                raise ReplyError(_LOADING) from None
            self._reply("OK")
        else:
            self._refuse()

    def _reply(self, reply: Reply) -> None:
        if not self._transport.is_closing():
            self._transport.write(encode(reply, self._resp3))

    def _refuse(self) -> None:
        status = self._server.status_if_begun() if self._server and self._user else None
        self._reply(ReplyError(f"{_LOADING}; INFO tells of a conflict" if status and status.conflict else _LOADING))
        self._transport.close()

    def _log_in(self, name: bytes, password: bytes) -> None:
        self._user = self._users.log_in(name, password, self._address)

    def _hello(self, args: Arguments) -> None:
        if len(args) > 4 and args[2].lower() == b"auth":
            self._log_in(args[3], args[4])
        if self._user is None:
            raise ReplyError("NOAUTH Authentication required.")
        self._resp3 = args[1:2] == [b"3"]
        self._reply({b"server": b"redis", b"version": REDIS_VERSION.encode(), b"proto": 2 + self._resp3})

    def _authorize(self, args: Arguments) -> None:
        entry = find(args)
        if self._user is None:
            raise ReplyError("NOAUTH Authentication required.")
        if self._user.denial(entry, args) is not None:
            raise ReplyError(f"NOPERM this user has no permissions to run the '{entry.name}' command")

    async def _resync(self, group: Group, name: str) -> None:
        try:
            await group.resync(name)
        except CausalcastError as error:
            self._reply(ReplyError(f"ERR {error}"))
        except RuntimeError:
            self._reply(ReplyError(_LOADING))
        else:
            self._reply("OK")
            self._transport.close()
        self._serving = None
        self._serve()
