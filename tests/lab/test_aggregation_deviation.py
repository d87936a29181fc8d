"""The explanation that the experiments give for tables 4.1 and 4.2 of de Araujo 2019: another deviation of propagation.

The value 40 was fitted to the tables. So these runs test an explanation, and count as no reproduction.
"""

import pytest

from causalcast.lab import experiment
from causalcast.lab.sweeps import grid, summary, task
from causalcast.lab.verdicts.compare import compare
from tests.effort import examples

SEEDS = range(1, 9)
SIZES = [16, 32, 64, 128, 256][: examples(gate=2, full=5)]


def outcomes(nodes, deviation):
    name = "causal-aggregation-256" if nodes == 256 else "causal-aggregation"
    text = experiment.EXPERIMENTS.joinpath(f"{name}.toml").read_bytes()
    changed = experiment.parse(text.replace(b"normal:100:25", b"normal:100:%d" % deviation), name)
    runs = grid.runs(changed, name, seeds=SEEDS, all_probes=False)
    records = [task.measure(run) for run in runs if run.parameters["nodes"] == nodes]
    found = summary.summarize(changed, records, SEEDS, name=name, command="", version="")
    rows = compare({name: changed}, {name: found}, everything=False).rows
    return {row.id: row.outcome for row in rows if row.id.startswith((f"VCA-T41-{nodes}-", "VCA-T42-"))}


@pytest.mark.parametrize("nodes", SIZES)
def test_with_a_deviation_of_40_the_rows_agree(nodes):
    found = outcomes(nodes, 40)
    assert len(found) >= 4
    assert [name for name, outcome in found.items() if outcome != "agree"] == []


def test_with_the_stated_deviation_they_do_not():
    assert outcomes(32, 25)["VCA-T41-32-red"] == "differ"
