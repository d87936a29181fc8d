"""Members as child processes, for runs on sockets and for the demonstration.

The parent has a `MemberProcess`, and the child a `ChildMember`, whose coroutines the parent calls by name. Commands and
answers are pickles on a socket pair that only the two have. A child ends with that connection, so none outlives its
parent.
"""

import asyncio
import contextlib
import os
import pickle
import signal
import socket
import subprocess
import sys
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from multiprocessing.connection import Connection, Pipe, wait
from typing import IO, Any, Final

import causalcast
from causalcast.lab.errors import MeasurementError
from causalcast.lab.sockets.relay import LOOPBACK, DelayingRelay
from causalcast.lab.sweeps.code import UserModule
from causalcast.lab.sweeps.importing import importable
from causalcast.model.loading import describe
from causalcast.protocols import Stack

ANSWER_TIMEOUT_S: Final = 60.0
"""How long a member may take to answer."""


class MemberEndedError(MeasurementError):
    """The process of a member has ended."""


class MemberProcess:
    """A child process with the member that `make` returns there. It can import `own`, and prints to `log`."""

    def __init__(
        self, name: str, make: Callable[[], ChildMember], own: Sequence[UserModule] = (), log: IO[bytes] | None = None
    ) -> None:
        self.name = name
        self.pipe, theirs = Pipe()
        with theirs:
            # With -P, the user's working folder cannot hide a module.
            line = (sys.executable, "-P", "-m", __name__, str(theirs.fileno()))
            output = log or subprocess.DEVNULL
            self._process = subprocess.Popen(
                line, stdin=subprocess.DEVNULL, stdout=output, stderr=output, pass_fds=[theirs.fileno()]
            )
        self.send(own, pickle.dumps(make))

    def ask(self, command: str, *given: object, timeout_s: float = ANSWER_TIMEOUT_S) -> Any:
        """Return what the member's coroutine `command` returns. Raises `MeasurementError`."""
        return ask_all([self], command, *given, timeout_s=timeout_s)[self.name]

    def send(self, *message: object) -> None:
        """Send to the child. If it has ended, `answer` says so."""
        with contextlib.suppress(OSError):
            self.pipe.send(message)

    def answer(self) -> Any:
        """Return the next answer. Raises `MeasurementError`."""
        try:
            error, answer = self.pipe.recv()
        except EOFError, OSError:
            raise MemberEndedError(f"the process of {self.name} has ended with status {self._end()}") from None
        if error:
            raise MeasurementError(f"{self.name}: {error}")
        return answer

    def close(self) -> None:
        """Kill the child."""
        self._end()
        self.pipe.close()

    def _end(self) -> int:
        self._process.kill()
        return self._process.wait()


def ask_all(
    members: Iterable[MemberProcess], command: str, *given: object, timeout_s: float = ANSWER_TIMEOUT_S
) -> dict[str, Any]:
    """Have all members carry out a command at once, and return their answers by name. Raises `MeasurementError`."""
    waiting: dict[Any, MemberProcess] = {member.pipe: member for member in members}
    answers = dict.fromkeys(member.name for member in waiting.values())
    for member in waiting.values():
        member.send(command, given)
    while waiting:
        if not (ready := wait(list(waiting), timeout_s)):
            raise MeasurementError(f"{next(iter(waiting.values())).name} has not answered for {timeout_s:g} s")
        for member in map(waiting.pop, ready):
            answers[member.name] = member.answer()
    return answers


class ChildMember(ABC):
    """A member behind its relay. It can enter one group after the other."""

    group: causalcast.Group
    _reserved: socket.socket
    """Holds the member's port until it enters, or the kernel might give that to a relay or to another member."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._relay: DelayingRelay | None = None

    @abstractmethod
    def delay(self, sender: str, receiver: str) -> float:
        """Return the seconds that the next bytes take, on a link that another member has opened to this one."""

    async def listen(self, host: str) -> str:
        """Start a relay on `host`, and return the address at which the others reach this member."""
        if self._relay is not None:
            await self._relay.stop()
        self._reserved = socket.socket()
        self._reserved.bind((LOOPBACK, 0))
        self._relay = DelayingRelay(self.name, self._reserved.getsockname()[1], self.delay)
        return await self._relay.start(host)

    async def enter(
        self, stack: Stack, addresses: Mapping[str, str], contact: str, secret: str, **options: Any
    ) -> None:
        """Enter the group of the members at `addresses`. On an overlay or a tree, join through `contact`.

        The first member has no contact. Anybody may reach a relay, so the members share a `secret`.
        `options` are those of `causalcast.open`.
        """
        if not stack.dynamic or "state" in stack.capabilities:
            options["peers"] = {name: address for name, address in addresses.items() if name != self.name}
        elif contact:
            options["join"] = addresses[contact]
        if stack.dynamic:
            options["advertise"] = addresses[self.name]
        await self.enter_with(secret, stack=stack, **options)

    async def enter_with(self, secret: str, **options: Any) -> None:
        """Enter the group that these options of `causalcast.open` name, listening behind the relay."""
        with self._reserved:
            listen = f"{LOOPBACK}:{self._reserved.getsockname()[1]}"
            group = causalcast.open(self.name, listen=listen, secret=secret, **options)
        self.group = await group.__aenter__()


async def _serve(pipe: Connection, make: bytes) -> None:
    """Answer each command with an error's text and a result."""
    commands: asyncio.Queue[tuple[str, Sequence[object]]] = asyncio.Queue()
    loop = asyncio.get_running_loop()

    def read() -> None:
        # In a thread, the end of the parent is noticed also while a protocol never returns.
        with contextlib.suppress(EOFError, OSError):
            while True:
                loop.call_soon_threadsafe(commands.put_nowait, pipe.recv())
        os._exit(0)

    threading.Thread(target=read, daemon=True).start()
    member = None
    while True:
        command, given = await commands.get()
        try:
            member = member or pickle.loads(make)()
            answer = ("", await getattr(member, command)(*given))
        except Exception as error:  # the parent reports it
            answer = (describe(error), None)
        pipe.send(answer)


def _main(descriptor: int) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    pipe = Connection(descriptor)
    with contextlib.suppress(EOFError, ConnectionError):
        own, make = pipe.recv()
        with importable(own):
            asyncio.run(_serve(pipe, make))


if __name__ == "__main__":
    _main(int(sys.argv[1]))
