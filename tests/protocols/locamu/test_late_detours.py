"""A node and its grandparent speak for the first time long after the join, perhaps only under a new parent."""

from dataclasses import replace

import pytest

from causalcast.protocols.locamu.locamu import LoCaMu, NearLink
from causalcast.protocols.locamu.messages import Children
from causalcast.protocols.locamu.process import LOCAMU
from causalcast.simulation.explorer import Case, explore
from causalcast.simulation.explorer.local import Promptness
from causalcast.simulation.world.steps import Broadcast, JoinStep
from tests.effort import examples
from tests.protocols.locamu.routed_runs import ROUTED, Run, faults_of
from tests.protocols.locamu.schedules import Replacing, line


class Unmet(LoCaMu):
    """Begins with the greetings of a and c on their way. The explorer may delay them for as long as it likes."""

    def start(self):
        if other := {"a": "c", "c": "a"}.get(self._port.name):
            self.log.links[other] = NearLink(has_joined_below=other == "c")
            self._port.send((other,), Children(()))
        super().start()

    def _wake(self):
        """Only the speaker has timers, which keeps the case small."""
        if self.log.own_bytes:
            super()._wake()


class KeepsNothingForTheUnmet(Unmet):
    def _confirmed(self, row, survey):
        heard = [peer for peer in survey.carriers[row] if self.log.links[peer].told is not None]
        return super()._confirmed(row, survey._replace(carriers={row: heard}))


@pytest.mark.sampled(2)
@pytest.mark.parametrize("speaker", "ac")
@pytest.mark.parametrize(("dissemination", "broken"), [(Unmet, None), (KeepsNothingForTheUnmet, "P3")])
def test_every_schedule_of_a_detour_that_comes_up_during_a_replacement_keeps_order(dissemination, broken, speaker):
    scripts = {"b+": (JoinStep("b+", "a"),), speaker: (Broadcast(speaker), Broadcast(speaker))}
    stack = replace(line(Replacing), dissemination=dissemination)
    case = Case(stack, ("a", "b+", "c"), 0, fifo=True, prompt=Promptness.ALL, scripts=scripts, timers=1)
    outcome = explore(replace(case, properties=frozenset({"P1", "P3"})), limit=400_000)
    assert outcome.exhausted or broken
    assert (outcome.found and outcome.found.violation.property) == broken


class BehindFirewall(Run):
    """The sensor `r.h.g.s` or the gateway `r.h.g` has never reached its grandparent, while they are `apart`."""

    def __init__(self, entry, seed, upper, lower):
        super().__init__(entry, seed, ["r"])
        self.topics = ["t", "u", ""]
        self.apart = {(upper, lower), (lower, upper)}
        for name in ("r.h", "r.i", "r.h.g", "r.h.g.s", "r.h.g.t"):
            self.join(name.rpartition(".")[0], name)
            self.rest()

    def arrive(self):
        for one, other in sorted(self.apart):
            if one in self.names and one not in self.down:
                self.nodes[one].suspect(other)
        self.stalled |= self.apart
        return super().arrive()


@pytest.mark.parametrize("names", [("r", "r.h", "r.h.g"), ("r.h", "r.h.g", "r.h.g.s")], ids=["hub", "gateway"])
@pytest.mark.parametrize("entry", [LOCAMU, ROUTED], ids=["flooded", "routed"])
def test_a_parent_is_replaced_above_a_node_that_has_never_reached_its_grandparent(entry, names):
    upper, lost, lower = names
    for seed in range(examples(gate=4, full=100)):
        run = BehindFirewall(entry, seed, upper, lower)
        run.play(500)
        for name in sorted(run.down):
            run.restart(name)
        run.replace(lost)
        run.play(300, faults=False)
        run.calm(stalls=False)
        assert not run.view(f"{lost}+").contact, seed
        if seed % 2:
            run.nodes[lower].membership.follow(f"{lost}+", "", [])
        run.play(300)
        run.apart.clear()
        assert faults_of(run) == set(), seed
