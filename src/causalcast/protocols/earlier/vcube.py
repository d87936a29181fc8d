"""The rules of VCube-PS before 0.12.0. They differ only in the parts of `vcube.recovery`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from causalcast.protocols.earlier.subclasses import Earlier, follow
from causalcast.protocols.vcube.recovery.borrowing import Borrowing
from causalcast.protocols.vcube.recovery.catch_up import CatchUp
from causalcast.protocols.vcube.recovery.heirs import Heirs
from causalcast.protocols.vcube.recovery.repairer import Repairer
from causalcast.protocols.vcube.recovery.reuse import ReuseWatch
from causalcast.protocols.vcube.vcube_ps import VCubePS

if TYPE_CHECKING:
    from causalcast.model import Gap
    from causalcast.protocols.releases import Release
    from causalcast.protocols.stacks import StackProcess
    from causalcast.protocols.vcube.messages import Publication
    from causalcast.protocols.vcube.topic import PubSubTopic


class EarlierReuseWatch(ReuseWatch, Earlier):
    """Only the last publication of a wave is compared, and only with a wave that is still kept."""

    __slots__ = ()
    before = (0, 12)

    def _differs(self, topic: PubSubTopic, wave: Publication, column: int) -> bool:
        kept = topic.kept.get(column, wave)
        is_known = kept.counter == wave.counter <= topic.last[column]
        return is_known and (kept.payload, kept.past) != (wave.payload, wave.past)


class EarlierHeirs(Heirs, Earlier):
    """A member that has unsubscribed offers no publications."""

    __slots__ = ()
    before = (0, 11)

    def offer(self, topic: PubSubTopic, suspected: int) -> None:
        """Invite nobody."""


class EarlierBorrowing(Borrowing, Earlier):
    """Only a subscriber may publish."""

    __slots__ = ()
    before = (0, 8)

    def borrow(self, name: str) -> PubSubTopic:
        raise self._refusal(name)


class EarlierRepairer(Repairer, Earlier):
    """Every lapse of a link has all members asked in all topics, and nobody is invited to ask."""

    __slots__ = ()
    before = (0, 7)

    @property
    def is_selective(self) -> bool:
        return False

    def invited(self, topic: PubSubTopic, peer: int) -> None:
        """Ignore the invitation."""

    def _ask_after_lapse(self, topic: PubSubTopic, members: int, *, has_carried: bool) -> None:
        topic.repair.has_lapsed = True
        self.doubt(topic)

    def _invite_after_lapse(self, topic: PubSubTopic, peer: int) -> None:
        """Invite nobody."""


class EarlierCatchUp(CatchUp, Earlier):
    """Lost publications are skipped for one publisher at a time, and without a `Gap`."""

    __slots__ = ()
    before = (0, 5)

    def _skip_reported(self, topic: PubSubTopic, lost: dict[int, int]) -> None:
        for column, counter in lost.items():
            self.skip(topic, {column: counter})

    def _announce(self, gaps: tuple[Gap, ...]) -> None:
        """Tell the application nothing."""


def change_rules(process: StackProcess, release: Release) -> None:
    """Have `process` follow the rules of `release`, if it is one of VCube-PS."""
    if isinstance(pubsub := process.dissemination, VCubePS):
        follow(pubsub.reuse, EarlierReuseWatch, release)
        follow(pubsub.heirs, EarlierHeirs, release)
        follow(pubsub.borrowing, EarlierBorrowing, release)
        follow(pubsub.repairer, EarlierRepairer, release)
        follow(pubsub.catch_up, EarlierCatchUp, release)
