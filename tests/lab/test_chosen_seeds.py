"""Whoever chooses the seeds of a sweep is told if an experiment's `fewer` leaves some of them out."""

import pytest

from causalcast.lab.experiment import load
from causalcast.lab.steps import SweepPlan

FEWER = "fewer = [{ where = { waited = 10 }, repetitions = 2 }]"


@pytest.mark.parametrize(
    ("fields", "seeds", "warning"),
    [
        (FEWER, [1, 2, 3], "only 2 of the 3 seeds"),
        (f"repetitions = 5\n{FEWER}", None, "only 2 of the 5 seeds"),
        (FEWER, [7, 8], None),
        ("fewer = []", [1, 2, 3], None),
    ],
)
def test_seeds_that_are_left_out_are_reported(tmp_path, fields, seeds, warning):
    file = tmp_path / "mine.toml"
    file.write_text(f'title = "Mine"\nextends = "vcube-ps-order"\n{fields}\n[parameters]\nnodes = 16\n')
    said = SweepPlan(load(str(file)), str(file), str(tmp_path), seeds).seed_warning
    assert warning in said if warning else not said
