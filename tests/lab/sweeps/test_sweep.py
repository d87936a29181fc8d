"""Sweeps on Spark: nothing is run twice, nothing half done is taken for done, and a run's end is its own."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from causalcast import lab
from causalcast.audit import run_audit
from causalcast.audit.errors import AuditError
from causalcast.lab.errors import ResultsUnusableError
from causalcast.lab.experiment import load
from causalcast.lab.steps import SweepPlan
from causalcast.lab.sweeps import summary, sweep, task
from tests.cli.command import assert_one_line
from tests.cli.in_process import invoke
from tests.lab.tiny import write_tiny

MISBEHAVING = """
import os
from causalcast.lab.metrics import Metric, Probe
class Misbehaving(Probe):
    metrics = (Metric("nothing", "", ""),)
    def begin(self, simulator): self.seed = simulator.seed
    def result(self):
        if os.path.exists(MARK) and self.seed == 2: os._exit(137)
        if os.path.exists(MARK) and self.seed == 3: raise KeyError("three")
        return {}
"""


def plan_of(folder, *changes, **options):
    file = write_tiny(folder, *changes)
    return SweepPlan(load(file), file, str(folder / "out"), all_probes=False, **options)


def files_of(plan):
    return sorted(Path(plan.path).glob("rows/*/*.parquet"))


def test_a_sweep_that_was_stopped_goes_on_with_what_is_missing_also_in_another_folder(spark, tmp_path, limits):
    plan = plan_of(tmp_path)

    def stop(step):
        if step.done:
            raise KeyboardInterrupt

    limits(sweep, BATCH_SECONDS=0.0, MOST_JOBS=2)  # a cluster would have a job for each of so few runs
    with pytest.raises(KeyboardInterrupt):
        plan.carry_out(spark, stop)
    with pytest.raises(ResultsUnusableError, match="no finished sweep"):
        lab.results(spark, plan.path)
    # As a killed job leaves it: a file that was never committed.
    draft = Path(plan.path, "rows/batch=0/_temporary/0/part-0.parquet")
    draft.parent.mkdir(parents=True)
    draft.write_bytes(b"PAR1 half of it")
    limits(sweep, BATCH_SECONDS=600.0)
    before = len(files_of(plan))
    second = plan.carry_out(spark)
    assert 0 < len(second.swept.earlier) == 8 - second.swept.ran < 8
    assert len(files_of(plan)) - before < second.swept.ran, "small runs share a job"
    here = summary.summarize(plan.experiment, map(task.judged, plan.runs), (1, 2), name="", command="", version="")
    assert second.summary.cells == here.cells
    shutil.move(plan.out, tmp_path / "moved")
    third = SweepPlan(plan.experiment, plan.file, (tmp_path / "moved").as_uri(), all_probes=False).carry_out(spark)
    assert (third.swept.ran, len(third.swept.earlier), third.summary.cells) == (0, 8, here.cells)


def test_a_run_that_is_killed_or_raises_is_named_stops_no_other_and_is_tried_again(spark, tmp_path):
    (mark := tmp_path / "misbehave").touch()
    (tmp_path / "misbehaving.py").write_text(MISBEHAVING.replace("MARK", repr(str(mark))))
    changes = (
        ("latency = {}", '"misbehaving.py:Misbehaving" = {}'),
        ("{ nodes = [3] }", '{ nodes = [3], stack = ["tcb"] }'),
    )
    file = write_tiny(tmp_path, *changes)
    running = ("lab", "run", file, "--quick", "--seeds", "1-4", "--named-probes", "--events", "--out", str(tmp_path))
    done = invoke(*running, "--json")
    said = json.loads(done.stdout)
    assert (done.returncode, said["ran"]) == (1, 2)
    killed, raised = said["failures"]
    assert (killed["seed"], raised["seed"]) == (2, 3)
    assert "killed" in killed["reason"]
    assert "three" in raised["reason"]
    assert_one_line(invoke("measure", str(tmp_path / "tiny")), 2, "2 runs", "have failed", "seed 2")
    with pytest.raises(ResultsUnusableError, match="have failed"):
        lab.results(spark, tmp_path / "tiny")
    assert {row.seed for row in lab.results(spark, tmp_path / "tiny", partial=True).collect()} == {1, 4}
    mark.unlink()
    assert "2 runs done, 2 were done before, 0 failed" in invoke(*running).stdout


def test_what_fails_every_job_is_blamed_on_no_run(spark, tmp_path, monkeypatch):
    plan = plan_of(tmp_path)
    monkeypatch.setattr(task, "__version__", "0.0.1")  # only in the driver
    with pytest.raises(AuditError, match=r"install the driver's there, 0\.0\.1"):
        plan.carry_out(spark)
    shutil.rmtree(plan.out)
    Path(plan.out).touch()
    with pytest.raises(ResultsUnusableError, match="cannot be written"):
        plan.carry_out(spark)


def test_two_starts_at_once_count_each_run_once_and_a_lost_or_copied_file_is_named(spark, tmp_path):
    plan = plan_of(tmp_path, quick=True, events=True)
    with ThreadPoolExecutor(2) as pool:
        first, second = pool.map(lambda _: plan.carry_out(spark), range(2))
    assert first.summary.cells == second.summary.cells
    assert lab.events(spark, plan.path).where("event = 'deliver' and process != origin").count() == 2 * 18
    assert lab.results(spark, plan.path).where("metric = 'deliveries'").count() == 2
    copies = [Path(shutil.copy(file, file.with_name("copy.parquet"))) for file in files_of(plan)]
    with pytest.raises(ResultsUnusableError, match="has a run twice"):
        lab.events(spark, plan.path)
    for file in {*copies, *files_of(plan)}:
        file.unlink()
    with pytest.raises(ResultsUnusableError, match="has lost its file"):
        lab.results(spark, plan.path)


def test_a_smaller_sweep_returns_its_own_runs_and_hides_no_other_in_silence(spark, tmp_path):
    def count(rows):
        return rows.select("run").distinct().count()

    file = write_tiny(tmp_path)
    assert count(lab.run(spark, file, tmp_path, events=True)) == 8
    assert count(lab.run(spark, file, tmp_path, quick=True, events=True)) == 2
    assert count(lab.results(spark, tmp_path / "tiny")) == count(lab.events(spark, tmp_path / "tiny")) == 8
    with pytest.warns(UserWarning, match="leave out 4 finished runs"):
        assert count(lab.run(spark, file, tmp_path, seeds=[2])) == 4
    assert "leave out 4 finished runs" in invoke("lab", "run", file, "--seeds", "1", "--out", str(tmp_path)).stderr


def test_events_outlast_a_sweep_without_them_until_the_experiment_changes(spark, tmp_path):
    plan = plan_of(tmp_path, quick=True, events=True)
    plan.carry_out(spark)
    plan_of(tmp_path, quick=True, given_seeds=[2]).carry_out(spark)
    assert lab.events(spark, plan.path).select("seed").distinct().collect() == [(1,)]
    plan_of(tmp_path, ("weibull:10", "weibull:20"), quick=True, given_seeds=[2]).carry_out(spark)
    assert_one_line(invoke("measure", plan.path), 2, "stale", "--events")


def test_traces_are_audited_each_by_itself_and_kept_for_the_command(spark, tmp_path):
    file = write_tiny(
        tmp_path,
        ('stack = ["tcb", "cbcast"]', 'stack = ["cbcast", "tests.simulation.own_stacks:SEQUENCER", "unordered"]'),
        ('delay = "weibull:10"', 'delay = "uniform:1:90", fifo = false'),
        ("messages = 3", "messages = 8"),
        ("{ nodes = [3] }", "{ nodes = [4] }"),
        ('stack = "tcb" }', 'stack = "cbcast" }'),
    )
    results = lab.run(spark, file, tmp_path, quick=True, traces=True, events=True)
    audited = {row.stack: row for row in results.where("metric = 'findings'").collect()}
    broken = audited.pop("tests.simulation.own_stacks:SEQUENCER")
    assert [row.value for row in audited.values()] == [0, 0], "each by what it promises"
    assert broken.value > 0
    assert run_audit(tmp_path / "tiny/traces" / f"{audited['cbcast'].run}.parquet", engine="local").verdict == "pass"
    again = invoke("lab", "run", file, "--quick", "--traces", "--out", str(tmp_path))
    assert again.returncode == 1
    assert all(words in again.stdout for words in ("0 runs done, 3 were", "2 of 3 traces pass", broken.run))
