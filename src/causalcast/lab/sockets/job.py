"""The Spark job of one run on real processes, across the executors.

Its first stage runs in barrier mode, so all its tasks run at once. Each starts its share of the members as child
processes, and `conduct` leads them through the run. The members only write down what happens. The second stage is one
task, which plays their logs to the probes, and yields the same rows as a simulated run.
"""

from __future__ import annotations

import pickle
import socket
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
import pyarrow as pa

from causalcast.lab.errors import ExperimentInvalidError
from causalcast.lab.metrics import PROBES
from causalcast.lab.sockets.conduct import LONGEST_S, conduct
from causalcast.lab.sockets.replay import replay
from causalcast.lab.sweeps import records, task
from causalcast.simulation import Crash, Network, Stream
from causalcast.spark import jobs
from causalcast.spark.session import is_connect, on_this_machine

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence
    from pathlib import Path

    from pyspark.sql import DataFrame, SparkSession

    from causalcast.lab.sweeps.grid import LabRun

MEMBERS_PER_SLOT: Final = 32
"""The most members for each task that the cluster runs at once. Each is an interpreter of about 50 MB."""
PROBES_ON_SOCKETS: Final = ("cause_wait", "latency", "metadata", "order", "reach", "redundancy", "traffic")
"""The library's probes that need nothing but the hooks."""


def check(runs: Sequence[LabRun], file: str) -> None:
    """Raise `ExperimentInvalidError` for what real processes cannot do."""
    for run in runs:
        for mistake in _mistakes(run):
            raise ExperimentInvalidError(file, f"--sockets {mistake}")


class OnSockets:
    """The `JobMaker` of runs on real processes. A run takes the whole cluster."""

    most_runs = 1

    def __init__(self, spark: SparkSession, runs: Sequence[LabRun], file: str) -> None:
        """Raises `ExperimentInvalidError`, naming `file`, if the cluster is too small for a run, and `JobFailed`."""
        self._slots = _slots(spark)
        nodes = max((run.spec.nodes for run in runs if run.spec), default=0)
        if nodes > (most := MEMBERS_PER_SLOT * self._slots):
            reason = f"starts at most {most} processes on {self._slots} cores, not {nodes}: give a larger --master"
            raise ExperimentInvalidError(file, f"--sockets {reason}")

    def at_once(self, spark: SparkSession) -> int:
        return 1

    def rows(self, spark: SparkSession, runs: Sequence[LabRun], wishes: task.Wishes, overdue: Path | None) -> DataFrame:
        order = task.JobOrder.of(runs, wishes)
        tasks = min([self._slots, *(run.spec.nodes for run in runs if run.spec)])
        told = spark.range(tasks, numPartitions=tasks).mapInArrow(partial(_host, order), "told binary", barrier=True)
        return told.repartition(1).mapInArrow(partial(_judge, order), records.COLUMNS)


def _slots(spark: SparkSession) -> int:
    """How many tasks can run at once, as soon as there is an executor."""
    if not is_connect(spark) and not on_this_machine(spark):
        with jobs.named_failures():
            spark.range(1).collect()  # waits for an executor
    return jobs.slots(spark)


def _mistakes(run: LabRun) -> Iterator[str]:
    spec = run.spec
    if spec is None:
        yield "needs a [run]"
        return
    if (spec.until_ns or 0) > LONGEST_S * 1e9:
        yield f"runs for at most {LONGEST_S:g} s: lower run.until_ns"
    given = [f"run.{name}" for name in ("thinking", "overlay") if getattr(spec, name)]
    if not all(isinstance(each, Crash) and each == Crash(each.process, each.at_ns) for each in spec.faults):
        given.append("run.faults other than a crash for good")
    plain = msgspec.structs.asdict(Network(delay=spec.network.delay, tick_ns=spec.network.tick_ns))
    given += [f"run.network.{name}" for name, usual in plain.items() if getattr(spec.network, name) != usual]
    if isinstance(spec.workload, Stream) or getattr(spec.workload, "preset", False):
        given.append("subscribers that are preset")
    for name in given:
        yield f"cannot have {name}: of the model it applies only network.delay and crashes"
    for name in run.probes.keys() & PROBES.keys() - set(PROBES_ON_SOCKETS):
        yield f"cannot have the probe {name}, which looks into the simulator; it has {', '.join(PROBES_ON_SOCKETS)}"


def _host(order: task.JobOrder, inputs: Iterable[object]) -> Iterator[pa.RecordBatch]:
    """A task of the barrier stage. It yields a pickled row for each thing that `conduct` tells, and at least one."""
    from pyspark import BarrierTaskContext  # noqa: PLC0415 - the client package of Spark Connect has none

    for _ in inputs:  # Spark ends a worker that leaves input unread
        pass
    context = BarrierTaskContext.get()
    runs, wishes = order.opened()
    number = context.partitionId()
    host = socket.gethostbyname(context.getTaskInfos()[number].address.rpartition(":")[0])
    for told in conduct(runs[0], wishes, number, host, context.allGather) if runs else [None]:
        yield pa.record_batch([pa.array([pickle.dumps(told)], pa.binary())], names=["told"])


def _judge(order: task.JobOrder, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    told = [pickle.loads(each) for batch in batches for each in batch[0].to_pylist()]
    yield from task.carry_out(order, 0, (), partial(replay, told))
