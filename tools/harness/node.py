"""A real `causalcast node` as a child process, for the demonstrations and the chaos runs."""

import asyncio
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, override

import msgspec

from causalcast.runtime import member_name
from harness.processes import Child

COMMAND: Final = str(Path(sys.executable).with_name("causalcast"))


class NodeEvent(msgspec.Struct, frozen=True):
    """The fields of a node's lines of output that the runs look at."""

    event: str
    origin: str = ""
    counter: int = 0
    payload: str = ""


_EVENT: Final = msgspec.json.Decoder(NodeEvent)


class Node(Child):
    """A node on loopback. It broadcasts each line that it is told, and `on_event` gets each event that it prints."""

    def __init__(
        self, name: str, port: int, traces: Path, options: Sequence[str], on_event: Callable[[NodeEvent], object]
    ) -> None:
        """The trace goes into the folder `traces`, and the log beside that folder. `options` are further flags."""
        self.address = f"127.0.0.1:{port}"
        line = [COMMAND, "node", name, "--listen", self.address, "--trace", str(traces), *options]
        super().__init__(name, line, traces.parent)
        self._traces = traces
        self._on_event = on_event
        self._following: asyncio.Task[None] | None = None

    @override
    async def start(self) -> None:
        await super().start()
        self._following = asyncio.create_task(self._follow(self.output))

    @override
    async def __aexit__(self, *_: object) -> None:
        await self.kill()
        if self._following is not None:
            await self._following

    def trace_files(self) -> list[Path]:
        """Return the trace of each identity that the node has had. A trace begins once the node is in its group."""
        return [path for path in self._traces.glob("*.jsonl") if member_name(path.stem) == self.name]

    async def _follow(self, lines: asyncio.StreamReader) -> None:
        async for line in lines:
            if line.endswith(b"\n"):  # a kill may leave half a line
                self._on_event(_EVENT.decode(line))
