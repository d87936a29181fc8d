"""`Foreigners` applies the time limit of `protocols.deployments` to the connections that one member dials."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from causalcast.protocols.deployments import PATIENCE_S, ListedForeigners
from causalcast.runtime.transport.frames import FOREIGN

if TYPE_CHECKING:
    from causalcast.protocols.deployments import Deployment
    from causalcast.runtime.transport.address import Address
    from causalcast.runtime.transport.frames import LinkError
    from causalcast.runtime.transport.names import MemberNames


class Foreigners:
    """The addresses of a member's own list at which it is refused as foreign.

    An address counts only while the list leads there. A dial may also reach the former address of a host name, and the
    user has not chosen whoever has that address now.
    """

    def __init__(self, deployment: Deployment, names: MemberNames) -> None:
        self.entries: frozenset[Address] = frozenset()
        """The addresses in the member's `join` or `peers`, as they were given."""
        self._deployment = deployment
        self._names = names
        self._reached: dict[Address, str] = {}
        """For each of the `entries`, the IP address from which the last answer came."""
        self._refusals = ListedForeigners()
        self._loop = asyncio.get_running_loop()
        self._overruling: asyncio.TimerHandle | None = None

    @property
    def conflict(self) -> str:
        """The refusal that an operator is told of; empty if there is none."""
        return self._refusals.reason(self._loop.time())

    def is_listed(self, address: Address) -> bool:
        """Return whether the list leads to where the last answer at `address` came from. That costs O(entries)."""
        host = self._reached.get(address, address.host)
        return any(each.port == address.port and self._names.leads_to(each, host) for each in self.entries)

    def answered(self, address: Address, host: str, refusal: LinkError | None) -> None:
        """Note how the process at `host` has answered a dial of `address`, and overrule the guess if that is due.

        The member's hellos then have no digest for `PATIENCE_S`, in which the groups merge or one of them yields.
        """
        if address in self.entries:
            self._reached[address] = host
        if refusal is None or refusal.code != FOREIGN or not self.is_listed(address):
            self._refusals.none_at(address)
        elif self._refusals.found_at(address, refusal.reason, self._loop.time()):
            self.stop()
            self._deployment.is_overruled = True
            self._overruling = self._loop.call_later(PATIENCE_S, self.stop)

    def stop(self) -> None:
        """Let the comparison of lists count again."""
        self._deployment.is_overruled = False
        if self._overruling is not None:
            self._overruling.cancel()
