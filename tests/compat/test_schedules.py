"""The schedules that earlier releases record replay here, although the protocols have changed since."""

import subprocess
import sys

import pytest

from causalcast.simulation.schedule import load, replay
from tests.conftest import environment_or_skip

FAILURES = """
from causalcast.protocols import STACKS
from causalcast.simulation import NS_PER_MS as MS, Broadcasts, Crash, Exponential, Network, Simulator, Suspicion
from causalcast.simulation.schedule import Schedule

names = ("p0", "p1", "p2", "p3", "p4")
evictions = [Suspicion("p0", name, 30 * MS) for name in names[3:]]
crashes = [Crash(name, 30 * MS) for name in names[3:]]
for stack, faults in [("tcb-dynamic", evictions), ("vcube-ps", crashes), ("locamu", crashes)]:
    steps = []
    workload, network = Broadcasts(3, Exponential(20 * MS)), Network(detection_ns=50 * MS)
    simulator = Simulator(STACKS[stack], names, workload, faults=faults, network=network, record=steps.append)
    simulator.run(until_ns=3000 * MS)
    print(Schedule(stack, names, tuple(steps)).dump(), end="\\f")
"""
PRINTED = """
from causalcast.protocols import stack
from causalcast.simulation import NS_PER_MS as MS, Broadcasts, Exponential, Simulator
from causalcast.simulation.schedule import Schedule

names = ("p0", "p1", "p2", "p3", "p4")
for name in ("cptcast(printed=true)", "plumtree(printed=true)", "tcb-plumtree(printed=true)"):
    steps = []
    workload = Broadcasts(5, Exponential(5 * MS), begin_ns=2000 * MS)
    Simulator(stack(name), names, workload, record=steps.append).run(until_ns=3000 * MS)
    joiners = names[1:] if stack(name).dynamic else ()
    print(Schedule(name, names[: 5 - len(joiners)], tuple(steps), joiners=joiners).dump(), end="\\f")
"""


@pytest.mark.parametrize("release", ["0.8.0", "0.9.0"])
@pytest.mark.parametrize("recorder", [FAILURES, PRINTED], ids=["two members fail", "the printed listings"])
def test_schedules_replay(recorder, release):
    command = [sys.executable, "-c", recorder]
    recorded = subprocess.run(command, env=environment_or_skip(release), capture_output=True, text=True, check=True)
    schedules = [*map(load, recorded.stdout.split("\f")[:-1])]
    assert len(schedules) == 3
    for schedule in schedules:
        played = replay(schedule)
        assert (len(played.world.schedule), played.violations) == (len(schedule.steps), [])
