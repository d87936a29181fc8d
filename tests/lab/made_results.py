"""Experiments and their results, made by hand."""

from typing import Any

from causalcast.lab.experiment import Check, Experiment, ExperimentAnswer
from causalcast.lab.sweeps.summary import MeasuringMachine, Summary, SummaryCell

MACHINE = MeasuringMachine("Linux", "x86_64", 2, "3.11.7")


def results(**cells: list[float | str | None]) -> Summary:
    """One cell for each name, `stack_nodes`, with the values of one metric for each seed."""
    made = []
    for name, values in cells.items():
        stack, _, nodes = name.partition("_")
        made.append(SummaryCell({"stack": stack, "nodes": int(nodes)}, {"size": {"mean": tuple(values)}}))
    seeds = tuple(range(1, len(next(iter(cells.values()))) + 1))
    return Summary("made", "by hand", "0", MACHINE, seeds, 0.0, tuple(made))


def experiment(*answers: ExperimentAnswer) -> Experiment:
    return Experiment("t", "s", "w", grid={"stack": ("a", "b"), "nodes": (4, 8)}, answers=answers)


def size(stack: str = "a", nodes: int | None = 4, **more: Any) -> Check:
    where: dict[str, Any] = {"stack": stack} | ({} if nodes is None else {"nodes": nodes})
    return Check("size", "mean", where, **more)
