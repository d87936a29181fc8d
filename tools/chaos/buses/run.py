"""One run of a plan: the buses start and suffer their faults. A minute later they must be one group, and then close."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import tempfile
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast, override

from causalcast.testing import Cluster
from causalcast.virtual.process import CURRENT
from chaos.buses.faults import Faults
from chaos.buses.members import World
from chaos.buses.pauses import NetworkLoop, own_clocks, true_time
from chaos.buses.plan import SMALL_BOUNDS
from chaos.buses.programs import QUEUE, Process
from chaos.buses.reach import MEETING_S, TRAVEL_S
from chaos.buses.record import READ_TOPICS, Record
from chaos.groups.plan import Plan
from chaos.groups.run import TIME_OF_DAY, Result, note_uncaught
from harness.limits import set_limits_by_path

if TYPE_CHECKING:
    from causalcast.virtual.loop import VirtualLoop

FIXED_LIMITS: Final[dict[str, float]] = {
    "runtime.limits.SUBSCRIPTION_MESSAGES": QUEUE,
    "runtime.limits.QUICK_EVENTS_AT_ONCE": QUEUE // 3,
}
"""With these, a reader that is stuck can reach its bound. They also make batches very short."""
BUSY_S: Final = 30.0
"""The programs go on publishing for so long after the last fault."""
PROBE_S: Final = 5.0
"""A healthy group has so long to deliver a message."""


class _Log(logging.Handler):
    """It keeps the lines of the living processes, and gives each process its own warnings."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self.lines: list[tuple[float, str]] = []
        self._world = world

    @override
    def emit(self, record: logging.LogRecord) -> None:
        for process in self._world.processes:
            if process.process is CURRENT.get():
                self.lines.append((self._world.record.now(), f"    {record.levelname} {record.getMessage()}"))
                if record.levelno >= logging.WARNING:
                    process.warnings.append(record.getMessage())


def find_limits() -> None:
    """Import the modules that have the limits of these runs, so that no forked run spends its time on that."""
    set_limits_by_path(FIXED_LIMITS | SMALL_BOUNDS, assign=lambda *_: None)


def simulate(plan: Plan) -> Result:
    """Run a plan. This changes the limits of this process for good."""
    needs_long_batches = any(fault.kind == "slow-archive" for fault in plan.faults)
    set_limits_by_path(({} if needs_long_batches else FIXED_LIMITS) | plan.limits)
    return run_world(plan)[0]


def run_world(plan: Plan, timing: int = 0, at_rest: Callable[[World], None] = lambda _: None) -> tuple[Result, World]:
    """Run a plan with the limits as they are. Another `timing` gives it other delays. Exceptions fail the run.

    `at_rest` is called when the recovery has been judged, before the buses close.
    """
    began = time.process_time()
    has_pauses = any(fault.kind == "pause" for fault in plan.faults)
    with (
        own_clocks() if has_pauses else contextlib.nullcontext(),
        tempfile.TemporaryDirectory() as folder,
        Cluster(plan.seed + timing, time_of_day=TIME_OF_DAY) as cluster,
    ):
        loop = cast("VirtualLoop", cluster.network.loop)
        if has_pauses:
            loop.network.loop = cast("VirtualLoop", NetworkLoop(loop))
        record = Record(plan, partial(true_time, loop))
        world = World(record, loop, Path(folder))
        loop.network.observer = lambda *_: record.counts.update(writes=1)
        log = _Log(world)
        logger = logging.getLogger("causalcast")
        logger.setLevel(logging.INFO)
        logger.handlers = [log]
        logger.propagate = False
        loop.set_exception_handler(lambda _, context: note_uncaught(loop, record.fail, context))
        try:
            cluster.run(_play(world, at_rest), timeout=10 * (plan.seconds + MEETING_S))
        except Exception as error:
            record.fail("exception", "".join(traceback.format_exception(error, limit=-6)))
        counts = {**record.counts, "seconds": round(loop.time())}
        return Result(
            plan, dict(record.failures), record.timeline, log.lines, counts, time.process_time() - began
        ), world


async def _play(world: World, at_rest: Callable[[World], None]) -> None:
    faults = asyncio.gather(asyncio.sleep(8), *map(Faults(world).strike, world.plan.faults))
    supervisors = [asyncio.create_task(member.supervise()) for member in world.members.values()]
    try:
        await faults
        world.record.note("all faults are over")
        await asyncio.sleep(BUSY_S)
        world.is_at_rest = True
        await asyncio.sleep(MEETING_S - BUSY_S)
        await _judge_group(world)
        at_rest(world)
        for task in supervisors:
            task.cancel()
        await _end_all(world)
    finally:
        for task in supervisors:
            task.cancel()
        for process in list(world.processes):
            world.end(process, "kill")


async def _judge_group(world: World) -> None:
    """Have every process publish, and demand that all get that, and all else that they are owed."""
    record = world.record
    earlier = record.everything
    probes = {}
    for process in world.processes:
        if process.is_ready:
            probes[process.life.label] = process.do(process.publish(READ_TOPICS[0]))
        else:
            record.fail("never in", f"{process.life.label} has not started and subscribed a minute after all faults")
    await asyncio.sleep(PROBE_S)
    for label, probe in probes.items():
        if not probe.done():
            record.fail("apart", f"{label} cannot publish a minute after all faults")
    for process in world.processes:
        if process.is_ready:
            process.look_for_rejoins()
    world.readers.judge_probes(record.everything & ~earlier)
    world.readers.judge_losses(world.overflowed)
    if probing := [each.do(each.services.probe()) for each in world.processes if each.services is not None]:
        await asyncio.wait(probing)
    record.counts["recoveries judged"] += 1


async def _end_all(world: World) -> None:
    """End the deployment, in turn or together. In some plans, a signal ends some processes in place of `close`.

    A process may publish once more: before the first of them ends, or just before its own end.
    """
    chance = random.Random(f"end {world.plan.seed}")
    processes = sorted(world.processes, key=lambda each: each.life.name)
    chance.shuffle(processes)
    pause_s = chance.choice((None, 0, 0.1, 3))
    killed_share = chance.choice((0, 0, 0.7))

    async def publishing(process: Process) -> None:
        if chance.random() < 0.4 and process.is_ready:
            await asyncio.wait([process.do(process.publish(READ_TOPICS[1]))], timeout=PROBE_S)

    async def ending(process: Process) -> None:
        is_killed = chance.random() < killed_share
        await publishing(process)
        if is_killed:
            world.end(process, "kill")
        await world.close(process)

    await asyncio.gather(*map(publishing, processes))
    await asyncio.sleep(1.1 * TRAVEL_S)
    if pause_s is None:
        await asyncio.gather(*map(ending, processes))
        return
    for process in processes:
        await ending(process)
        await asyncio.sleep(pause_s)
