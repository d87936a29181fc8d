"""This module decides when a TCB member writes a snapshot, and what it contains besides the protocol's state.

The host calls it periodically, and whenever the recorder wants to replace the journal's inputs.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from causalcast.model import ProcessId
from causalcast.runtime.journal import inputs
from causalcast.runtime.journal.journal import Journal, JournalError
from causalcast.runtime.journal.rest import IdleDetector
from causalcast.runtime.journal.snapshot import DynamicHostState
from causalcast.runtime.limits import (
    IDLE_LOG_BYTES,
    IDLE_UNSAVED_ROWS,
)

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.host import TCBHost


class HostSnapshots:
    """Schedules and writes the snapshots of one host. Without a journal it does nothing."""

    def __init__(self, host: TCBHost) -> None:
        self._host = host
        self._logged = 0
        """The value of `Journal.logged` at the last tick."""
        self._rest = IdleDetector()
        """Detects when writing to the journal has stopped, after which the journal needs no spare space."""
        self._is_at_rest = False
        """Whether the next snapshot releases the journal's spare disk space, because writing has stopped."""
        self._journaled_peers: dict[ProcessId, inputs.Met] = {}
        """For each peer, the last handshake that this run has recorded in the journal since the last snapshot."""

    def tick(self) -> None:
        """Request a snapshot if one would free memory or disk space now, and commit the journal."""
        host = self._host
        if (recorder := host.storage.recorder) is None:
            return
        journal = recorder.journal
        keeps_backlog = not host.reachability.unheard.isdisjoint(host.protocol.present())
        self._is_at_rest |= self._rest.has_begun(journal.logged, time.monotonic(), keeps_backlog=keeps_backlog)
        is_backlog_over = bool(host.pages.released) and not host.pages
        if self._rests_on_unsaved_rows(journal) or self._is_at_rest or is_backlog_over:
            recorder.checkpoint_soon()
        recorder.commit()
        recorder.check_disk()

    def _rests_on_unsaved_rows(self, journal: Journal) -> bool:
        """Return whether the journal is idle while many changed rows use memory that only a snapshot would free."""
        host = self._host
        before = self._logged
        self._logged = journal.logged
        idle = 0 <= self._logged - before < IDLE_LOG_BYTES
        return idle and sum(map(len, host.table.unsaved)) >= IDLE_UNSAVED_ROWS and journal.outweighs_snapshot

    def least_log(self) -> int:
        """Return how many bytes of inputs make a snapshot worthwhile while the protocol's graph is large.

        Such a graph soon becomes stable or goes to the backlog. A snapshot before then would double its memory.
        """
        host = self._host
        return host.protocol.excess_weight // 2

    def write(self) -> bool:
        """Hand a snapshot and the unsaved rows to the journal, and return whether it has accepted them.

        The snapshot refers to pages of the backlog file. So these pages are synced before the snapshot, and released
        pages are reused only after the snapshot.
        """
        host = self._host
        assert host.storage.recorder is not None
        journal = host.storage.recorder.journal
        pages = host.pages
        snapshot = host.snapshot(host.rows())
        before = pages.sync if pages else None
        after = partial(pages.reuse, list(pages.released))
        host.table.pack()
        accepted = journal.replace(snapshot, *host.table.unsaved, before=before, after=after, at_rest=self._is_at_rest)
        self._is_at_rest = False
        if accepted:
            pages.released.clear()
            host.table.mark_saved()
        return accepted

    async def save(self) -> None:
        """Write the rows received during a join to disk, if there is a journal. Raises `JournalError`."""
        host = self._host
        if (recorder := host.storage.recorder) is not None and host.table.unsaved:
            recorder.checkpoint()
            await recorder.durable()
            if host.table.unsaved:
                raise JournalError(
                    f"the journal {recorder.journal.path} cannot store the group's state; free some space on its disk"
                )

    def load_rows(self, rows: Sequence[tuple[str, bytes | None]]) -> None:
        """Add rows that a joiner has received to its state. `save` writes them to disk."""
        host = self._host
        changes = dict(rows)
        host.table.load_changes(changes)
        if host.storage.recorder is not None:
            host.table.keep(changes)

    def state(self, ending_links: dict[ProcessId, int]) -> DynamicHostState:
        """Return the host's part of a snapshot. `ending_links` has the close code of each link that is about to end."""
        host = self._host
        mesh = host.mesh
        fragments = {peer: link.fragments for peer, link in mesh.links.items() if link.fragments}
        # A peer may have no link in this snapshot, so journal the next handshake with each peer again.
        self._journaled_peers.clear()
        lifecycle = replace(host.membership.lifecycle, busy=host.protocol.delays_joiners)
        return DynamicHostState(mesh.book.all(), fragments, mesh.gone, ending_links, lifecycle, host.pages.snapshot())

    def record_meeting(self, meeting: inputs.Met) -> None:
        """Journal a peer's incarnation and address, unless an equal record was written since the last snapshot."""
        if self._host.storage.recorder is not None and self._journaled_peers.get(meeting.peer) != meeting:
            self._journaled_peers[meeting.peer] = meeting
            self._host.storage.recorder.append(meeting)
