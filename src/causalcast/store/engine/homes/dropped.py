"""This module keeps the last entries that a home has dropped, so that a site can list them among its lost writes.

A restored voter has forgotten its fence, and may decide an entry that the other sites have dropped. The sites that have
acknowledged this entry then resynchronize. They lose only the batch of the vote, since the group has that of the entry.
So they look the vote up in the row of this module, which they have copied from another site.
"""

from collections.abc import Iterable
from functools import partial
from typing import Final

import msgspec

from causalcast.store.data.operations import EntryVote, Flush, HomeEntry, Move, Put, Write
from causalcast.store.data.replication.replica import SiteReplica
from causalcast.store.engine.homes.contents import decode_content
from causalcast.store.engine.homes.directory import HomeDirectory
from causalcast.store.engine.homes.staging import requested_operations

MAX_DROPPED_ENTRIES: Final = 64
"""A failover drops at most one entry with writes in each home."""
KEPT_BYTES: Final = 128 * 1024
"""So much stays after all sites have gone on from an entry, for an evicted site that returns much later."""
KEPT_EPOCHS: Final = 3
"""The horizon is so far beyond an entry only once each site that has decided it has resynchronized, or is evicted."""
_ROW: Final = "!dropped"


class DroppedEntries:
    """The latest entries with writes that were delivered here, and that will never be applied."""

    def __init__(self, replica: SiteReplica, directory: HomeDirectory) -> None:
        self._replica = replica
        self._directory = directory
        row = replica.own_rows.get(_ROW)
        self._entries = msgspec.msgpack.decode(row, type=list[HomeEntry]) if row else []

    def add(self, dropped: Iterable[HomeEntry]) -> None:
        """Keep those of the entries that have writes. The row is written with the open batch."""
        for entry in filter(_has_writes, dropped):
            self._keep([*self._entries, entry][-MAX_DROPPED_ENTRIES:])

    def trim(self) -> None:
        """Forget the oldest entry if more than `KEPT_BYTES` are kept, and no site of the store can still need it."""
        entries = self._entries
        is_large = sum(len(each.content) for each in entries) > KEPT_BYTES
        if is_large and decode_content(entries[0].content).epoch + KEPT_EPOCHS <= self._replica.timeline.horizon:
            self._keep(entries[1:])

    def _keep(self, entries: list[HomeEntry]) -> None:
        self._entries = entries
        self._replica.store_later(_ROW, partial(msgspec.msgpack.encode, entries) if entries else None)

    def find(self, vote: EntryVote) -> HomeEntry | None:
        """Return the entry of a vote if it was dropped, or if a later term is about to pass it over."""
        terms = self._directory.logs.get(vote.log)
        if terms is not None and (staged := terms.log.staged.get(vote.position)):
            return None if staged.entry in terms.chain(terms.highest) else staged.entry
        return next((each for each in self._entries if (each.log, each.position) == (vote.log, vote.position)), None)


def _has_writes(entry: HomeEntry) -> bool:
    return any(isinstance(each, Put | Write | Move | Flush) for each in requested_operations(entry))
