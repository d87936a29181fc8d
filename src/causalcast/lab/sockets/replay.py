"""This module merges the logs of a run's members by their corrected times, and plays them to the probes."""

import heapq
from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter

from causalcast.lab.deployed.log import Call
from causalcast.lab.deployed.playback import Playback
from causalcast.lab.errors import MeasurementError
from causalcast.lab.metrics import CLOCK_ERROR, LATENESS
from causalcast.lab.sockets import member
from causalcast.lab.sockets.conduct import MemberReport
from causalcast.lab.sweeps.grid import LabRun
from causalcast.lab.sweeps.records import RunRecord
from causalcast.model import Delivered
from causalcast.protocols import stack
from causalcast.trace import TraceSink


def replay(
    told: Sequence[MemberReport | str], run: LabRun, trace: TraceSink | None, events: TraceSink | None
) -> RunRecord:
    """Do what `task.measure` does, given what `conduct` has told. Raises `MeasurementError`, or as a probe does."""
    if failure := next((each for each in told if isinstance(each, str)), None):
        raise MeasurementError(failure)
    reports = [each for each in told if not isinstance(each, str)]
    assert run.spec is not None
    playback = Playback(run, trace, events)
    logs = [member.loads(report.log, stack(run.spec.stack)) for report in reports]
    playback.play(_in_causal_order(heapq.merge(*map(_in_time_of_run, reports, logs), key=itemgetter(0))))
    errors = {report.task: report.clock.error_ns for report in reports}
    late_ns = sorted(each for log in logs for each in log.late_ns)
    more = {
        CLOCK_ERROR.name: float(sum(sorted(errors.values())[-2:])),
        LATENESS.name: float(late_ns[len(late_ns) * 9 // 10]) if late_ns else None,
    }
    return playback.record(reports[0].ended, sum(log.seconds for log in logs), more)


def _in_time_of_run(report: MemberReport, log: member.MemberLog) -> Iterator[Call]:
    return (call._replace(time_ns=report.clock.corrected(call.time_ns) - report.zero_ns) for call in log.calls)


def _in_causal_order(calls: Iterable[Call]) -> Iterator[Call]:
    """Pass the calls on. Raises `MeasurementError` at a delivery before its broadcast, which probes would leave out."""
    published = set()
    for call in calls:
        _, hook, (process, *given), _ = call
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
