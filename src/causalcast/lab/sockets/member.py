"""One member of a run on sockets, in a process of its own: a real group, the simulator's workload, and a log.

The log has every call that a probe could want, and the rows of the trace, each with the time of the machine's
monotonic clock.
"""

from __future__ import annotations

import asyncio
import inspect
import io
import logging
import os
import pickle
import random
import signal
import time
from dataclasses import fields
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from causalcast.lab.metrics.base import Probe
from causalcast.lab.sockets.children import ChildMember
from causalcast.lab.sweeps.observe import ObservedPort, ObservedProcess, Watchers
from causalcast.model import Roster
from causalcast.protocols import stack
from causalcast.protocols.tree.process import TreeStack
from causalcast.simulation import Crash, process_names
from causalcast.trace import TraceEvent

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence
    from pathlib import Path

    from causalcast.lab.model.spec import RunSpec
    from causalcast.model import ProcessId, Tag
    from causalcast.protocols import Port, Stack, WireMessage

MOST_CALLS: Final = 1_000_000
"""The most calls that the log of one member may have."""
AT_PROCESSES: Final = ("received", "handled", "delivered", "stable")
HOOKS: Final = ("broadcast", "published", "sent", "taken", *AT_PROCESSES)
ROW: Final = "row"
"""In place of a hook: the second argument is a row of the trace."""

Call: TypeAlias = tuple[int, str, tuple[Any, ...]]
"""The time, the name of a hook, and its arguments."""


class MemberLog(NamedTuple):
    """What a member leaves."""

    calls: list[Call]
    seconds: float
    """The CPU time of its process."""
    late_ns: Sequence[int] = ()
    """How late each timer of its workload came."""


class SocketLog(Probe):
    """Writes down the calls of the wanted hooks. It is also the sink of the member's trace."""

    metrics = ()

    def __init__(self, hooks: Collection[str]) -> None:
        self.calls: list[Call] = []
        self.held_ns: int | None = None
        """While it is set, the time of every call."""
        self.rows = 0
        self._hooks = hooks
        for hook in hooks:
            setattr(self, hook, partial(self._note, hook))

    def wants(self, hook: str) -> bool:
        return hook in self._hooks

    def result(self) -> Mapping[str, Any]:
        return {}

    def write(self, event: TraceEvent) -> None:
        self.rows += 1
        self._note(ROW, event.process, event)

    def flush(self) -> None:
        """The log is in memory."""

    def close(self) -> None:
        """The log is in memory."""

    def _note(self, hook: str, *arguments: object) -> None:
        self.calls.append((self.held_ns or time.monotonic_ns(), hook, arguments))


def dumps(log: MemberLog, chosen: Stack) -> bytes:
    """Return a log as bytes. Some wire types have no name to import them by, so all go by their place in the stack."""
    positions = {id(kind): position for position, kind in enumerate(chosen.wire_types)}

    class Pickler(pickle.Pickler):
        def persistent_id(self, obj: object) -> int | None:
            return positions.get(id(obj))

    Pickler(file := io.BytesIO()).dump(log)
    return file.getvalue()


def loads(log: bytes, chosen: Stack) -> MemberLog:
    """Undo `dumps` of a member of this job."""

    class Unpickler(pickle.Unpickler):
        def persistent_load(self, pid: int) -> type:
            return chosen.wire_types[pid]

    found: MemberLog = Unpickler(io.BytesIO(log)).load()
    return found


class _ObservedProcess(ObservedProcess):
    """An observed process that passes for the one inside, since hosts ask for its class."""

    @property
    def takes_runs(self) -> bool:
        """See `StackProcess.takes_runs`."""
        return not (self._watchers.received or self._watchers.handled)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return type(self._process)


def _observed(chosen: Stack, log: SocketLog) -> Stack:
    """`chosen` with processes that tell `log`. It keeps its class, by which the runtime picks the host."""
    watchers = Watchers([log])

    def process(self: Stack, port: Port, roster: Roster) -> Any:
        def send(destinations: Sequence[ProcessId], message: WireMessage) -> None:
            log.sent(port.name, destinations := tuple(destinations), message)
            port.send(destinations, message)

        observed: Any = ObservedPort(port, watchers)
        observed.send = send
        return _ObservedProcess(type(chosen).process(self, observed, roster), port.name, watchers)

    kind = type(type(chosen).__name__, (type(chosen),), {"process": process})
    made: Stack = kind(**{field.name: getattr(chosen, field.name) for field in fields(chosen)})
    return made


class SocketMember(ChildMember):
    """What a workload's application takes for its `SimulatedHost`. Its coroutines are the commands of the run."""

    leaving = False

    def __init__(self, name: ProcessId, spec: RunSpec, seed: int, hooks: Collection[str], file: Path) -> None:
        """The log goes to `file` when the run ends, or before a planned crash."""
        super().__init__(name)
        self.roster = Roster(process_names(spec.nodes))
        self._spec = spec.with_roles(seed)
        self._seed = seed
        self._file = file
        self._stack = stack(spec.stack)
        self._log = SocketLog(hooks)
        self._application: Any = self._spec.workload.application(name, self.roster, seed)
        self._delays = random.Random(f"{seed}={name}")
        self._zero_ns = 0
        self._active_ns = 0
        self._planned = 0
        self._late_ns: list[int] = []
        self._failure: BaseException | None = None
        asyncio.get_running_loop().set_exception_handler(self._fail)
        logging.getLogger("causalcast").setLevel(logging.CRITICAL)

    def delay(self, sender: str, receiver: str) -> float:
        return self._spec.network.delay.draw(self._delays) / 1e9

    async def open(self, addresses: Mapping[ProcessId, str], secret: str) -> None:
        """Enter the group. Those before it in the roster are there."""
        position = self.roster.slot(self.name)
        if self._stack.dynamic and isinstance(self._stack, TreeStack):
            contact = (position - 1) // inspect.signature(self._stack.membership).parameters["children"].default
        else:
            contact = random.Random(f"{self._seed}=contact/{self.name}").randrange(position or 1)
        through = self.roster.names[contact] if position else ""
        await self.enter(_observed(self._stack, self._log), addresses, through, secret, trace=self._log)
        self._taking = asyncio.create_task(self._take())

    async def connected(self) -> bool:
        """Return whether all links of this member are up."""
        return all(link.connected for link in self.group.links())

    async def start(self, zero_ns: int) -> None:
        """Start the application at this moment of the clock, which is time 0 of the run."""
        self._zero_ns = zero_ns
        self._active_ns = zero_ns
        self.call_after(zero_ns - time.monotonic_ns(), lambda: self._application.start(self))
        for fault in self._spec.faults:
            if isinstance(fault, Crash) and fault.process == self.name:
                self.call_after(fault.at_ns - self.now_ns(), self._crash)

    async def active(self) -> int:
        """When its application last did or took something; now, if it has plans. Raises what stopped the member."""
        if self._failure is not None:
            raise self._failure
        if len(self._log.calls) > MOST_CALLS:
            raise OverflowError(f"more than {MOST_CALLS:,} events at one member are too many for --sockets")
        return time.monotonic_ns() if self._planned else self._active_ns

    async def report(self) -> None:
        """Write the log."""
        await self.active()
        self._write_log()

    def _write_log(self) -> None:
        self._file.write_bytes(dumps(MemberLog(self._log.calls, time.process_time(), self._late_ns), self._stack))

    def _crash(self) -> None:
        """End at once: nothing that waits in this process or its relay is sent, and no peer is told."""
        self._log.write(TraceEvent(self.name, self._log.rows + 1, "crash"))
        self._write_log()
        os.kill(os.getpid(), signal.SIGKILL)

    def _fail(self, _: object, context: Mapping[str, Any]) -> None:
        """Take an error that no task has caught, such as one of a protocol's timer."""
        self._failure = self._failure or context.get("exception")

    async def _take(self) -> None:
        try:
            async for event in self.group:
                self._log.taken(self.name, event)
                if 0 < self._zero_ns <= time.monotonic_ns():
                    self._active_ns = time.monotonic_ns()
                    self._application.receive(self, event)
        except Exception as error:  # the run reports it
            self._failure = error

    # what the application may do

    def now_ns(self) -> int:
        """The time of the run."""
        return time.monotonic_ns() - self._zero_ns

    def filler(self, size: int) -> bytes:
        """A payload for a workload that has nothing to say."""
        return bytes(size)

    def broadcast(self, payload: bytes, topic: str = "") -> Tag:
        """Broadcast now."""
        # Another process may deliver the message before this one gets a core again. So the time is taken first.
        self._log.held_ns = time.monotonic_ns()
        try:
            tag = self.group.send(payload, topic)
            self._log.broadcast(self.name, tag)
            self._log.published(self.name, tag, topic)
        finally:
            self._log.held_ns = None
        return tag

    def subscribe(self, topic: str) -> None:
        """Ask for a topic."""
        self.group.subscribe(topic)

    def unsubscribe(self, topic: str) -> None:
        """Ask for no more of a topic."""
        self.group.unsubscribe(topic)

    def call_after(self, delay_ns: int, call: Callable[[], None]) -> None:
        """Run `call` after `delay_ns`."""
        due_ns = time.monotonic_ns() + delay_ns

        def due() -> None:
            self._planned -= 1
            self._active_ns = time.monotonic_ns()
            self._late_ns.append(self._active_ns - due_ns)
            call()

        self._planned += 1
        asyncio.get_running_loop().call_later(delay_ns / 1e9, due)
