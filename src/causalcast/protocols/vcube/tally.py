"""The counters of a VCube-PS process for the experiments of de Araujo 2019, chapter 5.

`VCubePS` increments them, and the laboratory's probes read them. They influence no decision, and are not stored.
"""

from typing import override

from causalcast.protocols.vcube.topology.waves import SentTally


class PubSubTally:
    """Statistics of a VCube-PS process for experiments. They are not protocol state, and pickle as empty."""

    __slots__ = ("acks", "barriers", "false_positives", "operations", "sent", "waited")

    def __init__(self, sent: SentTally) -> None:
        self.sent = sent
        """Copies of PUB, SUB, UNS and ASK sent, by kind (figures 5.6 and 5.7)."""
        self.acks = 0
        """The number of acknowledgements that this process has sent."""
        self.false_positives = 0
        """Publications received without a subscription (section 5.6.6)."""
        self.operations = 0
        """The number of causal barrier entries that delivery checks have compared."""
        self.waited = 0
        """The number of publications that could not be delivered on arrival (section 5.6.4)."""
        self.barriers: dict[int, int] = {}
        """A histogram of publications by the size of their causal barrier (figure 5.9)."""

    @override
    def __reduce__(self) -> tuple[type[PubSubTally], tuple[SentTally]]:
        return PubSubTally, (self.sent,)

    def published(self, barrier: int, count: int = 1) -> None:
        """Count `count` publications that each have `barrier` direct dependencies."""
        self.barriers[barrier] = self.barriers.get(barrier, 0) + count
