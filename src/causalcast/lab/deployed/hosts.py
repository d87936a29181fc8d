"""One run on the production hosts in virtual time, on the machines of `causalcast.virtual`.

Each member is a process on a machine of its own, with the failure detectors, flow control and evictions of
`causalcast.open`. Only the clock, the chance and the network are simulated, so a seed repeats a run exactly. Computing
takes no time. Time 0 is when the group has formed.
"""

import asyncio
import contextlib
import logging
import tempfile
import time
from collections.abc import Iterator
from itertools import permutations
from pathlib import Path
from typing import Final

import causalcast
from causalcast.lab.deployed.links import LinkModel, end_of_faults_ns
from causalcast.lab.deployed.log import HOOKS, Call, CallLog
from causalcast.lab.deployed.member import RealMember
from causalcast.lab.deployed.playback import Playback
from causalcast.lab.errors import MeasurementError
from causalcast.lab.sweeps.grid import LabRun
from causalcast.lab.sweeps.observe import ENTERING_NS
from causalcast.lab.sweeps.records import RunRecord
from causalcast.model import ProcessId
from causalcast.protocols import stack
from causalcast.runtime.limits import GRACE_S
from causalcast.simulation import Crash, Pause
from causalcast.simulation.model.layout import Outage
from causalcast.support.waiting import poll_until
from causalcast.trace import TraceSink
from causalcast.virtual.bottleneck import Bottleneck, InSeries
from causalcast.virtual.loop import VirtualLoop
from causalcast.virtual.program import Program
from causalcast.virtual.runner import VirtualRunner, cancel_other_tasks

FORMING_S: Final = 120.0
"""How long the members may take to connect, once all have entered."""
SETTLING_S: Final = 2.0
"""The time from then until time 0."""
STEP_S: Final = 0.25
"""How often the logs are played to the probes, and so emptied."""
QUIET_S: Final = 1.5 * GRACE_S
"""Without `until_ns`, a run ends once the faults are over, and no application has had plans or messages for so long."""
LONGEST_S: Final = 86_400.0
"""A run without `until_ns` whose applications are still active after so long is stopped."""
TIME_OF_DAY_S: Final = 1_700_000_000
"""Where the members' wall clocks begin. Some frames carry that time, so it must not vary."""
ENDING_S: Final = 120.0
"""How long the killed members may take to release what they hold."""
PORT: Final = 7400
SECRET: Final = "the members of one run, in one interpreter"


def measure(run: LabRun, trace: TraceSink | None = None, events: TraceSink | None = None) -> RunRecord:
    """Do what `task.measure` does, on hosts. Raises `MeasurementError`, and what a member or a probe raises."""
    started = time.process_time()
    playback = Playback(run, trace, events)
    with (
        _without_logging(),
        tempfile.TemporaryDirectory(prefix="causalcast-hosts-") as folder,
        VirtualRunner(run.seed, TIME_OF_DAY_S) as runner,
    ):
        hosted = _HostedRun(run, runner.loop, Path(folder), playback)
        try:
            ended = runner.run(hosted.lead(), timeout=float("inf"))
        finally:
            runner.run(hosted.end(), timeout=ENDING_S)
    return playback.record(ended, time.process_time() - started, {})


@contextlib.contextmanager
def _without_logging() -> Iterator[None]:
    """The members' warnings of silent peers are what the run is about, and would flood an executor's log."""
    logger = logging.getLogger("causalcast")
    level = logger.level
    logger.setLevel(logging.CRITICAL)
    try:
        yield
    finally:
        logger.setLevel(level)


class _HostedRun:
    """The members, the network and the faults of one run."""

    def __init__(self, run: LabRun, loop: VirtualLoop, folder: Path, playback: Playback) -> None:
        assert run.spec is not None
        self._spec = run.spec.of_seed(run.seed)
        self._layout = run.spec.layout(run.seed)
        self._loop = loop
        self._playback = playback
        self._links = LinkModel(self._spec.network, self._layout, run.seed)
        self._calls: list[Call] = []
        self._zero_ns: int | None = None
        self._groups: dict[ProcessId, causalcast.Group] = {}
        names = self._layout.members
        self._programs = {name: Program(loop, name, folder / name) for name in names}
        # All hooks are logged, since a host takes a shorter path without some: no probe may change the run.
        self._members = {
            name: RealMember(name, self._spec, names, run.seed, CallLog(HOOKS, self._clock_ns, self._calls))
            for name in names
        }
        loop.reading_s = 0  # All members share the clock, so one's work would delay the others.
        loop.network.latency_model = self._latency_s
        self._limit_rates()

    async def lead(self) -> str:
        """Form the group, carry out the run, and return why it has ended."""
        await self._form_group()
        zero_ns = self._clock_ns() + round(SETTLING_S * 1e9)
        self._zero_ns = zero_ns
        for name, program in self._programs.items():
            await program.run(self._begin(name, zero_ns))
        self._schedule_faults(zero_ns)
        until_ns = self._spec.until_ns
        calm_ns = zero_ns + end_of_faults_ns(self._layout)
        while True:
            await asyncio.sleep(STEP_S)
            self._playback.play(call._replace(time_ns=call.time_ns - zero_ns) for call in self._calls)
            self._calls.clear()
            for failure in filter(None, (member.failure for member in self._members.values())):
                raise failure
            now_ns = self._clock_ns()
            if until_ns is not None:
                if now_ns - zero_ns > until_ns:
                    return "until"
            elif now_ns - max(calm_ns, *(member.active_ns for member in self._members.values())) > QUIET_S * 1e9:
                return "quiescent"
            elif now_ns - calm_ns > LONGEST_S * 1e9:
                return "endless"

    async def end(self) -> None:
        """Kill all members, and let them release what they hold."""
        for name, program in self._programs.items():
            self._members[name].stop()
            program.kill()
        closing = (self._programs[name].run(group.close(0)) for name, group in self._groups.items())
        await asyncio.gather(*closing, return_exceptions=True)
        await asyncio.sleep(1)  # for the connections and timers that are still closing
        await cancel_other_tasks()

    def _clock_ns(self) -> int:
        return round(self._loop.time() * 1e9)

    def _latency_s(self, sender: str, receiver: str) -> float:
        now_ns = -1 if self._zero_ns is None else self._clock_ns() - self._zero_ns
        return self._links.propagation_ns(sender, receiver, now_ns) / 1e9

    def _limit_rates(self) -> None:
        network = self._spec.network
        places = self._layout.places
        names = self._layout.members
        rate = network.bits_per_second
        uplinks = {name: Bottleneck(self._loop, rate / 8) for name in names} if rate else {}
        lines = {ends: Bottleneck(self._loop, bits / 8) for ends, bits in network.lines.items()}
        for sender, receiver in permutations(names, 2) if uplinks or lines else ():
            uplink = uplinks.get(sender)
            line = lines.get((places[sender], places[receiver])) if lines else None
            if limit := InSeries(uplink, line) if uplink and line else uplink or line:
                self._loop.network.bottlenecks[sender, receiver] = limit

    async def _form_group(self) -> None:
        # How many links an overlay gets depends on how quickly its members come. They come as in the simulator.
        is_overlay = stack(self._spec.stack).session_links
        entering = []
        for name, program in self._programs.items():
            entering.append(program.run(self._enter(name)))
            await (asyncio.sleep(ENTERING_NS / 1e9 / len(self._programs)) if is_overlay else entering[-1])
        await asyncio.gather(*entering)
        try:
            async with asyncio.timeout(FORMING_S):
                await poll_until(lambda: all(each.is_connected for each in self._members.values()), every_s=STEP_S)
        except TimeoutError:
            raise MeasurementError(f"the members did not connect within {FORMING_S:g} virtual seconds") from None

    async def _enter(self, name: ProcessId) -> None:
        addresses = {each: f"{each}:{PORT}" for each in self._members}
        member = self._members[name]
        self._groups[name] = causalcast.open(name, listen=addresses[name], secret=SECRET, **member.options(addresses))
        member.attach(await self._groups[name].__aenter__())

    async def _begin(self, name: ProcessId, zero_ns: int) -> None:
        self._members[name].begin_at(zero_ns)

    def _schedule_faults(self, zero_ns: int) -> None:
        at = self._loop.call_at
        for outage in self._links.outages:
            at((zero_ns + outage.at_ns) / 1e9, self._sever, outage)
        for fault in self._layout.faults:
            if isinstance(fault, Crash):
                at((zero_ns + fault.at_ns) / 1e9, self._crash, fault.process)
            elif isinstance(fault, Pause):
                at((zero_ns + fault.at_ns) / 1e9, self._programs[fault.process].stop)
                at((zero_ns + fault.at_ns + fault.for_ns) / 1e9, self._programs[fault.process].resume)

    def _sever(self, outage: Outage) -> None:
        links = [link for link in permutations(self._members, 2) if outage.stops(*link)]
        self._loop.network.stall_links(links, outage.for_ns / 1e9)

    def _crash(self, name: ProcessId) -> None:
        self._members[name].note_crash()
        self._programs[name].kill()
