"""The addresses behind a `join` list, in which one DNS name may stand for many members.

A headless service of Kubernetes is such a name. Dialling it reaches any one member, perhaps the caller itself. Taking
that one answer for the whole list would make a restarted member found a second group. So a name with several addresses
of one family is replaced by these addresses, and a group is founded only once all of them have answered.

A name with one IPv4 and one IPv6 address is one machine, and stays a name.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import defaultdict
from typing import TYPE_CHECKING

from causalcast.runtime.limits import LOOK_UP_S
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.dialling import NEXT_ADDRESS_S, resolve

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Coroutine, Hashable, Iterable, Mapping


class JoinList:
    """The entries of a `join` list, with the result of the latest look-up of each."""

    def __init__(
        self, entries: Iterable[Address], spawn: Callable[[Coroutine[None, None, None]], asyncio.Task[None]]
    ) -> None:
        """`spawn` runs a look-up in a task that ends when the member closes."""
        self._entries = list(dict.fromkeys(entries))
        self._spawn = spawn
        self._found: dict[Address, list[list[Address]]] = {}
        """For each entry that was looked up with success, its addresses by family."""
        self._looking: dict[Address, asyncio.Task[None]] = {}
        self._looked_at = -math.inf

    def __str__(self) -> str:
        return ", ".join(map(str, self._entries))

    @property
    def addresses(self) -> list[Address]:
        """The addresses to call. An entry stands for itself unless it is known to have several members."""
        families = (family for entry in self._entries for family in self._families(entry))
        return list(dict.fromkeys(address for family in families for address in family))

    async def look_up(self, answering: Collection[Address] = ()) -> None:
        """Look up all names again, and wait for that briefly: one slow name must not hold up the others.

        The addresses in `answering` stay behind their name, since a cache of DNS may give an older list than before.
        """
        self._begin_look_ups(answering)
        if self._looking:
            await asyncio.wait(self._looking.values(), timeout=NEXT_ADDRESS_S)

    def refresh(self) -> None:
        """Begin to look up all names again, if the last time is `LOOK_UP_S` ago."""
        if time.monotonic() - self._looked_at >= LOOK_UP_S:
            self._begin_look_ups(())

    def _begin_look_ups(self, answering: Collection[Address]) -> None:
        self._looked_at = time.monotonic()
        for entry in self._entries:
            if entry not in self._looking or self._looking[entry].done():
                self._looking[entry] = self._spawn(self._resolve(entry, answering))

    def all_have_answered(self, asked: Collection[Address], answers: Mapping[Address, Hashable]) -> bool:
        """Return whether every member of the list is among `answers`, which says who has answered at an address.

        `asked` is what `addresses` was before the questions. Members may listen in one family only, so one complete
        family is enough for a name. In a list of several entries, a name at which just one process answers is taken for
        a machine with several interfaces.
        """

        def has_answered(entry: Address) -> bool:
            families = self._families(entry)
            if entry not in self._found or any(each not in asked for family in families for each in family):
                return False
            processes = {answers[each] for family in families for each in family if each in answers}
            is_one_machine = len(processes) == 1 and len(self._entries) > 1
            return is_one_machine or any(all(each in answers for each in family) for family in families)

        return all(map(has_answered, self._entries))

    def _families(self, entry: Address) -> list[list[Address]]:
        families = self._found.get(entry, [])
        return families if any(len(family) > 1 for family in families) else [[entry]]

    async def _resolve(self, entry: Address, answering: Collection[Address]) -> None:
        try:
            hosts = [where[0] for _, where in await resolve(entry)]
        except OSError:
            return  # the call that follows reports the error
        kept = [each.host for family in self._found.get(entry, ()) for each in family if each in answering]
        by_family = defaultdict(list)
        for host in sorted({*hosts, *kept}):
            by_family[":" in host].append(Address(host, entry.port))
        self._found[entry] = list(by_family.values())
