"""The suite `benchmark-v1`: its settings never change, a file can extend it, and it shows what the five pay for."""

import hashlib
import warnings

import msgspec
import pytest

from causalcast.lab.errors import ExperimentInvalidError
from causalcast.lab.experiment import SUITE, forms, load, matches, parse
from causalcast.lab.reports import plots
from causalcast.lab.sweeps import grid, observe, summary, task
from causalcast.lab.sweeps.observe import prepare
from causalcast.runtime import limits
from causalcast.simulation import Crash, Leave
from causalcast.simulation.model.faults import plan_faults
from tests.lab.miniatures import BUNDLED
from tests.lab.single_runs import run_of

V1 = load("benchmark-v1")
HOARDER = "tests.lab.barriers:SOUND"
BROKER = "causalcast.lab.model.broker:BROKER"


def settings_of(experiment):
    runs = grid.runs(experiment, "benchmark-v1", are_built=False)
    figures = [(plot.figure, plot.metric, plot.statistic, plot.x, plot.where) for plot in experiment.plots]
    others = (experiment.repetitions, experiment.fewer, experiment.quick, experiment.audit, figures)
    return grid.experiment_digest(runs), hashlib.sha256(msgspec.json.encode(others, order="sorted")).hexdigest()[:24]


def test_the_settings_of_version_1_never_change():
    """Papers cite them. Put other settings into a version 2."""
    today, first = (experiment for experiment, _ in forms("benchmark-v1"))
    assert settings_of(first) == ("cbba383219d08f24945529bc", "ffb21bfd266f67b47652195b")
    assert settings_of(today) == ("ffcd31745b854df6ed72bca5", "43b70d90e5caa25219abd95e")
    assert [cell for cell in grid.cells(today) if cell["scene"] != "harsh-churn"] == grid.cells(first)
    assert (today.run, today.values, today.quick) == (first.run, first.values, first.quick)
    assert {(plot.figure, plot.column) for plot in today.plots} > {(plot.figure, plot.column) for plot in first.plots}


def test_every_scene_has_a_bundled_control_that_fails_it():
    cells = summary.read(BUNDLED, "benchmark-v1").cells
    failed = {cell.parameters["scene"] for cell in cells if "misordered" in cell.verdicts.values()}
    assert failed == {cell["scene"] for cell in grid.cells(V1)}


def test_flooding_without_safe_links_misorders_under_dense_churn():
    assert task.judged(run_of("flood", "benchmark-v1", scene="harsh-churn")).verdict == "misordered"


def test_the_driver_builds_no_large_group_but_checks_its_faults(monkeypatch):
    built = []
    monkeypatch.setattr(grid, "prepare", lambda spec, *_: built.append(spec.nodes))
    assert max(run.spec.nodes for run in grid.runs(V1, "benchmark-v1")) == 1000
    assert max(built) == 50
    wrong = V1.run | {"nodes": 1000, "faults": [{"fault": "crash", "process": "nobody", "at_ns": 0}]}
    with pytest.raises(ExperimentInvalidError, match="a crash names 'nobody'"):
        grid.runs(msgspec.structs.replace(V1, run=wrong), "benchmark-v1")


def test_each_point_of_a_figure_is_one_cell_and_only_the_harsh_ones_are_not_shown():
    for cells in (grid.cells(V1), grid.cells(V1, quick=True)):
        shown = set()
        for plot in V1.plots:
            points = [(cell["stack"], cell[plot.x]) for cell in cells if matches(cell, plot.where)]
            assert len(set(points)) == len(points) >= 3 * len(V1.grid["stack"]), plot.figure
            assert plot.column is None or (BROKER, plot.column.x) in points
            shown.update(summary.place_of(cell) for cell in cells if matches(cell, plot.where))
        assert {cell["scene"] for cell in cells if summary.place_of(cell) not in shown} == {"harsh", "harsh-churn"}


def test_a_file_extends_the_suite_with_its_fair_roles_and_its_figures():
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        far = parse(f'extends = "{SUITE}"\n[run.network]\ndelay = "uniform:40:120"'.encode(), "far.toml")
    spec = grid.runs(far, "far.toml", quick=True, seeds=[1], all_probes=False, are_built=False)[0].spec
    assert (spec.roles, spec.deployed, spec.network.bits_per_second) == ("random", True, 10**8)
    assert spec.network.delay.low_ns == 40 * 10**6
    assert far.plots == tuple(msgspec.structs.replace(plot, note="") for plot in V1.plots)


@pytest.mark.parametrize(
    ("change", "keeps_prose", "keeps_axes"),
    [
        ('repetitions = 9\n[grid]\nstack = ["pc"]', True, True),
        ('[run.network]\ndelay = "uniform:10:50"', True, True),
        ("[run.network]\nbits_per_second = 1000", False, True),
        ("[run]\nnodes = 7", False, False),
        ("[parameters]\nown = 1", False, False),
    ],
)
def test_a_file_inherits_prose_only_if_it_changes_no_setting(change, keeps_prose, keeps_axes):
    own = parse(f'extends = "{SUITE}"\n{change}'.encode(), "own.toml")
    assert [own.title == V1.title, own.shows == V1.shows, any(plot.note for plot in own.plots)] == [keeps_prose] * 3
    assert any("25 members" in plot.x_label for plot in own.plots) == keeps_axes


def test_the_results_that_an_extension_had_with_the_first_form_are_still_known(tmp_path):
    (tmp_path / "same.toml").write_text(f'extends = "{SUITE}"')
    digests = [settings_of(experiment)[0] for experiment, _ in forms(str(tmp_path / "same.toml"))]
    assert digests == [settings_of(V1)[0], "cbba383219d08f24945529bc"]


def test_extending_the_five_systems_warns_and_names_the_suite():
    with pytest.warns(UserWarning, match=f'far.toml: .* form of 0.5.0.* extends = "{SUITE}"'):
        assert "roles" not in parse(b'extends = "five-systems"', "far.toml").run


def memory_of(stack, minutes):
    run = run_of(stack, "benchmark-v1", minutes=minutes)
    return task.measure(run).measured["state_bytes"].statistic("mean")


def test_a_protocol_that_keeps_every_message_pays_for_it_in_memory():
    assert memory_of(HOARDER, 4) > 100_000 > 3 * memory_of(HOARDER, 1)
    assert memory_of("tcb-dynamic", 4) < 1.5 * memory_of("tcb-dynamic", 1)


@pytest.mark.sampled(2)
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
        assert [look.text for look in legend.looks.values()] == [f"{found.names.get(HOARDER, HOARDER)} §", "LoCaMu"]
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
