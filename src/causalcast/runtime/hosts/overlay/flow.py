"""The flow control of an overlay makes a sender wait for three reasons.

* A session has too much to write. It ends if the messages that this member relays make its backlog grow further.
* A link anywhere in the group is congested, and this member sends in bulk, see `congestion`.
* Too many of this member's messages are not known to have reached another member, see `own_messages`.

`Group` asks it before each send, and the sessions report their backlogs and the pauses that peers ask for.

A member does not wait for acknowledgements if the ports of all other members refuse connections, so that the survivor
of a crash keeps working.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, override

from causalcast.model import NoRoomError, ProcessId
from causalcast.runtime.hosts.overlay.session import Session
from causalcast.runtime.hosts.roles.flow import FlowControl
from causalcast.runtime.limits import ALONE_S

if TYPE_CHECKING:
    from causalcast.runtime.hosts.overlay.host import OverlayHost


class OverlayFlow(FlowControl):
    """The send window of one member of an overlay."""

    _host: OverlayHost

    def __init__(self, host: OverlayHost) -> None:
        super().__init__(host)
        self._full_since: float | None = None
        """When a broadcast was first blocked by a full send window while this member had no neighbour."""

    @override
    def has_room(self) -> bool:
        """Return whether a broadcast may be sent now."""
        host = self._host
        watch = host.mesh.watch
        if host.congestion.is_paused:
            # During a congestion pause, a member that sends little need not wait for sessions that forwarded messages
            # have filled.
            return host.congestion.allowance > 0 and watch.full <= watch.paced and host.own_messages.has_room
        return not watch.full and host.own_messages.has_room

    @override
    def raise_if_stuck(self) -> None:
        host = self._host
        if host.own_messages.has_room or not host.detector.alone or host.settings.policy.drops_when_alone:
            self._full_since = None
        elif self._full_since is None:
            self._full_since = time.monotonic()
        elif time.monotonic() - self._full_since > ALONE_S:
            raise NoRoomError(f"{host.name} has no room to send: it waits for {self.obstacle}")

    @property
    @override
    def obstacle(self) -> str:
        """A description of what currently blocks a broadcast."""
        host = self._host
        if not host.mesh.watch.full and host.own_messages.has_room:
            return "a congested link of the group to carry what was sent; the member at that link shows it as pacing"
        if not host.mesh.watch.full:
            return (
                f"another member to acknowledge its last {len(host.own_messages):,} messages; check its network and "
                "seeds"
            )
        return f"{', '.join(sorted(session.peer for session in host.mesh.watch.full))} to read"

    def backlogged(self, peer: ProcessId) -> None:
        host = self._host
        if not host.is_retired:
            host.congestion.backlogged(peer)

    def paused(self, session: Session, number: int) -> None:
        host = self._host
        if not host.is_retired:
            host.congestion.pause(number, session)
