"""The liveness of an overlay reports on the neighbours, and on lost neighbours that the failure detector suspects.

All other members are not watched. `failure_detector` calls `tell` with its events, the sessions ask `is_transferring`
before they end a slow session, and `absence` calls `was_away` after this process itself was paused.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, override

from causalcast.model import Delivered, MembershipChanged, ProcessId, Tag
from causalcast.runtime.hosts.lag_watch import Unacknowledged
from causalcast.runtime.hosts.roles.liveness import Liveness
from causalcast.runtime.limits import QUEUED_EVENTS
from causalcast.runtime.transport.frames import STUCK, LinkError

if TYPE_CHECKING:
    from causalcast.runtime.hosts.overlay.host import OverlayHost


class OverlayLiveness(Liveness):
    """Reports which neighbours of an overlay's member are suspected or lagging."""

    _host: OverlayHost

    def tell(self, news: MembershipChanged) -> None:
        """Queue a failure detector's event for the application, unless its queue has long been overflowing."""
        host = self._host
        if len(host.inbox.queue) < 4 * QUEUED_EVENTS or host.name in (*news.lagging, *news.back):
            host.announce(news)
            host.after_input()

    @property
    @override
    def suspects(self) -> dict[ProcessId, float]:
        return self._host.detector.silent

    @property
    @override
    def watched(self) -> Collection[ProcessId]:
        return self._host.mesh.neighbours()

    @override
    def refusal(self, name: ProcessId) -> str:
        return self._host.detector.refusals.get(name, "")

    @override
    def unacknowledged(self, counts: Mapping[type, int]) -> Iterator[Unacknowledged]:
        host = self._host
        yield from host.mesh.uncarried()
        if host.layer is not None:
            yield from host.catch_ups.uncarried()
            # Every delivered message is also queued for each link outside the broadcast tree, so the count of
            # deliveries serves as the sequence number of those links' queues.
            delivered = counts[Tag] + counts[Delivered] + len(host.inbox.queue)
            for peer, length in host.layer.withheld_counts().items():
                yield Unacknowledged(("withheld", peer), delivered, length, (peer,))

    @override
    def is_between_links(self, peer: ProcessId) -> bool:
        host = self._host
        is_linked = host.mesh.is_connected(peer) and (host.layer is None or host.layer.is_safe(peer))
        return not (is_linked or host.mesh.book.is_gone(peer))

    def was_away(self, seconds: float) -> None:
        """End all sessions, because this process has not read them for `seconds` and their unread data is stale."""
        host = self._host
        host.grants.end()
        if host.layer is not None:
            host.layer.was_away(int(seconds * 1e9))
        if host.mesh.me.starts:
            # The monotonic clock may have stood still, so the uptimes announced in hellos would be too small.
            host.mesh.me = replace(host.mesh.me, starts=())
        host.mesh.hang_up(LinkError(f"{host.name} has not read its links for {seconds:,.0f} s"))

    def is_transferring(self, peer: ProcessId) -> bool:
        host = self._host
        session = host.mesh.session_with(peer)
        if session is None or session.peer_flags & STUCK:
            return False
        return session in host.mesh.watch.paced or (
            host.replicated_rows is not None and host.replicated_rows.uses(session)
        )
