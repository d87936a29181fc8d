"""This module lets replies leave only when the journal has the writes on which they may depend.

A reply goes through up to two waits. It stays in its connection's output until the end of this turn of the event loop,
when the open batch is sent. At a site with a journal it is then *deferred* until the journal has that batch. Replies to
reads wait too, since a read may show a write that a crash would undo.

While a site serves one client alone, nobody gains from an event loop that goes on during the sync. The gate then lets
the group sync on the loop.

The way to the thread and back takes as much CPU time as the sync. But if the disk hangs, so does the loop. So the
thread syncs while another client is active, and while recent syncs were slow. The sync in the loop is only an
attempt: the thread's path handles every failure.
"""

import asyncio
import contextlib
import time
from collections import deque
from typing import Final

from causalcast import (
    CausalcastError,
    Group,
    JournalError,
    Tag,
)
from causalcast.store.data.replication.replica import SiteReplica
from causalcast.store.engine.client import Client
from causalcast.store.engine.statistics import Statistics
from causalcast.store.server.clients.connection import ClientConnection
from causalcast.store.server.replication.linger import LINGER_S, Linger
from causalcast.store.server.replication.sender import BatchSender
from causalcast.support.waiting import QUICK_POLL_S, poll_until

STALL_S: Final = 1.0
"""Reads wait for the journal no longer than this. Writes fail after so long if the journal reports errors."""
RETRY_S: Final = 0.1
"""The pause after a commit that has failed."""
ALONE_MS: Final = 1000
"""A site serves one client alone if no other has sent anything for so long."""
POLL_INTERVAL_MS: Final = 100
"""The other clients are looked at no more often than this."""
_UNSAVED: Final = b"-MISCONF the journal cannot be written; this write is not safe, but may still take effect\r\n"


class ReplyGate:
    """The replies of one site that cannot leave yet.

    Invariants: each connection's replies leave in their order, and no reply to a write leaves before a commit that
    began after its batch was sent has ended.
    """

    def __init__(
        self,
        group: Group,
        replica: SiteReplica,
        sender: BatchSender,
        statistics: Statistics,
        clients: dict[int, Client],
        *,
        journaled: bool,
    ) -> None:
        self._group = group
        self._replica = replica
        self._sender = sender
        self._statistics = statistics
        self._clients = clients
        self._journaled = journaled
        self._loop = asyncio.get_running_loop()
        self._outbox: dict[ClientConnection, None] = {}
        """The connections whose output waits for the end of this turn."""
        self._scheduled = False
        """The end of this turn is scheduled."""
        self._linger = Linger()
        self._looked_ms = 0
        self._has_one_client = False
        """At `_looked_ms`, at most one client had sent something within `ALONE_MS`."""
        self._lingering: asyncio.TimerHandle | None = None
        self._deferred: deque[tuple[int, ClientConnection, bytes, bool]] = deque()
        """Replies, each with the counter of the message it waits for, and whether it answers a write."""
        self._unsynced_since: float | None = None
        """Since when the journal has lacked a batch that was sent; `None` while it has all."""
        self._is_committing = False
        """A commit is under way, or one has failed and `_retry` is set. There is never a second one."""
        self._committed: Tag | None = None
        """The last batch that the latest commit covers."""
        self._retry: asyncio.TimerHandle | None = None
        self._stalled = False
        """The journal has taken longer than `STALL_S`, so reads do not wait for it."""
        sender.on_sent = self._batch_sent

    # The end of the turn

    def unsaved(self) -> bool:
        """Return whether a write on which a reply may depend is on its way to the journal."""
        return self._replica.context is not None or self._unsynced_since is not None

    def answer_soon(self, connection: ClientConnection) -> None:
        """Write a connection's replies once this turn's batch is in the journal."""
        self._outbox[connection] = None
        if not self._scheduled:
            self._end_turn_soon()

    def answer(self, connection: ClientConnection) -> None:
        """As `answer_soon`, outside any step. The turn ends at once if the last batches served this client alone."""
        self._outbox[connection] = None
        if self._scheduled:
            return
        if self._linger.is_alone(connection):
            if not 0 <= self._replica.now - self._looked_ms < POLL_INTERVAL_MS:
                self._look_for_others(connection)
            self._scheduled = True
            self._end_turn(may_block=self._has_one_client)
        else:
            self._end_turn_soon()

    def _look_for_others(self, connection: ClientConnection) -> None:
        """Find out whether any client but `connection` is active. O(clients)."""
        self._looked_ms = self._replica.now
        since = self._looked_ms - ALONE_MS
        self._has_one_client = all(each is connection or each.active < since for each in self._clients.values())

    def hurry(self) -> None:
        """Have the open batch sent at the end of this turn, without lingering for more clients."""
        self._linger.hurry()
        self._end_turn_soon()

    def _end_turn_soon(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._end_turn)

    def _batch_sent(self) -> None:
        if self._journaled and self._unsynced_since is None:
            self._unsynced_since = time.monotonic()
        needs_commit = self._journaled and not self._is_committing
        if not self._scheduled and (self._outbox or needs_commit):
            self._end_turn_soon()

    def _end_turn(self, *, may_block: bool = False) -> None:
        """Send the open batch, unless it lingers, and write or defer the replies of this turn."""
        now = time.monotonic()
        is_open = self._replica.context is not None
        if is_open and self._linger.expects_more(len(self._outbox), now):
            self._scheduled = False
            self._lingering = self._lingering or self._loop.call_later(LINGER_S, self.hurry)
            return
        if self._lingering is not None:
            self._lingering.cancel()
            self._lingering = None
        if is_open:
            self._linger.answered(self._outbox, now)
        try:
            if self._journaled and not self._is_committing and (is_open or self._unsynced_since is not None):
                self._commit(may_block=may_block)
            else:
                self._sender.flush()
        except CausalcastError:
            return  # the group has ended, and `LocalSite.run` raises why; nothing more is acknowledged
        self._scheduled = False
        if self._replica.context is not None:
            return  # there was no room; `_batch_sent` will schedule another end
        last = self._sender.last
        outbox = self._outbox
        self._outbox = {}
        for connection in outbox:
            if wrote := connection.wrote:
                connection.tag = last
            if self._unsynced_since is None or (self._stalled and not wrote and not connection.deferred_bytes):
                connection.write(connection.take_output())
            else:
                assert last is not None
                self._deferred.append((last.counter, connection, connection.take_output(), wrote))

    # The wait for the journal

    def _commit(self, *, may_block: bool = False) -> None:
        """Have the group send the open batch and commit all batches. Raises what has ended the group."""
        self._is_committing = True
        try:
            is_safe = self._group.try_commit(self._commit_ended, may_block=may_block)
        except JournalError:
            self._commit_ended(False)
            return
        self._committed = self._sender.last
        if is_safe:
            self._commit_ended(True)

    def _commit_again(self) -> None:
        with contextlib.suppress(CausalcastError):  # the group has ended, and `LocalSite.run` raises why
            self._commit()

    def _commit_ended(self, is_safe: bool) -> None:
        """Write the replies that have waited for a commit, and begin the next one if the journal lacks a batch."""
        now = time.monotonic()
        waited = 0.0 if self._unsynced_since is None else now - self._unsynced_since
        if not is_safe:
            if waited > STALL_S:
                self._fail_writes()
            self._retry = self._loop.call_later(RETRY_S, self._commit_again)
            return
        committed = self._committed
        while self._deferred and committed is not None and self._deferred[0][0] <= committed.counter:
            _, connection, data, _ = self._deferred.popleft()
            connection.write(data)
        self._statistics.record_commit(waited)
        self._stalled = False
        if committed is self._sender.last:
            self._unsynced_since = None
            self._is_committing = False
        else:
            self._unsynced_since = now
            self._commit_again()

    def tick(self) -> None:
        """Let reads go on if the journal has stalled. If its disk fails, the writes that wait get an error too."""
        if self._unsynced_since is None or time.monotonic() - self._unsynced_since <= STALL_S:
            return
        self._release_reads()
        # A commit whose sync fails does not end, since the journal tries again.
        if self._deferred and self._group.status().obstacle_kind == "disk":
            self._fail_writes()

    def _release_reads(self) -> None:
        """Write the deferred replies that neither answer a write nor follow such a reply on their connection."""
        self._stalled = True
        deferred = self._deferred
        self._deferred = deque()
        writers = set()
        for counter, connection, data, wrote in deferred:
            if wrote or connection in writers:
                writers.add(connection)
                self._deferred.append((counter, connection, data, wrote))
            else:
                connection.write(data)

    def _fail_writes(self) -> None:
        """Give one error to each client whose writes wait for the journal, and close its connection.

        The deferred replies are already encoded as one block of bytes, so they cannot be replaced one by one.
        """
        self._release_reads()
        for connection in self._deferred_connections():
            connection.take_output()
            connection.close()
            connection.deferred_bytes = len(_UNSAVED)
            connection.write(_UNSAVED)
        self._deferred.clear()

    def _deferred_connections(self) -> dict[ClientConnection, None]:
        return {connection: None for _, connection, _, _ in self._deferred}

    # The end of the site

    async def drain(self) -> None:
        """Give the replies that still wait a moment to leave."""
        deadline = time.monotonic() + STALL_S
        await poll_until(lambda: not (self._outbox or self._deferred), every_s=QUICK_POLL_S, deadline=deadline)

    def abort(self) -> None:
        """End the connections whose replies still wait. Their writes stay unacknowledged."""
        if self._retry is not None:
            self._retry.cancel()
        for connection in self._outbox | self._deferred_connections():
            connection.abort()
