"""Faults to which deployed members react in ways that the simulator does not model. It refuses such runs.

`tests/lab/deployed/test_agreement.py` compares the simulator with the hosts on both sides of each limit.
"""

from collections.abc import Iterator

from causalcast.lab.model.spec import RunSpec
from causalcast.protocols import Stack, stack
from causalcast.runtime.limits import ABSENCE_S, GRACE_S, HEARTBEAT_S, SILENCE_S
from causalcast.simulation import Cut, Fault, Flap, Partition, Pause


def mistakes(spec: RunSpec) -> Iterator[str]:
    """Yield a sentence for each fault of a deployed run whose figures would be wrong in the simulator."""
    for fault in spec.faults if spec.deployed else ():
        if not isinstance(fault, Partition | Pause | Cut | Flap) or not (limit := _limit(fault, stack(spec.stack))):
            continue
        seconds = (fault.down_ns if isinstance(fault, Flap) else fault.for_ns) / 1e9
        if min(seconds, ((spec.until_ns or float("inf")) - fault.at_ns) / 1e9) > limit[0]:
            yield (
                f"run.faults: the simulator cannot model a {fault.__struct_config__.tag} of {seconds:g} s on "
                f"{spec.stack} with deployed = true, since after {limit[0]:g} s {limit[1]}. Run it with --hosts"
            )


def _limit(fault: Fault, chosen: Stack) -> tuple[float, str] | None:
    """Return the longest duration of `fault` that the simulator models, in seconds, and what hosts do then."""
    if chosen.session_links:
        if isinstance(fault, Pause):
            return ABSENCE_S, "its members discard what they have not read"
        if isinstance(fault, Partition) and chosen.name == "cptcast":
            return ABSENCE_S, "its members find each other again in another way"
        return None
    if isinstance(fault, Cut | Flap):
        return SILENCE_S, "its members close an unresponsive connection, and may route around it"
    # The silence counts from the last heartbeat before the fault.
    return (GRACE_S - HEARTBEAT_S, "its members may evict an unreachable peer") if chosen.evicts else None
