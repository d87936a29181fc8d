"""Ordering layers for a fixed group: when a message may be delivered, and how it is tagged.

`TCB` here is the thesis's algorithm for a fixed group, in the modules `fixed_tcb*`. The TCB that users run by default,
whose members join and leave, is `causalcast.protocols.tcb`.
"""

from causalcast.protocols.ordering.base import Ordering
from causalcast.protocols.ordering.cbcast import CBCAST
from causalcast.protocols.ordering.fixed_tcb import TCB
from causalcast.protocols.ordering.fixed_tcb_delivery import TCBDelivery
from causalcast.protocols.ordering.unordered import Unordered
from causalcast.protocols.ordering.vv import VV, ClassicalVV
from causalcast.protocols.ordering.vv_stable import StableClassicalVV, StableVV

__all__ = [
    "CBCAST",
    "TCB",
    "VV",
    "ClassicalVV",
    "Ordering",
    "StableClassicalVV",
    "StableVV",
    "TCBDelivery",
    "Unordered",
]
