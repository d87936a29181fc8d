"""The rules of LoCaMu before 0.11.0.

The stages by which a tree of 0.4.0 or 0.5.0 is upgraded are not here, but in `locamu.neighbourhood` and `TreeLog`. They
are part of a node's stored state and of its frames, and they last beyond the replay.
"""

from typing import override

from msgspec.structs import replace

from causalcast.model import ProcessId, Tag
from causalcast.protocols.earlier.subclasses import Earlier, follow
from causalcast.protocols.locamu.messages import Copy
from causalcast.protocols.locamu.neighbourhood import Neighbourhood
from causalcast.protocols.locamu.process import TreeOrdering
from causalcast.protocols.locamu.routing import Route, RoutedLoCaMu
from causalcast.protocols.releases import Release
from causalcast.protocols.stacks import StackProcess


class EarlierOrdering(TreeOrdering, Earlier):
    """LoCaMu's ordering before 0.8.0, in which message ids have no suffix to tell incarnations apart."""

    __slots__ = ()
    before = (0, 8)

    @override
    def _tag_of(self, copy: Copy) -> Tag:
        return super()._tag_of(replace(copy, suffix=None))


class EarlierNeighbourhood(Neighbourhood, Earlier):
    """LoCaMu before 0.7.0, in which a node awaits every neighbour's initial counters, even from a new descendant."""

    __slots__ = ()
    before = (0, 7)

    @override
    def _is_unheard(self, peer: ProcessId) -> bool:
        return self.above.log.links[peer].told is None


class RepeatingRouting(RoutedLoCaMu, Earlier):
    """LoCaMu's routing before 0.11.0, in which a node keeps no counters for a topic that it has stopped forwarding."""

    __slots__ = ()
    before = (0, 11)

    @override
    def unrepeated(self, copy: Copy) -> Copy | None:
        return copy


class EarlierRouting(RoutedLoCaMu, Earlier):
    """LoCaMu's routing before 0.6.0, in which a node that stops forwarding a topic leaves no tombstone.

    As in `RepeatingRouting`, a node also remembers nothing of such a topic. A fence (a ban on a peer's messages until
    that peer answers) never ends.
    """

    __slots__ = ()
    before = (0, 6)

    @override
    def unrepeated(self, copy: Copy) -> Copy | None:
        return copy

    @override
    def _end_fences(self) -> None:
        """Do nothing, since releases before 0.6.0 never lift a fence (a ban on a peer's messages in a topic)."""

    @override
    def _unname_the_vouched(self) -> None:
        """Do nothing: before 0.6.0, topics still tracked an unreached child after an ancestor acknowledged for it."""

    @override
    def _needs_tombstone(self, path: str, topic: str) -> bool:
        return False

    @override
    def _reports_predecessor(self, voucher: ProcessId, topic: str) -> bool:
        return False

    @override
    def _may_have_carried_all(self, peer: ProcessId, path: str) -> bool:
        return False

    @override
    def _is_undrained(self, path: str, topic: str) -> bool:
        return False

    @override
    def _regreet(self, topic: str, route: Route, path: str) -> None:
        if route.phase == "carrier":
            self._greet(self._in_exchange(), topic, route)


def change_rules(process: StackProcess, release: Release) -> None:
    """Have `process` follow the rules of `release`, if it is a LoCaMu node."""
    follow(process.ordering, EarlierOrdering, release)
    follow(process.membership, EarlierNeighbourhood, release)
    follow(process.dissemination, EarlierRouting if release < EarlierRouting.before else RepeatingRouting, release)
