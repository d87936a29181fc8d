"""An export has each figure with a caption, and one table of all lines."""

import msgspec
import pytest

from causalcast.lab import export
from causalcast.lab.errors import ExperimentInvalidError
from causalcast.lab.experiment import Column, Experiment, Plot, load
from causalcast.lab.reports import captions, plots
from causalcast.lab.sweeps import code, summary
from causalcast.lab.sweeps.summary import Summary, SummaryCell
from tests.lab.made_results import MACHINE
from tests.lab.miniatures import BUNDLED
from tests.lab.tiny import write_tiny

PLOT = Plot("cost", "Cost & size", "sends", "nodes", series=("stack",), note="A setting.", column=Column(8, "Sends"))
CELLS = tuple(
    SummaryCell({"stack": stack, "nodes": nodes}, {"sends": {"value": (sends, sends)}}, {1: "pass", 2: verdict})
    for stack, nodes, sends, verdict in [("pc", 4, 1, "pass"), ("pc", 8, 2, "pass"), ("my_own", 4, 3, "shared")]
)
FOUND = Summary("made", "", "", MACHINE, (1, 2), 0, CELLS)


def test_the_verdicts_move_from_the_figure_into_its_caption_and_mark_the_table(tmp_path):
    written = export.export(Experiment("All", "", "", plots=(PLOT,)), None, FOUND, (), (), tmp_path)
    figures = (tmp_path / "figures.tex").read_text(encoding="utf-8")
    assert "{bare-figure-cost.pdf}" in figures
    assert "bare-figure-cost.pdf" in written
    assert r"\caption{Cost \& size. Means and 95 \% intervals over 2 seeds. A setting. my\_own † failed 1" in figures
    table = (tmp_path / "table.tex").read_text(encoding="utf-8")
    assert "PC-broadcast & $2$ \\\\\nmy\\_own † & -- \\\\\n" in table
    assert table.index("\\resizebox{") < table.index("\\begin{tabular}") < table.index("\\end{tabular}}\n")
    assert "Sends: nodes = 8. † misordered messages, shared state, or failed the audit" in table


def test_the_table_marks_a_failure_that_only_a_figure_without_a_column_shows():
    cells = tuple(
        SummaryCell(
            {"stack": "pc", "nodes": 8, "crashes": crashes}, {"sends": {"value": (1,)}}, {1: verdict}, crashes > 0
        )
        for crashes, verdict in [(0, "pass"), (1, "lost")]
    )
    calm = msgspec.structs.replace(PLOT, where={"crashes": 0})
    faulty = Plot("crashes", "Crashes", "sends", "crashes", series=("stack",))
    found = Summary("made", "", "", MACHINE, (1,), 0, cells)
    assert "‡" not in captions.table(Experiment("All", "", "", plots=(calm,)), found, "")
    assert "PC-broadcast ‡ & $1$" in captions.table(Experiment("All", "", "", plots=(calm, faulty)), found, "")


def test_a_figure_without_its_notes_keeps_the_marks():
    lines = plots.lines_of(PLOT, FOUND)
    svg = plots.image(PLOT, lines, (), "svg", plots.legend_of(PLOT, FOUND, lines), paper=True, has_notes=False).decode()
    assert "my_own †" in svg
    assert "failed" not in svg


def test_a_column_without_a_point_is_refused(tmp_path):
    with pytest.raises(ExperimentInvalidError, match=r"column\.x: 5 is no value"):
        load(write_tiny(tmp_path, ("log_x = true", 'column = { x = 5, head = "Entries" }')))


@pytest.mark.parametrize(("verdict", "mark"), [("misordered", " †"), ("lost, shared", " †"), ("lost", "")])
def test_no_fault_excuses_a_wrong_order_or_shared_state_in_a_run_that_no_figure_shows(verdict, mark):
    cells = (*CELLS[:2], SummaryCell({"stack": "pc", "nodes": 99}, {}, {1: "pass", 2: verdict}, has_faults=True))
    found = msgspec.structs.replace(FOUND, cells=cells)
    plot = msgspec.structs.replace(PLOT, where={"nodes": (4, 8)})
    legend = plots.legend_of(plot, found, plots.lines_of(plot, found))
    assert legend.looks["pc"].text == f"PC-broadcast{mark}"
    assert any("failed 1 of 2 runs with faults" in note for note in legend.notes) == bool(mark)


def test_every_caption_names_the_version():
    found = msgspec.structs.replace(FOUND, version="0.8.0+0c32923e")
    for text in (
        captions.figures({"a": PLOT}, found, ""),
        captions.table(Experiment("", "", "", plots=(PLOT,)), found, ""),
    ):
        assert "Results of causalcast 0.8.0.}" in text


def test_a_development_version_gives_way_only_to_a_release_that_repeats_or_ships_its_results(monkeypatch):
    digest = code.code_version().partition("+")[2]
    monkeypatch.setattr(code, "__version__", "7.0.0")
    shipped = msgspec.structs.replace(summary.read(BUNDLED, "benchmark-v1"), version="7.0.0.dev1+0c32923e")
    monkeypatch.setattr(captions, "read", lambda _, name: shipped if name == shipped.experiment else None)
    assert captions.version_to_cite(shipped) == "7.0.0"
    assert captions.version_to_cite(msgspec.structs.replace(FOUND, version=f"7.0.0.dev1+{digest}")) == "7.0.0"
    of_other_code = msgspec.structs.replace(FOUND, version="7.0.0.dev1+0c32923e")
    assert "causalcast 7.0.0.dev1, which is not a release." in captions.figures({"a": PLOT}, of_other_code, "")


def test_legends_and_tables_use_a_stacks_name_unless_it_is_anothers():
    own = "tests.lab.wrong_stacks:BARE"
    assert summary.names_of({"stack": each} for each in (own, "pc", "label:of_values")) == {own: "bare"}
    assert summary.names_of({"stack": each} for each in (own, "tests.lab.wrong_stacks:MUTE")) == {}
    assert summary.names_of([{"stack": "causalcast.protocols.tree.baselines:GROUP_VECTORS"}]) == {}
    found = msgspec.structs.replace(FOUND, names={"my_own": "MPRC"})
    legend = plots.legend_of(PLOT, found, plots.lines_of(PLOT, found))
    assert legend.looks["my_own"].text == "MPRC †"
    assert legend.notes[1].startswith("MPRC † failed")
    assert "\nMPRC † & --" in captions.table(Experiment("All", "", "", plots=(PLOT,)), found, "")
