"""Completing the broadcast of a publisher that has crashed in the middle of it.

The publisher's *heir* is the first trusted subscriber in the order of its clusters. Every member that has the
publisher's latest publication hands it to the heir when the publisher is suspected, and likewise each one that arrives
later. The heir sends it to all subscribers. Earlier publications have reached everyone already, or the publisher would
not have published again.

A member that has unsubscribed meanwhile knows no heir, and may still be the only one that has the publication. On
sockets it invites other members to request the publication, which subscribers do in a `repair`. One subscriber is
enough, since it hands the publication to the heir.

`VCubePS` calls this part on a suspicion, and `repairer` for a publication whose publisher is gone. It has no state of
its own: `PubSubTopic.kept` has each publisher's latest wave.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from causalcast.protocols.vcube.incarnations import SLOT_MASK
from causalcast.protocols.vcube.messages import PUB, UNASKED, Aware, Handover, Publication, check_publication
from causalcast.protocols.vcube.topic import PubSubTopic
from causalcast.protocols.vcube.topology.hypercube import everyone, first_child
from causalcast.protocols.vcube.topology.membership import VCube
from causalcast.protocols.vcube.topology.waves import members_of

if TYPE_CHECKING:
    from causalcast.protocols.vcube.vcube_ps import VCubePS

INVITED_MEMBERS: Final = 16
"""The most members to which a former subscriber offers to resend a suspected publisher's last publication.

In a larger group it makes the offer only to its hypercube neighbours.

Otherwise a large group would open all its connections whenever the subscribers of a topic and its publisher end
together, as they do after a job.
"""


class Heirs:
    """Completes the broadcasts of suspected publishers, through one subscriber (the heir) that stands in for each."""

    __slots__ = ("_membership", "_pubsub")

    def __init__(self, pubsub: VCubePS, membership: VCube) -> None:
        self._pubsub = pubsub
        self._membership = membership

    def hand_over(self, topic: PubSubTopic) -> None:
        """Have the last publication of each suspected publisher broadcast to all subscribers."""
        membership = self._membership
        suspected = everyone(len(membership.roster)) & ~membership.correct
        if not suspected or not topic.viewing:
            return
        for column, publication in sorted(topic.kept.items()):
            if suspected >> (column & SLOT_MASK) & 1 and publication.counter > topic.finished.get(column, 0):
                self.hand(topic, publication, column)

    def offer(self, topic: PubSubTopic, suspected: int) -> None:
        """Invite members to request missed publications, if this process has left `topic` with one of `suspected`.

        `suspected` is a bit set of publishers whose last broadcast may be incomplete.
        """
        pubsub = self._pubsub
        if topic.viewing or not pubsub.repairer.is_on:
            return
        unfinished = (column for column, last in topic.kept.items() if last.counter > topic.finished.get(column, 0))
        if any(suspected >> (column & SLOT_MASK) & 1 for column in unfinished):
            for slot in self._invited():
                pubsub.send_to(slot, Aware(topic.name, UNASKED, (), ()))

    def _invited(self) -> list[int]:
        membership = self._membership
        others = membership.correct & ~self._pubsub.spares.members & ~(1 << membership.slot)
        if others.bit_count() <= INVITED_MEMBERS:
            return members_of(others)
        return [slot for slot in membership.firsts(others) if slot >= 0]

    def hand(self, topic: PubSubTopic, publication: Publication, column: int) -> None:
        """Have the subscriber that stands in for the suspected publisher `column` broadcast `publication`.

        That subscriber may be this process.
        """
        heir = self._heir(topic, column & SLOT_MASK)
        if heir == self._membership.slot:
            key = (PUB, column, publication.counter, topic.name)
            self._pubsub.waves.spread(key, publication, None, self._membership.dimension)
        elif heir is not None:
            self._pubsub.send_to(heir, Handover(publication))

    def _heir(self, topic: PubSubTopic, slot: int) -> int | None:
        """Return the subscriber that stands in for the suspected publisher `slot`: its nearest reliable one, if any."""
        membership = self._membership
        present = topic.relied_on(membership) & topic.view & ~(1 << slot)
        for s in range(1, membership.dimension + 1):
            first = first_child(slot, s, present)
            if first is not None:
                return first
        return None

    def receive(self, handover: Handover) -> None:
        """Broadcast a publication on behalf of its suspected publisher, unless this process has already done so."""
        publication = handover.publication
        keys = check_publication(publication, self._membership.roster)
        topic = self._pubsub.table.get(publication.topic)
        if topic is None or publication.counter != topic.finished.get(keys.column, 0):
            self._pubsub.spread_publication(publication, keys, None, self._membership.dimension)
