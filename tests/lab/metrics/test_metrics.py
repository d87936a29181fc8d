"""What is measured: histograms and their statistics, and that a seed repeats all but CPU times."""

from collections import Counter
from pathlib import Path

import pytest

from causalcast.lab.experiment import load, parse
from causalcast.lab.histogram import Histogram, InvalidStatisticError
from causalcast.lab.metrics import PROBES, metrics_of
from causalcast.lab.sweeps import records
from causalcast.lab.sweeps.grid import runs
from causalcast.lab.sweeps.task import Wishes, execute, measure
from causalcast.protocols import stack
from causalcast.simulation import Simulator, process_names
from tests.lab.tiny import write_tiny

ALL = b"""
title = "All probes"
source = "-"
shows = "-"
grid = { stack = ["tcb", "cbcast"] }

[run]
stack = "$stack"
nodes = 5
workload = { workload = "broadcasts", messages = 10, interval = "exponential:10" }
network = { delay = "uniform:1:60" }

[probes]
cpu = { at = [0] }
entries = {}
latency = {}
memory = { every = 1 }
operations = {}
traffic = {}
"""


@pytest.mark.parametrize(
    ("statistic", "value"),
    [
        ("mean", 3.25),
        ("median", 2),
        ("min", 1),
        ("max", 8),
        ("sum", 13),
        ("count", 4),
        ("p75", 2),
        ("p76", 8),
        ("percent <=2", 75),
        ("count >2", 1),
        ("count (2, 8]", 1),
        ("count [2, 8)", 2),
        ("percent = 1", 25),
        ("percent <1", 0),
    ],
)
def test_statistics_of_a_histogram(statistic: str, value: float) -> None:
    assert Histogram(Counter([1, 2, 2, 8])).statistic(statistic) == value


def test_nothing_seen_has_no_mean_but_a_count() -> None:
    nothing = Histogram({})
    assert [nothing.statistic(name) for name in ("mean", "median", "max", "percent <3")] == [None] * 4
    assert (nothing.statistic("count"), nothing.statistic("count <3")) == (0, 0)


@pytest.mark.parametrize("name", ["", "average", "p100", "percent", "percent about 3", "count (1; 2)"])
def test_an_unknown_statistic_is_named(name: str) -> None:
    with pytest.raises(InvalidStatisticError, match="statistic"):
        Histogram({1: 1}).statistic(name)


def test_many_different_values_are_rounded_and_their_sum_is_not() -> None:
    values = range(100_040, 1_100_040, 100)
    histogram = Histogram(Counter(values))
    assert len(histogram.counts) <= 2_000
    assert (histogram.count, histogram.sum) == (10_000, sum(values))
    assert (histogram.min, histogram.max) == (100_040, 1_099_940)
    assert (min(histogram.counts), max(histogram.counts)) == (100_040, 1_099_940), "what a record keeps of them"
    assert histogram.statistic("median") == pytest.approx(600_000, rel=0.005)


def test_a_seed_repeats_everything_but_cpu_times() -> None:
    experiment = parse(ALL, "all")
    known = metrics_of(experiment.probes, ())
    for run in runs(experiment, "all"):
        first, second = measure(run).measured, measure(run).measured
        assert first.keys() == second.keys()
        for name, value in first.items():
            metric = known.find(name)
            assert metric is not None
            if not metric.repeats:
                continue
            other = second[name]
            if isinstance(value, Histogram):
                assert isinstance(other, Histogram)
                assert (value.counts, value.sum) == (other.counts, other.sum)
            else:
                assert value == other


def test_probes_see_what_the_simulator_counts_and_change_nothing() -> None:
    run = runs(parse(ALL, "all"), "all")[0]
    assert run.spec is not None
    alone = Simulator(
        stack("tcb"),
        process_names(5),
        run.spec.workload,
        network=run.spec.network,
        seed=run.seed,
    )
    counters = alone.run()
    measured = measure(run).measured
    latency, stability = measured["latency_ns"], measured["stability_delay_ns"]
    assert isinstance(latency, Histogram)
    assert isinstance(stability, Histogram)
    assert latency.count == counters.deliveries == measured["deliveries"] == 5 * 10 * 4
    assert stability.count == counters.stables
    assert measured["sends"] == counters.sends
    assert measured["broadcasts"] == counters.broadcasts
    entries, words = measured["entries"], measured["words"]
    assert isinstance(entries, Histogram)
    assert isinstance(words, Histogram)
    assert entries.count == words.count == counters.broadcasts
    work, released = measured["delivery_operations"], measured["released_operations"]
    assert isinstance(work, Histogram)
    assert isinstance(released, Histogram)
    assert work.count == counters.deliveries
    assert 0 < released.count < work.count


def test_the_vectors_of_cbcast_have_an_entry_for_each_member() -> None:
    entries = measure(runs(parse(ALL, "all"), "all")[1]).measured["entries"]
    assert isinstance(entries, Histogram)
    assert entries.counts == {5: 50}


def test_a_probe_looks_only_where_it_is_told() -> None:
    run = runs(parse(ALL, "all"), "all")[0]
    work = measure(run).measured["delivery_cpu_ns"]
    assert isinstance(work, Histogram)
    assert work.count == 10 * 4


@pytest.mark.parametrize("probe", [b"cpu = {}", b'replay = { stack = "vv-stable" }'])
def test_short_cpu_times_are_measured_under_the_cpu_limit_of_a_sweep(probe) -> None:
    without_probes = ALL[: ALL.index(b"cpu =")].replace(b', "cbcast"', b"")
    [run] = runs(parse(without_probes + probe, "timed"), "timed")
    rows = [row for batch in execute(run, Wishes()) for row in batch.to_pylist()]
    times = [records.measured_of(row) for row in rows if row["metric"].endswith("_cpu_ns")]
    assert len(times) == 3
    for each in times:
        assert each.counts.get(0, 0) < each.count / 2


def test_what_was_measured_comes_back_from_its_rows_as_it_was() -> None:
    measured = {"a": Histogram(Counter({1: 3, 5: 2})), "b": 2.5, "c": "{A2,C1}", "d": None, "e": Histogram({})}
    rows = records.probe_rows("key", records.RunReceipt(), {"": measured}).to_pylist()
    back = {row["metric"]: records.measured_of(row) for row in rows}
    assert [back[name] for name in "bcd"] == [2.5, "{A2,C1}", None]
    for name in "ae":
        assert back[name].counts == measured[name].counts


def test_a_run_that_fails_leaves_no_event_and_says_why(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = write_tiny(tmp_path)
    monkeypatch.setattr(PROBES["latency"], "result", lambda _: {"latency_ns": [1]})
    (batch,) = execute(runs(load(path), path)[0], Wishes(events=True))
    (row,) = batch.to_pylist()
    assert row["probe"] == records.RECEIPT
    assert "has a list under 'latency_ns'" in row["text"]
