"""Experiments with code and files of one's own: keys, workers, limits, warm-up, export."""

import pickle
import shutil
import sys
import time
from dataclasses import replace
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

import msgspec
import pyarrow.parquet as pq
import pytest

from causalcast.cli.app import _run
from causalcast.lab import export
from causalcast.lab.errors import ExperimentInvalidError, MeasurementError
from causalcast.lab.experiment import load, parse
from causalcast.lab.metrics import PROBES, Histogram, metrics_of
from causalcast.lab.reports import latex
from causalcast.lab.steps import SweepPlan
from causalcast.lab.sweeps import code, records, spare
from causalcast.lab.sweeps.grid import LabRun, runs
from causalcast.lab.sweeps.task import JobOrder, Wishes, execute, measure
from causalcast.lab.verdicts.estimate import interval
from causalcast.model import Roster, Tag
from causalcast.protocols import STACKS
from causalcast.simulation import Broadcasts, InvalidModelError, simulate
from causalcast.simulation.simulator import watchdog
from causalcast.simulation.simulator.trial import try_out
from tests.lab.tiny import write_tiny

HEAD = 'title = "t"\nsource = "s"\nshows = "w"\n'
OWN_PROBE = """
from causalcast.lab.metrics import Metric, Probe
class Calls(Probe):
    metrics, tallies, calls = (Metric("calls", "", "calls of send"),), ("calls",), 0
    def sent(self, process, destinations, message): self.calls += 1
    def result(self): return {"calls": self.calls}
"""


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The example, with a stack that imports a second module, in a folder that is not the working one."""
    monkeypatch.chdir(tmp_path)
    own = Path(shutil.copytree(Path(__file__).parents[3] / "examples" / "paper", tmp_path / "own"))
    change(own / "fanout.toml", "gossip:", "repaired.py:")
    change(own / "fanout.toml", "nodes = 200", "nodes = 6")
    return own


def change(file: Path, old: str, new: str) -> None:
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


class Executed(NamedTuple):
    """The rows that a task yields for a run."""

    receipt: records.RunReceipt
    by_probe: dict[str, dict[str, Any]]

    def holds(self, run: LabRun) -> bool:
        return Wishes().are_met(run, self.receipt)

    def measured(self, run: LabRun) -> dict[str, Any]:
        return records.chosen(self.by_probe, run.marks.values())


def executed(run: LabRun, cpu_limit: float = 0, **wishes: Any) -> Executed:
    by_probe: dict[str, dict[str, Any]] = {}
    for row in (row for batch in execute(run, Wishes(cpu_limit=cpu_limit, **wishes)) for row in batch.to_pylist()):
        by_probe.setdefault(row["probe"], {})[row["metric"]] = records.measured_of(row)
    return Executed(msgspec.json.decode(by_probe[records.RECEIPT][""], type=records.RunReceipt), by_probe)


def first(folder: Path) -> LabRun:
    file = str(folder / "fanout.toml")
    return runs(load(file), file)[0]


def test_a_key_follows_imported_code_and_input_files_but_no_comment(folder: Path) -> None:
    keys = [first(folder).key]
    change(folder / "gossip.py", "(Dissemination):", '(Dissemination):  # new\n    """New."""')
    (folder / "fanout.toml").write_text((folder / "fanout.toml").read_text(), encoding="utf-8-sig", newline="\r\n")
    assert first(folder).key == keys[0]
    for file, old, new in (("gossip.py", "sent += 1", "sent += 2"), ("regions.csv", "45", "46")):
        change(folder / file, old, new)
        keys.append(first(folder).key)
    assert len(set(keys)) == 3


def test_a_worker_needs_none_of_the_files_and_keeps_no_old_code(folder: Path) -> None:
    (folder / "calls.py").write_text(OWN_PROBE)
    change(folder / "fanout.toml", "[probes]", '[probes]\n"calls:Calls" = {}')
    old = first(folder)
    change(folder / "gossip.py", "self.upward(message)", "pass")
    new = first(folder)
    shutil.rmtree(folder)
    for run, deliveries in ((old, 150), (new, 0)):
        measured = executed(pickle.loads(pickle.dumps(run))).measured(run)
        assert measured["deliveries"] == deliveries
        assert measured["calls"] >= 180


@pytest.mark.sampled(3)
@pytest.mark.parametrize("place", ["loose", "site-packages"])
@pytest.mark.parametrize("executor_has", ["the new files", "the old files", "an old copy ahead on its path", "nothing"])
def test_a_run_has_the_code_of_its_key_whatever_the_executor_has(folder, place, executor_has):
    folder = folder.rename(folder.with_name(place))
    copy = shutil.copytree(folder, folder.with_name("copy"))
    old = first(folder)
    change(folder / "gossip.py", "self.upward(message)", "pass")
    new = first(folder)
    if executor_has == "the old files":
        shutil.copytree(copy, folder, dirs_exist_ok=True)
    elif executor_has == "an old copy ahead on its path":
        sys.path.insert(0, str(copy))
    elif executor_has == "nothing":
        shutil.rmtree(folder)
    assert [executed(run).measured(run)["deliveries"] for run in (old, new, old)] == [150, 0, 150]


def test_an_installed_package_is_loaded_once_and_finds_its_data(folder):
    package = folder.with_name("site-packages") / "calls"
    package.mkdir(parents=True)
    sys.path.append(str(package.parent))
    (package / "loads").write_text("")
    counting = "import importlib.resources as r\nf = r.files('calls') / 'loads'\nf.write_text(f.read_text() + 'x')\n"
    (package / "__init__.py").write_text(counting + OWN_PROBE)
    change(folder / "fanout.toml", "[probes]", '[probes]\n"calls:Calls" = {}')
    run = first(folder)
    assert all(executed(run).holds(run) for _ in range(3))
    assert (package / "loads").read_text() == "xx", "once by the driver, and once by the worker"


def test_an_executor_with_other_code_of_the_same_version_refuses(monkeypatch):
    order = JobOrder.of([], Wishes())
    monkeypatch.setattr(code, "library_checksum", lambda: "with another comment")
    assert order.opened() == ([], Wishes())
    monkeypatch.setattr(code, "library_digest", lambda _: "other")
    with pytest.raises(MeasurementError, match=r"has loaded causalcast \S+other"):
        order.opened()


@pytest.mark.parametrize("edit", [("latency = {}", '"__main__:Calls" = {}'), ('"cbcast"', '"__main__:STACK"')])
def test_code_in_main_is_refused_before_spark_starts(tmp_path, monkeypatch, edit):
    notebook = ModuleType("__main__")
    exec(OWN_PROBE, vars(notebook))
    notebook.STACK = STACKS["cbcast"]
    monkeypatch.setitem(sys.modules, "__main__", notebook)
    file = write_tiny(tmp_path, edit)
    with pytest.raises(ExperimentInvalidError, match="%%writefile"):
        SweepPlan(load(file), file, str(tmp_path)).check()


def test_the_cpu_limit_leaves_a_probe_a_fine_clock(folder):
    readings = "len({time.process_time_ns() for _ in range(100) if sum(range(500))})"
    (folder / "calls.py").write_text("import time" + OWN_PROBE.replace("self.calls}", readings + "}"))
    change(folder / "fanout.toml", "[probes]", '[probes]\n"calls:Calls" = {}')
    run = first(folder)
    assert executed(run, 3600).measured(run)["calls"] > 50


def test_an_endless_loop_fails_its_run_at_the_limit(folder: Path) -> None:
    change(folder / "gossip.py", "self.upward(message)", "while True: self.fanout = 1")
    failure = executed(first(folder), 0.5).receipt.failure
    assert all(words in failure for words in ("0.5 CPU s", "gossip.py, line", "virtual time, seed 1"))


WAITS = {
    "spins": "while True: self.fanout = 1",
    "blocks": "__import__('threading').Event().wait()",
    "retries": "exec('import time\\nwhile True:\\n try: time.sleep(1)\\n except Exception: pass')",
}


@pytest.mark.parametrize("wait", WAITS)
def test_a_step_that_never_ends_is_reported_with_its_line(folder, limits, wait):
    limits(watchdog, SAMPLE_S=0.05)
    change(folder / "gossip.py", "self.upward(message)", WAITS[wait])
    receipt = executed(first(folder), step_limit_s=0.5).receipt
    assert receipt.hangs
    assert all(words in receipt.failure for words in ("step_limit_s", "gossip.py, line", "virtual time, seed 1"))


def test_the_trial_reports_a_hang_before_any_job(folder):
    change(folder / "gossip.py", "self.upward(message)", WAITS["blocks"])
    with pytest.raises(InvalidModelError, match=r"hangs.*gossip\.py, line"):
        try_out(first(folder).spec, 1, step_limit_s=1)


def test_a_long_run_of_short_steps_and_a_slow_probe_are_no_hang(limits):
    limits(watchdog, SAMPLE_S=0.01)

    class Slow(STACKS["cbcast"].ordering):
        def receive(self, message):
            time.sleep(0.005)
            super().receive(message)

    with watchdog.watched(0.4):
        done = simulate(replace(STACKS["cbcast"], ordering=Slow), nodes=2, workload=Broadcasts(60))
        time.sleep(0.6)
    assert done.counters.deliveries == 120


def test_a_standard_probe_more_needs_no_run(tmp_path: Path) -> None:
    def asking(probe: str) -> LabRun:
        return runs(load(write_tiny(tmp_path, ("latency = {}", probe))), "f")[0]

    often, seldom = asking("memory = { every = 1 }"), asking("memory = { every = 3 }")
    done = executed(often)
    assert done.holds(asking("traffic = {}\nreach = {}\nlatency = {}"))
    assert done.holds(asking("operations = {}\nmemory = { every = 10 }"))
    assert not done.holds(seldom)
    assert [executed(run).measured(run)["words"].count for run in (often, seldom)] == [9, 3]


MORE_PROBES = """
class Seen(Calls):
    def begin(self, simulator): self.hosts = simulator.hosts
    def result(self): return {"calls": len(self.hosts["p0"].process.dissemination.seen)}
class AtOne(Calls):
    at = frozenset({1})
    def sent(self, *_): pass
    def received(self, *_): self.calls += 1
class Active(Calls):
    def begin(self, simulator): simulator.queue.push(0, simulator.hosts["p0"].broadcast, b"", "")
class Raising(Calls):
    def taken(self, process, event): raise KeyError
class Needy(Calls):
    def __init__(self, option): pass
class Listing(Calls):
    def result(self): return {"calls": [1]}
class Draft(Probe): pass
"""


def test_own_probes_are_spares_too_and_cannot_spoil_the_run(folder: Path) -> None:
    (folder / "calls.py").write_text(OWN_PROBE + MORE_PROBES)
    text = (folder / "fanout.toml").read_text()

    def asking(name: str) -> LabRun:
        (folder / "fanout.toml").write_text(text.replace("[probes]", f'[probes]\n"calls.py:{name}" = {{}}'))
        return first(folder)

    done = executed(asking("Calls"))
    for run in map(asking, ("Calls", "Seen", "AtOne")):
        assert plain(done.measured(run)) == plain(measure(run._replace(standard={})).measured)
    for run in map(asking, ("Active", "Raising", "Listing")):
        assert not done.holds(run)
    assert "Listing.result has a list under 'calls'" in executed(asking("Listing")).receipt.failure


def plain(measured: dict[str, Any]) -> dict[str, object]:
    return {metric: getattr(each, "counts", each) for metric, each in measured.items()}


@pytest.mark.sampled(11)
@pytest.mark.parametrize("name", STACKS)
def test_spare_probes_change_no_run(name: str) -> None:
    stack = STACKS[name]
    recovery = ", recover_after_ns = 9000000" if stack.recovers else ""
    text = f"""{HEAD}probes = {{ latency = {{}}, traffic = {{}}, tables = {{}} }}
    [run]
    stack = "{name}"
    nodes = 8
    until_ns = 2000000000
    {'overlay = "random:3"' if stack.session_links else ""}
    faults = [{{ fault = "crash", process = "@2", at_ns = 15000000{recovery} }}]
    workload = {{ workload = "broadcasts", messages = 2 }}"""
    watched, bare = (runs(parse(text.encode(), "f"), "f", all_probes=each)[0] for each in (None, False))
    assert watched.standard
    assert not bare.standard
    assert plain(measure(watched).measured) == plain(measure(bare).measured)


def test_a_spare_probe_that_takes_most_of_the_run_is_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spare, "process_time", iter([0, 0, 1, 10, 13, 14, 30]).__next__)
    memory, dropped = spare.Spare("memory"), []
    for _ in range(3):
        memory.broadcast("p0", Tag("p0", 1, (), (), Roster(())))
        dropped.append(memory.failed)
    assert dropped == [False, False, True]


SCENES = {
    "tcb": ("broadcasts", "cpu entries latency memory operations reach tables traffic"),
    "pc": ("broadcasts", "comings links openings pings redundancy"),
    "causal-aggregation": ("broadcasts", "dependencies packets waits"),
    "srpt-b": ("stream", "brokers publications queues reach reception trees ways"),
}
OF_STATE = ("table.", "members_at_end", "ended")


@pytest.mark.parametrize("stack", SCENES)
def test_every_probe_leaves_out_the_warm_up_and_says_which_metrics_are_distributions(stack: str) -> None:
    workload, names = SCENES[stack]
    probes = [name for name in names.split() if name != "links"]

    def measured(warmup_ms: int) -> dict[str, Any]:
        text = f"""{HEAD}probes = {{ {", ".join(f"{name} = {{}}" for name in probes)} }}
        [run]
        stack = "{stack}"
        nodes = 8
        warmup_ns = {warmup_ms * 10**6}
        network = {{ transmission_ns = 1000000 }}
        workload = {{ workload = "{workload}", messages = 10, interval = "constant:10" }}"""
        return measure(runs(parse(text.encode(), "f"), "f", are_built=False)[0]).measured

    def total(found: dict[str, Any]) -> int:
        return sum(each.count for each in found.values() if isinstance(each, Histogram))

    whole, half, nothing = measured(0), measured(55), measured(10**8)
    assert total(whole) > total(half) > total(nothing)
    for name, found in whole.items():
        metric = metrics_of(probes, ()).find(name)
        assert metric is not None
        assert metric.distribution == isinstance(found, Histogram), name
    assert [
        name for name, each in nothing.items() if getattr(each, "sum", each) and not name.startswith(OF_STATE)
    ] == []
    assert all(kind.takes_warmup() for kind in PROBES.values())


@pytest.mark.sampled(2)
@pytest.mark.parametrize("stack", SCENES)
def test_all_probes_at_once_measure_what_each_does_alone(stack: str) -> None:
    workload, names = SCENES[stack]

    def asking(name: str) -> LabRun:
        text = f"""{HEAD}probes = {{ {name} = {{}} }}
        [run]
        stack = "{stack}"
        nodes = 8
        warmup_ns = 25000000
        network = {{ transmission_ns = 1000000 }}
        workload = {{ workload = "{workload}", messages = 10, interval = "constant:10" }}"""
        return runs(parse(text.encode(), "f"), "f")[0]

    everything = asking("latency")
    done = executed(everything)
    assert not set(done.receipt.probes) >= set(everything.standard.values())
    for run in map(asking, set(names.split()) - {"cpu", "links"}):
        assert done.holds(run)
        assert plain(done.measured(run)) == plain(measure(run._replace(standard={})).measured)


def test_reach_counts_those_who_were_there_throughout(tmp_path: Path) -> None:
    (tmp_path / "line.txt").write_text("0 1\n1 2\n2 3\n4 5\n")
    (tmp_path / "churn.csv").write_text("time_s,process,event\n1,p3,leave\n2,p3,join\n")
    text = f"""{HEAD}probes = {{ reach = {{}} }}
    [run]
    stack = "flood"
    nodes = 6
    overlay = "line.txt"
    faults = ["churn.csv"]
    workload = {{ workload = "broadcasts", messages = 1, senders = 1 }}"""
    file = str(tmp_path / "f.toml")
    found: Any = measure(runs(parse(text.encode(), file), file)[0]).measured
    assert (found["reach_percent"].counts, found["atomic_percent"]) == ({50: 1}, 0)


@pytest.mark.usefixtures("spark")
def test_an_export_agrees_with_its_runs_and_is_refused_when_stale(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = str(folder / "fanout.toml")
    assert _run(["lab", "export", file, "--out", "paper"]) == 2
    assert _run(["lab", "run", file]) == 0
    change(Path(file), 'label = "latency (ms)"', "label = 'in $ \\oops $ & 100 %'\nlog_x = true")
    assert _run(["lab", "export", file, "--out", "paper"]) == 0
    found, chosen = export.load("paper"), "fanout == 2 and metric == 'latency_ns'"
    means = list(found.runs.query(f"{chosen} and statistic == 'mean'")["value"])
    summary = found.summary.query(f"{chosen} and statistic == 'mean'").iloc[0]
    assert (summary["low"], summary["high"]) == interval(means)
    values = found.distributions.query(f"{chosen} and seed == 1")
    assert (values["value"] * values["count"]).sum() / 150 == pytest.approx(means[0], rel=1e-5)
    sources = {path.name for path in Path("paper/source").iterdir()}
    assert sources == {"fanout.toml", "gossip.py", "repaired.py", "regions.csv"}
    assert found.manifest["seeds"] == [1, 2, 3]
    assert found.manifest["digest"] in Path("paper/figure-reach.tex").read_text()
    assert all(field.metadata[b"description"] for field in pq.read_schema("paper/runs.parquet"))
    change(folder / "gossip.py", "sent += 1", "sent += 2")
    assert _run(["lab", "export", file, "--out", "paper"]) == 2
    assert "has changed since" in capsys.readouterr().err


@pytest.mark.usefixtures("spark")
@pytest.mark.parametrize("command", ["show", "compare"])
def test_results_that_are_stale_or_lack_runs_are_shown_with_a_warning(
    command: str, folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = str(folder / "fanout.toml")
    assert _run(["lab", "run", file, "--seeds", "1", "--named-probes"]) == 0

    def warning() -> str:
        capsys.readouterr()
        assert _run(["lab", command, file]) == 0
        return capsys.readouterr().err

    assert not warning()
    change(folder / "gossip.py", "sent += 1", "sent += 2")
    assert "has changed since" in warning()
    change(Path("build/lab/fanout.json"), '"failed":0', '"failed":2')
    assert "2 runs of" in warning()
    (folder / "regions.csv").unlink()
    assert "may be out of date" in warning()


@pytest.mark.parametrize(
    ("field", "value"), [("delay", "constant:$fanout"), ("loss_burst_ns", "$fanout"), ("retransmit_ns", "$fanout")]
)
def test_a_sweep_over_a_field_that_the_network_ignores_is_refused(folder: Path, field: str, value: str) -> None:
    change(folder / "fanout.toml", "network = {", f'network = {{ {field} = "{value}",')
    with pytest.raises(ExperimentInvalidError, match=f"{field} has no effect"):
        first(folder)


def test_a_probe_that_would_replace_the_metric_of_another_is_refused(folder: Path) -> None:
    (folder / "calls.py").write_text(OWN_PROBE.replace('Metric("calls"', 'Metric("deliveries"'))
    change(folder / "fanout.toml", "[probes]", '[probes]\n"calls.py:Calls" = {}')
    with pytest.raises(ExperimentInvalidError, match="both have the metric 'deliveries'"):
        first(folder)


def test_latex_keeps_text_and_rounds_to_the_interval() -> None:
    assert latex.text("[a_b 5% \\x") == r"{[}a\_b 5\% \textbackslash{}x"
    assert [latex.estimate(*each) for each in ((79.712, 1.26), (0.012345, 0), (100.0, 0))] == [
        r"$79.7 \pm 1.3$",
        "$0.01235$",
        "$100$",
    ]


@pytest.mark.parametrize("library", ["pyspark", "py4j", "numpy", "pandas", "pyarrow"])
def test_sparks_libraries_are_not_the_users_code_even_outside_site_packages(library, tmp_path, monkeypatch):
    (tmp_path / "my_probe.py").write_text(f"import my_helper, {library}\n")
    (tmp_path / "my_helper.py").touch()
    (tmp_path / f"{library}.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, library, raising=False)
    assert [each.module for each in code.sources(["my_probe"])] == ["my_helper", "my_probe"]
