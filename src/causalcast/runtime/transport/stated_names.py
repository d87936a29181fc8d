"""A member warns when it cannot look up the host name that a connected peer gives as its address.

Such a peer can call, so the group seems to work. But members that know it only from others cannot dial it, and a deploy
can lose messages. Buses need no such warning, see `sightings`.

A deploy with working names must not warn. So a name that has resolved before is ignored, as is one whose members have
gone, and a new name has `NEW_NAME_S` to appear. The check only logs, and decides nothing.
"""

import asyncio
from collections.abc import Callable, Iterable

from causalcast.runtime.limits import BOOK_ENTRIES, NEW_NAME_S
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import Hello
from causalcast.runtime.transport.names import MemberNames
from causalcast.runtime.transport.resolver import is_ip_address
from causalcast.support.printable import logger_named

logger = logger_named("causalcast")


class StatedNames:
    """Checks that the host names that peers advertise can be resolved. Each name causes at most one warning."""

    def __init__(self, me: str, names: MemberNames, connected: Callable[[], Iterable[Hello | None]]) -> None:
        """`connected` gives the hellos of the peers that are connected now."""
        self._me = me
        self._names = names
        self._connected = connected
        self._hosts: set[str] = set()
        """The host names whose DNS check is in progress, or has already logged a warning."""

    def needs_check(self, hello: Hello, address: Address | None) -> bool:
        """Return whether to `check` that the host name advertised in a peer's `hello` resolves.

        `address` is where the peer would be dialled.
        """
        host = hello.host
        if address is None or address.host != host or not host or is_ip_address(host):
            return False
        if host in self._hosts or len(self._hosts) >= BOOK_ENTRIES or self._names.table.last_answer(host):
            return False
        self._hosts.add(host)
        return True

    async def check(self, host: str) -> None:
        """Warn if the host name `host` does not resolve after `NEW_NAME_S` while a connected peer advertises it."""
        await asyncio.sleep(NEW_NAME_S)
        if not self._names.table.last_answer(host) and (hello := self._peer_at(host)):
            try:
                await self._names.resolve_uncached(Address(host, hello.port))
            except OSError as error:
                if hello := self._peer_at(host):
                    self._warn(hello, error)
                    return
        self._hosts.remove(host)

    def _peer_at(self, host: str) -> Hello | None:
        return next((hello for hello in self._connected() if hello and hello.host == host), None)

    def _warn(self, hello: Hello, error: OSError) -> None:
        logger.warning(
            "%s: %s tells the group to dial it at %s, but that name cannot be looked up here (%s), so messages can be "
            "late or lost; give it its IP address, or a name that all members resolve, as advertise= (--advertise) "
            "(group %s)",
            self._me,
            hello.sender,
            Address(hello.host, hello.port),
            error.strerror or error,
            hello.group,
        )
