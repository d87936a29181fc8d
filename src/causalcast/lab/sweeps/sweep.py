"""A sweep on Spark: jobs carry out the runs that a folder lacks, and Spark commits their rows there.

A job has one task, and as many jobs run at once as there are cores. On a cluster as many again wait.
So what a job has committed outlasts the sweep, and a run whose process is killed fails no job but its own.
Spark's commit protocol settles retries and speculation.

A job costs more than a tiny run, and nobody knows beforehand which runs are tiny. So a job is offered many runs, begins
them for `BATCH_SECONDS`, and leaves the rest to later jobs. The runs of a job that fails are tried again in two halves,
until the run that fails is alone.
"""

from __future__ import annotations

import math
import uuid
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from causalcast.lab.sweeps import records, task
from causalcast.protocols.parameters import split
from causalcast.simulation.simulator.trial import try_out
from causalcast.spark import jobs
from causalcast.spark.errors import JobFailed
from causalcast.spark.session import has_executors, on_this_machine

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from pyspark.sql import DataFrame, SparkSession

    from causalcast.lab.sweeps.folder import Committed, SweepFolder
    from causalcast.lab.sweeps.grid import LabRun

BATCH_SECONDS: Final = 10.0
"""For how long a job begins further runs. A sweep that is killed loses this much on each core, and the runs begun."""
BATCH_RUNS: Final = 250
"""The most runs that one job is offered."""
MOST_JOBS: Final = 512
"""The most jobs at once. Each has a thread in the driver."""
RECOUNT_S: Final = 10.0
"""How often the cores are counted while no job ends, since a cluster may have grown."""
CANCEL_S: Final = 0.5
"""How often the jobs of an interrupted sweep are cancelled, until none is left."""


class SweepProgress(NamedTuple):
    """How far a sweep is."""

    done: int
    of: int


class Failure(NamedTuple):
    """A run that did not come to its end."""

    run: LabRun
    reason: str

    def __str__(self) -> str:
        cell = (f"{name} {value}" for name, value in self.run.parameters.items())
        return f"{', '.join([*cell, f'seed {self.run.seed}'])}: {self.reason}"


class Swept(NamedTuple):
    """What a sweep did."""

    done: dict[str, Committed]
    """By their keys, the runs that have not failed."""
    earlier: frozenset[str]
    """Those of them that had finished before this sweep."""
    failures: tuple[Failure, ...]

    @property
    def ran(self) -> int:
        """How many runs this sweep has finished."""
        return len(self.done) - len(self.earlier)


class JobMaker(Protocol):
    """Makes the jobs of a sweep."""

    most_runs: int
    """How many runs one job may be offered."""

    def at_once(self, spark: SparkSession) -> int:
        """Return how many jobs may run at once."""

    def rows(self, spark: SparkSession, runs: Sequence[LabRun], wishes: task.Wishes) -> DataFrame:
        """Return the rows of one or more of `runs` as one partition, as `task.carry_out` yields them."""


class Simulated:
    """The `JobMaker` of simulated runs. Each job takes one core."""

    most_runs = BATCH_RUNS

    def at_once(self, spark: SparkSession) -> int:
        # A cluster with dynamic allocation adds executors only while tasks wait.
        return jobs.cores(spark) * (2 if has_executors(spark) else 1)

    def rows(self, spark: SparkSession, runs: Sequence[LabRun], wishes: task.Wishes) -> DataFrame:
        carry_out = partial(task.carry_out, task.JobOrder.of(runs, wishes), BATCH_SECONDS)
        return spark.range(1, numPartitions=1).mapInArrow(carry_out, records.COLUMNS)


def finished(receipts: Iterable[Committed], runs: Sequence[LabRun], wishes: task.Wishes) -> dict[str, Committed]:
    """Return, by their keys, the latest receipt that has all that is wished of each of `runs`."""
    by_key = {run.key: run for run in runs}
    return {
        each.key: each for each in receipts if each.key in by_key and wishes.are_met(by_key[each.key], each.receipt)
    }


def sweep(
    spark: SparkSession,
    runs: Sequence[LabRun],
    folder: SweepFolder,
    wishes: task.Wishes,
    progress: Callable[[SweepProgress], None] = lambda _: None,
    maker: JobMaker | None = None,
) -> Swept:
    """Bring every run to its end. Call it within `folder.using`.

    Raises `EnvironmentUnusable` if no job can succeed, `ResultsUnusableError`, and what `trial.try_out` raises.
    """
    folder.make()
    done = finished(folder.receipts(spark), runs, wishes)
    missing = list({run.key: run for run in runs if run.key not in done}.values())
    for spec, seed in {split(run.spec.stack)[0]: (run.spec, run.seed) for run in missing if run.spec}.values():
        try_out(spec, seed)
    schedule = _Schedule(spark, folder, wishes, maker or Simulated(), missing)
    if missing:
        schedule.run(progress)
    failures = tuple(schedule.failures[run.key] for run in missing if run.key in schedule.failures)
    return Swept(done | schedule.done, frozenset(done), failures)


class _Schedule:
    """The runs that wait, and the outcome of the others. Only `_job` runs in other threads."""

    def __init__(
        self, spark: SparkSession, folder: SweepFolder, wishes: task.Wishes, maker: JobMaker, runs: Sequence[LabRun]
    ) -> None:
        self.done: dict[str, Committed] = {}
        self.failures: dict[str, Failure] = {}
        self._spark = spark
        self._folder = folder
        self._wishes = wishes
        self._maker = maker
        self._name = folder.path.rpartition("/")[2]
        # A tag of Spark Connect cannot have a comma.
        self._group = f"causalcast-{self._name.replace(',', '-')}-{uuid.uuid4().hex}"
        # The largest go first, so that none of them is still running when all others are done.
        self._waiting = sorted(runs, key=lambda run: run.spec.nodes if run.spec else 0, reverse=True)
        self._suspects: list[list[LabRun]] = []
        """Halves of jobs that have failed."""

    def run(self, progress: Callable[[SweepProgress], None]) -> None:
        total = len(self._waiting)
        running: dict[Future[list[Committed]], list[LabRun]] = {}
        progress(SweepProgress(0, total))
        if not on_this_machine(self._spark):
            self._try_without_runs()
        with ThreadPoolExecutor(MOST_JOBS) as pool:
            try:
                while self._waiting or self._suspects or running:
                    at_once = min(self._maker.at_once(self._spark), MOST_JOBS)
                    while (self._waiting or self._suspects) and len(running) < at_once:
                        offered = self._suspects.pop() if self._suspects else self._share(at_once)
                        running[pool.submit(self._job, offered)] = offered
                    for job in wait(running, RECOUNT_S, return_when=FIRST_COMPLETED).done:
                        self._settle(job, running.pop(job))
                    progress(SweepProgress(len(self.done) + len(self.failures), total))
            finally:
                while not all(job.done() for job in running):
                    jobs.cancel_group(self._spark, self._group)
                    wait(running, CANCEL_S)

    def _share(self, at_once: int) -> list[LabRun]:
        """Take every `at_once`th of the waiting runs, so that the next jobs find their share, and large runs too."""
        count = min(math.ceil(len(self._waiting) / at_once), self._maker.most_runs)
        part = slice(0, count * at_once, at_once)
        offered = self._waiting[part]
        del self._waiting[part]
        return offered

    def _job(self, runs: Sequence[LabRun]) -> list[Committed]:
        with jobs.named_failures():
            jobs.join_group(self._spark, self._group, f"causalcast lab run {self._name}")
            return self._folder.commit(self._maker.rows(self._spark, runs, self._wishes))

    def _try_without_runs(self) -> None:
        """Raise what keeps any job from working, such as a folder that cannot be written. No run is to blame for it."""
        self._folder.commit(self._maker.rows(self._spark, (), self._wishes))

    def _settle(self, job: Future[list[Committed]], offered: list[LabRun]) -> None:
        try:
            receipts = {each.key: each for each in job.result()}
        except JobFailed as error:
            self._try_without_runs()
            if len(offered) > 1:
                self._suspects += [offered[::2], offered[1::2]]
            else:
                reason = f"it ends its process or its job, as when it is killed for want of memory ({error})"
                self.failures[offered[0].key] = Failure(offered[0], reason)
            return
        self._waiting[:0] = [run for run in offered if run.key not in receipts]
        for run in offered:
            if (found := receipts.get(run.key)) and found.receipt.failure:
                self.failures[run.key] = Failure(run, found.receipt.failure)
            elif found:
                self.done[run.key] = found
