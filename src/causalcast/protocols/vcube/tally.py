"""The counters of a VCube-PS process for the experiments of de Araujo 2019, chapter 5.

`VCubePS` increments them, and the laboratory's probes read them. They influence no decision, and are not stored.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from causalcast.protocols.vcube.topology.waves import SentTally


class PubSubTally:
    """Counts so far. No part of the protocol's state: pickles as empty."""

    __slots__ = ("acks", "barriers", "false_positives", "operations", "sent", "waited")

    def __init__(self, sent: SentTally) -> None:
        self.sent = sent
        """Copies of PUB, SUB, UNS and ASK sent, by kind (figures 5.6 and 5.7)."""
        self.acks = 0
        """Acknowledgements sent."""
        self.false_positives = 0
        """Publications received without a subscription (section 5.6.6)."""
        self.operations = 0
        """Entries of barriers that decisions about delivery have looked at."""
        self.waited = 0
        """Publications that were not delivered when they came (section 5.6.4)."""
        self.barriers: dict[int, int] = {}
        """Publications by the size of their causal barrier (figure 5.9)."""

    def __reduce__(self) -> tuple[type[PubSubTally], tuple[SentTally]]:
        return PubSubTally, (self.sent,)

    def published(self, barrier: int, count: int = 1) -> None:
        """Count publications with so many direct dependencies."""
        self.barriers[barrier] = self.barriers.get(barrier, 0) + count
