"""One run of a bundled comparison, without the cost of checking all the others."""

from msgspec.structs import replace

from causalcast.lab.experiment import load, matches
from causalcast.lab.sweeps import grid


def run_of(stack, comparison="five-systems", **where):
    """The run of a stack with seed 1, in the first quick cell that has these parameters."""
    experiment = load(comparison)
    cell = next(cell for cell in grid.cells(experiment, quick=True) if matches(cell, where)) | {"stack": stack}
    column = {parameter: (value,) for parameter, value in cell.items()}
    (run,) = grid.runs(replace(experiment, grid={}, together=(column,)), comparison, seeds=[1])
    return run
