"""Miniatures of the bundled experiments, whose behaviour tells whether today's code would still give their results.

A miniature is a cell with few processes and messages, but with its own stack, network, workload, faults and probes.
`behaviour.json` records what the miniatures did under code that repeated the cheapest cells of each bundled result.
A change that shows only in large groups escapes them.
"""

import hashlib
import json
from pathlib import Path
from typing import Any, Final

import msgspec

from causalcast.cli.research.lab import RESULTS
from causalcast.lab.experiment import Experiment, Scalar
from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics import Measured, metrics_of
from causalcast.lab.model.spec import RunSpec
from causalcast.lab.sweeps import grid, summary, task
from causalcast.lab.sweeps.summary import Summary

RECORD: Final = Path(__file__).with_name("behaviour.json")
BUNDLED: Final = RESULTS[-1]
SUPPLIED: Final = Path(__file__).with_name("supplied")
"""Made-up files in place of those that an experiment `needs`."""

_NODES: Final = 16
_MOST: Final = {
    "nodes": _NODES, "members": _NODES, "subscribers": 8, "senders": 8, "publishers": 8, "first": 4, "spared": 1,
    "messages": 3, "topics": 4, "mbps": 1, "until_ns": 300 * 10**9,
}  # fmt: skip
"""The greatest value of each parameter of a calculation, and of each field of a run or its workload."""
_SLOWER: Final = 16
"""How much longer a transmission takes, so that the queues of few processes fill as those of many do."""
_SESSION_NS: Final = 6 * 10**9
_FAULT_NS: Final = 20 * 10**9
_TURNOVERS: Final = 4


def recorded() -> dict[str, dict[str, str]]:
    """What was noted of each bundled result when it last repeated."""
    found: dict[str, dict[str, str]] = json.loads(RECORD.read_text(encoding="utf-8"))
    return found


def observed(experiment: Experiment, kept: Summary) -> dict[str, str]:
    """Digests of the result, of the description of its runs, and of what today's code does in their miniatures."""
    described = ("run", "values", "probes", "calculate", "parameters", "grid", "together", "repetitions", "fewer")
    return {
        "result": _digest(msgspec.to_builtins(kept.cells, str_keys=True)),
        "description": _digest({name: getattr(experiment, name) for name in described}),
        "behaviour": _digest([_behaviour(experiment, run) for run in miniatures(experiment)]),
    }


def miniatures(experiment: Experiment) -> list[grid.LabRun]:
    """The different miniatures of enough cells that each value of each parameter occurs."""
    found: dict[str, grid.LabRun] = {}
    seen: set[tuple[str, Scalar]] = set()
    for cell in reversed(grid.cells(experiment)):  # the largest first
        if seen and seen.issuperset(cell.items()):
            continue
        seen.update(cell.items())
        table, probes = grid.filled_in(
            experiment, cell | _capped({"nodes": cell.get("nodes", 0)}), str(SUPPLIED / "miniature.toml")
        )
        probes |= {"memory": {"every": 1}} if "memory" in probes else {}
        spec = msgspec.convert(_shrunk(table), RunSpec) if table else None
        parameters = _capped(cell) if experiment.calculate else {}
        run = grid.LabRun(
            "", parameters, 1, spec, probes, experiment.calculate, {name: name for name in probes}, {}, ()
        )
        found.setdefault(_digest(run), run)
    return list(found.values())


def _capped(table: dict[str, Any]) -> dict[str, Any]:
    return {key: min(value, _MOST.get(key, value)) if type(value) is int else value for key, value in table.items()}


def _shrunk(table: dict[str, Any]) -> dict[str, Any]:
    run = _capped(table)
    workload = run["workload"] = _capped(table["workload"])
    if "session" in workload:
        workload["session"]["mean_ns"] = _SESSION_NS
    if run.get("network", {}).get("brokers"):
        run["network"]["brokers"] = _MOST["spared"]
    if "transmission_ns" in run.get("network", ()):
        run["network"]["transmission_ns"] *= _SLOWER
    for fault in run.get("faults", ()):
        if fault["fault"] == "churn":
            fault["for_ns"] = min(fault["for_ns"], _FAULT_NS)
        for every in fault.keys() & {"join_every_ns", "leave_every_ns"}:
            fault[every] = max(fault[every], fault["for_ns"] // _TURNOVERS)
    return run


def _behaviour(experiment: Experiment, run: grid.LabRun) -> dict[str, object]:
    """All that a run measures, but for CPU times."""
    metrics = metrics_of(experiment.probes, experiment.calculate)
    return {
        name: _figures(found)
        for name, found in task.measure(run).measured.items()
        if getattr(metrics.find(name), "repeats", True)
    }


def _figures(found: Measured) -> list[object]:
    figures = [found.statistic(each) for each in summary.USUAL] if isinstance(found, Histogram) else [found]
    return [f"{each:.{summary.DIGITS}g}" if isinstance(each, int | float) else each for each in figures]


def _digest(value: object) -> str:
    return hashlib.sha256(msgspec.json.encode(value, order="sorted")).hexdigest()[:12]
