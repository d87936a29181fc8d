"""`--with` and `stacks=`: a protocol of one's own beside those of an experiment."""

import importlib
import json
import re
import shlex
import shutil
from importlib.metadata import version
from pathlib import Path

import pytest

from causalcast import lab
from causalcast.lab.experiment import load, with_stacks
from causalcast.lab.export import load as load_export
from causalcast.lab.reports import plots
from causalcast.lab.sweeps import grid, summary, task
from causalcast.lab.verdicts.compare import compare
from tests.cli.command import assert_one_line
from tests.cli.in_process import invoke
from tests.lab.miniatures import BUNDLED
from tests.lab.tiny import write_tiny

ROOT = Path(__file__).resolve().parents[2]
FIVE = ["TCB", "PC-broadcast", "CPTCast", "VCube-PS", "LoCaMu"]


def summary_of(experiment, runs):
    seeds = sorted({run.seed for run in runs})
    return summary.summarize(experiment, map(task.judged, runs), seeds, name="made", command="", version="")


def texts_of(svg):
    """Matplotlib notes each text in a comment before its outlines."""
    return re.findall("<!-- (.*) -->", svg.read_text(encoding="utf-8"))


@pytest.mark.usefixtures("spark", "empty_folder")
def test_the_readmes_example_draws_a_gossip_beside_the_five(monkeypatch):
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    (command,) = re.findall(r"(?m)^causalcast (lab run .*)", readme)
    shutil.copy(ROOT / "examples/paper/gossip.py", ".")
    done = invoke(*shlex.split(command.replace("examples/paper/", ""), comments=True), "--json", "--all-stacks")
    assert done.returncode == 0, done
    report = json.loads(done.stdout)
    assert report["repetition"]["same"] > 0
    figures = {file.name: texts_of(file) for file in map(Path, report["figures"])}
    assert len(figures) == 11
    for texts in figures.values():
        assert {*FIVE, "gossip †"} <= {text.removesuffix(" ‡") for text in texts}
    found = summary.read("build/lab/quick", "five-systems")
    for plot in load("five-systems").plots:
        assert [[point.seeds for point in line] for line in plots.lines_of(plot, found).values()] == [[3, 3, 3]] * 6
    pictures = re.findall(r"docs/assets/(figure-.*?\.svg)", readme)
    monkeypatch.syspath_prepend(ROOT / "tools/scripts")
    importlib.import_module("readme_charts").draw(Path())
    assert pictures
    for name in pictures:  # The README's caption stands for these notes.
        notes = " ".join(figures[name])
        assert re.search(r"gossip † failed \d+ of \d+ runs without faults: messages lost .*? misordered", notes)
        assert re.search(r"Causal order held in (\d+) of \1 runs of the others", notes)
    # The pictures are drawn with the pinned version. Other versions choose other ticks.
    is_pinned = f"matplotlib=={version('matplotlib')}" in (ROOT / "constraints.txt").read_text(encoding="utf-8")
    for name in pictures if is_pinned else ():
        drawn = texts_of(Path(name))
        assert texts_of(ROOT / "docs/assets" / name) == drawn, "tools/README.md says how to draw it again"


def test_every_quick_figure_catches_a_protocol_that_loses_nothing_and_only_ignores_order():
    experiment = with_stacks(load("five-systems"), ["unordered"], "five-systems")
    runs = [run for run in grid.runs(experiment, "five-systems", quick=True) if run.spec.stack == "unordered"]
    found = summary_of(experiment, runs)
    for plot in experiment.plots:
        notes = plots.legend_of(plot, found, plots.lines_of(plot, found)).notes
        assert any("without faults: messages misordered (seed" in note for note in notes)


def test_the_five_keep_order_in_every_bundled_figure():
    kept = summary.read(BUNDLED, "five-systems")
    for plot in load("five-systems").plots:
        legend = plots.legend_of(plot, kept, plots.lines_of(plot, kept))
        assert [look.text.replace("LoCaMu ‡", "LoCaMu") for look in legend.looks.values()] == FIVE
        assert legend.notes[-1].startswith("Causal order held")
        assert not any("misordered" in note or "judged" in note for note in legend.notes)


@pytest.mark.usefixtures("empty_folder")
def test_an_added_stack_runs_alone_is_exported_and_is_not_dropped_in_silence(spark, tmp_path):
    file = write_tiny(tmp_path, ("repetitions = 2", ""), ("{ nodes = [3] }", '{ nodes = [3], stack = ["tcb"] }'))
    added = ("--with", "vv", "--with", "tcb")
    assert {row.stack for row in lab.run(spark, file, stacks=["vv"]).collect()} == {"tcb", "cbcast", "vv"}
    assert_one_line(invoke("lab", "export", file, "--out", "paper"), 2, "--with vv")
    assert "0 runs done, 2 were done before" in invoke("lab", "run", file, "--quick", *added).stdout
    assert invoke("lab", "export", file, "--quick", *added, "--out", "paper").returncode == 0
    assert set(load_export("paper").distributions["stack"]) == {"tcb", "vv"}
    assert "\nvv,3," in Path("paper/figure-30a.csv").read_text()
    with pytest.warns(UserWarning, match="leave out 2 finished runs"):
        lab.run(spark, file)


def test_an_added_stack_changes_no_verdict_on_a_reference_value(tmp_path):
    file = write_tiny(tmp_path, ('where = { stack = "tcb" }, fold = "max"', 'fold = "sum"'))
    measured = []
    for experiment in (load(file), with_stacks(load(file), ["vv"], file)):
        found = summary_of(experiment, grid.runs(experiment, file, all_probes=False))
        measured.append([row.measured for row in compare({"made": experiment}, {"made": found}, everything=False).rows])
    assert measured[0] == measured[1]


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        ("tcb-formulas --with tcb", "needs the parameter `stack`"),
        ("five-systems --with absent.py:STACK", "there is no file absent.py"),
        ("five-systems --quick --with absent:STACK", "no module 'absent'"),
        ("five-systems --with tcb --save results", "leave out --with"),
    ],
)
def test_what_cannot_be_added_is_refused_before_spark_starts(arguments, says):
    assert_one_line(invoke("lab", "run", *arguments.split()), 2, says)
