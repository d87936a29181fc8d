"""LoCaMu's flow control bounds the bytes of a node's own messages that it retains for the neighbours.

`Group` asks it before each send. A full link lowers the bound while its peer makes progress. The link of a peer that
is stuck does not count as full, so one failed or stalled node never blocks a publisher for long.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, override

from causalcast.protocols.locamu.locamu import KEPT_BYTES
from causalcast.protocols.locamu.shape import HERE
from causalcast.runtime.hosts.durable.flow import DurableFlow

if TYPE_CHECKING:
    from causalcast.runtime.hosts.locamu.host import LoCaMuHost

OWN_BYTES: Final = 2 * KEPT_BYTES
"""A node that retains this many bytes of its own messages blocks further sends.

Only messages that no other node has can reach this bound: `KEPT_BYTES` bounds the rest.
"""
PACED_BYTES: Final = KEPT_BYTES // 16
"""The lower limit on a node's retained bytes of own messages, while a neighbour's link is full but draining.

A fast publisher would otherwise cause gaps at a subscriber that is merely slower.
"""


class LoCaMuFlow(DurableFlow):
    """The send window of one LoCaMu node."""

    _host: LoCaMuHost

    @override
    def drop_failed_links(self) -> None:
        host = self._host
        self.full = {full for full in self.full if full.peer in host.links and not host.liveness.is_stuck(full.peer)}
        if self.full:
            host.mesh.wake()

    @override
    def has_room(self) -> bool:
        return self._host.dissemination.log.own_bytes < (PACED_BYTES if self.full else OWN_BYTES)

    @override
    def has_room_in(self, topic: str) -> bool:
        return topic == HERE or self.has_room()

    @property
    @override
    def obstacle(self) -> str:
        host = self._host
        if self.full:
            return super().obstacle
        names = ", ".join(host.dissemination.laggards()) or "the near nodes"
        advice = "; evict a node that will not come back" if host.settings.policy.has_operator else ""
        return f"{names} to acknowledge the {OWN_BYTES:,} bytes that are buffered{advice}"

    def has_room_for(self, size: int) -> bool:
        """Return whether the send window would still be open after `size` more bytes."""
        return self._host.dissemination.log.own_bytes + size < (PACED_BYTES if self.full else OWN_BYTES)
