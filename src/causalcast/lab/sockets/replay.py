"""This module merges the logs of a run's members by their corrected times, and plays them to the probes.

So a probe costs the run nothing, sees all members as it does in the simulator, and cannot look into a process.
"""

from __future__ import annotations

import heapq
from operator import itemgetter
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import msgspec

from causalcast.lab.errors import MeasurementError
from causalcast.lab.metrics import CALCULATIONS, CLOCK_ERROR, ENDED, LATENESS, arguments, probe
from causalcast.lab.metrics.base import Interests, checked
from causalcast.lab.sockets import member
from causalcast.lab.sweeps import records, task
from causalcast.lab.sweeps.events import EventProbe
from causalcast.model import Delivered, Roster
from causalcast.protocols import stack
from causalcast.simulation import process_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from causalcast.lab.metrics import Measured, Probe
    from causalcast.lab.model.spec import RunSpec
    from causalcast.lab.sockets.conduct import MemberReport
    from causalcast.lab.sweeps.grid import LabRun
    from causalcast.trace import TraceEvent, TraceSink


def replay(
    told: Sequence[MemberReport | str], run: LabRun, trace: TraceSink | None, events: TraceSink | None
) -> records.RunRecord:
    """Do what `task.measure` does, given what `conduct` has told. Raises `MeasurementError`, or as a probe does."""
    if failure := next((each for each in told if isinstance(each, str)), None):
        raise MeasurementError(failure)
    reports = [each for each in told if not isinstance(each, str)]
    spec = run.spec
    assert spec is not None
    probes = {run.marks[name]: probe(name, options) for name, options in run.probes.items()}
    noting = EventProbe(events) if events else None
    watching = [*probes.values(), *([noting] if noting else ())]
    view = _Simulator(spec, run.seed)
    for each in watching:
        each.begin(view)  # type: ignore[arg-type]
    logs = [member.loads(report.log, view.stack) for report in reports]
    calls = heapq.merge(*map(_in_time_of_run, reports, logs), key=itemgetter(0))
    _play(_in_causal_order(calls), watching, task.joined(trace, events), view, spec)
    view.ended = reports[0].ended
    errors = {report.task: report.clock.error_ns for report in reports}
    own: dict[str, Measured] = {
        name: CALCULATIONS[name](**arguments(name, run.parameters, run.seed)) for name in run.calculate
    }
    own |= {ENDED.name: view.ended, CLOCK_ERROR.name: float(sum(sorted(errors.values())[-2:]))}
    late_ns = sorted(each for log in logs for each in log.late_ns)
    own[LATENESS.name] = float(late_ns[len(late_ns) * 9 // 10]) if late_ns else None
    by_probe = {"": own} | {mark: checked(each) for mark, each in probes.items()}
    seconds = sum(log.seconds for log in logs)
    measured = records.chosen(by_probe, probes)
    return records.RunRecord(
        run.key, run.parameters, run.seed, measured, seconds, by_probe, notes=noting.notes if noting else None
    )


class _Simulator:
    """What a probe may read of the simulator that there is not."""

    def __init__(self, spec: RunSpec, seed: int) -> None:
        self.stack = stack(spec.stack)
        self.network = spec.network
        self.seed = seed
        self.layout = spec.layout(seed)
        self.ended = ""
        self.roster = Roster(process_names(spec.nodes))
        self.members = self.roster
        self.queue = SimpleNamespace(now=0)
        present = SimpleNamespace(process=SimpleNamespace(membership=SimpleNamespace()))
        self.hosts = dict.fromkeys(self.roster, present)

    def __getattr__(self, name: str) -> Any:
        raise MeasurementError(f"on sockets a probe has no simulator.{name}")


def _in_time_of_run(report: MemberReport, log: member.MemberLog) -> Iterator[member.Call]:
    return ((report.clock.corrected(time_ns) - report.zero_ns, hook, given) for time_ns, hook, given in log.calls)


def _in_causal_order(calls: Iterable[member.Call]) -> Iterator[member.Call]:
    """Pass the calls on. Raises `MeasurementError` at a delivery before its broadcast, which probes would leave out."""
    published = set()
    for call in calls:
        _, hook, (process, *given) = call
        if hook == "published":
            published.add((given[1], given[0].dot))
        elif hook == "taken" and isinstance(given[0], Delivered):
            message = given[0].message
            if (message.topic, message.tag.dot) not in published:
                raise MeasurementError(
                    f"{process} delivers {message.tag.dot} before its broadcast, even by the corrected clocks: "
                    "raise network.delay above their error"
                )
        yield call


def _play(
    calls: Iterable[member.Call], probes: Sequence[Probe], sink: TraceSink | None, view: _Simulator, spec: RunSpec
) -> None:
    """Tell the probes what happened from time 0 to `until_ns`. The trace also gets the earlier rows, at time 0."""
    wanting = {hook: [each for each in probes if each.wants(hook)] for hook in member.HOOKS}
    interests = Interests(view.stack)
    warming = spec.warmup_ns > 0
    for now, hook, given in calls:
        if now > (spec.until_ns or now):
            break
        view.queue.now = now
        if warming and now >= spec.warmup_ns:
            warming = False
            for each in probes:
                each.reset()
        if hook == member.ROW:
            row: TraceEvent = given[1]
            if row.event == "crash":
                view.hosts[row.process] = SimpleNamespace(absent=True)
            if sink is not None:
                sink.write(msgspec.structs.replace(row, time_ns=max(now, 0)))
        elif now >= 0:
            if hook == "taken":
                given = given[0], interests.passed(*given)  # noqa: PLW2901
            for each in wanting[hook]:
                if hook not in member.AT_PROCESSES or each.at is None or view.roster.slot(given[0]) in each.at:
                    getattr(each, hook)(*given)
    for each in probes if warming else ():
        each.reset()
