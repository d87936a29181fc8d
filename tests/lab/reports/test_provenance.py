"""A figure says "published" only of a number that a work prints."""

import pytest

from causalcast.lab.experiment import load
from causalcast.lab.model.references import FORMULA, references
from causalcast.lab.reports.plots import marks_of
from causalcast.lab.sweeps import summary
from tests.lab.miniatures import BUNDLED


@pytest.mark.parametrize(
    ("name", "row", "label"),
    [
        ("pc-broadcast-spray", "PCB-08", "inferred value"),
        ("locamu-causal", "LCM-22", "inferred value"),
        ("locamu-sizes", "LCM-08", "inferred value"),
        ("locamu-sizes", "LCM-03", "published"),
        ("cptcast-latency", "CPT-09-1KB", "inferred bound"),
    ],
)
def test_a_mark_says_whose_number_it_is(name, row, label):
    experiment = load(name)
    kept = summary.read(BUNDLED, name)
    marks = [mark for plot in experiment.plots for mark in marks_of(plot, experiment, kept) if mark.answer == row]
    assert {mark.label for mark in marks} == {label}


@pytest.mark.parametrize(("row", "printed", "ours"), [("LCM-01", 8 * 2**20, 8000), ("PCB-09", 10_000, 1000)])
def test_a_printed_number_is_known_in_its_units_and_in_no_others(row, printed, ours):
    assert references()[row].prints(printed)
    assert not references()[row].prints(ours)


def test_agreement_with_our_own_arithmetic_is_no_reproduced_measurement():
    assert references()["PCB-08"].kind == FORMULA
