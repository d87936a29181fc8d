"""The suite `benchmark-v1`: its settings never change, a file can extend it, and it shows what the five pay for."""

import hashlib
import warnings

import msgspec
import pytest

from causalcast.lab.experiment import SUITE, load, matches, parse
from causalcast.lab.reports import plots
from causalcast.lab.sweeps import grid, observe, summary, task
from causalcast.lab.sweeps.observe import prepare
from causalcast.runtime import limits
from causalcast.simulation import Crash, Leave
from causalcast.simulation.model.faults import plan_faults
from tests.lab.single_runs import run_of

V1 = load("benchmark-v1")
HOARDER = "tests.lab.barriers:SOUND"
BROKER = "causalcast.lab.model.broker:BROKER"


def test_the_settings_of_version_1_never_change():
    """Papers cite them. Put other settings into a version 2."""
    runs = grid.runs(V1, "benchmark-v1", are_built=False)
    figures = [(plot.figure, plot.metric, plot.statistic, plot.x, plot.where) for plot in V1.plots]
    others = msgspec.json.encode((V1.repetitions, V1.fewer, V1.quick, V1.audit, figures), order="sorted")
    assert (grid.experiment_digest(runs), hashlib.sha256(others).hexdigest()[:24]) == (
        "cbba383219d08f24945529bc",
        "ffb21bfd266f67b47652195b",
    )


def test_each_point_of_a_figure_is_one_cell_and_only_the_harsh_ones_are_not_shown():
    for cells in (grid.cells(V1), grid.cells(V1, quick=True)):
        shown = set()
        for plot in V1.plots:
            points = [(cell["stack"], cell[plot.x]) for cell in cells if matches(cell, plot.where)]
            assert len(set(points)) == len(points) >= 3 * len(V1.grid["stack"]), plot.figure
            assert plot.column is None or (BROKER, plot.column.x) in points
            shown.update(summary.place_of(cell) for cell in cells if matches(cell, plot.where))
        assert {cell["scene"] for cell in cells if summary.place_of(cell) not in shown} == {"harsh"}


def test_a_file_extends_the_suite_with_its_fair_roles_and_its_figures():
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        far = parse(f'extends = "{SUITE}"\n[run.network]\ndelay = "uniform:40:120"'.encode(), "far.toml")
    spec = grid.runs(far, "far.toml", quick=True, seeds=[1], all_probes=False, are_built=False)[0].spec
    assert (spec.roles, spec.deployed, spec.network.bits_per_second) == ("random", True, 10**8)
    assert spec.network.delay.low_ns == 40 * 10**6
    assert far.plots == V1.plots


def test_extending_the_five_systems_warns_and_names_the_suite():
    with pytest.warns(UserWarning, match=f'far.toml: .* form of 0.5.0.* extends = "{SUITE}"'):
        assert "roles" not in parse(b'extends = "five-systems"', "far.toml").run


def memory_of(stack, minutes):
    run = run_of(stack, "benchmark-v1", minutes=minutes)
    return task.measure(run).measured["state_bytes"].statistic("mean")


def test_a_protocol_that_keeps_every_message_pays_for_it_in_memory():
    assert memory_of(HOARDER, 4) > 100_000 > 3 * memory_of(HOARDER, 1)
    assert memory_of("tcb-dynamic", 4) < 1.5 * memory_of("tcb-dynamic", 1)


@pytest.mark.parametrize("stack", ["tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu"])
def test_no_system_keeps_more_than_five_minutes_of_messages(stack):
    assert memory_of(stack, 16) < 1.5 * 5 * 30 * 1000  # 30 payloads of 1 kB a minute, and their records


def test_simulated_publications_expire_by_the_limits_of_the_host():
    assert (observe.PERIOD_NS, observe.RETAINED_BYTES) == (limits.SUSPECT_S * 10**9, limits.RETAINED_BYTES)


def test_fixed_members_bear_the_same_departures_and_are_marked_in_the_figures_of_churn():
    fixed, dynamic = (run_of(stack, "benchmark-v1", churn=100) for stack in (HOARDER, "locamu"))
    joining = prepare(dynamic.spec, 1)
    planned, joiners = plan_faults(dynamic.spec.faults, joining.members, joining.stack, 1)
    leaves = [fault for fault in planned if isinstance(fault, Leave) and fault.process not in joiners]
    assert fixed.spec.of_seed(1).faults == tuple(Crash(fault.process, fault.at_ns) for fault in leaves) != ()
    assert dynamic.spec.of_seed(1).faults == dynamic.spec.faults
    found = summary.summarize(V1, map(task.measure, (fixed, dynamic)), [1], name="", command="", version="")
    for plot in (plot for plot in V1.plots if plot.x == "churn"):
        legend = plots.legend_of(plot, found, plots.lines_of(plot, found))
        assert [look.text for look in legend.looks.values()] == [f"{HOARDER} §", "LoCaMu"]
        assert any(note.startswith("§ Admits no joiner") for note in legend.notes)


def test_what_a_joiner_gets_of_the_past_is_no_latency():
    run = run_of("plumtree", "benchmark-v1", churn=50)
    with_past = run._replace(probes=run.probes | {"latency": {}})
    assert task.measure(run).measured["latency_ns"].max < 10**10 < task.measure(with_past).measured["latency_ns"].max


@pytest.mark.parametrize(("stack", "placement"), [("vcube-ps", "blocks"), ("locamu", "subtrees")])
def test_a_layout_by_city_halves_the_latency_of_its_structure(stack, placement):
    laid_out, random = (
        task.measure(run_of(stack, "benchmark-v1", placement=each)).measured["latency_ns"].statistic("mean")
        for each in (placement, "random")
    )
    assert laid_out < random / 2


@pytest.mark.parametrize(("stack", "verdict"), [(BROKER, "pass"), ("cbcast", "pass"), ("plumtree", "misordered")])
def test_the_baselines_in_the_harsh_run(stack, verdict):
    assert task.judged(run_of(stack, "benchmark-v1", scene="harsh")).verdict == verdict


def test_the_broker_sends_one_copy_for_each_delivery():
    measured = task.measure(run_of(BROKER, "benchmark-v1", senders=10, scene="common")).measured
    assert measured["sends"] == measured["deliveries"] == 10 * 6 * 24
