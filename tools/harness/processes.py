"""This module starts child processes, talks to them line by line, and sees that none outlives its run.

`Child` is for a program with an event loop. `SyncChild` is for one without, and `running` is a `SyncChild` for the
length of a block.
"""

import asyncio
import atexit
import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, Self, override

import msgspec

ROOT: Final = Path(__file__).resolve().parents[2]
LEAVE_SECONDS: Final = 20.0
LONGEST_LINE: Final = 1 << 20


class RunError(Exception):
    """A run could not be made, did not end, or had a member that did what it must not."""


class Child:
    """A child process with pipes as standard input and output. Its standard error is added to `NAME.log`.

    As a context manager it starts the process, and kills it at the end of the block.
    """

    def __init__(self, name: str, line: Sequence[str], folder: Path, cwd: Path | None = None) -> None:
        self.name = name
        self.log = folder / f"{name}.log"
        self.environment: Mapping[str, str] | None = None
        """The environment of the next start, if it is not that of this process. See `harness.releases`."""
        self._line = line
        self._cwd = cwd
        self._process: asyncio.subprocess.Process | None = None

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.kill()

    async def start(self) -> None:
        """Start the process, or start it again after it has ended."""
        pipe = asyncio.subprocess.PIPE
        with self.log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *self._line,
                stdin=pipe,
                stdout=pipe,
                stderr=log,
                cwd=self._cwd,
                env=self.environment,
                limit=LONGEST_LINE,
            )

    @property
    def status(self) -> int | None:
        """The exit status of the last process, or `None` if none has ended."""
        return None if self._process is None else self._process.returncode

    @property
    def pid(self) -> int:
        """The id of the last process."""
        assert self._process is not None
        return self._process.pid

    @property
    def is_alive(self) -> bool:
        """Whether there is a process, which may be stopped."""
        return self._process is not None and self._process.returncode is None

    @property
    def input(self) -> asyncio.StreamWriter:
        """The standard input of the last process."""
        assert self._process is not None
        assert self._process.stdin is not None
        return self._process.stdin

    @property
    def output(self) -> asyncio.StreamReader:
        """The standard output of the last process."""
        assert self._process is not None
        assert self._process.stdout is not None
        return self._process.stdout

    @property
    def last_word(self) -> str:
        """The last line of the log."""
        said = self.log.read_text(errors="replace").strip().splitlines()
        return said[-1] if said else "no word"

    def failure(self) -> RunError:
        """Return the error for a process that has ended although it should not have."""
        return RunError(f"{self.name} ended with {self.status}: {self.last_word}")

    def tell(self, line: str) -> None:
        """Write a line to the process, without waiting."""
        self.input.write(f"{line}\n".encode())

    async def read_line(self) -> bytes:
        """Return the next line that the process prints. Raises `RunError` if it ends instead."""
        if not (line := await self.output.readline()):
            await self.wait()
            raise self.failure()
        return line

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process, unless it has ended."""
        if self._process is not None and self.is_alive:
            with contextlib.suppress(ProcessLookupError):
                self._process.send_signal(number)

    async def wait(self, seconds: float = LEAVE_SECONDS) -> int:
        """Wait for the end of the process, and return its status. Raises `RunError` after `seconds`."""
        assert self._process is not None
        try:
            return await asyncio.wait_for(self._process.wait(), seconds)
        except TimeoutError:
            raise RunError(f"{self.name} did not end within {seconds:.0f} s") from None

    async def kill(self) -> None:
        """End the process by SIGKILL, which also ends one that is stopped."""
        self.send_signal(signal.SIGKILL)
        if self._process is not None:
            await self._process.wait()

    async def end_input(self) -> None:
        """End a process that leaves at the end of its input. Raises `RunError` unless its status is 0."""
        self.input.close()
        if await self.wait():
            raise self.failure()

    async def terminate(self, *accepted: int, seconds: float = LEAVE_SECONDS) -> None:
        """End the process by SIGTERM. Raises `RunError` unless its status is 0 or an accepted one."""
        self.send_signal(signal.SIGTERM)
        if await self.wait(seconds) not in (0, *accepted):
            raise self.failure()


def program(name: str, module: str, orders: msgspec.Struct, folder: Path) -> Child:
    """Return a child that runs `module` of this repository, with `orders` in JSON as its one argument."""
    return Child(name, [sys.executable, "-m", module, msgspec.json.encode(orders).decode()], folder, ROOT)


class SyncChild(subprocess.Popen[Any]):
    """A `subprocess.Popen` that outlives neither a block that fails nor the program that started it.

    A `with` block that ends well closes the pipes and waits for the process. One that raises kills the process first,
    so that a failing test does not hang. A child that was started with `start_new_session` is killed with its group.
    """

    def __init__(self, line: Sequence[str | os.PathLike[str]], **options: Any) -> None:
        super().__init__(line, **options)
        self._parent = os.getpid()
        self._leads_group = bool(options.get("start_new_session"))
        _started[:] = [child for child in _started if child.returncode is None]
        _started.append(self)

    @override
    def __exit__(self, kind: type[BaseException] | None, *details: Any) -> None:
        if kind is not None:
            self.end()
        super().__exit__(kind, *details)

    def end(self) -> None:
        """Kill the process if it still runs, and wait for it. In a fork of its parent this does nothing."""
        if os.getpid() != self._parent or self.poll() is not None:
            return
        if self._leads_group:
            os.killpg(self.pid, signal.SIGKILL)
        else:
            self.kill()
        self.wait()


_started: Final[list[SyncChild]] = []
"""The children of this process that may still run."""


@atexit.register
def _end_all() -> None:
    for child in _started:
        child.end()


@contextlib.contextmanager
def running(line: Sequence[str], **options: Any) -> Iterator[SyncChild]:
    """Start a process with the options of `subprocess.Popen`, and kill it at the end of the block."""
    with SyncChild(line, **options) as process:
        try:
            yield process
        finally:
            process.kill()


async def commands() -> AsyncIterator[list[str]]:
    """In the child, yield the words of each line of standard input until it ends."""
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    while line := await reader.readline():
        yield line.decode().split()
