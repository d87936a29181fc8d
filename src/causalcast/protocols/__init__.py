"""The protocols, as state machines without I/O. Each talks to its host through a `Port`.

A *stack* combines three layers: membership, dissemination and ordering. This table leads from a work to its code. The
files are relative to this package, and each begins with its source and its departures from the printed algorithm.

| Work           | Algorithm                         | File                                | Stack                |
|----------------|-----------------------------------|-------------------------------------|----------------------|
| Younes 2023    | tagged causal broadcast (TCB)     | `ordering/tcb.py`                   | `tcb`                |
| Younes 2023    | TCB with the printed graph        | `ordering/tcb_printed.py`           | `tcb-printed`        |
| Younes 2023    | TCB with joins and leaves         | `tcb_dynamic/ordering.py`           | `tcb-dynamic`        |
| Younes 2023    | joins, leaves and evictions       | `tcb_dynamic/membership.py`         | `tcb-dynamic`        |
| Nédelec 2018   | PC-broadcast                      | `dissemination/pc.py`               | `pc`                 |
| Nédelec 2018   | safe links and their buffers      | `dissemination/safelinks.py`        | `pc`                 |
| Nédelec 2018   | R-broadcast                       | `dissemination/flood.py`            | `flood`              |
| Nédelec 2018   | Spray                             | `membership/spray.py`               | `pc`                 |
| Dias 2020      | CPTCast                           | `dissemination/cptcast.py`          | `cptcast`            |
| Dias 2020      | PRC-broadcast                     | `dissemination/prc.py`              | `prc`                |
| Dias 2020      | Plumtree                          | `dissemination/plumtree.py`         | `plumtree`           |
| Dias 2020      | HyParView                         | `membership/hyparview.py`           | `cptcast`            |
| de Araujo 2019 | VCube-PS                          | `pubsub/vcube_ps.py`                | `vcube-ps`           |
| de Araujo 2019 | causal aggregation                | `dissemination/aggregating_tree.py` | `causal-aggregation` |
| de Araujo 2019 | VCube                             | `membership/vcube.py`               | `vcube-ps`           |
| de Araujo 2019 | SRPT, the baseline with one root  | `pubsub/srpt.py`                    | `srpt-s`             |
| Santos 2019    | LoCaMu                            | `tree/locamu.py`                    | `locamu`             |
| Santos 2019    | the near nodes, joins and leaves  | `tree/neighbourhood.py`             | `locamu`             |
| Santos 2019    | LoCaMu with changing identifiers  | `tree/renaming.py`                  | `locamu-printed`     |

`registry.py` has all stacks by name, with what each promises and costs.
"""

from causalcast.protocols.layers import BaseProcess, Dissemination, Layer, Membership
from causalcast.protocols.port import BroadcastMessage, CarriedMessage, Port, Process, Random, Timer, WireMessage
from causalcast.protocols.registry import DEFAULT_STACK, STACKS, stack
from causalcast.protocols.stack import PROPERTIES, Stack, StackProcess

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
