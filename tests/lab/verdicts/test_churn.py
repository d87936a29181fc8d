"""Under churn, a verdict blames no correct protocol, however slow the links are, and still finds a loss."""

import pytest
from msgspec.structs import replace

from causalcast.lab.model.spec import RunSpec
from causalcast.lab.sweeps import grid, judge, task
from causalcast.lab.sweeps.observe import prepare
from causalcast.model import Roster
from causalcast.runtime import limits
from causalcast.runtime.hosts.overlay import departure
from causalcast.simulation import (
    NS_PER_MS,
    Broadcasts,
    Churn,
    Constant,
    Crash,
    Exponential,
    Join,
    Leave,
    Network,
    Pause,
    Publications,
    Stream,
    Uniform,
    process_names,
)
from causalcast.simulation.simulator import handover
from causalcast.simulation.simulator.stream import LEAVES, PUBLISHES, SUBSCRIBES, plan
from causalcast.trace import ParquetWriter

SECOND = 10**9
BEGIN = 30 * SECOND
SYSTEMS = ["tcb-dynamic", "pc", "cptcast", "locamu"]


def run_of(stack, delay, *faults, nodes=8, messages=10, seed=1):
    workload = Broadcasts(messages, interval=Uniform(0, 600 * NS_PER_MS), senders=3, begin_ns=BEGIN)
    spec = RunSpec(stack, nodes, workload, Network(delay), faults=faults, until_ns=90 * SECOND, deployed=True)
    return grid.LabRun("", {}, seed, spec, {}, (), {}, {}, ())


@pytest.mark.parametrize("stack", SYSTEMS)
@pytest.mark.parametrize("link_ms", [50, 1500])
def test_a_leaver_is_owed_only_what_the_links_could_bring_it(stack, link_ms):
    run = run_of(stack, Constant(link_ms * NS_PER_MS), Leave("p7", BEGIN + 2 * SECOND))
    assert task.judged(run).verdict == "pass"


def test_a_member_that_leaves_before_its_first_delivery_leaves_no_doubt():
    run = run_of("tcb-dynamic", Constant(400 * NS_PER_MS), Leave("p7", BEGIN))
    assert task.judged(run).verdict == "pass"


@pytest.mark.parametrize("stack", SYSTEMS)
def test_a_leave_may_be_due_during_the_join_and_twice(stack):
    leaves = (Leave("new", BEGIN + 300 * NS_PER_MS), Leave("p7", BEGIN + SECOND), Leave("p7", BEGIN + SECOND + 1))
    run = run_of(stack, Constant(200 * NS_PER_MS), Join("new", BEGIN, "p0"), *leaves)
    simulator = prepare(run.spec, 1)
    simulator.run(until_ns=run.spec.until_ns)
    assert {name for name, host in simulator.hosts.items() if host.absent} == {"p7", "new"}
    assert task.judged(run).verdict == "pass"


@pytest.mark.parametrize("stack", SYSTEMS)
def test_no_plan_of_churn_stops_a_run(stack):
    for seed in range(1, 4):
        run = run_of(stack, Uniform(0, 500 * NS_PER_MS), Churn(2 * SECOND, BEGIN, 2 * SECOND), nodes=5, seed=seed)
        assert task.measure(run).measured["ended"] in {"until", "quiescent"}


@pytest.mark.parametrize("seed", [1, 3])
@pytest.mark.parametrize(
    "seconds", [{"p7": 3, "p5": 4, "p4": 5}, dict.fromkeys(("p2", "p4", "p5", "p6", "p7"), 3)], ids=["apart", "at once"]
)
def test_a_leaver_takes_no_message_along_that_waits_behind_an_announcement(seconds, seed):
    leaves = tuple(Leave(name, BEGIN + after * SECOND) for name, after in seconds.items())
    run = run_of("cptcast", Uniform(10 * NS_PER_MS, 800 * NS_PER_MS), *leaves, seed=seed)
    workload = Broadcasts(30, interval=Uniform(0, 400 * NS_PER_MS), begin_ns=BEGIN)
    assert task.judged(run._replace(spec=replace(run.spec, workload=workload))).verdict == "pass"


def absent_after(seconds, stack, *faults):
    """The members that have gone so long after `p0` has sent one message, over links of 1 s."""
    workload = Broadcasts(1, interval=Constant(0), senders=1, begin_ns=BEGIN)
    simulator = prepare(RunSpec(stack, 3, workload, Network(Constant(SECOND)), faults=faults, deployed=True), 1)
    simulator.run(until_ns=BEGIN + round(seconds * SECOND))
    return {name for name, host in simulator.hosts.items() if host.absent}


@pytest.mark.parametrize("stack", ["pc", "cptcast"])
def test_a_leaver_waits_for_a_neighbour_but_not_for_ever(stack):
    leave = Leave("p0", BEGIN + NS_PER_MS)
    assert (absent_after(0.9, stack, leave), absent_after(2.2, stack, leave)) == (set(), {"p0"})
    assert absent_after(0.1, stack, Leave("p1", BEGIN + NS_PER_MS)) == {"p1"}
    paused = [Pause(name, BEGIN, 20 * SECOND) for name in ("p1", "p2")]
    assert (absent_after(4.9, stack, leave, *paused), absent_after(6.2, stack, leave, *paused)) == (set(), {"p0"})
    assert "p0" in absent_after(1.2, stack, leave, Crash("p1", BEGIN), Crash("p2", BEGIN))


def test_a_simulated_leave_has_the_limits_of_a_real_one():
    simulated = (handover.POLL_NS, handover.TAKEOVER_NS, handover.PASSING_ON_NS, handover.OWED)
    seconds = (limits.CONFIRM_SOON_S, limits.LINGER_S, departure.HANDOVER_S)
    assert simulated == (*(round(each * SECOND) for each in seconds), departure.OWED)


class Deaf:
    """A trace in which one member delivers nothing."""

    def __init__(self, sink, name):
        self.sink = sink
        self.name = name
        self.rows = 0

    def write(self, row):
        if row.process != self.name:
            self.sink.write(row)
        elif row.event not in {"deliver", "stable"}:
            self.rows += 1
            self.sink.write(replace(row, seq=self.rows))


@pytest.mark.parametrize(("fault", "name"), [(Leave("p7", BEGIN + 3 * SECOND), "p7"), (Join("new", BEGIN), "new")])
def test_one_that_comes_or_goes_is_still_owed_what_had_time_to_arrive(fault, name, tmp_path):
    run = run_of("tcb-dynamic", Constant(20 * NS_PER_MS), fault)
    with ParquetWriter(tmp_path / "trace.parquet") as sink:
        record = task.measure(run, Deaf(sink, name))
    assert judge.verdict_of(run, tmp_path / "trace.parquet", record) == "lost"


def test_a_blind_joiner_does_not_wait_for_a_join_that_may_never_end():
    faults = (Join("new", BEGIN, blind=True), Leave("new", BEGIN + NS_PER_MS))
    simulator = prepare(run_of("tcb-dynamic", Constant(SECOND), *faults).spec, 1)
    simulator.run(until_ns=BEGIN + 2 * NS_PER_MS)
    assert simulator.hosts["new"].absent


HALF_SECOND = Constant(SECOND // 2)
SESSION = Exponential(8 * SECOND)


def run_with_sessions(stack, workload, seed):
    spec = RunSpec(stack, 32, workload, Network(Constant(100 * NS_PER_MS)))
    return grid.LabRun("", {}, seed, spec, {}, (), {}, {}, ())


@pytest.mark.sampled(2)
@pytest.mark.parametrize("stack", ["vcube-ps", "srpt-s"])
@pytest.mark.parametrize(
    "workload",
    [
        Stream(20, HALF_SECOND, subscribers=12, session=SESSION),
        Publications(1, 8, HALF_SECOND, subscribers=12, subscribers_only=True, session=SESSION, until_ns=10 * SECOND),
    ],
    ids=["stream", "publications"],
)
def test_a_subscriber_is_owed_nothing_once_it_has_asked_to_go(stack, workload):
    runs = [task.judged(run_with_sessions(stack, workload, seed)) for seed in range(1, 6)]
    assert {(run.verdict, run.has_faults) for run in runs} == {("pass", True)}


@pytest.mark.parametrize("is_first", [True, False])
def test_a_subscriber_that_comes_or_goes_is_still_owed_what_had_time_to_arrive(is_first, tmp_path):
    stream = Stream(60, HALF_SECOND, subscribers=12, session=Constant(20 * SECOND))
    run = run_with_sessions("vcube-ps", stream, 1)
    assert task.judged(run).verdict == "pass"
    only_act = LEAVES if is_first else SUBSCRIBES
    acts = plan(stream, Roster(process_names(run.spec.nodes)), run.seed).acts
    name = next(name for name, own in acts.items() if {act.what for act in own} - {PUBLISHES} == {only_act})
    with ParquetWriter(tmp_path / "trace.parquet") as sink:
        record = task.measure(run, Deaf(sink, name))
    assert judge.verdict_of(run, tmp_path / "trace.parquet", record) == "lost"
