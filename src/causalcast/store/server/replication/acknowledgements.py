"""This module waits until a site's batches have reached other sites or disks, as WAIT and WAITAOF do."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING

from causalcast import (
    Group,
    JournalError,
    Tag,
    member_name,
)
from causalcast.store.engine.client import Client
from causalcast.store.server.peers.membership import SiteMembership
from causalcast.store.server.replication.sender import BatchSender

if TYPE_CHECKING:
    from causalcast.store.engine.places.directory import PlaceDirectory


class Acknowledgements:
    """The waits of one site. A `timeout` is in seconds, and 0 is for ever."""

    def __init__(self, group: Group, sender: BatchSender, membership: SiteMembership, places: PlaceDirectory) -> None:
        self._group = group
        self._sender = sender
        self._membership = membership
        self._places = places

    async def replicas(
        self, client: Client, holders: tuple[str, ...], wanted: int, timeout: float, *, on_disk: bool
    ) -> int:
        """Do what `SiteGroup.replicas` says.

        A site that has a batch has all earlier ones of that origin that were sent to it. So only the last batch of this
        site is looked at, and the last that a home has sent for the client.
        """
        self._sender.flush()
        tags = [self._sender.last_for.get(holders)] if holders else [self._own_tag(client), client.home_tag]
        if counts := [self._others(tag, wanted, timeout, on_disk=on_disk) for tag in tags if tag is not None]:
            return min(await asyncio.gather(*counts)) if len(counts) > 1 else await counts[0]
        disks = self._group.disks()
        if holders and self._group.name in disks and (later := self._sender.last_for.get(())) is not None:
            # This site may have run a guest's write before a restart. Any later message to all sites follows it.
            names = disks.intersection(map(member_name, holders))
            return await self._other_disks(later, min(wanted, len(names) - 1), timeout, names)
        sites = [each for each in self._membership.connected() if not holders or each in holders]
        return len(disks.intersection(map(member_name, sites))) if on_disk else len(sites)

    def _own_tag(self, client: Client) -> Tag | None:
        """Return the tag of a message to all sites that has or follows a client's writes here without a place."""
        if client.wrote or client.tag is None or client.placed or self._places.active:
            return self._sender.last_for.get(())
        return client.tag

    async def _others(self, tag: Tag, wanted: int, timeout: float, *, on_disk: bool) -> int:
        """Wait until so many other sites have a batch, and return how many do."""
        if on_disk:
            return await self._other_disks(tag, wanted, timeout)
        # What another site has is on this one's disk; `WAIT 0` asks for that alone.
        if self._group.holders(tag) <= max(wanted, 1):
            with contextlib.suppress(TimeoutError, JournalError):
                await asyncio.wait_for(self._group.replicated(tag, wanted + 1), timeout or None)
        return max(self._group.holders(tag) - 1, 0)

    async def _other_disks(self, tag: Tag, wanted: int, timeout: float, among: frozenset[str] | None = None) -> int:
        """Wait until the journals of so many other sites (`among` these) have a batch, and return how many do."""

        def count(disks: frozenset[str]) -> int:
            return len((disks if among is None else disks & among) - {self._group.name})

        with contextlib.suppress(TimeoutError, JournalError):
            await asyncio.wait_for(self._group.stored(tag, lambda disks: count(disks) >= wanted), timeout or None)
        return count(self._group.disks(tag))

    async def reaches_disk(self, timeout: float) -> bool:
        """Wait until this site's journal, if it has one, has all batches so far. Returns whether it does."""
        self._sender.flush()
        try:
            if self._sender.last is not None:
                await asyncio.wait_for(self._group.replicated(self._sender.last, 1), timeout or None)
        except TimeoutError, JournalError:
            return False
        return True
