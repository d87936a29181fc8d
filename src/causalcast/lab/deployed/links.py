"""The delays and outages of a run's links, for engines whose members keep their own time."""

import warnings

from causalcast.model import ProcessId
from causalcast.simulation import Network
from causalcast.simulation.model.layout import Layout, outages_of, spans_of
from causalcast.simulation.simulator.links import SimulatedLinks
from causalcast.simulation.simulator.queue import TimeQueue


class LinkModel:
    """Draws the simulator's propagation delays. Times are those of the run, and negative while the group forms."""

    def __init__(self, network: Network, layout: Layout, seed: int) -> None:
        self._clock = TimeQueue()
        with warnings.catch_warnings(action="ignore"):  # The driver has shown them.
            self._links = SimulatedLinks(network, layout.roster, self._clock, seed, places=layout.places)
        outages = (outage for fault in layout.faults for outage in outages_of(fault))
        self.outages = sorted(outages, key=lambda outage: outage.at_ns)

    def propagation_ns(self, sender: ProcessId, receiver: ProcessId, now_ns: int) -> int:
        """Draw how long bytes travel that leave at `now_ns`."""
        self._clock.now = max(now_ns, 0)
        return self._links.propagation_ns(sender, receiver)

    def delay_ns(self, sender: ProcessId, receiver: ProcessId, now_ns: int) -> int:
        """Do what `propagation_ns` does. Bytes that meet an outage leave again at its end, as TCP would repeat them."""
        travel_ns = self.propagation_ns(sender, receiver, now_ns)
        leaves_ns = now_ns
        for stops, at_ns, for_ns in self.outages:
            if at_ns <= leaves_ns + travel_ns and leaves_ns < at_ns + for_ns and stops(sender, receiver):
                leaves_ns = at_ns + for_ns
        return leaves_ns + travel_ns - now_ns


def end_of_faults_ns(layout: Layout) -> int:
    """Return the time at which the last fault of a run ends, or happens; 0 without faults."""
    return max((end_ns or begin_ns for fault in layout.faults for begin_ns, end_ns in spans_of(fault)), default=0)
