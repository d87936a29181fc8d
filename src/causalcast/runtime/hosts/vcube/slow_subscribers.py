"""`SlowSubscribers` identifies the subscribers that hold up a publisher's queue on VCube-PS.

The links do not show the queue's delay, since each carries only one wave at a time.

A child acknowledges a wave only when all subscribers behind it have, so any of them may be the slow one. A slow member
shows itself on the publisher's own link to it: frames stay unacknowledged there, or the echo of a probe waits in the
queue of that member's network link. The child is examined first, since a slow relay delays all behind it.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from causalcast.model import ProcessId
from causalcast.protocols.vcube.vcube_ps import VCubePS
from causalcast.runtime.hosts.fixed.sparse_mesh import SparseMesh
from causalcast.runtime.hosts.lag_watch import Unacknowledged
from causalcast.runtime.limits import LAG_WARNING_S, SUSPECT_S
from causalcast.runtime.links.mesh import Mesh

_SLOW_SHARE: Final = 1 / 4
"""A member counts as slow if its link was congested in more than this fraction of the recent samples."""
_WEIGHT: Final = 1 / 16
"""The weight of a new sample in the moving average of a link's congestion, once there are enough samples."""
_PROBED_SUBSCRIBERS: Final = 64
"""The most subscribers to probe in the subtree of one child of the publisher, each over its own connection."""


class SlowSubscribers:
    """Samples the links to the members that delay this publisher's messages, to find out which of them are slow."""

    def __init__(self) -> None:
        self._shares: dict[ProcessId, tuple[float, int, float]] = {}
        """For each member: the fraction of samples in which it was slow, their count, and the last sample's time."""
        self._marks: dict[str, tuple[int, float]] = {}
        """For each topic, the number of a still unacknowledged publication, and when it was first sampled."""

    def probe(self, pubsub: VCubePS, mesh: Mesh) -> None:
        """Sample the links to the members for which own publications have waited for a while."""
        now = asyncio.get_running_loop().time()
        self._shares = {peer: each for peer, each in self._shares.items() if now - each[2] < LAG_WARNING_S}
        marks = {}
        for topic, queued, children in _queues(pubsub):
            mark = self._marks.get(topic)
            marks[topic] = mark if mark is not None and mark[0] in queued else (queued[-1], now)
            # Probe the subscribers only if a publication has been unacknowledged for `SUSPECT_S`.
            if now - marks[topic][1] >= SUSPECT_S:
                for child in children:
                    self._examine(child, pubsub.inventory.behind(child, topic), mesh, now)
        self._marks = marks

    def unacknowledged(
        self, pubsub: VCubePS, identity_of: Callable[[ProcessId], ProcessId]
    ) -> Iterator[Unacknowledged]:
        """Yield, for each topic, this member's publications that are in flight or queued, and the slow members."""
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
        """Return the slow members among `child` and the subscribers in its subtree. Without evidence, blame `child`."""
        if child not in self._shares or self._is_slow(child):
            return [child]
        return (behind if len(behind) == 1 else [*filter(self._is_slow, behind)]) or [child]

    def _is_slow(self, peer: ProcessId) -> bool:
        return peer in self._shares and self._shares[peer][0] > _SLOW_SHARE

    def _sample_link(self, peer: ProcessId, mesh: Mesh, now: float) -> None:
        """Sample whether the link to `peer` is congested, and send a probe for the next sample."""
        share, count, then = self._shares.get(peer, (0.0, 0, -1.0))
        link = mesh.links[peer]
        if then != now and (link.connected or link.unacknowledged):
            mesh.health(peer)
            is_slow = bool(link.unacknowledged) or link.monitor.is_queued(now)
            share += (is_slow - share) * max(1 / (count + 1), _WEIGHT)
            self._shares[peer] = (share, count + 1, now)


def _queues(pubsub: VCubePS) -> Iterator[tuple[str, range, Iterable[ProcessId]]]:
    """Yield each topic with unacknowledged own publications, their numbers, and the tree children yet to reply."""
    in_flight = pubsub.in_flight()
    for topic, children in pubsub.awaited().items():
        if parts := [each for each in (in_flight.get(topic), pubsub.inventory.queued(topic)) if each]:
            yield topic, range(parts[0].start, parts[-1].stop), children
