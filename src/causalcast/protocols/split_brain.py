"""Split-brain resolution for TCB and LoCaMu: two groups of one deployment never merge, but one may yield.

A second group arises when a process starts without its state, reaches nobody, and bootstraps a group while other
members run on. Such a process first listens for a call from them, but a short silence proves nothing. So the mistake
must not be final. A group that *yields* discards its history: its members end as evicted members do, and each next
start joins the other group.

1. A group that *must stay* never yields.
2. A *lone initial member*, which has bootstrapped a group that never had another member, yields to any group of another
   kind, and no such group yields to it.
3. Otherwise a group yields to a group that must stay, and else to a larger group. The rank breaks a tie.

If neither yields, an operator decides. A group must stay if a restart would cost it data: some member has a journal or
a state. On TCB, so must a group with a member that has no `join` list, which could not find the other group. A lone
initial member must stay only on TCB, and only if its journal or state has a write of its own. On LoCaMu it can lose
nothing but messages that nobody has got.

For example, s1 to s3 are the seeds of a group with w1 and w2. They restart without journals while w1 and w2 are
partitioned, and bootstrap a group of three. When the network heals, w1 and w2 yield. If w1 had a journal, s1 to s3
would. Had only s1 been a seed, it would yield even with a new journal, and even to w1 alone.

A group that yields only shrinks from then on, so the verdict stands. At most one of two groups yields, as long as both
judge by identical values. Source: ours.
"""

from typing import Final, NamedTuple

SPLIT_BRAIN_S: Final = 20.0
"""How long a bus in a split brain waits for the losing group to join its own, before it joins that group instead.

This applies to a group at one of the bus's seed addresses. That group may be unable to dial the bus, as with NAT, while
the bus is known to reach it.
"""


class Claimant(NamedTuple):
    """The facts about one of the two groups in a split brain that decide which group survives."""

    is_lone_founder: bool
    must_stay: bool
    size: int
    """The number of running members that the reporting member knows of, including itself."""
    rank: str
    """A tie-breaker that differs between the two groups of a split brain."""


def loses_split_brain(own: Claimant, other: Claimant) -> bool:
    """Return whether the group `own` loses the split brain, and so must discard its history and join `other`."""
    if own.must_stay:
        return False
    if own.is_lone_founder != other.is_lone_founder:
        return own.is_lone_founder
    return other.must_stay or (own.size, own.rank) < (other.size, other.rank)
