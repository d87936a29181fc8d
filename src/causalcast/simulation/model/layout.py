"""The layout of one run: its processes, the region of each, and its faults with all names resolved."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import product
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from causalcast.model import ProcessId, Roster
from causalcast.protocols import Stack
from causalcast.simulation.model.distributions import InvalidModelError
from causalcast.simulation.model.faults import Crash, Cut, Fault, Flap, Join, Partition, check_faults, plan_faults
from causalcast.simulation.model.network import Network

_NAMING_ONE: Final = ("process", "sender", "receiver", "one", "other", "by", "of")
"""The fields of faults that name one process. With a region there, the fault happens to each of its processes."""


class Outage(NamedTuple):
    """A time in which nothing passes over some links."""

    stops: Callable[[ProcessId, ProcessId], bool]
    """Whether it stops what goes from one process to another."""
    at_ns: int
    for_ns: int


class Layout(NamedTuple):
    """What the seed and the description of a run decide before the run begins."""

    members: Roster
    """The processes that are members from the start."""
    roster: Roster
    """All who are ever part of the run."""
    places: dict[ProcessId, str]
    """The region or site of each process; empty if the network has neither."""
    faults: tuple[Fault, ...]
    """Single faults, which name only processes."""


def lay_out(names: Sequence[ProcessId], network: Network, faults: Sequence[Fault], stack: Stack, seed: int) -> Layout:
    """Return the layout of a run. Raises `InvalidModelError` and `UnsupportedFaultError`."""
    members = Roster(names)
    planned, joiners = plan_faults(faults, members, stack, seed)
    roster = Roster((*names, *joiners)) if joiners else members
    places = network.placement(members, seed, joiners)
    residents: dict[str, list[ProcessId]] = {name: [] for name in network.locations if name not in roster}
    for name, place in places.items():
        if place in residents:
            residents[place].append(name)
    if residents:
        planned = tuple(each for fault in planned for each in _of_processes(fault, residents))
    check_faults(planned, members, roster)
    return Layout(members, roster, places, planned)


def _of_processes(fault: Fault, residents: Mapping[str, Sequence[ProcessId]]) -> Iterator[Fault]:
    """Yield the faults that `fault` stands for, with the processes of each region in place of its name."""

    def resolved(*names: str) -> tuple[ProcessId, ...]:
        for name in names:
            if name in residents and not residents[name]:
                raise InvalidModelError(
                    f"a {fault.__struct_config__.tag} names {name!r}, where this run has no process: "
                    "add nodes, or change the weights"
                )
        return tuple(each for name in names for each in residents.get(name, (name,)))

    if isinstance(fault, Partition):
        yield replace(fault, groups=tuple(resolved(*group) for group in fault.groups))
        return
    if isinstance(fault, Crash) and fault.reaches is not None:
        fault = replace(fault, reaches=resolved(*fault.reaches))
    fields = [field for field in _NAMING_ONE if getattr(fault, field, None) in residents]
    if not fields or isinstance(fault, Join):
        yield fault
        return
    for names in product(*(resolved(getattr(fault, field)) for field in fields)):
        changes: dict[str, Any] = dict(zip(fields, names, strict=True))
        single = replace(fault, **changes)
        named = [getattr(single, field) for field in _NAMING_ONE if hasattr(single, field)]
        if len(set(named)) == len(named):  # A process has no link to itself.
            yield single


def outages_of(fault: Fault) -> Iterator[Outage]:
    """Yield the outages of a partition, a link failure or a flap. Other faults have none."""
    match fault:
        case Partition(groups, at_ns, for_ns):
            side = {name: number for number, group in enumerate(groups) for name in group}
            yield Outage(lambda sender, receiver: side.get(sender) != side.get(receiver), at_ns, for_ns)
        case Cut(one, other, at_ns, for_ns):
            yield Outage(lambda sender, receiver: (sender, receiver) == (one, other), at_ns, for_ns)
        case Flap(one, other, at_ns, down_ns, up_ns, times):
            for time in range(times):
                begin_ns = at_ns + time * (down_ns + up_ns)
                yield Outage(lambda sender, receiver: {sender, receiver} == {one, other}, begin_ns, down_ns)


def spans_of(fault: Fault) -> list[tuple[int, int | None]]:
    """Return when a single fault begins and ends. What has no duration, or lasts for good, has no end."""
    if outages := [(each.at_ns, each.at_ns + each.for_ns) for each in outages_of(fault)]:
        return [*outages]
    at_ns: int = getattr(fault, "at_ns", 0)
    for_ns = fault.recover_after_ns if isinstance(fault, Crash) else getattr(fault, "for_ns", None)
    return [(at_ns, None if for_ns is None else at_ns + for_ns)]
