"""Spare names are the listed members of VCube-PS that are suspected and not known to have ever run.

A spare name does not count as a subscriber, and gets its `Since` (see `catch_up`) only when it turns up. If it did run,
behind a partition, it asks for what it has missed with a `Since` of its own. Only the group's own topic is sent to
spare names, because every founder subscribes to that one from the start.

Nobody can tell such a member from a name that is never used. So nothing is queued for it, but while there are spare
names, only age and the budget limit what a topic retains. It fetches that from one subscriber, in a `repair`.

The host decides which names are spare, and calls `set`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from causalcast.protocols.vcube.recovery.repair import GAP_WAIT_PERIODS
from causalcast.protocols.vcube.topic import Stage
from causalcast.protocols.vcube.topology.membership import VCube

if TYPE_CHECKING:
    from causalcast.protocols.vcube.vcube_ps import VCubePS


class SpareNames:
    """The names in the group's member list that are suspected and not known to have ever run."""

    __slots__ = ("_membership", "_pubsub", "keeps_all_until", "members")

    def __init__(self, pubsub: VCubePS, membership: VCube) -> None:
        self._pubsub = pubsub
        self._membership = membership
        self.members = 0
        """The bit set of the members in the roster that are not known to have ever run."""
        self.keeps_all_until = 0
        """The period until which all publications are retained, so that the last member to start can request them."""

    def set(self, spares: int) -> None:
        """Set the listed members that have never run, and announce all subscriptions to members that have now started.

        The host sends no notice to a spare name, and drops all that waits for it except for the group's own topic.
        """
        started = self.members & ~spares
        self.members = spares
        if started:
            self.keeps_all_until = self._pubsub.retention.period + GAP_WAIT_PERIODS
        for topic in self._pubsub.table.all():
            if unaware := topic.unaware.get(self._membership.slot, 0):
                if topic.name:
                    topic.assume(unaware & spares, subscribed=False)
                    topic.assume(unaware & started)
                if topic.stage is Stage.IN:
                    self._pubsub.catch_up.tell(topic, started)
            self._pubsub.repairer.invite_bypassed(topic, started)
