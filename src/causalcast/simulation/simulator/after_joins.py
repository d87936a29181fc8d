"""A workload that waits until all members of the start have joined.

On an overlay they join one by one, and each application otherwise starts as soon as its own process is a member.
"""

from functools import partial

from causalcast.model import Event, ProcessId, Roster
from causalcast.simulation.simulator.host import Application, SimulatedHost
from causalcast.simulation.simulator.simulator import Workload


class AfterJoins:
    """`workload`, started at all processes at once. It serves one run, and never starts if a member never joins."""

    def __init__(self, workload: Workload) -> None:
        self._workload = workload
        self._missing: set[ProcessId] | None = None
        self._waiting: list[tuple[_Waiting, SimulatedHost]] = []

    def application(self, name: ProcessId, roster: Roster, seed: int) -> Application:
        """Return the application at `name`."""
        if self._missing is None:
            self._missing = set(roster)
        return _Waiting(self._workload.application(name, roster, seed), self)

    def arrive(self, application: _Waiting, host: SimulatedHost) -> None:
        """Note that a process has joined, and start all that wait if it was the last."""
        assert self._missing is not None
        self._missing.discard(host.name)
        self._waiting.append((application, host))
        if not self._missing:
            for waiting, its_host in self._waiting:
                its_host.call_after(0, partial(waiting.begin, its_host))
            self._waiting.clear()


class _Waiting:
    """An application that sees no event before it has begun."""

    def __init__(self, application: Application, workload: AfterJoins) -> None:
        self._application = application
        self._workload = workload
        self._has_begun = False

    def start(self, host: SimulatedHost) -> None:
        self._workload.arrive(self, host)

    def begin(self, host: SimulatedHost) -> None:
        self._has_begun = True
        self._application.start(host)

    def receive(self, host: SimulatedHost, event: Event) -> None:
        if self._has_begun:
            self._application.receive(host, event)
