"""The five systems among 100 members: what the simulator predicts, beside what the production hosts do."""

import logging

from benchmarks.report import Case, write
from causalcast.demo.stage import CONTROL, SYSTEMS
from harness.prediction import Costs, compare

MEMBERS = 100


def measure(title: str, stack: str) -> Case:
    """One system. An overlay gets three seeds, since the two sides draw different ones."""
    seeds = [1, 2, 3] if stack in {"pc", "cptcast"} else [1]
    figures: dict[str, float] = {}
    for name, simulated, hosted in zip(Costs._fields, *compare(stack, MEMBERS, seeds), strict=True):
        figures |= {f"{name}_simulated": simulated, f"{name}_hosts": hosted}
    return Case(title, figures)


if __name__ == "__main__":
    logging.getLogger("causalcast").setLevel(logging.ERROR)
    write("prediction", [measure(system.title, system.stack) for system in SYSTEMS if system is not CONTROL])
