"""Roles that the seed deals out, so that an interval over seeds includes who sends and who fails.

A workload makes the first processes its senders, and a fault names its victim. But the first processes are also the top
of a tree and the oldest members of an overlay. Here those names are roles, and the seed draws the process that plays
each. If `p2` sends and then crashes, and `p7` plays it, then `p7` sends and then crashes. The network keeps its names.
"""

import random
from collections.abc import Sequence
from typing import Any, Final, cast

from msgspec.structs import replace

from causalcast.lab.model.workloads import Recorded
from causalcast.model import Event, ProcessId, Roster
from causalcast.simulation import Broadcasts, ChurnTrace, Fault, Publications, SimulatedHost, Workload
from causalcast.simulation.model.portable import choose
from causalcast.simulation.simulator.host import Application

_NAMING: Final = frozenset(
    {"process", "reaches", "groups", "sender", "receiver", "one", "other", "contact", "by", "of"}
)
"""The fields of faults that name processes."""


def drawn_players(names: Sequence[ProcessId], seed: int) -> Sequence[ProcessId]:
    """Return the process that plays each of these roles."""
    return choose(random.Random(f"{seed}=roles"), names, len(names))


class DrawnRoles:
    """A workload whose senders and payloads are drawn by the seed."""

    def __init__(self, workload: Workload, names: Sequence[ProcessId], seed: int) -> None:
        self._workload = workload
        self._players = dict(zip(names, drawn_players(names, seed), strict=True))
        # The other workloads draw their senders themselves.
        self._senders = self._players if isinstance(workload, Broadcasts | Publications | Recorded) else {}
        self._roles = {player: role for role, player in self._senders.items()}

    def application(self, name: ProcessId, roster: Roster, seed: int) -> Application:
        """Return the application of the role that `name` plays."""
        application = self._workload.application(self._roles.get(name, name), roster, seed)
        return _Player(application, self._senders, f"{seed}=payloads/{name}")

    def fault(self, fault: Fault) -> Fault:
        """Return `fault` as it happens to the players of the roles that it names. Joiners play themselves."""
        if isinstance(fault, ChurnTrace):
            return ChurnTrace(tuple((time_ns, self._played(name), event) for time_ns, name, event in fault.events))
        fields = _NAMING.intersection(fault.__struct_fields__)
        return replace(fault, **{field: self._played(getattr(fault, field)) for field in fields})

    def _played(self, names: Any) -> Any:
        return tuple(map(self._played, names)) if isinstance(names, tuple) else self._players.get(names, names)


class _Player:
    """Stands between a host and an application, and gives the application payloads that cannot be compressed."""

    def __init__(self, application: Application, players: dict[ProcessId, ProcessId], seed: str) -> None:
        self._application = application
        self._players = players
        self._seed = seed
        self._payloads = 0
        self._host: Any = None

    def start(self, host: SimulatedHost) -> None:
        self._host = host
        self._application.start(cast("SimulatedHost", self))

    def receive(self, host: SimulatedHost, event: Event) -> None:
        self._host = host
        self._application.receive(cast("SimulatedHost", self), event)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._host, name)

    def filler(self, size: int) -> bytes:
        self._payloads += 1
        return random.Random(f"{self._seed}/{self._payloads}").randbytes(size)

    def preset(self, topic: str, subscribers: Sequence[ProcessId]) -> None:
        self._host.preset(topic, [self._players.get(role, role) for role in subscribers])
