"""A run of an overlay is judged by what its applications saw; a schedule comes with that where a world repeats it."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from causalcast.cli.app import app
from causalcast.protocols import STACKS, Stack, stack
from causalcast.protocols.overlay.history.retention import Retention
from causalcast.protocols.overlay.prc import PRC
from causalcast.simulation import NS_PER_MS, Broadcasts, Network, Simulator, Uniform, process_names
from causalcast.simulation.check import UncheckableError, Verdict, check
from causalcast.simulation.model.faults import Crash, Join, Leave, Partition
from causalcast.simulation.schedule import load, replay
from causalcast.simulation.simulator.topology import RandomGraph
from causalcast.simulation.world.properties import ERROR

S = 1000 * NS_PER_MS
NAMES = process_names(4)
UNEVEN = Network(Uniform(1 * NS_PER_MS, 100 * NS_PER_MS))
SLOWLY = Broadcasts(5, interval=Uniform(0, 2 * S))


def checked(
    chosen: Stack, properties: Any = None, workload: Any = SLOWLY, until_ns: Any = None, **more: Any
) -> Verdict:
    more = {"network": UNEVEN, "seed": 1, **more}
    return check(
        lambda record: Simulator(chosen, NAMES, workload, record=record, **more), properties, until_ns=until_ns
    )


class Deaf(PRC):
    """Neither delivers nor passes on the third message of anyone."""

    def _deliver(self, message: Any, sender: Any) -> None:
        if message.counter < 3:
            super()._deliver(message, sender)


class Failing(PRC):
    def _deliver(self, message: Any, sender: Any) -> None:
        raise RuntimeError("no")


@pytest.mark.parametrize("name", [name for name, entry in STACKS.items() if entry.session_links and name != "flood"])
def test_overlays_pass_while_members_come_and_go_and_the_run_is_the_one_without_the_check(name: str) -> None:
    faults = [Join("p9", 1 * S), Crash("p1", 2 * S), Leave("p2", 3 * S)]
    verdict = checked(stack(name), faults=faults)
    assert verdict.violation is None
    assert verdict.checked == stack(name).promises - {"P7"} | {ERROR}
    assert (
        verdict.simulator.counters == Simulator(stack(name), NAMES, SLOWLY, network=UNEVEN, seed=1, faults=faults).run()
    )


def test_a_gap_that_was_reported_is_no_violation() -> None:
    forgetful = replace(stack("prc"), dissemination=lambda *given: PRC(*given, Retention(messages=1)))
    apart = Partition((NAMES[:3], NAMES[3:]), 1 * S, 60 * S)
    verdict = checked(forgetful, workload=Broadcasts(8, interval=Uniform(0, 30 * S)), faults=[apart])
    assert verdict.simulator.counters.leaves
    assert verdict.violation is None


def test_a_run_that_is_cut_short_leaves_agreement_open() -> None:
    assert checked(stack("prc"), until_ns=2 * S).left_open == {"P2", "P8"}


@pytest.mark.parametrize(
    ("chosen", "prop"),
    [
        (replace(stack("prc"), dissemination=Deaf), "P2"),
        (replace(stack("prc"), dissemination=Failing), ERROR),
        (stack("plumtree"), "P3"),
    ],
)
def test_a_violation_comes_with_a_schedule_that_breaks_the_same(chosen: Stack, prop: str, limits) -> None:
    limits(SHRINK_EFFORT=3000)
    verdict = checked(chosen, {prop}, Broadcasts(3))
    assert verdict.violation is not None
    assert verdict.violation.property == prop
    assert verdict.schedule is not None
    assert replay(load(verdict.schedule.dump()), chosen).judge({prop})


def test_a_violation_on_a_given_overlay_has_no_schedule() -> None:
    verdict = checked(replace(stack("prc"), dissemination=Deaf), overlay=RandomGraph(2))
    assert verdict.violation is not None
    assert (verdict.violation.property, verdict.schedule) == ("P2", None)


def test_the_command_fails_without_a_schedule_too(tmp_path: Path) -> None:
    words = "simulate --stack plumtree --nodes 6 --overlay random:3 --messages 9 --reorder --delay uniform:1:99"
    done = CliRunner().invoke(app, [*words.split(), "--properties", "P3", "--check", str(tmp_path / "s")])
    assert done.exit_code == 1
    assert "No schedule was found" in done.stdout


def test_only_what_applications_see_counts_against_the_limit(limits) -> None:
    limits(CHECK_LIMIT=100)
    assert checked(stack("prc")).simulator.counters.sends > 100
    with pytest.raises(UncheckableError, match="100 broadcasts and events"):
        checked(stack("prc"), workload=Broadcasts(10))
