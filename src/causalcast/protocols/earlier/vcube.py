"""The rules of VCube-PS before 0.12.0."""

from typing import override

from causalcast.model import Gap
from causalcast.protocols.earlier.subclasses import Earlier, follow
from causalcast.protocols.releases import Release
from causalcast.protocols.stacks import StackProcess
from causalcast.protocols.vcube.messages import Publication
from causalcast.protocols.vcube.recovery.borrowing import Borrowing
from causalcast.protocols.vcube.recovery.catch_up import CatchUp
from causalcast.protocols.vcube.recovery.heirs import Heirs
from causalcast.protocols.vcube.recovery.repairer import Repairer
from causalcast.protocols.vcube.recovery.reuse import ReuseWatch
from causalcast.protocols.vcube.topic import PubSubTopic
from causalcast.protocols.vcube.topology.waves import Wave
from causalcast.protocols.vcube.vcube_ps import VCubePS


class EarlierVCubePS(VCubePS, Earlier):
    """VCube-PS before 0.12.0, which forwards every copy of a broadcast to the unaware members again."""

    __slots__ = ()
    before = (0, 12)

    @override
    def needing_copy(self, wave: Wave, members: int) -> int:
        return members


class EarlierReuseWatch(ReuseWatch, Earlier):
    """Detection of reused counters before 0.12.0: only the last message of a batch (wave) is checked.

    It is compared only with a batch that is still stored.
    """

    __slots__ = ()
    before = (0, 12)

    @override
    def _differs(self, topic: PubSubTopic, wave: Publication, column: int) -> bool:
        kept = topic.kept.get(column, wave)
        is_known = kept.counter == wave.counter <= topic.last[column]
        return is_known and (kept.payload, kept.past) != (wave.payload, wave.past)


class EarlierHeirs(Heirs, Earlier):
    """VCube-PS before 0.11.0, in which a member that has unsubscribed offers no messages for repair."""

    __slots__ = ()
    before = (0, 11)

    @override
    def offer(self, topic: PubSubTopic, suspected: int) -> None:
        """Do nothing, since before 0.11.0 a member that has unsubscribed does not offer its messages for repair."""


class EarlierBorrowing(Borrowing, Earlier):
    """VCube-PS before 0.8.0, in which only a subscriber of a topic may publish to it."""

    __slots__ = ()
    before = (0, 8)

    @override
    def borrow(self, name: str) -> PubSubTopic:
        raise self._refusal(name)


class EarlierRepairer(Repairer, Earlier):
    """VCube-PS repair before 0.7.0: each link outage queries all members in all topics for missing messages.

    A member never invites its peers to request the messages that they may have missed.
    """

    __slots__ = ()
    before = (0, 7)

    @property
    @override
    def is_selective(self) -> bool:
        return False

    @override
    def invited(self, topic: PubSubTopic, peer: int) -> None:
        """Ignore a peer's invitation to request missing messages, as releases before 0.7.0 do."""

    @override
    def _ask_after_lapse(self, topic: PubSubTopic, members: int, *, has_carried: bool) -> None:
        topic.repair.has_lapsed = True
        self.ask_all_members(topic)

    @override
    def _invite_after_lapse(self, topic: PubSubTopic, peer: int) -> None:
        """Do nothing, since releases before 0.7.0 do not invite peers to request missing messages."""


class EarlierCatchUp(CatchUp, Earlier):
    """VCube-PS before 0.5.0, which skips lost messages for one publisher at a time, and emits no `Gap`."""

    __slots__ = ()
    before = (0, 5)

    @override
    def _skip_reported(self, topic: PubSubTopic, lost: dict[int, int]) -> None:
        for column, counter in lost.items():
            self.skip(topic, {column: counter})

    @override
    def _announce(self, gaps: tuple[Gap, ...]) -> None:
        """Do nothing, since releases before 0.5.0 do not report lost messages to the application."""


def change_rules(process: StackProcess, release: Release) -> None:
    """Have `process` follow the rules of `release`, if it runs VCube-PS."""
    if isinstance(pubsub := process.dissemination, VCubePS):
        follow(pubsub, EarlierVCubePS, release)
        follow(pubsub.reuse, EarlierReuseWatch, release)
        follow(pubsub.heirs, EarlierHeirs, release)
        follow(pubsub.borrowing, EarlierBorrowing, release)
        follow(pubsub.repairer, EarlierRepairer, release)
        follow(pubsub.catch_up, EarlierCatchUp, release)
