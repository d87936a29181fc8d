"""This module serves the clients of a site that has no data to serve yet."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from typing import TYPE_CHECKING, Any, Final, cast

from causalcast import CausalcastError
from causalcast.store.engine.acl import DEFAULT
from causalcast.store.engine.info import REDIS_VERSION, as_field, as_text
from causalcast.store.errors import ReplyError
from causalcast.store.resp import Arguments, Reply, RequestParser, Verbatim, encode
from causalcast.store.table import find
from causalcast.version import __version__

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast import Group, Status
    from causalcast.store.engine.acl import User, Users

MAX_REQUEST_BYTES: Final = 64 * 1024
"""Of all requests of one connection, which is closed beyond that."""
_LOADING: Final = "LOADING this site is reading its journal or joining the other sites"
_ZERO: Final = (
    "sites", "sites_connected", "accepts_writes", "unstable_batches", "oldest_unstable_seconds", "unsettled_keys",
    "clocks_off", "comparisons", "differing_keys", "held_messages", "lost_commands", "isolated",
)  # fmt: skip


class Loading(asyncio.Protocol):
    """One such client. It can log in, and use INFO, CAUSAL RESYNC and FOUND. Anything else gets -LOADING and closes it.

    `group` gives the member that is entering; without it every command is refused. The connection is in `connections`
    while it is open.
    """

    def __init__(self, users: Users, group: Callable[[], Group] | None, connections: set[Loading]) -> None:
        self._users, self._group, self._connections = users, group, connections
        self._user: User | None = None
        self._resp3 = False
        self._parser = RequestParser()
        self._received = 0
        self._requests: deque[Arguments] = deque()
        self._serving: asyncio.Task[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._address = "{}:{}".format(*(transport.get_extra_info("peername") or ("?", 0)))
        if self._users.is_open_to(self._address):
            self._user = self._users.default
        self._connections.add(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._connections.discard(self)

    def data_received(self, data: bytes) -> None:
        self._received += len(data)
        if self._received <= MAX_REQUEST_BYTES:
            self._requests += self._parser.feed(data)
        if self._received > MAX_REQUEST_BYTES or self._parser.error:
            self._refuse()
        self._serve()

    def close(self) -> None:
        """Hang up, so that the client connects again to the site that is ready."""
        if self._serving is None:
            self._transport.close()

    def _serve(self) -> None:
        while self._requests and self._serving is None and not self._transport.is_closing():
            try:
                self._answer(self._requests.popleft())
            except ReplyError as error:
                self._reply(error)

    def _answer(self, args: Arguments) -> None:
        words = [word.lower() for word in args[:2]]
        if self._group is None:
            self._refuse()
        elif words[0] == b"auth" and len(args) in {2, 3}:
            self._log_in(args[1] if args[2:] else DEFAULT, args[-1])
            self._reply("OK")
        elif words[0] == b"hello":
            self._hello(args)
        elif words[0] == b"client" and words[1:] in ([b"setinfo"], [b"setname"], [b"maint_notifications"]):
            self._reply(ReplyError("ERR unknown subcommand") if words[1] == b"maint_notifications" else "OK")
        elif words[0] == b"info":
            self._authorize(args)
            self._reply(Verbatim(as_text(self._sections(self._group().name))))
        elif words == [b"causal", b"resync"]:
            self._authorize(args)
            self._serving = asyncio.create_task(self._resync(self._group(), args[2][:256].decode(errors="replace")))
        elif words == [b"causal", b"found"]:
            self._authorize(args)
            try:
                self._group().found()
            except RuntimeError:
                raise ReplyError(_LOADING) from None
            self._reply("OK")
        else:
            self._refuse()

    def _reply(self, reply: Reply) -> None:
        if not self._transport.is_closing():
            self._transport.write(encode(reply, self._resp3))

    def _refuse(self) -> None:
        status = self._status() if self._user else None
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
        if self._user.objection(entry, args) is not None:
            raise ReplyError(f"NOPERM this user has no permissions to run the '{entry.name}' command")

    def _status(self) -> Status | None:
        with contextlib.suppress(RuntimeError):  # entering has not begun
            return self._group().status() if self._group else None
        return None

    def _sections(self, name: str) -> dict[str, dict[str, Any]]:
        status = self._status()
        return {
            "Server": {"redis_version": REDIS_VERSION, "causalcast_version": __version__},
            "Persistence": {"loading": 1},
            "Causal": {
                "site": name,
                "identity": "",
                **dict.fromkeys(_ZERO, 0),
                "waiting": as_field(status.waiting) if status else "",
                "causal_conflict": as_field(status.conflict) if status else "",
                "causal_difference": "",
            },
        }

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
