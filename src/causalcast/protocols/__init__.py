"""The protocols, as state machines without I/O. Each talks to its host through a `Port`.

A *stack* combines three layers: membership, dissemination and ordering. `registry.py` has all stacks by name, with
their guarantees and costs.

The five protocols are in four packages, which have the same names as their hosts in `runtime/hosts`: `tcb`, `overlay`
(PC-broadcast and CPTCast), `vcube` and `locamu`. None imports another. The packages `membership`, `dissemination` and
`ordering` have the layers for a fixed group, from which users also build their own stacks. `tree` has the algorithms
that the laboratory compares with LoCaMu.

This table leads from a work to its code. Each file begins with its source and its departures from the printed
algorithm.

| Work           | Algorithm                        | File                                  | Stack                |
|----------------|----------------------------------|---------------------------------------|----------------------|
| Younes 2023    | TCB for a fixed group            | `ordering/fixed_tcb.py`               | `tcb`                |
| Younes 2023    | TCB with the printed graph       | `ordering/fixed_tcb_printed.py`       | `tcb-printed`        |
| Younes 2023    | TCB with joins and leaves        | `tcb/ordering.py`                     | `tcb-dynamic`        |
| Younes 2023    | joins, leaves and evictions      | `tcb/membership.py`                   | `tcb-dynamic`        |
| Nédelec 2018   | PC-broadcast                     | `overlay/pc.py`                       | `pc`                 |
| Nédelec 2018   | safe links and their buffers     | `overlay/safelinks.py`                | `pc`                 |
| Nédelec 2018   | R-broadcast                      | `overlay/flood.py`                    | `flood`              |
| Nédelec 2018   | Spray                            | `overlay/membership/spray.py`         | `pc`                 |
| Dias 2020      | CPTCast                          | `overlay/cptcast.py`                  | `cptcast`            |
| Dias 2020      | PRC-broadcast                    | `overlay/prc.py`                      | `prc`                |
| Dias 2020      | Plumtree                         | `overlay/plumtree.py`                 | `plumtree`           |
| Dias 2020      | HyParView                        | `overlay/membership/hyparview.py`     | `cptcast`            |
| de Araujo 2019 | VCube-PS                         | `vcube/vcube_ps.py`                   | `vcube-ps`           |
| de Araujo 2019 | causal aggregation               | `vcube/broadcast/aggregating_tree.py` | `causal-aggregation` |
| de Araujo 2019 | VCube                            | `vcube/topology/membership.py`        | `vcube-ps`           |
| de Araujo 2019 | SRPT, the baseline with one root | `vcube/srpt.py`                       | `srpt-s`             |
| Santos 2019    | LoCaMu                           | `locamu/locamu.py`                    | `locamu`             |
| Santos 2019    | the near nodes, joins and leaves | `locamu/neighbourhood.py`             | `locamu`             |
| Santos 2019    | LoCaMu with changing identifiers | `tree/renaming.py`                    | `locamu-printed`     |
"""

from causalcast.protocols.layers import BaseProcess, Dissemination, Layer, Membership
from causalcast.protocols.port import BroadcastMessage, CarriedMessage, Port, Process, Random, Timer, WireMessage
from causalcast.protocols.registry import DEFAULT_STACK, STACKS, stack
from causalcast.protocols.stacks import PROPERTIES, Stack, StackProcess

__all__ = [
    "DEFAULT_STACK",
    "PROPERTIES",
    "STACKS",
    "BaseProcess",
    "BroadcastMessage",
    "CarriedMessage",
    "Dissemination",
    "Layer",
    "Membership",
    "Port",
    "Process",
    "Random",
    "Stack",
    "StackProcess",
    "Timer",
    "WireMessage",
    "stack",
]
