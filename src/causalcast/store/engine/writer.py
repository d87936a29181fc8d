"""The one door through which a site writes.

A write changes the replica at once, and joins the *open batch*. Four things must happen around every write, and a
*step* does them:

1. The replica's clock is set. It decides which keys have expired, and gives the batch its timestamp.
2. A batch that has grown large is sent, so that the next write fits a message.
3. After the writes, blocked clients are woken, caches are invalidated, and published messages are handed out.
4. The batch is sent, at the end of this turn of the event loop.

    with writer.step():
        replica.emit(operation)

A step contains no `await`, and steps do not nest: a function that is called within a step just writes.

A client's request has its step in two halves, `begin` and `end`, since its reply must lie between them: a client must
get the invalidation of a key after a reply that may show the older value. For the requests that do not wait,
`ClientConnection` has both halves inlined. `tests/store/engine/test_writer.py` fails if other code goes round the door.
"""

from __future__ import annotations

from causalcast.store.data.replication.replica import BATCH_BYTES, SiteReplica
from causalcast.store.engine.group.sites import SiteGroup
from causalcast.store.engine.notifications.pubsub import PubSub
from causalcast.store.engine.notifications.tracking import Tracking
from causalcast.store.engine.notifications.waiting import WaitingClients
from causalcast.store.errors import ReplyError


class SiteWriter:
    """The steps of one site.

    Invariant: between two steps, no client is left to wake or to tell, and an open batch is about to be sent.
    """

    def __init__(
        self, replica: SiteReplica, sites: SiteGroup, waiting: WaitingClients, tracking: Tracking, pubsub: PubSub
    ) -> None:
        self._replica = replica
        self._sites = sites
        self._waiting = waiting
        self._tracking = tracking
        self._due = pubsub.due

    def step(self, *, at_once: bool = False) -> WriteStep:
        """Return a block in which the caller may write. With `at_once`, the batch is sent when the block ends.

        The caller has made sure that there is room for a batch: see `SiteGroup.has_room`.
        """
        return WriteStep(self, at_once)

    def begin(self) -> None:
        """Do the first half of a step."""
        self._sites.read_clock()
        self.make_way()

    def end(self, at_once: bool = False) -> None:
        """Do the second half of a step."""
        self.follow_up()
        if self._replica.context is None:
            return
        if at_once:
            self._sites.flush()
        else:
            self._sites.soon()

    # Within a step

    def make_way(self) -> None:
        """Send the open batch if it has grown large. A step of many writes calls this between them.

        The batch of a running transaction or script stays open, since other sites must get all of it or nothing.
        """
        replica = self._replica
        if len(replica.batch) > BATCH_BYTES and replica.keyspace.undo is None:
            self._sites.flush()

    def close_batch(self) -> None:
        """Send the open batch and save the changed rows, so that the next write begins a batch of its own."""
        self._sites.flush()

    def follow_up(self) -> None:
        """Wake the clients that the last writes concern, invalidate caches, and hand out published messages.

        A step that runs several requests calls this between them.
        """
        self.make_way()
        keyspace = self._replica.keyspace
        if keyspace.touched:
            self._waiting.serve()
        if keyspace.tracking:
            self._tracking.deliver()
        for client, message in self._due:
            client.push(message)
        self._due.clear()

    # For those who do not write

    def now(self) -> int:
        """Set the replica's clock, and return it, in milliseconds."""
        self._sites.read_clock()
        return self._replica.now

    def hurry(self) -> None:
        """Have the open batch sent at the end of this turn of the event loop, without waiting for more clients."""
        self._sites.soon()


class WriteStep:
    """The context manager of `SiteWriter.step`."""

    __slots__ = ("_at_once", "_writer")

    def __init__(self, writer: SiteWriter, at_once: bool) -> None:
        self._writer = writer
        self._at_once = at_once

    def __enter__(self) -> None:
        self._writer.begin()

    def __exit__(self, _kind: object, error: object, _traceback: object) -> None:
        # The writes before a refusal stand. Any other error means that the group has ended, or is a defect.
        if error is None or isinstance(error, ReplyError):
            self._writer.end(self._at_once)
