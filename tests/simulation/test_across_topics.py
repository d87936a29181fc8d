"""Order across topics in the explorer and in the simulator's check: where a stack promises it, and on request."""

from dataclasses import replace

import pytest

from causalcast.cli.research.script import scripts_of
from causalcast.protocols import Stack, stack
from causalcast.simulation import NS_PER_MS, Network, Publications, Simulator, Uniform, process_names
from causalcast.simulation.check import check
from causalcast.simulation.explorer import Case, explore
from causalcast.simulation.schedule import replay

BOASTING = replace(stack("cbcast"), across_topics=True)
CASES = pytest.mark.parametrize(
    ("made", "asked", "broken"),
    [
        (stack("cbcast"), "P3", False),
        (stack("cbcast"), "across-topics", True),
        (BOASTING, "P3", True),
        (stack("tcb-dynamic"), "across-topics", False),
    ],
    ids=["not promised", "on request", "promised and broken", "kept"],
)


@CASES
def test_the_explorer_lets_an_answer_overtake_its_question(made: Stack, asked: str, broken: bool) -> None:
    names = process_names(3)
    scripts = scripts_of("p0: broadcast question; p1: broadcast answer", names, made)

    outcome = explore(Case(made, names, 0, scripts=scripts, properties=frozenset({asked})), limit=500)

    assert (outcome.found is not None) == broken


@CASES
def test_the_simulators_check_finds_it_too(made: Stack, asked: str, broken: bool) -> None:
    network, workload = Network(Uniform(1 * NS_PER_MS, 100 * NS_PER_MS)), Publications(topics=3, messages=12)

    verdict = check(
        lambda record: Simulator(made, process_names(3), workload, network=network, seed=1, record=record), {asked}
    )

    assert (verdict.violation is not None) == broken
    if broken:
        assert "before its cause" in replay(verdict.schedule, stack=made).judge({asked})[0].detail
