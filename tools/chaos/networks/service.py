"""A service that embeds a member: `python -m chaos.networks.service ROLE NAME OPTIONS_AS_JSON`.

Twice a second it prints a `Report`. The role `floods` broadcasts as fast as it may once it has read a line, `dawdles`
takes two messages a second, and `reads` takes all at once.
"""

import asyncio
import json
import os
import sys
import time
from typing import Final

import msgspec

import causalcast

PAYLOAD_BYTES: Final = 250_000


class Report(msgspec.Struct):
    """What the service has done so far."""

    sent: int = 0
    delivered: int = 0
    obstacle: str = ""
    thread_wait_s: float = 0.0
    """The longest time that a call of `asyncio.to_thread` has taken."""


async def _read(group: causalcast.Group, report: Report, pause_s: float) -> None:
    async for event in group:
        if isinstance(event, causalcast.Delivered):
            report.delivered += 1
            await asyncio.sleep(pause_s)


async def _flood(group: causalcast.Group, report: Report) -> None:
    await asyncio.to_thread(sys.stdin.readline)
    payload = os.urandom(PAYLOAD_BYTES)
    while True:
        await group.broadcast(payload)
        report.sent += 1


async def _serve(role: str, name: str, options: str) -> None:
    report = Report()
    async with causalcast.open(name, **json.loads(options)) as group, asyncio.TaskGroup() as tasks:
        tasks.create_task(_read(group, report, 0.5 if role == "dawdles" else 0))
        if role == "floods":
            tasks.create_task(_flood(group, report))
        while True:
            began = time.monotonic()
            await asyncio.to_thread(int)
            report.thread_wait_s = max(report.thread_wait_s, time.monotonic() - began)
            report.obstacle = group.status().obstacle
            print(msgspec.json.encode(report).decode(), flush=True)
            await asyncio.sleep(0.5)


if __name__ == "__main__":
    asyncio.run(_serve(*sys.argv[1:]))
