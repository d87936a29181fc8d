"""Finds members of a user's protocol that share state outside the network.

All simulated members live in one interpreter, so a class attribute, a module's variable or a message that is changed
after it was sent connects them as no network does. A protocol can then deliver a payload that it never sent.

The beginning of a run is therefore simulated twice. Once the members share the user's modules and the messages, as
they usually do. Once they have copies of the modules, and get messages as bytes. If they then send or deliver anything
else, they shared state. A cache or a counter that changes no act is not found, and does no harm.

Both simulations end after `trial.MOST_ACTS` sends and deliveries. State in a library or in a file is not separated.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, cast

import msgspec

from causalcast.lab.model.spec import RunSpec
from causalcast.lab.sweeps.grid import LabRun
from causalcast.lab.sweeps.importing import ModuleCopies, module_copies
from causalcast.model import ProcessId, Roster
from causalcast.model.loading import LoadError
from causalcast.protocols import Port, Stack, WireMessage
from causalcast.simulation.simulator.trial import first_acts
from causalcast.simulation.simulator.watchdog import STEP_LIMIT_S

MOST_COPIES: Final = 16
"""How often the user's modules are imported for the members of one run. Further members take the copies in turn."""
_TOGETHER: Final = "together"
_SIMULATOR: Final = "simulator"

_encode: Final = msgspec.msgpack.Encoder().encode


def shares_state(run: LabRun) -> bool:
    """Return whether the members of `run` act otherwise once nothing but bytes passes between them.

    It is false for a bundled stack, and where nothing can be compared: for modules that cannot be imported twice, and
    for a protocol that has a step of `STEP_LIMIT_S`, or a message that cannot be encoded.
    """
    if run.spec is None or ":" not in run.spec.stack or not run.own:
        return False
    # Decoding may change the size of a message, as that of a 1 in a field of floats. That must change no time.
    network = msgspec.structs.replace(run.spec.network, bits_per_second=None, capacities=())
    spec = msgspec.structs.replace(run.spec, network=network)
    # A user's workload may keep state, so each simulation gets its own.
    scenario, again = spec.of_seed(run.seed), spec.of_seed(run.seed)
    with module_copies(run.own) as copies:
        try:
            separated = _SeparatedStack(spec, copies)
            copies.enter(_TOGETHER)
            shared = spec.simulated_stack()
        except LoadError:
            return False
        together = first_acts(scenario, run.seed, STEP_LIMIT_S, shared)
        if together.mistake:
            return False
        copies.enter(_SIMULATOR)
        return first_acts(again, run.seed, STEP_LIMIT_S, cast("Stack", separated)).acts != together.acts


class _Copy:
    """A stack as one copy of the user's modules defines it."""

    def __init__(self, spec: RunSpec, copies: ModuleCopies, name: str) -> None:
        self._copies = copies
        self._name = name
        self.enter()
        self.stack = spec.simulated_stack()
        self._decode = self.stack.decoder().decode

    def enter(self) -> None:
        """Let imports find this copy, so that one within a method gives the classes that its caller has."""
        self._copies.enter(self._name)

    def decoded(self, message: WireMessage) -> WireMessage:
        """Return a message of any copy as it would arrive here over a socket."""
        return self._decode(_encode(message))


class _SeparatedStack:
    """Stands for a stack whose processes share neither modules nor messages."""

    def __init__(self, spec: RunSpec, copies: ModuleCopies) -> None:
        self._simulators = _Copy(spec, copies, _SIMULATOR)
        self._copies = [_Copy(spec, copies, str(number)) for number in range(min(spec.nodes, MOST_COPIES))]
        self._numbers: dict[ProcessId, int] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._simulators.stack, name)

    def process(self, port: Port, roster: Roster) -> _SeparatedProcess:
        return self._made("process", port, roster)

    def recover(self, port: Port, roster: Roster, snapshot: bytes) -> _SeparatedProcess:
        return self._made("recover", port, roster, snapshot)

    def _made(self, method: str, port: Port, *arguments: object) -> _SeparatedProcess:
        number = self._numbers.setdefault(port.name, len(self._numbers))
        copy = self._copies[number % len(self._copies)]
        copy.enter()
        process = getattr(copy.stack, method)(_SeparatedPort(port, self._simulators), *arguments)
        return _SeparatedProcess(process, copy)


class _SeparatedPort:
    """A port that sends a message as it is at that moment."""

    def __init__(self, port: Port, simulators: _Copy) -> None:
        self._port = port
        self._simulators = simulators

    def __getattr__(self, name: str) -> Any:
        return getattr(self._port, name)

    def send(self, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        self._port.send(destinations, self._simulators.decoded(message))


class _SeparatedProcess:
    """A process that runs within its copy of the modules, and gets a message of its own."""

    def __init__(self, process: Any, copy: _Copy) -> None:
        self._process = process
        self._copy = copy

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._process, name)
        return self._within_copy(found) if callable(found) else found

    def _within_copy(self, method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: object) -> Any:
            self._copy.enter()
            return method(*arguments)

        return call

    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        self._copy.enter()
        self._process.receive(sender, self._copy.decoded(message))
