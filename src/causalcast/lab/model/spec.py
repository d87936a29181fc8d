"""One run as data, as the table `run` of an experiment file has it."""

from __future__ import annotations

from causalcast.simulation.simulator.scenario import Scenario


class RunSpec(Scenario, frozen=True, forbid_unknown_fields=True):
    """A scenario, and the time from which it is measured."""

    warmup_ns: int = 0
