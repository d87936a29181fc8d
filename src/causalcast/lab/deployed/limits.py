"""What runs of real members cannot do. An engine refuses each such part by name, and never ignores it."""

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from causalcast.lab.errors import ExperimentInvalidError
from causalcast.lab.metrics import PROBES
from causalcast.lab.sweeps.grid import Engine, LabRun
from causalcast.simulation import Condition, Crash, Cut, Flap, Network, Partition, Pause, Stream

PROBES_OF_HOOKS: Final = ("cause_wait", "latency", "metadata", "order", "reach", "redundancy", "timeline", "traffic")
"""The library's probes that need nothing but the hooks."""
_DELAYS: Final = ("delay", "links", "matrix", "sites", "regions", "rise", "conditions", "tick_ns")
_DETECTORS: Final = ("detection_ns", "session_timeout_ns")
"""The simulator's model of failure detectors. Real members have their own."""
_APPLIED: Final = {"hosts": (*_DELAYS, "bits_per_second", "capacities"), "sockets": _DELAYS}
"""By engine, the fields of a network that it applies."""


def check(runs: Iterable[LabRun], engine: Engine, file: str) -> None:
    """Raise `ExperimentInvalidError`, which names `file`, for the first part of a run that `engine` cannot do."""
    for run in runs:
        for mistake in _mistakes(run, engine):
            raise ExperimentInvalidError(file, f"--{engine} {mistake}")


def _mistakes(run: LabRun, engine: Engine) -> Iterator[str]:
    spec = run.spec
    if spec is None:
        yield "needs a [run]"
        return
    given = [f"run.{name}" for name in ("thinking", "overlay") if getattr(spec, name)]
    for name, usual in msgspec.structs.asdict(Network()).items():
        if name not in (*_APPLIED[engine], *_DETECTORS) and getattr(spec.network, name) != usual:
            on_hosts = ", which --hosts has" if name in _APPLIED["hosts"] else ""
            given.append(f"run.network.{name}{on_hosts}")
    given += [
        f"a condition with {name}" for each in spec.network.conditions for name in _set(each, "loss", "bits_per_second")
    ]
    if isinstance(spec.workload, Stream) or getattr(spec.workload, "preset", False):
        given.append("subscribers that are preset")
    for fault in spec.faults:
        if isinstance(fault, Crash):
            given += [f"a crash with {name}" for name in _set(fault, "recover_after_ns", "reaches", "mid_broadcast")]
        elif not isinstance(fault, Pause | Partition | Cut | Flap):
            given.append(f"the fault {fault.__struct_config__.tag!r}")
    for name in given:
        yield f"cannot have {name}: leave it out, or use the simulator"
    for name in sorted(run.probes.keys() & PROBES.keys() - set(PROBES_OF_HOOKS)):
        yield f"cannot have the probe {name}, which looks into the simulator; it has {', '.join(PROBES_OF_HOOKS)}"


def _set(part: Condition | Crash, *fields: str) -> list[str]:
    """Return those of the optional `fields` that are given."""
    return [name for name in fields if getattr(part, name) is not None and getattr(part, name) is not False]
