"""What can be measured: probes, which observe a run, and calculations, which need none.

To add one: a subclass of `Probe` with its `metrics`, or a function of parameters, and a line in the registry here.
A probe of one's own needs no such line: an experiment names it as `module:Class`.
"""

import inspect
from collections.abc import Iterable, Mapping
from typing import Any, Final

from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics.base import Measured, Metric, Probe
from causalcast.lab.metrics.flow import Latency, Traffic
from causalcast.lab.metrics.formulas import CALCULATIONS as FORMULAS
from causalcast.lab.metrics.hypercube import HYPERCUBE_CALCULATIONS
from causalcast.lab.metrics.metadata import Entries, Memory, MetadataBytes
from causalcast.lab.metrics.order import CauseWait, Order
from causalcast.lab.metrics.overlay import Comings, Links, Openings, Pings, Redundancy, Tables
from causalcast.lab.metrics.overlay_cases import OVERLAY_CALCULATIONS
from causalcast.lab.metrics.packets import Dependencies, Packets, Waits
from causalcast.lab.metrics.reach import Reach
from causalcast.lab.metrics.replay import MemberReplay
from causalcast.lab.metrics.state import State
from causalcast.lab.metrics.timeline import Timeline
from causalcast.lab.metrics.topics import TOPIC_CALCULATIONS, Brokers, PublicationProbe, Queues, Reception, Trees, Ways
from causalcast.lab.metrics.tree_cases import TREE_CALCULATIONS
from causalcast.lab.metrics.unsent import Unsent
from causalcast.lab.metrics.work import Cpu, Operations
from causalcast.model import CausalcastError
from causalcast.model.loading import LoadError, load

__all__ = [
    "AUDIT",
    "CALCULATIONS",
    "PROBES",
    "Histogram",
    "Measured",
    "Metric",
    "MetricOptionsError",
    "Metrics",
    "Probe",
]

PROBES: Final[dict[str, type[Probe]]] = {
    "brokers": Brokers,
    "cause_wait": CauseWait,
    "comings": Comings,
    "cpu": Cpu,
    "dependencies": Dependencies,
    "entries": Entries,
    "latency": Latency,
    "links": Links,
    "memory": Memory,
    "metadata": MetadataBytes,
    "openings": Openings,
    "operations": Operations,
    "order": Order,
    "packets": Packets,
    "pings": Pings,
    "publications": PublicationProbe,
    "queues": Queues,
    "reach": Reach,
    "reception": Reception,
    "redundancy": Redundancy,
    "replay": MemberReplay,
    "state": State,
    "tables": Tables,
    "timeline": Timeline,
    "traffic": Traffic,
    "trees": Trees,
    "waits": Waits,
    "ways": Ways,
}
CALCULATIONS: Final = FORMULAS | TOPIC_CALCULATIONS | HYPERCUBE_CALCULATIONS | OVERLAY_CALCULATIONS | TREE_CALCULATIONS

AUDIT: Final = Metric("findings", "findings", "what the audit finds wrong in the trace of the run")
"""Measured wherever traces are written."""
ENDED: Final = Metric("ended", "", "why the run ended: quiescent, until, idle or endless")
LATENESS: Final = Metric(
    "timer_lateness_ns", "ns", "on sockets, the 90th percentile of how late the workload's timers came", repeats=False
)
CLOCK_ERROR: Final = Metric(
    "clock_error_ns", "ns", "on sockets, the most that two members' corrected clocks differ", repeats=False
)


class MetricOptionsError(CausalcastError, ValueError):
    """A probe with options, or a calculation with parameters, that it does not take."""


class Metrics:
    """The metrics of one experiment, by name."""

    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics = {metric.name: metric for metric in metrics}

    def find(self, name: str) -> Metric | None:
        """What is known of the metric called `name`; `None` where no probe or calculation yields it."""
        return self._metrics.get(name) or self._metrics.get(f"{name.partition('.')[0]}.*")


def metrics_of(probes: Iterable[str], calculations: Iterable[str]) -> Metrics:
    """The metrics that these yield together, and what the audit adds."""
    found = [AUDIT, ENDED, CLOCK_ERROR, LATENESS, *Unsent.metrics]
    for name in probes:
        found.extend(probe_class(name).metrics)
    for name in calculations:
        found.append(Metric(name, "", (inspect.getdoc(CALCULATIONS[name]) or "").partition("\n")[0]))
    return Metrics(found)


def probe_class(name: str) -> type[Probe]:
    """A probe of the registry, or the class of `module:Class`. Raises `LoadError`."""
    kind = PROBES.get(name) or load(name)
    if not (isinstance(kind, type) and issubclass(kind, Probe) and hasattr(kind, "metrics")):
        raise LoadError(f"{name} is no probe: derive it from causalcast.lab.metrics.Probe, and give it `metrics`")
    return kind


def probe(name: str, options: Mapping[str, Any]) -> Probe:
    """A probe for one run. Raises `MetricOptionsError`."""
    kind = probe_class(name)
    known = list(inspect.signature(kind).parameters)
    for option in options:
        if option not in known:
            there = f"; it takes {', '.join(known)}" if known else "; it takes none"
            raise MetricOptionsError(f"probes.{name}: it has no option {option!r}{there}")
    try:
        return kind(**options)
    except (TypeError, ValueError) as error:
        raise MetricOptionsError(f"probes.{name}: {error}") from None


def arguments(name: str, parameters: Mapping[str, Any], seed: int = 1) -> dict[str, Any]:
    """What the calculation `name` takes of a cell's parameters and a run's `seed`. Raises `MetricOptionsError`."""
    offered = {"seed": seed, **parameters}
    chosen = {}
    for parameter in inspect.signature(CALCULATIONS[name]).parameters:
        if parameter not in offered:
            raise MetricOptionsError(f"calculate: {name!r} needs a parameter called {parameter!r}")
        chosen[parameter] = offered[parameter]
    return chosen
