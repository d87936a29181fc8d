"""Simulated machines and processes. A context variable tells to which process a callback of the event loop belongs."""

import asyncio
import contextvars
from collections.abc import Callable
from typing import Final

from causalcast.runtime.transport.resolver import NameTable
from causalcast.virtual.disk import Disk

CURRENT: Final[contextvars.ContextVar[VirtualProcess | None]] = contextvars.ContextVar("process", default=None)
"""The process whose code runs now. The test's own code has none, and neither have replicas and groups."""


class VirtualClock:
    """The time of day on the machine of a replica or group."""

    def __init__(self) -> None:
        self.ahead_s = 0.0


CLOCK: Final[contextvars.ContextVar[VirtualClock | None]] = contextvars.ContextVar("clock", default=None)
"""The clock that a replica or group gets if it is entered now. A worker's tasks pass it on to its later members."""


class VirtualMachine:
    """What outlasts a process: a name on the network, a disk and a clock."""

    def __init__(self, host: str, disk: Disk) -> None:
        self.host = host
        self.disk = disk
        self.clock_offset_s = 0.0
        """How far the time of day is ahead. The monotonic clock is the same on all machines."""
        self.boots = 1
        """Stands for the kernel's boot id, by which a journal knows that pages may be missing."""


class VirtualProcess:
    """One run of a program on a machine.

    A process that is no longer `alive` has no effect on anything: its connections are gone, and its files are copies
    that nobody reads. Its tasks may still run for a moment, so that they release their memory and descriptors.
    """

    def __init__(self, machine: VirtualMachine) -> None:
        self.machine = machine
        self.alive = True
        self.name_table: NameTable | None = None
        self.withheld: list[asyncio.Handle] | None = None
        """The callbacks that became due while the process is stopped; `None` while callbacks run."""
        self._context = contextvars.Context()
        self._context.run(CURRENT.set, self)

    def context(self) -> contextvars.Context:
        """Return a new context for a task or callback of this process."""
        return self._context.copy()

    def call[T](self, function: Callable[[], T]) -> T:
        """Run `function` now, as code of this process."""
        return self.context().run(function)
