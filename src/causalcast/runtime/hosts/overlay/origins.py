"""Two runs of one name both number their messages from 1. This module keeps them apart. It has no input or output.

A contact gives a joiner a new identity if it knows the name. But no member of an overlay knows all names: a seed may
found a group of its own, and a member may restart on the other side of a partition. When the parts meet again, the
second run's messages would pass for the first run's.

So each member remembers which run a plain name stands for: the first of which it has heard. It calls any other run
`name+run`. Before a member first mentions an origin on a session, it tells the peer its run for that name. If the two
differ, the peer renames what comes on that session. A healthy group thus sends and shows plain names only.

For example, paris takes `seed` for run 1 and tokyo for run 2. Tokyo tells paris `(seed, 2)`. From then on, paris reads
tokyo's `seed` as `seed+00000002`, and tokyo's `seed+00000001` as `seed`.

Release 0.4 tells no runs. Its names are taken to mean the same as this member's.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from causalcast.runtime.limits import ORIGIN_RUNS
from causalcast.runtime.transport.identity import member_name

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from causalcast.model import ProcessId
    from causalcast.protocols import WireMessage

_RUN_BITS: Final = 32
_COUNTS: Final = ("counts", "dormant")
"""The fields of a protocol's messages that pair origins with numbers."""


class OriginRuns:
    """The run that each plain name stands for at one member. Beyond `ORIGIN_RUNS`, the oldest names are forgotten."""

    def __init__(self, me: ProcessId, incarnation: int) -> None:
        self._own = {me: incarnation >> 2 & (1 << _RUN_BITS) - 1} if me == member_name(me) else {}
        self._runs: dict[ProcessId, int] = {}

    def to_tell(self, origins: Iterable[ProcessId], told: set[ProcessId]) -> dict[ProcessId, int]:
        """Return the runs that a peer must know to read `origins`, and add these origins to `told`."""
        runs = {}
        for origin in origins:
            name = member_name(origin)
            run = self._own.get(name, self._runs.get(name))
            if run is not None:
                runs[name] = run
            # A plain name may get its run later, if it has first come through a member of release 0.4.
            if run is not None or name != origin:
                told.add(origin)
        return runs

    def learn(self, runs: Mapping[ProcessId, int], aliases: dict[ProcessId, ProcessId]) -> None:
        """Take note of a peer's `runs`, and update the `aliases` by which that peer's origins become this member's."""
        for name, theirs in runs.items():
            mine = self._own[name] if name in self._own else self._runs.setdefault(name, theirs)
            if mine != theirs:
                aliases[name] = f"{name}+{theirs:08x}"
                aliases[f"{name}+{mine:08x}"] = name
        while len(self._runs) > ORIGIN_RUNS:
            del self._runs[next(iter(self._runs))]


def origins_in(message: Any) -> Iterable[ProcessId]:
    """Return the origins that a message of a dissemination names. A `Past` names none that its `State` has not."""
    counted = [origin for field in _COUNTS for origin, _ in getattr(message, field, ())]
    return (message.origin, *counted) if hasattr(message, "origin") else counted


def renamed(message: Any, aliases: Mapping[ProcessId, ProcessId]) -> WireMessage:
    """Return a message of a dissemination with each origin replaced by its alias, if it has one."""
    changes: dict[str, object] = {}
    for field in message.__struct_fields__:
        value = getattr(message, field)
        if field == "origin":
            changes[field] = aliases.get(value, value)
        elif field in _COUNTS:
            changes[field] = tuple((aliases.get(origin, origin), count) for origin, count in value)
        elif field == "message":
            changes[field] = replace(value, origin=aliases.get(value.origin, value.origin))
    result: WireMessage = replace(message, **changes)
    return result
