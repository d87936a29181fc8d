"""A sweep among Spark's other jobs: it can be cancelled, and neither a hang nor a long run holds up other runs."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from causalcast import lab
from causalcast.audit.errors import AuditError
from causalcast.lab.experiment import load
from causalcast.lab.steps import SweepPlan
from causalcast.lab.sweeps import records, sweep, task
from causalcast.lab.sweeps.folder import Committed, SweepFolder
from causalcast.spark.session import is_connect
from tests.lab.tiny import write_tiny
from tests.waiting import wait_until

pytestmark = pytest.mark.usefixtures("empty_folder")

HELD = """
import pathlib, time
from pyspark import TaskContext
from causalcast.lab.metrics import Metric, Probe
class Held(Probe):
    metrics = (Metric("pool", "", ""),)
    def begin(self, simulator): self.seed = simulator.seed
    def result(self):
        while self.seed == 2 and not pathlib.Path(FOLDER, "free").exists():
            pathlib.Path(FOLDER, "begun").touch()
            time.sleep(0.05)
        return {"pool": TaskContext.get().getLocalProperty("spark.scheduler.pool")}
"""
HANGING = """
import dataclasses, time
from causalcast.protocols import stack
class Waits(stack("cbcast").ordering):
    def receive(self, message): time.sleep(3600)
STACK = dataclasses.replace(stack("cbcast"), ordering=Waits)
"""


def test_a_sweep_has_the_callers_group_and_pool_stops_with_it_and_resumes(spark, tmp_path, limits):
    limits(sweep, BATCH_SECONDS=0.0, MOST_JOBS=1)
    Path("held.py").write_text(HELD.replace("FOLDER", repr(str(tmp_path))))
    file = write_tiny(
        tmp_path, ("latency = {}", '"held.py:Held" = {}'), ("nodes = [3] }", 'nodes = [3], stack = ["tcb"] }')
    )
    plan = SweepPlan(load(file), file, "out", (1, 2), quick=True, all_probes=False)

    def cell():
        if is_connect(spark):
            spark.addTag("cell")
        else:
            spark.sparkContext.setJobGroup("cell", "")
            spark.sparkContext.setLocalProperty("spark.scheduler.pool", "mine")
        plan.carry_out(spark)

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(cell)
        try:
            wait_until(lambda: running.done() or Path("begun").exists())
            (spark.interruptTag if is_connect(spark) else spark.sparkContext.cancelJobGroup)("cell")
            with pytest.raises(AuditError, match="cancelled, and resumes"):
                running.result(120)
        finally:
            Path("free").touch()
    assert plan.carry_out(spark).swept.ran == 1
    first = lab.results(spark, plan.path).where("metric = 'pool' and seed = 1").first()
    assert (first.text, first.verdict) == (None if is_connect(spark) else "mine", "pass")


def test_a_protocol_hangs_once_and_the_others_finish(spark, tmp_path, limits, monkeypatch):
    limits(sweep, BATCH_SECONDS=1.0, MOST_JOBS=1)
    monkeypatch.setattr(sweep, "try_out", lambda *_: None)  # as with a hang that the short trial does not reach
    Path("hanging.py").write_text(HANGING)
    file = write_tiny(tmp_path, ('"tcb", "cbcast"', '"hanging:STACK", "tcb"'), ("repetitions = 2", "step_limit_s = 2"))
    with pytest.warns(UserWarning, match=r"hanging\.py, line 5"):
        swept = SweepPlan(load(file), file, "out", all_probes=False).carry_out(spark).swept
    assert swept.ran == 2
    assert sorted(each.reason.startswith("not run") for each in swept.failures) == [False, True]


def test_the_runs_behind_a_long_one_go_to_an_idle_core(tmp_path, limits, monkeypatch):
    limits(sweep, RECOUNT_S=0.05)
    monkeypatch.setattr(sweep, "on_this_machine", lambda _: True)
    monkeypatch.setattr(sweep.jobs, "tagged", lambda *arguments: arguments[-1])
    file = write_tiny(tmp_path)
    runs = SweepPlan(load(file), file, "out", all_probes=False).runs
    long = max(runs, key=lambda run: run.spec.nodes)
    ended = []

    def measure(run, *sinks):
        wait_until(lambda: run.key != long.key or len(ended) == len(runs) - 1)
        ended.append(run.key)
        return task.measure(run, *sinks)

    class TwoThreads(SweepFolder):
        """Stands for Spark, whose session in the tests has one core."""

        most_runs = len(runs)

        def at_once(self, spark):
            return 2

        def receipts(self, spark):
            return []

        def rows(self, spark, offered, wishes, overdue, recordings):
            return task.carry_out(task.JobOrder.of(offered, wishes), 0.1, (), measure, overdue)

        def commit(self, rows):
            return [Committed(batch["run"][0].as_py(), "", records.RunReceipt()) for batch in rows]

    threads = TwoThreads(tmp_path)
    assert sweep.sweep(None, runs, threads, task.Wishes(), maker=threads).ran == len(ended) == len(runs)
    assert ended[-1] == long.key
    assert not list(tmp_path.glob(".job-*"))


def test_a_job_is_described_by_its_runs(spark, tmp_path, monkeypatch):
    descriptions = []
    tagged = sweep.jobs.tagged
    monkeypatch.setattr(sweep.jobs, "tagged", lambda *given: descriptions.append(given[2]) or tagged(*given))
    file = write_tiny(tmp_path)
    SweepPlan(load(file), file, "out", (7,), quick=True, all_probes=False).carry_out(spark)
    assert all(each.startswith("causalcast lab run tiny: ") for each in descriptions)
    for stack in ("tcb", "cbcast"):
        assert any(f"messages 3, stack {stack}, nodes 3, seed 7" in each for each in descriptions)
