"""One run as data, as the table `run` of an experiment file has it."""

from __future__ import annotations

from typing import Literal

from msgspec.structs import replace

from causalcast.lab.model.roles import DrawnRoles
from causalcast.protocols import Stack, parameters, stack
from causalcast.runtime.limits import DENSE_MEMBERS
from causalcast.simulation import process_names
from causalcast.simulation.simulator.scenario import Scenario


class RunSpec(Scenario, frozen=True, forbid_unknown_fields=True):
    """A scenario, with what only an experiment says of it."""

    warmup_ns: int = 0
    """The time from which it is measured."""
    roles: Literal["in-order", "random"] = "in-order"
    """With `random`, the seed draws the senders, the victims of faults, and the payloads' bytes."""
    deployed: bool = False
    """Whether the stack has the parameters of `causalcast.open`, and an overlay forms through a few seed nodes."""

    @property
    def has_faults(self) -> bool:
        """Whether anything goes wrong, or anybody comes or goes."""
        return bool(self.faults or self.network.lossy or self.network.duplication)

    def simulated_stack(self) -> Stack:
        """Return the stack that the simulator runs."""
        chosen = stack(self.stack)
        return parameters.deployed(chosen, is_sparse=self.nodes > DENSE_MEMBERS) if self.deployed else chosen

    def with_roles(self, seed: int) -> RunSpec:
        """Return the run with the workload and the faults of one seed. It is for running, and cannot be stored."""
        if self.roles == "in-order":
            return self
        drawn = DrawnRoles(self.workload, process_names(self.nodes), seed)
        return replace(self, workload=drawn, faults=tuple(map(drawn.fault, self.faults)), roles="in-order")
