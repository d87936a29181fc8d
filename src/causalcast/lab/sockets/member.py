"""One member of a run on sockets, in a process of its own: a real group, the simulator's workload, and a log.

Others reach the member through its relay, which delays what passes by draws from the experiment's `delay`. The log has
every call that a probe could want, with the time of the machine's monotonic clock, which all processes share.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import io
import logging
import pickle
import random
import signal
import socket
import time
from dataclasses import fields
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import causalcast
from causalcast.lab.metrics.base import Probe
from causalcast.lab.sweeps.observe import ObservedPort, ObservedProcess, Watchers
from causalcast.model import Roster
from causalcast.model.loading import describe
from causalcast.protocols import stack
from causalcast.protocols.tree.process import TreeStack
from causalcast.simulation import process_names

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from multiprocessing.connection import Connection

    from causalcast.lab.model.spec import RunSpec
    from causalcast.model import ProcessId, Tag
    from causalcast.protocols import Port, Stack, WireMessage
    from causalcast.simulation import Delay

HOST: Final = "127.0.0.1"
CHUNK_BYTES: Final = 2**16
RELAYED_CHUNKS: Final = 4_096
"""Chunks on their way in one direction; at this number the relay reads no more."""
MOST_CALLS: Final = 1_000_000
"""The most calls that the log of one member may have."""

Call: TypeAlias = tuple[int, str, tuple[Any, ...]]
"""The time, the name of a hook, and its arguments."""


class SocketLog(Probe):
    """Writes down the calls of the wanted hooks."""

    metrics = ()

    def __init__(self, hooks: Sequence[str]) -> None:
        self.calls: list[Call] = []
        self._hooks = hooks
        for hook in hooks:
            setattr(self, hook, lambda *arguments, hook=hook: self.calls.append((time.monotonic_ns(), hook, arguments)))

    def wants(self, hook: str) -> bool:
        return hook in self._hooks

    def result(self) -> Mapping[str, Any]:
        return {}


def dumps(calls: list[Call], chosen: Stack) -> bytes:
    """A log in which a payload is one object, as in its process. Some wire types have no name to import them by."""
    positions = {id(kind): position for position, kind in enumerate(chosen.wire_types)}

    class Pickler(pickle.Pickler):
        def persistent_id(self, obj: object) -> int | None:
            return positions.get(id(obj))

    Pickler(file := io.BytesIO()).dump(calls)
    return file.getvalue()


def loads(log: bytes, chosen: Stack) -> list[Call]:
    """Undo `dumps` of a child of this process."""

    class Unpickler(pickle.Unpickler):
        def persistent_load(self, pid: int) -> type:
            return chosen.wire_types[pid]

    calls: list[Call] = Unpickler(io.BytesIO(log)).load()
    return calls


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


async def _relay(target: int, delay: Delay, source: random.Random) -> asyncio.Server:
    """A server that passes connections on to the port `target`, and delays each chunk in both directions."""

    async def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(RELAYED_CHUNKS)

        async def accept() -> None:
            with contextlib.suppress(OSError):
                while chunk := await reader.read(CHUNK_BYTES):
                    await chunks.put((time.monotonic() + delay.draw(source) / 1e9, chunk))
            await chunks.put((0, b""))

        accepting = asyncio.create_task(accept())
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while (next_one := await chunks.get())[1]:
                await asyncio.sleep(next_one[0] - time.monotonic())
                writer.write(next_one[1])
                await writer.drain()
        accepting.cancel()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError), contextlib.closing(writer):
            inner_reader, inner_writer = await asyncio.open_connection(HOST, target)
            await asyncio.gather(carry(reader, inner_writer), carry(inner_reader, writer))

    return await asyncio.start_server(serve, HOST, 0)


class SocketMember:
    """What a workload's application takes for its `SimulatedHost`. Its coroutines are the commands of the run."""

    leaving = False

    def __init__(self, name: ProcessId, spec: RunSpec, seed: int, hooks: Sequence[str]) -> None:
        self.name = name
        self.roster = Roster(process_names(spec.nodes))
        self._spec = spec
        self._seed = seed
        self._stack = stack(spec.stack)
        self._log = SocketLog(hooks)
        self._application: Any = spec.workload.application(name, self.roster, seed)
        self._zero_ns = 0
        self._active_ns = 0
        self._planned = 0
        self._failure: BaseException | None = None

    async def listen(self) -> str:
        """Return the address at which the others reach this member."""
        with socket.create_server((HOST, 0)) as free:
            self._port = free.getsockname()[1]
            self._server = await _relay(
                self._port, self._spec.network.delay, random.Random(f"{self._seed}={self.name}")
            )
        return f"{HOST}:{self._server.sockets[0].getsockname()[1]}"

    async def open(self, addresses: Mapping[ProcessId, str]) -> None:
        """Enter the group. Those before it in the roster are there."""
        chosen = self._stack
        position = self.roster.slot(self.name)
        options: dict[str, Any] = {"advertise": addresses[self.name]} if chosen.dynamic else {}
        if chosen.dynamic and isinstance(chosen, TreeStack):
            children = inspect.signature(chosen.membership).parameters["children"].default
            options["join"] = addresses[self.roster.names[(position - 1) // children]] if position else ()
        elif chosen.session_links:
            contact = random.Random(f"{self._seed}=contact/{self.name}").randrange(position or 1)
            options["join"] = addresses[self.roster.names[contact]] if position else ()
        else:
            options["peers"] = {peer: addresses[peer] for peer in self.roster.others(self.name)}
        group = causalcast.open(self.name, listen=f"{HOST}:{self._port}", stack=_observed(chosen, self._log), **options)
        self._group = await group.__aenter__()
        self._taking = asyncio.create_task(self._take())

    async def connected(self) -> bool:
        """Return whether all links of this member are up."""
        return all(link.connected for link in self._group.links())

    async def start(self, zero_ns: int) -> None:
        """Start the application at this moment of the clock, which is time 0 of the run."""
        self._zero_ns = zero_ns
        self._active_ns = zero_ns
        self.call_after(zero_ns - time.monotonic_ns(), lambda: self._application.start(self))

    async def active(self) -> int:
        """When its application last did or took something; now, if it has plans. Raises what stopped the member."""
        if self._failure is not None:
            raise self._failure
        if len(self._log.calls) > MOST_CALLS:
            raise OverflowError(f"more than {MOST_CALLS:,} events at one member are too many for --sockets")
        return time.monotonic_ns() if self._planned else self._active_ns

    async def report(self) -> tuple[bytes, float]:
        """Return this member's log and its CPU seconds."""
        return dumps(self._log.calls, self._stack), time.process_time()

    async def _take(self) -> None:
        try:
            async for event in self._group:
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
        tag = self._group.send(payload, topic)
        self._log.broadcast(self.name, tag)
        self._log.published(self.name, tag, topic)
        return tag

    def subscribe(self, topic: str) -> None:
        """Ask for a topic."""
        self._group.subscribe(topic)

    def unsubscribe(self, topic: str) -> None:
        """Ask for no more of a topic."""
        self._group.unsubscribe(topic)

    def call_after(self, delay_ns: int, call: Callable[[], None]) -> None:
        """Run `call` after `delay_ns`."""

        def due() -> None:
            self._planned -= 1
            self._active_ns = time.monotonic_ns()
            call()

        self._planned += 1
        asyncio.get_running_loop().call_later(delay_ns / 1e9, due)

    def fail(self, _: object, context: Mapping[str, Any]) -> None:
        """Take an error that no task has caught, such as one of a protocol's timer."""
        self._failure = self._failure or context.get("exception")


def main(pipe: Connection, name: ProcessId, spec: RunSpec, seed: int, hooks: Sequence[str]) -> None:
    """Answer each command with an error's text and a result, until the pipe is closed."""

    async def obey() -> None:
        member = SocketMember(name, spec, seed, hooks)
        asyncio.get_running_loop().set_exception_handler(member.fail)
        while True:
            command, arguments = await asyncio.to_thread(pipe.recv)
            try:
                pipe.send(("", await getattr(member, command)(*arguments)))
            except Exception as error:  # the run reports it
                pipe.send((describe(error), None))

    signal.signal(signal.SIGINT, signal.SIG_IGN)
    logging.getLogger("causalcast").setLevel(logging.CRITICAL)
    with contextlib.suppress(EOFError, OSError):
        asyncio.run(obey())
