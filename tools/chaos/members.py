"""The members of a run: real `causalcast node` processes."""

import asyncio
import contextlib
import random
import signal
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, override

import msgspec
from prometheus_client.parser import text_string_to_metric_families
from rich.console import Console

from causalcast.cli.common.errors import EXIT_EVICTED
from harness.node import Node, NodeEvent
from harness.ports import free_port
from harness.processes import RunError

BACKLOG_BYTES: Final = 1 << 14
"""Of lines that a member has not read: who is stopped is not told more."""
LAST_SECONDS: Final = 60.0
MARK: Final = "marked/"
"""Begins a line whose arrival is checked while the run goes on."""


def is_idle(status: dict[str, Any]) -> bool:
    """Whether a member holds nothing that is unstable, untaken or waiting."""
    return not (status["unstable"] or status["untaken"] or status["pending"] or any(status["tables"].values()))


class Member(Node):
    """One member over all its runs."""

    def __init__(self, name: str, port: int, folder: Path, options: Sequence[str]) -> None:
        """`folder` gets its trace and its log; `options` are those of `causalcast node` beyond name, port and trace."""
        self._http = free_port()
        super().__init__(name, port, folder / "trace", ["--metrics", f"127.0.0.1:{self._http}", *options], self._mark)
        self.runs = 0
        self.marks: set[str] = set()
        """The marked lines that it has printed."""
        self.supervised = False
        """An eviction is no error: it is started again."""
        self._command = ""
        self._folder = folder
        self._changing = asyncio.Lock()
        """Held while a run ends or begins."""
        self._stopped = 0
        self._down = 0
        self._lines = 0
        self._identities = 1

    @override
    async def start(self) -> None:
        """Begin a run. With a journal, the member goes on where its last run ended."""
        await super().start()
        self.runs += 1

    def _mark(self, event: NodeEvent) -> None:
        if event.payload.startswith(MARK):
            self.marks.add(event.payload)

    @property
    def running(self) -> bool:
        """Whether it has a process that is not stopped."""
        return self.is_alive and not self._stopped

    @property
    def opened(self) -> bool:
        """Whether its group is open: whoever joins is a member by then."""
        return bool(self.trace_files())

    @property
    def identity(self) -> str:
        """The identity under which it last was a member."""
        return max(self.trace_files(), key=lambda path: path.stat().st_mtime_ns).stem

    @property
    def orphaned(self) -> bool:
        """Whether it has ended because the group evicted its contact and never got its join."""
        return self.status == EXIT_EVICTED and "before the group knew" in self.log.read_text(errors="replace")

    @property
    def ended_by_itself(self) -> bool:
        """Whether its process has ended, and no fault did that."""
        return self.status is not None and not self._down and not self._changing.locked()

    def check(self) -> None:
        """Raises `RunError` if it has ended and nobody has killed it."""
        if self.ended_by_itself and not (self.supervised and self.status == EXIT_EVICTED):
            raise self.failure()

    def say(self, *, marked: bool = False) -> str:
        """Have it broadcast a new line, and return that; empty if it is down or has not read the last ones."""
        if not self.runs or not (self.running or marked):
            return ""
        if self.input.is_closing() or self.input.transport.get_write_buffer_size() >= BACKLOG_BYTES:
            return ""
        self._lines += 1
        line = f"{MARK if marked else ''}{self.name}/{self._lines}"
        self.tell(f"{self._command}{line}")
        return line

    async def subscribe(self, topic: str) -> None:
        """Have it subscribe to `topic`, and publish its lines there from now on."""
        self.tell(f"sub {topic}")
        self._command = f"pub {topic} "
        async with asyncio.timeout(LAST_SECONDS):
            while sum(rows(path)["subscribe"] for path in self.trace_files()) < self._identities:
                self.check()
                await asyncio.sleep(0.1)

    async def lose_disk(self) -> None:
        """`kill -9`, and a run without the journal."""
        await self.kill()
        for path in self._folder.glob(f"{self.name}.journal*"):
            path.unlink()
        self._identities += 1
        await self.revive()

    async def scrape(self) -> None:
        """Probe it and read its metrics. Raises `RunError` if a process that goes on does not answer well."""
        run_number, deadline = self.runs, time.monotonic() + LAST_SECONDS
        while self.runs == run_number and self.status is None:
            with contextlib.suppress(OSError, ValueError):
                await self._get("/livez")
                families = text_string_to_metric_families(await self._get("/metrics"))
                if any(family.name == "causalcast_broadcasts" and family.samples for family in families):
                    return
            if time.monotonic() > deadline:
                raise RunError(f"{self.name} could not be scraped for {LAST_SECONDS:.0f} s")
            await asyncio.sleep(0.2)

    async def _get(self, path: str) -> str:
        async with asyncio.timeout(LAST_SECONDS):
            reader, writer = await asyncio.open_connection("127.0.0.1", self._http)
            with contextlib.closing(writer):
                writer.write(f"GET {path} HTTP/1.0\r\n\r\n".encode())
                head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
        if not head.startswith("HTTP/1.0 200"):
            raise ValueError(head)
        return body

    @override
    async def kill(self, *, gently: bool = False) -> None:
        """`kill -9` or SIGTERM, until `revive`."""
        self._down += 1
        async with self._changing:
            if self.is_alive:
                if gently:
                    # One that is still importing has no handler yet.
                    await self.end(-signal.SIGTERM, *([EXIT_EVICTED] if self.supervised else []))
                else:
                    await super().kill()

    async def restart(self, seconds: float, *, gently: bool = False) -> None:
        """`kill`, and another run after `seconds`. Several at once last as long as the last of them."""
        await self.kill(gently=gently)
        await asyncio.sleep(seconds)
        await self.revive()

    async def revive(self) -> None:
        """Start it again after a `kill`."""
        async with self._changing:
            self._down -= 1
            if not self._down:
                await self.start()

    async def stop(self, seconds: float) -> None:
        """SIGSTOP, and SIGCONT after `seconds`."""
        self._stopped += 1
        self.send_signal(signal.SIGSTOP)
        await asyncio.sleep(seconds)
        self._stopped -= 1
        if not self._stopped:
            self.send_signal(signal.SIGCONT)

    async def end(self, *accepted: int) -> None:
        """SIGTERM; raises `RunError` unless it ends with 0 or an accepted status."""
        await self.terminate(*accepted, seconds=LAST_SECONDS)

    def destroy(self) -> None:
        """Leave nothing of it behind, whatever has happened."""
        self.send_signal(signal.SIGKILL)


async def workload(members: Callable[[], Sequence[Member]], per_second: float, seed: int) -> None:
    """All `members` together broadcast so many lines a second, at random moments, until cancelled."""
    draw = random.Random(f"{seed}/workload")
    while True:
        await asyncio.sleep(draw.expovariate(per_second))
        member = draw.choice(members())
        member.check()
        member.say()


class Setting(NamedTuple):
    """How a group is run."""

    seconds: float
    seed: int
    rate: float
    folder: Path
    heal_seconds: float
    console: Console
    pause: float

    def note(self, line: str) -> None:
        """Add a line to the log of faults."""
        with (self.folder / "faults.log").open("a") as log:
            log.write(f"{time.time():.2f} {line}\n")

    def say(self, line: str) -> None:
        """Tell how far it is."""
        self.console.print(line, markup=False, highlight=False)


class Report(NamedTuple):
    """What a group went through."""

    faults: Counter[str]
    """By kind."""
    members: int
    """That were there at some time."""
    runs: int
    """Of all of them together."""
    crashed: Sequence[str] = ()
    """The identities that were killed for good, which neither a recovery nor an eviction in the traces shows."""


async def suffer(
    speaking: Coroutine[Any, Any, None], faults: Iterable[Coroutine[Any, Any, None]], setting: Setting
) -> None:
    """Run the workload until the time is up and all faults are over; the first error of any ends the run."""
    try:
        with setting.console.status("Things go wrong"):
            async with asyncio.TaskGroup() as tasks:
                load = tasks.create_task(speaking)
                await asyncio.wait([tasks.create_task(each) for each in (*faults, asyncio.sleep(setting.seconds))])
                load.cancel()
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    setting.say("  everything heals")


def rows(path: Path) -> Counter[str]:
    """Rows of a trace by kind of event; the last line may be under way."""
    found: Counter[str] = Counter()
    with path.open("rb") as lines:
        for line in lines:
            if line.endswith(b"\n"):
                found[msgspec.json.decode(line)["event"]] += 1
    return found
