"""Plays the calls that real members have logged to the probes of their run.

So a probe costs the run nothing, sees all members as it does in the simulator, and cannot look into a process.
"""

from collections.abc import Iterable, Mapping
from types import SimpleNamespace
from typing import Any

import msgspec

from causalcast.lab.deployed.log import AT_PROCESSES, HOOKS, ROW, Call
from causalcast.lab.errors import MeasurementError
from causalcast.lab.metrics import CALCULATIONS, ENDED, Measured, arguments, probe
from causalcast.lab.metrics.base import Interests, checked
from causalcast.lab.model.spec import RunSpec
from causalcast.lab.sweeps import records, task
from causalcast.lab.sweeps.events import EventProbe
from causalcast.lab.sweeps.grid import LabRun
from causalcast.protocols import stack
from causalcast.trace import TraceEvent, TraceSink


class Playback:
    """The probes and the sinks of one run. See `task.measure` for `trace` and `events`."""

    def __init__(self, run: LabRun, trace: TraceSink | None, events: TraceSink | None) -> None:
        assert run.spec is not None
        self._run = run
        self._spec = run.spec
        self._sink = task.joined(trace, events)
        self._probes = {run.marks[name]: probe(name, options) for name, options in run.probes.items()}
        self._noting = EventProbe(events) if events else None
        self._implied = task.implied_probes(run)
        self._watching = [*self._probes.values(), *self._implied, *([self._noting] if self._noting else ())]
        self._view = _Simulator(run.spec, run.seed)
        self._interests = Interests(self._view.stack)
        self._is_warming = run.spec.warmup_ns > 0
        for each in self._watching:
            each.begin(self._view)  # type: ignore[arg-type]
        self._wanting = {hook: [each for each in self._watching if each.wants(hook)] for hook in HOOKS}

    def play(self, calls: Iterable[Call]) -> None:
        """Tell the probes what happened from time 0 to `until_ns`. The trace also gets the earlier rows, at time 0."""
        view = self._view
        for now, hook, given, waited_ns in calls:
            if now > (self._spec.until_ns or now):
                break
            view.queue.now = now
            if now >= self._spec.warmup_ns:
                self._end_warmup()
            view.queue.now -= waited_ns
            if hook == ROW:
                self._write(given[1])
            elif now >= 0:
                told = (given[0], self._interests.passed(*given)) if hook == "taken" else given
                for each in self._wanting[hook]:
                    if hook not in AT_PROCESSES or each.at is None or view.roster.slot(given[0]) in each.at:
                        getattr(each, hook)(*told)

    def record(self, ended: str, seconds: float, more: Mapping[str, Measured]) -> records.RunRecord:
        """Return what the probes have measured, and `more` metrics of the run itself."""
        run = self._run
        self._end_warmup()
        self._view.ended = ended
        own = {name: CALCULATIONS[name](**arguments(name, run.parameters, run.seed)) for name in run.calculate}
        for each in self._implied:
            own |= checked(each)
        by_probe = {"": {**own, ENDED.name: ended, **more}}
        by_probe |= {mark: checked(each) for mark, each in self._probes.items()}
        measured = records.chosen(by_probe, self._probes)
        notes = self._noting.notes if self._noting else None
        return records.RunRecord(run.key, run.parameters, run.seed, measured, seconds, by_probe, notes=notes)

    def _write(self, row: TraceEvent) -> None:
        if row.event == "crash":
            self._view.hosts[row.process] = SimpleNamespace(absent=True)
        if self._sink is not None:
            self._sink.write(msgspec.structs.replace(row, time_ns=max(self._view.queue.now, 0)))

    def _end_warmup(self) -> None:
        if self._is_warming:
            self._is_warming = False
            for each in self._watching:
                each.reset()


class _Simulator:
    """What a probe may read of the simulator that there is not."""

    def __init__(self, spec: RunSpec, seed: int) -> None:
        self.stack = stack(spec.stack)
        self.network = spec.network
        self.seed = seed
        self.ended = ""
        self.layout = spec.layout(seed)
        self.schedule = spec.schedule(seed)
        self.roster = self.layout.roster
        self.members = self.layout.members
        self.queue = SimpleNamespace(now=0)
        present = SimpleNamespace(process=SimpleNamespace(membership=SimpleNamespace()))
        self.hosts = dict.fromkeys(self.roster, present)

    def __getattr__(self, name: str) -> Any:
        raise MeasurementError(f"with --hosts and --sockets, a probe has no simulator.{name}")
