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

if TYPE_CHECKING:
    from causalcast.store.engine.client import Client
    from causalcast.store.engine.places.directory import PlaceDirectory
    from causalcast.store.server.peers.membership import SiteMembership
    from causalcast.store.server.replication.sender import BatchSender


class Acknowledgements:
    """The waits of one site. A `timeout` is in seconds, and 0 is for ever."""

    def __init__(self, group: Group, sender: BatchSender, membership: SiteMembership, places: PlaceDirectory) -> None:
        self._group = group
        self._sender = sender
        self._membership = membership
        self._places = places

    async def replicas(self, client: Client, wanted: int, timeout: float, *, on_disk: bool = False) -> int:
        """Wait until `wanted` other sites have a client's writes, and return how many do.

        With `on_disk` only a site's journal counts. A site that has a batch has all earlier ones, so only the last
        batch is looked at.
        """
        self._sender.flush()
        tag = self._sender.last if client.wrote else client.tag or self._sender.last
        audience = client.placed.wrote[0] if client.placed and client.placed.wrote else ()
        if self._places.active:
            tag = self._sender.last_for.get(audience)
        if tag is None:
            sites = [each for each in self._membership.connected() if not audience or each in audience]
            return len(self._group.disks().intersection(map(member_name, sites))) if on_disk else len(sites)
        if on_disk:
            return await self._other_disks(tag, wanted, timeout)
        # What another site has is on this one's disk; `WAIT 0` asks for that alone.
        if self._group.holders(tag) <= max(wanted, 1):
            with contextlib.suppress(TimeoutError, JournalError):
                await asyncio.wait_for(self._group.replicated(tag, wanted + 1), timeout or None)
        return max(self._group.holders(tag) - 1, 0)

    async def _other_disks(self, tag: Tag, wanted: int, timeout: float) -> int:
        """Wait until the journals of so many other sites have a batch, and return how many do."""
        here = {self._group.name}
        with contextlib.suppress(TimeoutError, JournalError):
            await asyncio.wait_for(self._group.stored(tag, lambda disks: len(disks - here) >= wanted), timeout or None)
        return len(self._group.disks(tag) - here)

    async def reaches_disk(self, timeout: float) -> bool:
        """Wait until this site's journal, if it has one, has all batches so far. Returns whether it does."""
        self._sender.flush()
        try:
            if self._sender.last is not None:
                await asyncio.wait_for(self._group.replicated(self._sender.last, 1), timeout or None)
        except (TimeoutError, JournalError):
            return False
        return True
