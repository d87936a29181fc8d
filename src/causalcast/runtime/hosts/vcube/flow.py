"""The flow control of VCube-PS bounds the publications that wait for their wave, in addition to the links' buffers.

`Group` asks it for each topic, so a slow subscriber of one topic does not block the others. When the link of a silent
peer is full, its frames are dropped. That peer stays a member, and repairs its losses when it returns.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, override

from causalcast.model import ProcessId
from causalcast.runtime.hosts.fixed.flow import FixedFlow
from causalcast.runtime.journal.inputs import Lapsed
from causalcast.runtime.limits import RETAINED_BYTES, SHORT_QUEUE_BYTES
from causalcast.runtime.links.link import DurableLink
from causalcast.runtime.transport.frames import CROSSED, LinkError

if TYPE_CHECKING:
    from causalcast.runtime.hosts.vcube.host import VCubeHost


class VCubeFlow(FixedFlow):
    """The send window of one VCube-PS member."""

    _host: VCubeHost
    paces_topics = True

    @override
    def has_room(self) -> bool:
        return super().has_room() and self._host.pubsub.queued_bytes < RETAINED_BYTES

    @override
    def has_room_in(self, topic: str) -> bool:
        # One topic with a slow subscriber may have filled the shared send queue, so any topic with a short queue may
        # still send.
        return self.has_room() or (
            super().has_room() and self._host.pubsub.table.has_short_queue(topic, SHORT_QUEUE_BYTES)
        )

    @property
    @override
    def obstacle(self) -> str:
        if self.full:
            return super().obstacle
        names = ", ".join(sorted({name for awaited in self._host.pubsub.awaited().values() for name in awaited}))
        return f"{names}, or subscribers behind them, to acknowledge earlier messages"

    @override
    def _full_link_of_suspect(self) -> DurableLink | None:
        # A peer that has just come back is still suspected until the failure detector's next poll.
        silent = (link for link in self.full if link.full and link.peer in self._host.liveness.detector.silent)
        return min((link for link in silent if not link.connected), key=lambda link: link.peer, default=None)

    @override
    def _evict(self, peer: ProcessId) -> None:
        host = self._host
        host.perform(Lapsed(peer))
        host.mesh.disconnect(peer, LinkError("it is evicted until it reconnects", CROSSED))
