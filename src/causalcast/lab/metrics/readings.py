"""Variants that test why a result differs from a published one. Each changes one thing, and none is for deployment.

An experiment runs a variant beside the printed algorithm, and its `cause_checks` say whether the difference is gone.
"""

from dataclasses import replace
from typing import ClassVar, Final, override
from weakref import WeakValueDictionary

from causalcast.protocols import STACKS, Port
from causalcast.protocols.ordering import StableVV
from causalcast.protocols.vcube.topology.membership import VCube
from causalcast.protocols.vcube.topology.waves import Wave
from causalcast.protocols.vcube.vcube_ps import VCubePS


class WholeMatrixVV(StableVV):
    """Vectors that take the minimum of every column at each delivery, which costs n^2 operations among n members.

    Algorithm 7 of Younes 2023 looks only at the columns whose minimum may have changed. The same messages become stable
    at the same moments either way.
    """

    @override
    def _minima(self, slot: int) -> list[tuple[int, int]]:
        self._meter.count += len(self._matrix) ** 2
        return list(enumerate(map(min, zip(*self._matrix, strict=True))))


class LiteralCountVV(StableVV):
    """Vectors whose memory is counted by the letter of Younes 2023, section 8.3.1.2: K(2 + N) for "K stable messages".

    Algorithm 7 drops a message when it is stable, so `StableVV` takes K for the messages that are not stable yet.
    """

    @override
    def _counted_messages(self) -> int:
        return sum(self._stable)


class HoldsNothing(VCubePS):
    """VCube-PS whose new subscriber passes a publication on at once, along the view of its publisher.

    `VCubePS` holds it until the subscription is complete, since only then does it know the other subscribers. No real
    process could read another's view, so this works only in the simulator, and only for one run at a time.
    """

    __slots__ = ("__weakref__",)

    _by_slot: ClassVar[WeakValueDictionary[int, HoldsNothing]] = WeakValueDictionary()

    def __init__(self, port: Port, membership: VCube) -> None:
        super().__init__(port, membership)
        self._by_slot[membership.slot] = self

    @override
    def firsts(self, wave: Wave) -> tuple[int, ...] | None:
        found = super().firsts(wave)
        if found is not None:
            return found
        _, publisher, _, topic = wave.key
        view = self._by_slot[publisher].table.topics[topic].view
        return self._membership.firsts(view)


REPLAYED_READINGS: Final = (
    replace(STACKS["vv-stable"], name="vv-stable-whole-matrix", ordering=WholeMatrixVV),
    replace(STACKS["vv-stable"], name="vv-stable-literal-count", ordering=LiteralCountVV),
)
"""The variants that the probe `replay` takes by name."""

HOLDS_NOTHING: Final = replace(STACKS["vcube-ps"], name="vcube-ps-holds-nothing", dissemination=HoldsNothing)
