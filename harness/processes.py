"""Child processes are started with their orders, are told and read line by line, and end with their run."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

ROOT: Final = Path(__file__).resolve().parent.parent
LEAVE_SECONDS: Final = 20.0
LONGEST_LINE: Final = 1 << 20


class RunError(Exception):
    """A run could not be made, did not end, or had a member that did what it must not."""


@contextlib.asynccontextmanager
async def started(
    folder: Path, module: str, orders: msgspec.Struct, name: str
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run `module` with a log in `folder`; nothing of it is left when the block ends."""
    with (folder / f"{name}.log").open("wb") as log:
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            module,
            msgspec.json.encode(orders).decode(),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=log,
            cwd=ROOT,
            limit=LONGEST_LINE,
        )
    try:
        yield process
    finally:
        if process.returncode is None:
            # Not SIGTERM: a paused process would not see it.
            process.kill()
        await process.wait()


async def line_of(process: asyncio.subprocess.Process, name: str, folder: Path) -> bytes:
    """The next line that it prints; raises `RunError` with its last words if it has ended instead."""
    assert process.stdout is not None
    line = await process.stdout.readline()
    if not line:
        await process.wait()
        said = (folder / f"{name}.log").read_text().strip().splitlines()
        raise RunError(f"{name} ended with {process.returncode}: {said[-1] if said else 'no word'}")
    return line


async def end(process: asyncio.subprocess.Process, name: str, folder: Path) -> None:
    """End its input, at which it leaves; raises `RunError` if it does not."""
    assert process.stdin is not None
    process.stdin.close()
    try:
        await asyncio.wait_for(process.wait(), LEAVE_SECONDS)
    except TimeoutError:
        raise RunError(f"{name} did not leave within {LEAVE_SECONDS:.0f} s") from None
    if process.returncode:
        await line_of(process, name, folder)


async def commands() -> AsyncIterator[list[str]]:
    """In the child, yield the words of each line of standard input until it ends."""
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    while line := await reader.readline():
        yield line.decode().split()
