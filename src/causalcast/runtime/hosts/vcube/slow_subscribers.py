"""`SlowSubscribers` tells for whom a publisher's queue waits. No link shows that age, since each has only one wave.

A child acknowledges a wave only when all subscribers behind it have, so any of them may be the slow one. A slow member
shows itself on the publisher's own link to it: frames stay unacknowledged there, or the echo of a probe waits in the
queue of that member's line. The child is examined first, since a slow relay delays all behind it.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from causalcast.runtime.hosts.fixed.sparse_mesh import SparseMesh
from causalcast.runtime.hosts.lag_watch import Unacknowledged
from causalcast.runtime.limits import LAG_WARNING_S, SUSPECT_S

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from causalcast.model import ProcessId
    from causalcast.protocols.vcube.vcube_ps import VCubePS
    from causalcast.runtime.links.mesh import Mesh

_SLOW_SHARE: Final = 1 / 4
"""A member is slow if its link has shown that in this share of the recent samples."""
_WEIGHT: Final = 1 / 16
"""The weight of a sample in that share, once there are enough of them."""
_PROBED_SUBSCRIBERS: Final = 64
"""At most so many subscribers behind one child are probed, each over a connection of its own."""


class SlowSubscribers:
    """The recent evidence about the members for which own waves have waited."""

    def __init__(self) -> None:
        self._shares: dict[ProcessId, tuple[float, int, float]] = {}
        """By member: the share of the samples in which it was slow, their number, and the time of the last."""
        self._marks: dict[str, tuple[int, float]] = {}
        """By topic: a publication that is still unacknowledged, and when it was first seen."""

    def probe(self, pubsub: VCubePS, mesh: Mesh) -> None:
        """Sample the links to the members for which own publications have waited for a while."""
        now = asyncio.get_running_loop().time()
        self._shares = {peer: each for peer, each in self._shares.items() if now - each[2] < LAG_WARNING_S}
        marks = {}
        for topic, queued, children in _queues(pubsub):
            mark = self._marks.get(topic)
            marks[topic] = mark if mark is not None and mark[0] in queued else (queued[-1], now)
            # Publications that are acknowledged in time are worth no probe.
            if now - marks[topic][1] >= SUSPECT_S:
                for child in children:
                    self._examine(child, pubsub.inventory.behind(child, topic), mesh, now)
        self._marks = marks

    def unacknowledged(
        self, pubsub: VCubePS, identity_of: Callable[[ProcessId], ProcessId]
    ) -> Iterator[Unacknowledged]:
        """Yield the own publications that are on their way or wait for their turn, by topic."""
        for topic, queued, children in _queues(pubsub):
            slow = [peer for child in children for peer in self._slow_of(child, pubsub.inventory.behind(child, topic))]
            yield Unacknowledged(topic, queued[-1], len(queued), tuple(map(identity_of, slow)))

    def _examine(self, child: ProcessId, behind: list[ProcessId], mesh: Mesh, now: float) -> None:
        self._sample_link(child, mesh, now)
        if len(behind) > 1 and not self._is_slow(child):
            for peer in behind[:_PROBED_SUBSCRIBERS]:
                if isinstance(mesh, SparseMesh):
                    mesh.need(peer)
                self._sample_link(peer, mesh, now)

    def _slow_of(self, child: ProcessId, behind: list[ProcessId]) -> list[ProcessId]:
        """Return the slow ones of `child` and those `behind` it. Without evidence, that is the child."""
        if child not in self._shares or self._is_slow(child):
            return [child]
        return (behind if len(behind) == 1 else [*filter(self._is_slow, behind)]) or [child]

    def _is_slow(self, peer: ProcessId) -> bool:
        return peer in self._shares and self._shares[peer][0] > _SLOW_SHARE

    def _sample_link(self, peer: ProcessId, mesh: Mesh, now: float) -> None:
        """Add a sample of the link to `peer`, and probe it for the next one."""
        share, count, then = self._shares.get(peer, (0.0, 0, -1.0))
        link = mesh.links[peer]
        if then != now and (link.connected or link.unacknowledged):
            mesh.health(peer)
            is_slow = bool(link.unacknowledged) or link.monitor.is_queued(now)
            share += (is_slow - share) * max(1 / (count + 1), _WEIGHT)
            self._shares[peer] = (share, count + 1, now)


def _queues(pubsub: VCubePS) -> Iterator[tuple[str, range, Iterable[ProcessId]]]:
    """Yield each topic with unacknowledged own publications, their numbers, and the children that are awaited."""
    in_flight = pubsub.in_flight()
    for topic, children in pubsub.awaited().items():
        if parts := [each for each in (in_flight.get(topic), pubsub.inventory.queued(topic)) if each]:
            yield topic, range(parts[0].start, parts[-1].stop), children
