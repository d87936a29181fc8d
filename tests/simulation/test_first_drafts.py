"""What a first draft of a protocol does, and the sockets' host accepts, works in the simulator and the explorer too."""

from dataclasses import replace
from typing import Any

import pytest

from causalcast.protocols import Dissemination, stack
from causalcast.protocols.parameters import split
from causalcast.simulation import Pause, World, simulate
from causalcast.simulation.explorer import Case
from tests.simulation.counterexamples import NAMES, counter_example
from tests.simulation.own_stacks import RUMOURS


class Later(Dissemination):
    timers = ("later",)

    def __init__(self, port: Any, membership: Any, *, wait: float = 0.0, to: Any = list, least: int = 0) -> None:
        assert len(membership.roster) >= least
        self.port, self.others, self.wait, self.to = port, membership.neighbours, wait, to

    def broadcast(self, message: Any) -> None:
        self.message = message
        self.port.set_timer(self.wait, "later")

    def timer(self, timer: Any) -> None:
        self.port.send(self.to(self.others), self.message)

    def receive(self, sender: str, message: Any) -> None:
        self.upward(message)


LATER = replace(RUMOURS, dissemination=Later)


@pytest.mark.parametrize("faults", [[], [Pause("p0", 0, 1000)]])
@pytest.mark.parametrize("given", [{"wait": 1234.5}, {"wait": -5000}, {"to": iter}, {"to": dict.fromkeys}])
def test_any_delay_and_any_iterable_of_destinations_will_do(given: dict[str, Any], faults: list[Pause]) -> None:
    run = simulate(stack(LATER, **given), nodes=2, messages=1, faults=faults)
    assert (run.counters.deliveries, type(run.queue.now)) == (2, int)


def test_one_name_in_place_of_a_list_is_explained() -> None:
    with pytest.raises(TypeError, match=r"write \['p.'\]"):
        simulate(stack(LATER, to=min), nodes=2, messages=1)
    world = World(stack(LATER, to=min), NAMES)
    world.broadcast("a")
    with pytest.raises(TypeError, match=r"write \['b'\]"):
        world.settle()


@pytest.mark.parametrize("least", [0, 3])
def test_shrinking_keeps_the_error_that_was_found_where_fewer_members_cause_another(least: int) -> None:
    small = counter_example(Case(stack(LATER, to=lambda others: others[1].missing, least=least), NAMES, 1))
    assert small.members == NAMES
    assert "AttributeError" in small.note


def test_a_parameter_may_be_any_word() -> None:
    found = split("s(a=push-pull, b = global,c=true, d=None, e='x=y,', f=-1e-3, g=False, h=[1, 2])")[1]
    assert [*found.values()] == ["push-pull", "global", True, None, "x=y,", -0.001, False, [1, 2]]
