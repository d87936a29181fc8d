"""A system looks the same everywhere, and a figure says of causal order no more than was measured."""

import pytest

from causalcast.demo.stage import SYSTEMS
from causalcast.lab.experiment import Plot, current_names, load
from causalcast.lab.model import looks
from causalcast.lab.reports import plots
from causalcast.lab.sweeps import summary
from tests.lab.miniatures import BUNDLED


def test_a_system_has_one_name_and_one_colour_in_all_bundled_figures_and_the_demonstration():
    titles = [system.title for system in SYSTEMS]
    colours = dict(zip(titles, looks.colours([{"run": title} for title in titles]), strict=True))
    for name in sorted(current_names()):
        kept = summary.read(BUNDLED, name)
        for plot in load(name).plots:
            found = plots.legend_of(plot, kept, plots.lines_of(plot, kept)).looks
            assert len({look[1:] for look in found.values()}) == len(found), (name, plot.figure)
            for label, look in found.items() if plot.series[:1] in {("stack",), ("system",), ("config",)} else ():
                system = looks.system_name(label.partition(", ")[0])
                assert look.text.startswith(system)
                assert look.colour not in looks.OTHER_COLOURS, label
                assert colours.setdefault(system.partition(" (")[0], look.colour) == look.colour
    assert len(set(colours.values())) == len(colours)


def test_a_users_stack_keeps_its_colour_where_another_is_missing():
    cells = [{"stack": name} for name in ("a:STACK", "pc", "b:STACK")]
    assert looks.colours(cells[2:], cells) == looks.colours(cells)[2:]


@pytest.mark.parametrize(
    ("early", "orphans", "notes"),
    [
        ((0, 0), (0, 0), ["Causal order held in 2 of 2 runs."]),
        ((0, 3), (0, 1), ["mine † broke causal order in 1 of 2 runs."]),
        ((0, 0), (0, 1), ["mine † skipped a cause in 1 of 2 runs."]),
        ((None, None), (None, None), []),
    ],
)
def test_the_note_on_order(early, orphans, notes):
    measured = {"sends": {"value": (1, 2)}, "out_of_order": {"value": early}, "without_cause": {"value": orphans}}
    cells = (summary.SummaryCell({"stack": "mine", "nodes": 3}, measured),)
    found = summary.Summary("", "", "", summary.this_machine(), (1, 2), 0, cells)
    assert plots.legend_of(Plot("1", "", "sends", "nodes", series=("stack",)), found, {"mine": []}).notes == notes
