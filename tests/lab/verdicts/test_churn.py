"""Under churn, a verdict blames no correct protocol, however slow the links are, and still finds a loss."""

import pytest
from msgspec.structs import replace

from causalcast.lab.model.spec import RunSpec
from causalcast.lab.sweeps import grid, judge, task
from causalcast.lab.sweeps.observe import prepare
from causalcast.model import Roster
from causalcast.simulation import (
    NS_PER_MS,
    Broadcasts,
    Churn,
    Constant,
    Exponential,
    Join,
    Leave,
    Network,
    Publications,
    Stream,
    Uniform,
    process_names,
)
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
