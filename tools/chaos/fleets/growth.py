"""How the costs of `meter` may grow with a fleet's size, age and topics. Each function yields the excesses in words."""

import math
from collections.abc import Callable, Iterator, Mapping
from typing import Final

SIZE_RATIO: Final = 3
"""A fleet is compared with one that has a third of its members."""
SLACK: Final = 1.6
"""A cost may exceed its order by this factor, for chance and lower terms. A further factor of n would give 3."""
BYTES_PER_PAST_MEMBER: Final = 100
"""A joiner may get one entry for each past member, once."""

UNITS: Final = ("bytes", "links", "calls")
OPERATIONS: Final = ("a message", "a join", "a replacement")
COSTS: Final = tuple(f"{unit} of {operation}" for operation in OPERATIONS for unit in UNITS)

ORDERS: Final[dict[str, Callable[[int], float]]] = {
    "n": lambda n: n,
    "n log n": lambda n: n * math.log(n),
    "n^2": lambda n: n * (n - 1),
}
GROWTH: Final = {
    # All members acknowledge each message and each join to all others.
    "tcb-dynamic": dict.fromkeys(COSTS, "n^2"),
    # Spray keeps log n arcs for each member, and each carries every message.
    "pc": dict.fromkeys(COSTS, "n log n"),
    # HyParView's views have a fixed size.
    "cptcast": dict.fromkeys(COSTS, "n"),
    # A subscription goes to all members, and each member watches log n others.
    "vcube-ps": dict.fromkeys(COSTS, "n log n"),
    # A node has links to its parent and its grandparent.
    "locamu": dict.fromkeys(COSTS, "n"),
}
"""By system, the order of each cost for the whole fleet of n members."""


def with_size(system: str, small: Mapping[str, int], few: int, large: Mapping[str, int], many: int) -> Iterator[str]:
    """Compare the costs `small` among `few` members with the costs `large` among `many`."""
    for cost, order in GROWTH[system].items():
        if large[cost] > SLACK * small[cost] * ORDERS[order](many) / ORDERS[order](few):
            yield f"the {cost} grow faster than {order}: {small[cost]:,} among {few}, {large[cost]:,} among {many}"


def with_age(young: Mapping[str, int], old: Mapping[str, int]) -> Iterator[str]:
    """Compare the bytes of two fleets of one size. Only a member that enters may pay for the past."""
    past = old["past members"]
    for operation in OPERATIONS:
        cost = f"bytes of {operation}"
        allowance = 0 if operation == "a message" else BYTES_PER_PAST_MEMBER * past
        if old[cost] > SLACK * young[cost] + allowance:
            yield f"the {cost} are {young[cost]:,} in a new group, and {old[cost]:,} after {past:,} past members"


def with_topics(counts: Mapping[str, int]) -> Iterator[str]:
    """Compare a message beside quiet topics with one before them. It must cost the same."""
    for unit in (*UNITS, "lines"):
        before = counts[f"{unit} of messages"]
        after = counts[f"{unit} of messages beside quiet topics"]
        if after > SLACK * before:
            yield f"the {unit} of messages grow from {before:,} to {after:,} beside quiet topics"
