"""Spare probes: measured though the experiment does not name them, so that naming one later repeats no run.

These probes are not measured as spares:

- `links`, `state` and `timeline`, which always need an option;
- `cpu` and other probes of the machine's time. An experiment that names one has no spare probes;
- a user's probe that schedules calls or sends. As a spare it may read only the simulator's `queue.now`, `counters`,
  `ended`, `members`, `network`, `roster`, `seed`, `stack` and `hosts[name].process`;
- a spare that raised, or whose samples at broadcasts took over two seconds and over half of the run.
"""

import contextlib
import sys
from collections.abc import Callable, Iterable, Mapping
from time import process_time
from typing import Any, Final, override

from causalcast.lab.errors import MeasurementError
from causalcast.lab.metrics import PROBES, Measured, Probe, probe
from causalcast.lab.metrics.base import checked, is_timed
from causalcast.model import ProcessId, Tag
from causalcast.simulation import Simulator

FREE_SECONDS: Final = 2.0
"""Beyond this CPU time, a spare probe is dropped if its samples at broadcasts take longer than the rest of the run."""

_NEVER_FAILING: Final = ("latency", "reach", "traffic", "pings")
"""Their hooks are called without a guard, which would cost as much as they do."""
_HOOKS: Final = ("published", "row_sent", "sent", "received", "handled", "delivered", "stable", "taken", "reset")


def spare_names(modules: Iterable[str]) -> list[str]:
    """The library's probes and those that these imported modules define, without the timed ones."""
    kinds = dict(PROBES)
    for module in modules:
        for name, kind in getattr(sys.modules.get(module), "__dict__", {}).items():
            if isinstance(kind, type) and kind.__module__ == module and Probe in kind.__mro__:
                kinds[f"{module}:{name}"] = kind
    names = []
    for name, kind in kinds.items():
        with contextlib.suppress(AttributeError, TypeError):  # a base class or a draft, without usable metrics
            names += [] if is_timed(kind) else [name]
    return names


class Spare(Probe):
    """A probe with its default options that is dropped, not the run, if it raises. It then measures nothing."""

    metrics = ()

    def __init__(self, name: str) -> None:
        self.failed = False
        self._own = name not in PROBES
        self._began = process_time()
        self._spent = 0.0
        self._probe: Probe = self._guarded(probe)(name, {})
        if not self.failed:
            self.at = self._probe.at
            for hook in _HOOKS:
                method = getattr(self._probe, hook)
                setattr(self, hook, method if name in _NEVER_FAILING else self._guarded(method))

    @override
    def wants(self, hook: str) -> bool:
        return not self.failed and self._probe.wants(hook)

    @override
    def begin(self, simulator: Simulator) -> None:
        if not self.failed:
            self._guarded(self._probe.begin)(_to_read(simulator) if self._own else simulator)

    @override
    def broadcast(self, process: ProcessId, tag: Tag) -> None:
        # Here `memory` walks all unstable messages, which is quadratic in a long burst.
        before = process_time()
        self._guarded(self._probe.broadcast)(process, tag)
        now = process_time()
        self._spent += now - before
        self.failed |= self._spent > max(FREE_SECONDS, (now - self._began) / 2)

    @override
    def result(self) -> Mapping[str, Measured]:
        return self._guarded(lambda: checked(self._probe))() or {}

    def _guarded(self, method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: object) -> Any:
            try:
                return None if self.failed else method(*arguments)
            except TimeoutError:  # the run's limit
                raise
            except Exception:  # an experiment that names the probe gets this error
                self.failed = True
                return None

        return call


class _View:
    """Some attributes of an object, to be read."""

    def __init__(self, target: object, *names: str, **parts: object) -> None:
        vars(self).update(parts, _target=target, _names=names)

    def __getattr__(self, name: str) -> Any:
        if name not in self._names:
            raise MeasurementError(f"a probe that is not named cannot use {name!r}")
        return getattr(self._target, name)

    @override
    def __setattr__(self, name: str, value: object) -> None:
        raise MeasurementError(f"a probe that is not named cannot set {name!r}")


def _to_read(simulator: Simulator) -> _View:
    """The simulator without the means to schedule, send or draw: code that nobody asked for must not change a run."""
    hosts = {name: _View(host, "name", "process", "now_ns") for name, host in simulator.hosts.items()}
    plain = ("counters", "ended", "members", "network", "roster", "seed", "stack")
    return _View(simulator, *plain, hosts=hosts, queue=_View(simulator.queue, "now"))
