"""Every schedule of three members of `tcb-dynamic`, whose phantoms go through a collector that may crash.

The stack here does for the protocol what the runtime's collector does, by the same calls: the member with the least
name relays all phantoms, and a member that loses its collector takes back its requests to be spared.
"""

from dataclasses import replace

import pytest

from causalcast.protocols import WireMessage, stack
from causalcast.protocols.tcb.delivery.relay import RelayCursor, RelayedBatch
from causalcast.protocols.tcb.membership import DotMembership
from causalcast.protocols.tcb.state.phantoms import Phantoms
from causalcast.simulation.explorer import Case, explore
from causalcast.simulation.explorer.local import Promptness
from causalcast.simulation.world import steps as step

NAMES = ("p0", "p1", "p2")
COLLECTOR = "p0"
PLAIN = stack("tcb-dynamic")


class Part(WireMessage, frozen=True, array_like=True, gc=False, tag=250):
    batch: RelayedBatch


class Collecting(DotMembership):
    wire_types = (*DotMembership.wire_types, Part)

    def start(self):
        self.cursor = RelayCursor(self.ledger, (), {})
        if self.name == "p2":
            self.ledger.phantoms.ask_to_be_spared(["p1"])

    def advance(self):
        super().advance()
        if self.name == COLLECTOR and self.members.is_member and self.cursor.has_news:
            self.port.send(["p2"], Part(self.cursor.next()))

    def receive(self, sender, message):
        if isinstance(message, Part):
            self.ordering.receive_relayed(sender, message.batch)
        else:
            super().receive(sender, message)

    def stop_listening(self, name):
        super().stop_listening(name)
        if name == COLLECTOR:
            self.ledger.phantoms.ask_to_be_spared([])

    def trust(self, peer):
        """Stands for a collector that falls silent, and is not evicted."""
        self.ledger.phantoms.ask_to_be_spared([])


class Forgetful(Collecting):
    """Its collector passes nothing on."""

    advance = DotMembership.advance


CASES = {
    "no fault": {},
    "the collector crashes": {"scripts": {"p1": (step.Suspect("p1", "p0"),)}, "crashes": (1, 0, 0)},
    "the collector leaves": {"scripts": {"p0": (step.LeaveStep("p0"),)}},
}


def explored(membership, broadcasts=(1, 0, 0), **settings):
    collecting = replace(PLAIN, membership=membership, wire_types=(*PLAIN.wire_types, Part))
    case = Case(collecting, NAMES, broadcasts=broadcasts, fifo=True, prompt=Promptness.ALL, **settings)
    return explore(case, limit=100_000)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("name", CASES)
def test_stability_is_sound_and_comes(name):
    outcome = explored(Collecting, **CASES[name])
    assert outcome.found is None, outcome.found
    assert outcome.exhausted


def test_a_collector_that_passes_nothing_on_is_found():
    assert explored(Forgetful).found is not None


def test_a_member_that_gives_up_its_collector_needs_the_last_phantom_again(monkeypatch):
    settings = {"scripts": {"p2": (step.Trust("p2", "p0"),)}}
    outcome = explored(Forgetful, **settings)
    assert outcome.found is None, outcome.found
    assert outcome.exhausted
    spare = Phantoms.spare
    monkeypatch.setattr(
        Phantoms, "spare", lambda self, name, on, is_neighbour: spare(self, name, on=on, is_neighbour=False)
    )
    assert explored(Forgetful, **settings).found is not None
