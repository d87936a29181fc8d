"""`five-systems` shows no cost without a verdict, draws its roles, and tests repair."""

import zlib

import msgspec
import pytest
from msgspec.structs import replace

from causalcast.lab.errors import ExperimentInvalidError
from causalcast.lab.experiment import load
from causalcast.lab.metrics import Probe
from causalcast.lab.model.roles import DrawnRoles
from causalcast.lab.model.spec import RunSpec
from causalcast.lab.reports import plots
from causalcast.lab.sweeps import grid, summary, task
from causalcast.lab.sweeps.observe import prepare
from causalcast.model import Delivered
from causalcast.protocols import stack
from causalcast.protocols.stacks import StackProcess
from causalcast.simulation import (
    Broadcasts,
    ChurnTrace,
    Crash,
    Cut,
    Flap,
    Join,
    Partition,
    Publications,
    Suspicion,
    process_names,
)
from tests.lab.miniatures import BUNDLED
from tests.lab.tiny import write_tiny

FIVE = load("five-systems")
WRONG = "tests.lab.wrong_stacks:"


def spec_of(name, **setting):
    table, _ = grid.filled_in(FIVE, grid.cells(FIVE)[0] | {"stack": name} | setting, "five-systems")
    return msgspec.convert(table, RunSpec)


def verdict_of(spec):
    return task.judged(grid.LabRun("", {}, 1, spec, {}, (), {}, {}, ())).verdict


@pytest.mark.parametrize(
    ("name", "verdict"),
    [
        ("TWICE", "repeated"),
        ("FORGETS", "lost"),
        ("SHALLOW", "lost"),
        ("MUTE", "lost"),
        ("SHEDS", "lost"),
        ("EMPTY", "altered"),
        ("ZEROS", "altered"),
        ("BARE", "pass"),
    ],
)
def test_each_mistake_gets_its_verdict(name, verdict):
    assert verdict_of(spec_of(WRONG + name, nodes=12, senders=12)) == verdict


def test_a_member_without_any_row_has_lost_messages():
    assert verdict_of(spec_of(WRONG + "SHALLOW", senders=1)) == "lost"


def test_a_run_that_is_cut_short_neither_passes_nor_has_lost_messages():
    spec = RunSpec("cbcast", 4, until_ns=100_000_000)
    assert verdict_of(spec) == "inconclusive"
    assert verdict_of(replace(spec, stack=WRONG + "TWICE")) == "repeated"


@pytest.mark.parametrize("name", [*FIVE.grid["stack"], WRONG + "BARE"])
def test_only_a_protocol_that_repairs_survives_the_crash(name):
    assert verdict_of(spec_of(name, nodes=12, crashes=1)) == ("lost" if ":" in name else "pass")


def test_a_reader_cannot_crash_in_a_broadcast(tmp_path):
    crash = 'senders = 1 }\nfaults = [{ fault = "crash", process = "@2", at_ns = 0, mid_broadcast = true }]'
    file = write_tiny(tmp_path, ('interval = "exponential:10" }', crash))
    with pytest.raises(ExperimentInvalidError, match="p2 cannot crash mid_broadcast"):
        grid.runs(load(file), file)


@pytest.mark.parametrize("name", FIVE.grid["stack"])
def test_all_learn_of_a_crash_after_the_same_time(name, monkeypatch):
    spec = replace(spec_of(name, nodes=8), faults=(Crash("p2", 31 * 10**9),))
    simulator = prepare(replace(spec, network=replace(spec.network, detection_ns=2 * 10**9)), 1)
    told = []

    def telling(method):
        def tell(process, peer):
            if peer in simulator.crashed:
                told.append(simulator.queue.now)
            method(process, peer)

        return tell

    for method in ("suspect", "link_down"):
        monkeypatch.setattr(StackProcess, method, telling(getattr(StackProcess, method)))
    simulator.run(until_ns=35 * 10**9)
    assert min(told) == 33 * 10**9


def test_the_figures_of_crashes_state_their_setting():
    said = f"after {spec_of('pc').network.detection_ns / 1e9:g} s. LoCaMu has f = {stack('locamu').f}."
    assert [plot.note.endswith(said) for plot in FIVE.plots if plot.x == "crashes"] == [True, True]


@pytest.mark.parametrize("has_faults", [False, True])
def test_one_failure_is_marked_in_every_figure_unless_its_run_had_faults(has_faults):
    kept = summary.read(BUNDLED, "five-systems")
    cells = [replace(cell, verdicts={1: "pass", 2: "pass"}) for cell in kept.cells]
    last = [cell for cell in cells if cell.parameters["stack"] == "pc" and cell.has_faults == has_faults][-1]
    last.verdicts[2] = "lost"
    for plot in FIVE.plots:
        legend = plots.legend_of(plot, replace(kept, cells=tuple(cells)), {"pc": [], "cptcast": []})
        mark = " ‡" * (plot.x == "crashes") if has_faults else " †"
        assert [look.text for look in legend.looks.values()] == [f"PC-broadcast{mark}", "CPTCast"]
        assert any("lost (seed 2)" in note for note in legend.notes) == bool(mark)


class Payloads(Probe):
    def __init__(self):
        self.origins = {}

    def taken(self, process, event):
        if isinstance(event, Delivered):
            self.origins[event.message.payload] = event.message.tag.origin

    def result(self):
        return {}


def test_the_seed_draws_senders_victims_and_payloads():
    drawn = []
    for seed in (1, 2, 1):
        probe = Payloads()
        simulator = prepare(spec_of("cbcast", crashes=2), seed, [probe])
        simulator.run()
        senders = set(probe.origins.values())
        assert len(senders) == 5
        assert len(senders & set(simulator.crashed)) == 1
        assert len(zlib.compress(b"".join(probe.origins))) > 100 * simulator.counters.broadcasts
        drawn.append((senders, simulator.crashed, set(probe.origins)))
    assert drawn[0] == drawn[2]
    assert all(one != other for one, other in zip(drawn[0], drawn[1], strict=True))


def test_every_kind_of_fault_follows_the_roles():
    def faults(a, b):
        return [
            Crash(a, 0, reaches=(b,)),
            Cut(a, b, 0, 1),
            Flap(a, b, 0, 1, 1, 1),
            Partition(((a,), (b,)), 0, 1),
            Join("new", 0, a),
            Suspicion(a, b, 0),
            ChurnTrace(((0, a, "leave"),)),
        ]

    roles = DrawnRoles(Broadcasts(1), process_names(9), 1)
    players = [roles.fault(Crash(name, 0)).process for name in ("p0", "p1")]
    assert players != ["p0", "p1"]
    assert list(map(roles.fault, faults("p0", "p1"))) == faults(*players)


def test_preset_subscribers_follow_the_roles():
    workload = Publications(2, 3, subscribers=3, subscribers_only=True, preset=True)
    spec = RunSpec("vcube-ps", 8, workload, roles="random")
    assert prepare(spec, 1).run().deliveries == prepare(replace(spec, roles="in-order"), 1).run().deliveries > 0
