"""This module sends the replica's open batch to the group."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from causalcast import (
    Group,
    NoRoomError,
    Tag,
)
from causalcast.store.data.replication.replica import SiteReplica
from causalcast.store.server.peers.backlog import BacklogPolicy
from causalcast.store.server.recovery.lost_writes import LostWrites
from causalcast.support.lag import Lag

if TYPE_CHECKING:
    from causalcast.store.engine.places.sealing import Sealing

_PLACED: Final = "p"
"""The topic of the batches that only some sites get."""


class BatchSender:
    """The batches that leave one site. An *audience* is the holders of a place; the empty one stands for all sites.

    Invariant: the rows are saved only while no batch is open. So the journal never has the effect of a write without
    the message that tells the other sites of it.
    """

    def __init__(
        self,
        group: Group,
        replica: SiteReplica,
        sealing: Sealing,
        backlog: BacklogPolicy,
        lost: LostWrites,
        record: Callable[[Tag, bytes], None],
    ) -> None:
        self._group = group
        self._replica = replica
        self._sealing = sealing
        self._backlog = backlog
        self._lost = lost
        self._record = record
        """The function that shows each message, with its tag, to the parts that follow all writes."""
        self.on_sent: Callable[[], None] = lambda: None
        """The function that is called when the open batch has left."""
        self.lag = Lag(replica.now)
        self.last: Tag | None = None
        """The tag of the last message that this process has sent."""
        self.last_for: dict[tuple[str, ...], Tag] = {}
        """The tag of the last message to each audience."""
        self._last_write: Tag | None = None
        """The tag of the last batch with writes, unless another site is known to have that batch."""
        self._parts: deque[tuple[bytes, tuple[str, ...]]] = deque()
        """The messages that go before the open batch, each with its audience."""

    def flush(self) -> None:
        """Send the open batch, if there is one, and save the changed rows. Without room the batch stays open."""
        replica = self._replica
        if replica.context is not None:
            try:
                if replica.addressing is not None or replica.parts or self._parts:
                    self._send_parts()
                tag = self._send(replica.payload(), replica.audience)
            except NoRoomError:
                return  # the group calls `flush` before its next step, and has room then
            writes = replica.writes
            if writes:
                self._last_write = tag
            self.lag.sent(tag.counter, writes, replica.now)
            replica.sent()
            self.on_sent()
        replica.save()
        if self._lost.synced < self._lost.count:  # asked here, since the group flushes several times for each SET
            self._lost.sync()

    def may_lose_writes(self) -> bool:
        """Return whether a write is not known to be on this site's disk. What another site has is on that disk."""
        if self._last_write is not None and self._group.holders(self._last_write) > 1:
            self._last_write = None
        return self._last_write is not None or self._replica.context is not None

    def end_batch(self) -> bool:
        """Flush, and return whether no batch is open now."""
        self.flush()
        return self._replica.context is None

    def send_note(self, note: bytes) -> None:
        """Send the note of a comparison to all sites, in a batch of its own. A note changes no key."""
        self._replica.begin()
        self._replica.address(())
        self._replica.note = note
        self.flush()

    def _send_parts(self) -> None:
        self._parts += self._replica.split()
        while self._parts:
            self._send(*self._parts[0])
            self._parts.popleft()

    def _send(self, payload: bytes, audience: tuple[str, ...]) -> Tag:
        topic = _PLACED if audience else ""
        to = audience or None
        sealed = self._sealing.seal(payload, audience) if audience else b""
        try:
            tag = self._group.send(payload, topic, applied=True, to=to, sealed=sealed)
        except NoRoomError:
            with self._backlog.lifted():  # the batch's commands have been admitted
                tag = self._group.send(payload, topic, applied=True, to=to, sealed=sealed)
        self.last = tag
        self.last_for[audience] = tag
        self._record(tag, payload)
        return tag
