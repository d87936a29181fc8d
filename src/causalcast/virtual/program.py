"""A program of the caller's own on a simulated machine, which can be stopped, resumed and killed as a process."""

import asyncio
import random
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

from causalcast.virtual.disk import Disk
from causalcast.virtual.loop import VirtualLoop
from causalcast.virtual.network import Wire
from causalcast.virtual.process import VirtualMachine, VirtualProcess


class Program:
    """One process on the machine `host`, whose files are in `folder`. What it opens listens at that host."""

    def __init__(self, loop: VirtualLoop, host: str, folder: Path) -> None:
        self._loop = loop
        self._process = VirtualProcess(VirtualMachine(host, Disk(folder, random.Random(loop.chance.random()))))
        self._stops = 0

    def run[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start a task of this process."""
        return self._loop.create_task(work, context=self._process.context())

    def stop(self) -> None:
        """Run nothing until `resume` has been called as often. Connections stay open, and nothing is read from them."""
        self._stops += 1
        if self._process.alive and self._process.withheld is None:
            self._process.withheld = []

    def resume(self) -> None:
        """Take one `stop` back."""
        self._stops -= 1
        if not self._stops:
            self._loop.resume(self._process)

    def kill(self) -> None:
        """Close its connections, as the kernel does. Its tasks go on without any effect, until the caller ends them."""
        self._process.alive = False
        self._loop.network.end_process(self._process, Wire.close)
        self._loop.resume(self._process)
