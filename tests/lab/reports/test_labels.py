"""Labels and legends that an experiment sets."""

from pathlib import Path

import pytest

from causalcast.lab.errors import ExperimentInvalidError, ResultsUnusableError
from causalcast.lab.experiment import load
from causalcast.lab.reports import latex, plots
from causalcast.lab.sweeps.summary import Summary, SummaryCell, this_machine
from tests.lab.tiny import write_tiny

CELLS = tuple(
    SummaryCell({"messages": 3, "stack": stack, "nodes": nodes}, {"entries": {"median": (nodes,)}})
    for stack in ("tcb", "cbcast")
    for nodes in (3, 4)
)


def drawn(folder: Path, fields: str) -> str:
    plot = load(write_tiny(folder, ('series = ["stack"]', f'series = ["stack", "messages"]\n{fields}'))).plots[0]
    found = Summary("tiny", "", "", this_machine(), (1,), 0, CELLS)
    lines = plots.lines_of(plot, found)
    return plots.image(plot, lines, [], "svg", plots.legend_of(plot, found, lines), paper=False).decode()


def test_texts_are_set_and_are_mathematics_only_where_the_plot_says_so(tmp_path: Path) -> None:
    fields = """
        y_label = '$\\Delta$'
        legend_title = "Stack"
        legend_at = "upper left"
        legend = { stack = { tcb = "Tags" }, messages = "m = {}" }
    """
    plain = drawn(tmp_path, fields)
    assert all(f">{text}<" in plain for text in ("$\\Delta$", "Stack", "Tags, m = 3", "CBCAST, m = 3"))
    assert "Δ" in drawn(tmp_path, f"{fields}math = true")
    assert latex.text("5 % of $n_i$ & $x$", math=True) == r"5 \% of $n_i$ \& $x$"
    with pytest.raises(ResultsUnusableError, match=r"figure 30a cannot be drawn: .*Unknown symbol"):
        drawn(tmp_path, "math = true\nx_label = '$\\input{x}$'")


@pytest.mark.parametrize(
    ("legend", "says"),
    [
        ('{ peers = "{}" }', "no parameter is called 'peers'"),
        ('{ stack = "one" }', "the same for all values"),
        ('{ stack = { tbc = "Tags" } }', "'tbc' is none of its values, tcb, cbcast"),
        ('{ stack = { tcb = "cbcast" } }', "two values the same text"),
    ],
)
def test_a_legend_that_would_mislead_is_refused(tmp_path: Path, legend: str, says: str) -> None:
    with pytest.raises(ExperimentInvalidError, match=says):
        drawn(tmp_path, f"legend = {legend}")
