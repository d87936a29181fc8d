"""Packet loss: independent or in bursts, and either final or turned into delay by links that retransmit.

The timeout of a retransmission doubles up to two minutes, for 64 attempts, and later copies on a FIFO link wait.
"""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, Final

from causalcast.model import ProcessId
from causalcast.simulation.model.distributions import NS_PER_MS, InvalidModelError
from causalcast.simulation.model.portable import exp

if TYPE_CHECKING:
    from causalcast.simulation.simulator.simulator import Simulator

RETRANSMIT_NS: Final = 200 * NS_PER_MS
"""The first timeout of session links unless the network gives one: the least of TCP on Linux."""
LONGEST_TIMEOUT_NS: Final = 120_000 * NS_PER_MS
MOST_ATTEMPTS: Final = 64
"""The number of attempts after which a copy is lost. They take nearly two hours."""
_FORGOTTEN: Final = 40.0
"""The number of time constants after which the state of a link says nothing of its next state."""


class Losses:
    """The fate of each copy. With bursts, each link is a Markov chain of two states in continuous time (Gilbert)."""

    def __init__(self, simulator: Simulator, random: Random) -> None:
        self._simulator = simulator
        network = simulator.network
        self._network = network
        self._random = random
        self._timeout_ns = network.retransmit_ns or (RETRANSMIT_NS if simulator.stack.session_links else None)
        self._states: dict[tuple[ProcessId, ProcessId], tuple[int, bool]] = {}
        """For each link, the time of its latest attempt, and whether that attempt was lost."""
        if self._timeout_ns is not None and network.loss == 1 and not network.conditions:
            raise InvalidModelError("with a loss of 1, links that retransmit do so forever: use a partition instead")

    def arrival(self, sender: ProcessId, receiver: ProcessId, time_ns: int) -> int | None:
        """When a copy that is sent now arrives, which is `time_ns` without loss; `None` if never."""
        simulator = self._simulator
        timeout = self._timeout_ns
        waited = 0
        for _ in range(MOST_ATTEMPTS):
            if not self._lost(sender, receiver, simulator.queue.now + waited):
                return time_ns if timeout is None else simulator.links.behind(sender, receiver, time_ns + waited)
            if timeout is None:
                break
            simulator.counters.retransmitted += 1
            waited += timeout
            timeout = min(2 * timeout, LONGEST_TIMEOUT_NS)
        return None

    def _lost(self, sender: ProcessId, receiver: ProcessId, time_ns: int) -> bool:
        loss = self._network.loss
        burst_ns = self._network.loss_burst_ns
        for condition in self._simulator.links.conditions(sender, receiver, time_ns):
            if condition.loss is not None:
                loss = condition.loss
        if burst_ns is None or not 0 < loss < 1:
            return loss > 0 and self._random.random() < loss
        known = self._states.get((sender, receiver))
        if known is not None:
            time_ns = max(time_ns, known[0])
            loss += (known[1] - loss) * exp(-min((time_ns - known[0]) / (burst_ns * (1 - loss)), _FORGOTTEN))
        lost = self._random.random() < loss
        self._states[sender, receiver] = time_ns, lost
        return lost
