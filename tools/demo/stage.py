"""Runs the workload once: starts the processes, pauses one, resets a connection, waits until all have seen all."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from causalcast.protocols import stack
from demo.member import Orders, Report
from demo.network import Network
from demo.workload import MEMBERS, Plan, Score
from harness.ports import free_address
from harness.processes import Child, RunError, program

LEAD_SECONDS: Final = 2.0
"""From starting the members to the first message: interpreters start slowly."""
PAUSED: Final = "monica"
PAUSE_AFTER: Final = 4.0
PAUSE_SECONDS: Final = 2.0
RESET: Final = ("rachel", "phoebe")
RESET_AFTER: Final = 7.0
TIME_LIMIT: Final = 40.0


class Outcome(msgspec.Struct, frozen=True):
    """A run that ended: what each member noticed, and how long it took from the first message to the last."""

    stack: str
    traces: Path
    scores: dict[str, Score]
    seconds: float


class Watcher(msgspec.Struct, frozen=True):
    """Who is told how the run goes."""

    progress: Callable[[str, Score], None]
    news: Callable[[str], None]


async def perform(stack_name: str, folder: Path, plan: Plan, watcher: Watcher) -> Outcome:
    """Run the workload on one stack; traces are written below `folder`.

    Raises:
        RunError: a process failed, or the time limit passed.
    """
    traces = folder / "traces"
    shutil.rmtree(folder, ignore_errors=True)
    traces.mkdir(parents=True)
    listen = {name: free_address() for name in MEMBERS}
    stability = "P6" in stack(stack_name).promises
    async with contextlib.AsyncExitStack() as processes:
        network = Network(listen, plan.seed)
        proxy = await processes.enter_async_context(program("proxy", "demo.network", network, folder))
        dials = msgspec.json.decode(await proxy.read_line(), type=dict[str, dict[str, str]])
        start_at = time.time() + LEAD_SECONDS
        members = {}
        for name in MEMBERS:
            orders = Orders(
                name=name,
                stack=stack_name,
                listen=listen[name],
                peers=dials[name],
                trace=str(traces),
                stability=stability,
                start_at=start_at,
                plan=plan,
            )
            members[name] = await processes.enter_async_context(program(name, "demo.member", orders, folder))
        reading = {name: _follow(process, watcher) for name, process in members.items()}
        try:
            async with asyncio.timeout(TIME_LIMIT), asyncio.TaskGroup() as tasks:
                tasks.create_task(_pause(members[PAUSED], start_at, watcher))
                tasks.create_task(_reset(proxy, start_at, watcher))
                scores = {name: tasks.create_task(follow) for name, follow in reading.items()}
            seconds = time.time() - start_at
        except TimeoutError:
            raise RunError(f"the members were not done after {TIME_LIMIT:.0f} s") from None
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        await asyncio.gather(*(process.end_input() for process in members.values()))
    return Outcome(stack_name, traces, {name: task.result() for name, task in scores.items()}, seconds)


async def _follow(process: Child, watcher: Watcher) -> Score:
    while True:
        report = msgspec.json.decode(await process.read_line(), type=Report)
        watcher.progress(process.name, report.score)
        if report.done:
            return report.score


async def _pause(process: Child, start_at: float, watcher: Watcher) -> None:
    await asyncio.sleep(start_at + PAUSE_AFTER - time.time())
    process.send_signal(signal.SIGSTOP)
    watcher.news(f"{PAUSED} is paused for {PAUSE_SECONDS:.0f} s")
    try:
        await asyncio.sleep(PAUSE_SECONDS)
    finally:
        process.send_signal(signal.SIGCONT)
    watcher.news(f"{PAUSED} goes on")


async def _reset(proxy: Child, start_at: float, watcher: Watcher) -> None:
    await asyncio.sleep(start_at + RESET_AFTER - time.time())
    proxy.tell(f"reset {' '.join(RESET)}")
    if not int(await proxy.read_line()):
        raise RunError(f"no connection between {' and '.join(RESET)} was there to reset")
    watcher.news(f"the connection between {' and '.join(RESET)} is reset")
