"""One task of a sweep: a run, what it measured, and where asked its trace."""

from __future__ import annotations

import contextlib
import signal
import threading
import time
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from causalcast.lab.metrics import CALCULATIONS, ENDED, arguments, probe
from causalcast.lab.metrics.base import checked
from causalcast.lab.sweeps import records
from causalcast.lab.sweeps.code import importable
from causalcast.lab.sweeps.observe import prepare
from causalcast.lab.sweeps.spare import Spare
from causalcast.model.loading import describe
from causalcast.simulation.simulator.failure import failure_text
from causalcast.trace import ParquetWriter
from causalcast.whole_files import put_in_place

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from causalcast.lab.metrics import Measured
    from causalcast.lab.sweeps.grid import LabRun
    from causalcast.trace.writer import TraceSink

CPU_LIMIT: Final = 3600.0
"""Seconds of CPU time that one run of a sweep may take unless told otherwise."""


class Failure(NamedTuple):
    """A run that did not come to its end."""

    run: LabRun
    reason: str


def measure(run: LabRun, trace: TraceSink | None = None) -> records.RunRecord:
    """Carry out a run in this process, and return what was measured."""
    started = time.process_time()
    measured: dict[str, Measured] = {
        name: CALCULATIONS[name](**arguments(name, run.parameters)) for name in run.calculate
    }
    by_probe = {"": measured}
    if run.spec is not None:
        asked = {run.marks[name]: probe(name, options) for name, options in run.probes.items()}
        standard = {mark: Spare(name) for name, mark in run.standard.items()}
        simulator = prepare(run.spec, run.seed, [*asked.values(), *standard.values()], trace)
        simulator.run(until_ns=run.spec.until_ns)
        measured[ENDED.name] = simulator.ended
        by_probe |= {mark: checked(each) for mark, each in asked.items()}
        for mark, each in standard.items():
            found = dict(each.result())
            if not each.failed:
                by_probe[mark] = found
    measured = records.chosen(by_probe, run.marks.values())
    return records.RunRecord(run.key, run.parameters, run.seed, measured, time.process_time() - started, by_probe)


def execute(run: LabRun, folder: Path, traces: Path | None, cpu_limit: float = CPU_LIMIT) -> Failure | None:
    """Run it, and leave its files in these folders: what is there is whole, and the record comes last."""
    try:
        with importable(run.own), _limited(cpu_limit):
            if traces is None or run.spec is None:
                record = measure(run)
            else:
                hidden = traces / f".{run.key}{records.SUFFIX}"
                with ParquetWriter(hidden) as writer:
                    record = measure(run, writer)
                put_in_place(hidden, records.path_of(traces, run.key))
        if records.path_of(folder, run.key).exists():
            record = msgspec.structs.replace(record, by_probe=records.read(folder, run.key).by_probe | record.by_probe)
        records.write(record, folder)
    except Exception as error:  # one run of many: the others go on, and the sweep ends with what went wrong
        return Failure(run, failure_text(error) or describe(error))
    return None


@contextlib.contextmanager
def _limited(seconds: float) -> Iterator[None]:
    """Raise `TimeoutError` after so much CPU time, also inside a protocol's own endless loop; 0 is no limit."""
    if threading.current_thread() is not threading.main_thread():  # Spark runs tasks in the main one
        yield
        return

    def expire(*_: object) -> None:
        raise TimeoutError(f"more than {seconds:g} CPU s; set until_ns, or raise --cpu-limit")

    before = signal.signal(signal.SIGVTALRM, expire)
    signal.setitimer(signal.ITIMER_VIRTUAL, seconds, 1.0)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, before)
