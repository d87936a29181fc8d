"""The rules of earlier releases, which only the replay of their journals and schedules needs.

A journal stores inputs, and its replay must lead to exactly the original events and frames. So when a protocol's rule
changes, the live class gets the new rule in a method of its own, and a subclass here overrides that method with the old
rule. The live protocols never ask which release they follow.

The replay calls `StackProcess.follow_rules_of` with the release of each input's writer, and with `CURRENT` at its end.
One journal can have several writers. That call changes the classes of the process's parts in place (see `subclasses`),
because links and timers refer to these objects. Invariant: outside a replay, no object has a class from this package.

There is one module for each protocol. `fixed_tcb` converts a process of the stack `tcb` to one of `tcb-dynamic`.
"""

from causalcast.protocols.earlier import locamu, overlay, tcb, vcube
from causalcast.protocols.releases import Release
from causalcast.protocols.stacks import StackProcess


def change_rules(process: StackProcess, old: Release, new: Release) -> None:
    """Have `process`, which follows the rules of the release `old`, follow the rules of `new`."""
    tcb.change_rules(process, old, new)
    for system in (overlay, vcube, locamu):
        system.change_rules(process, new)
