"""`SlowSubscribers` tells for whom a publisher's queue waits. No link shows that age, since each has only one wave."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from causalcast.runtime.hosts.lag_watch import Unacknowledged

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from causalcast.model import ProcessId
    from causalcast.protocols.vcube.vcube_ps import VCubePS
    from causalcast.runtime.links.link import DurableLink

_BUSY_SHARE: Final = 1 / 4
"""A child is the slow one if its link has had unacknowledged frames in this share of the samples."""


class SlowSubscribers:
    """A child acknowledges a wave only when all behind it have. If its own link is mostly idle, those are slow."""

    def __init__(self) -> None:
        self._samples: dict[str, dict[ProcessId, tuple[int, int]]] = {}
        """By topic with a queue, and by awaited child: in how many samples its link was busy, and of how many."""

    def sample(
        self, pubsub: VCubePS, links: Mapping[ProcessId, DurableLink], identity_of: Callable[[ProcessId], ProcessId]
    ) -> list[Unacknowledged]:
        """Return the own publications that wait for their turn, by topic."""
        inventory = pubsub.inventory
        found = []
        samples = {}
        for topic, children in pubsub.awaited().items():
            if queued := inventory.queued(topic):
                samples[topic] = self._samples.get(topic, {})
                slow = []
                for child in children:
                    busy, total = samples[topic].get(child, (0, 0))
                    busy += bool(links[child].unacknowledged)
                    samples[topic][child] = busy, total + 1
                    behind = [] if busy > _BUSY_SHARE * total else inventory.behind(child, topic)
                    slow += behind or [child]
                found.append(Unacknowledged(topic, queued[-1], len(queued), tuple(map(identity_of, slow))))
        self._samples = samples
        return found
