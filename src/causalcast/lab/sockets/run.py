"""Runs on real processes: one process for each member, on loopback, one run after the other.

The members only write down what happens. Afterwards their logs are merged by time and played to the probes, so a probe
costs the run nothing, sees all members as it does in the simulator, and cannot look into a process.
"""

from __future__ import annotations

import contextlib
import heapq
import multiprocessing
import time
from operator import itemgetter
from statistics import fmean
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

import msgspec

from causalcast.lab.errors import ExperimentInvalidError, MeasurementError
from causalcast.lab.experiment import QUANTILES, Scalar
from causalcast.lab.histogram import reading_order
from causalcast.lab.metrics import CALCULATIONS, ENDED, PROBES, arguments, probe
from causalcast.lab.metrics.base import checked
from causalcast.lab.sockets import member
from causalcast.lab.sweeps import records
from causalcast.lab.sweeps.code import importable
from causalcast.lab.sweeps.summary import USUAL, Summary, SummaryCell
from causalcast.lab.sweeps.sweep import SweepProgress, Swept
from causalcast.lab.sweeps.task import Failure
from causalcast.model import Roster
from causalcast.model.loading import describe
from causalcast.protocols import stack
from causalcast.simulation import Network, Stream, process_names
from causalcast.waiting import SLOW_POLL_S, block_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from multiprocessing.connection import Connection
    from pathlib import Path

    from causalcast.lab.metrics import Measured, Probe
    from causalcast.lab.model.spec import RunSpec
    from causalcast.lab.sweeps.grid import LabRun

MOST_NODES: Final = 32
"""Each is an interpreter of about 50 MB."""
PROBES_ON_SOCKETS: Final = ("cause_wait", "latency", "order", "reach", "traffic")
"""The library's probes that need nothing but the hooks."""
QUIET_S: Final = 2.0
"""Without `until_ns`, a run ends once no application has had plans or events for so long."""
LONGEST_S: Final = 600.0
"""The longest time that one run may take."""
PATIENCE_S: Final = 60.0
"""How long a member may take to answer, and the group to connect."""
START_DELAY_S: Final = 1.0
"""The time from the order to start until the start, within which every member must have got the order."""
ACTIVITY_S: Final = 0.25
"""How often the members are asked when they were last active."""
_AT_PROCESSES: Final = ("received", "handled", "delivered", "stable")
_HOOKS: Final = ("broadcast", "published", "sent", "taken", *_AT_PROCESSES)


class Beside(msgspec.Struct, frozen=True):
    """One statistic of one cell, as the mean over the seeds, by the simulator and on sockets."""

    parameters: dict[str, Scalar]
    metric: str
    statistic: str
    simulator: float | None
    sockets: float | None


def beside(simulated: Summary, real: Summary) -> list[Beside]:
    """The numbers of two summaries of the same runs, without the percentiles that distributions are drawn from."""

    def mean(cell: SummaryCell, metric: str, statistic: str) -> float | None:
        found = [each for each in cell.measured.get(metric, {}).get(statistic, ()) if isinstance(each, int | float)]
        return fmean(found) if found else None

    rows = (
        Beside(one.parameters, metric, statistic, mean(one, metric, statistic), mean(other, metric, statistic))
        for one, other in zip(simulated.cells, real.cells, strict=True)
        for metric in sorted(one.measured | other.measured)
        for statistic in sorted((one.measured | other.measured)[metric], key=reading_order)
        if statistic in USUAL or statistic not in QUANTILES
    )
    return [row for row in rows if row.simulator or row.sockets]


def check(tasks: Sequence[LabRun], file: str) -> None:
    """Raise `ExperimentInvalidError` for what real processes cannot do."""
    for run in tasks:
        for mistake in _mistakes(run):
            raise ExperimentInvalidError(file, f"--sockets {mistake}")


def _mistakes(run: LabRun) -> Iterator[str]:
    spec = run.spec
    if spec is None:
        yield "needs a [run]"
        return
    if spec.nodes > MOST_NODES:
        yield f"starts at most {MOST_NODES} processes, not {spec.nodes}"
    if (spec.until_ns or 0) > LONGEST_S * 1e9:
        yield f"runs for at most {LONGEST_S:g} s: lower run.until_ns"
    given = [f"run.{name}" for name in ("faults", "thinking", "overlay") if getattr(spec, name)]
    plain = msgspec.structs.asdict(Network(delay=spec.network.delay, tick_ns=spec.network.tick_ns))
    given += [f"run.network.{name}" for name, usual in plain.items() if getattr(spec.network, name) != usual]
    if isinstance(spec.workload, Stream) or getattr(spec.workload, "preset", False):
        given.append("subscribers that are preset")
    for name in given:
        yield f"cannot have {name}: of the model it applies only network.delay"
    for name in run.probes.keys() & PROBES.keys() - set(PROBES_ON_SOCKETS):
        yield f"cannot have the probe {name}, which looks into the simulator; it has {', '.join(PROBES_ON_SOCKETS)}"


def sweep(tasks: Sequence[LabRun], folder: Path, progress: Callable[[SweepProgress], None]) -> Swept:
    """Bring every run that has no record in `folder` to its end."""
    missing = [run for run in tasks if not records.holds(folder, run.key, run.marks.values())]
    failures = []
    for position, run in enumerate(missing):
        progress(SweepProgress(position, len(missing), "Running on sockets"))
        try:
            with importable(run.own):
                records.write(measure(run), folder)
        except Exception as error:  # one run of many: the others go on
            failures.append(Failure(run, str(error) if isinstance(error, MeasurementError) else describe(error)))
    return Swept(len(missing) - len(failures), len(tasks) - len(missing), tuple(failures), ())


def measure(run: LabRun) -> records.RunRecord:
    """Run it on real processes. Raises `MeasurementError`, and what a probe raises."""
    spec = run.spec
    assert spec is not None
    probes = {run.marks[name]: probe(name, options) for name, options in run.probes.items()}
    view = _Simulator(spec, run.seed)
    for each in probes.values():
        each.begin(view)  # type: ignore[arg-type]
    hooks = [hook for hook in _HOOKS if any(each.wants(hook) for each in probes.values())]
    with _started(spec, run.seed, hooks) as pipes:
        zero_ns, view.ended = _conduct(pipes, spec)
        logs, seconds = zip(*(_ask(name, pipe, "report") for name, pipe in pipes.items()), strict=True)
    calls = heapq.merge(*(member.loads(log, view.stack) for log in logs), key=itemgetter(0))
    _play(calls, list(probes.values()), view, spec, zero_ns)
    own: dict[str, Measured] = {name: CALCULATIONS[name](**arguments(name, run.parameters)) for name in run.calculate}
    by_probe = {"": own | {ENDED.name: view.ended}} | {mark: checked(each) for mark, each in probes.items()}
    return records.RunRecord(
        run.key, run.parameters, run.seed, records.chosen(by_probe, probes), sum(seconds), by_probe
    )


class _Simulator:
    """What a probe may read of the simulator that there is not."""

    def __init__(self, spec: RunSpec, seed: int) -> None:
        self.stack = stack(spec.stack)
        self.network = spec.network
        self.seed = seed
        self.ended = ""
        self.roster = Roster(process_names(spec.nodes))
        self.members = self.roster
        self.queue = SimpleNamespace(now=0)
        present = SimpleNamespace(process=SimpleNamespace(membership=SimpleNamespace()))
        self.hosts = dict.fromkeys(self.roster, present)

    def __getattr__(self, name: str) -> Any:
        raise MeasurementError(f"on sockets a probe has no simulator.{name}")


@contextlib.contextmanager
def _started(spec: RunSpec, seed: int, hooks: Sequence[str]) -> Iterator[dict[str, Connection]]:
    context = multiprocessing.get_context("spawn")
    pipes = {}
    with contextlib.ExitStack() as ending:
        for name in process_names(spec.nodes):
            pipes[name], theirs = context.Pipe()
            process = context.Process(target=member.main, args=(theirs, name, spec, seed, hooks), daemon=True)
            process.start()
            theirs.close()
            for step in (pipes[name].close, process.join, process.kill):
                ending.callback(step)
        yield pipes


def _ask(name: str, pipe: Connection, command: str, *given: object) -> Any:
    try:
        pipe.send((command, given))
        error, answer = pipe.recv() if pipe.poll(PATIENCE_S) else (f"no answer for {PATIENCE_S:g} s", None)
    except (EOFError, OSError):
        error = "its process has ended"
    if error:
        raise MeasurementError(f"{name}: {error}")
    return answer


def _conduct(pipes: dict[str, Connection], spec: RunSpec) -> tuple[int, str]:
    """Form the group and let it run; returns the moment that was time 0, and why it ended."""

    def ask_all(command: str, *given: object) -> list[Any]:
        return [_ask(name, pipe, command, *given) for name, pipe in pipes.items()]

    ask_all("open", dict(zip(pipes, ask_all("listen"), strict=True)))
    deadline = time.monotonic() + PATIENCE_S
    if not block_until(lambda: all(ask_all("connected")), every_s=SLOW_POLL_S, deadline=deadline):
        raise MeasurementError(f"the members did not connect within {PATIENCE_S:g} s")
    zero_ns = time.monotonic_ns() + round(START_DELAY_S * 1e9)
    ask_all("start", zero_ns)
    while (now_ns := time.monotonic_ns()) - zero_ns < (spec.until_ns or LONGEST_S * 1e9):
        is_quiet = now_ns - max(ask_all("active")) > QUIET_S * 1e9
        if is_quiet and spec.until_ns is None:
            return zero_ns, "quiescent"
        time.sleep(ACTIVITY_S)
    if spec.until_ns is None:
        raise MeasurementError(f"the run did not end within {LONGEST_S:g} s: send fewer messages, or set until_ns")
    ask_all("active")
    return zero_ns, "until"


def _play(calls: Iterable[member.Call], probes: Sequence[Probe], view: _Simulator, spec: RunSpec, zero_ns: int) -> None:
    """Tell the probes what happened from time 0 to `until_ns`."""
    wanting = {hook: [each for each in probes if each.wants(hook)] for hook in _HOOKS}
    warming = spec.warmup_ns > 0
    for time_ns, hook, given in calls:
        now = time_ns - zero_ns
        view.queue.now = now
        if now < 0 or now > (spec.until_ns or now):
            continue
        if warming and now >= spec.warmup_ns:
            warming = False
            for each in probes:
                each.reset()
        for each in wanting[hook]:
            if hook not in _AT_PROCESSES or each.at is None or view.roster.slot(given[0]) in each.at:
                getattr(each, hook)(*given)
    for each in probes if warming else ():
        each.reset()
