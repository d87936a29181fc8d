"""The rule by which a bus, which has no operator, evicts an unreachable member.

A group protects its state: it evicts only with a majority, and otherwise stops its senders until an operator decides. A
bus has neither a state nor an operator, and a gap is all that a mistake can cost it. So it never stops for an
unreachable member. It keeps a bounded amount for that member, and then goes on without it, whatever the others think.

A member of `peers` is expected back, so only that bound counts for it. A member that came by `join` may have a name
that never returns, so it is also evicted after the grace period. A connected member is never evicted: a slow member
slows its senders. None of this applies if some member has a journal or a state.

Two partitions may thus evict each other. When they meet, `giving_way` decides which joins the other. Which evicted
first does not count: on TCB, a partition that finds itself evicted by a smaller partition evicts that partition in
turn. LoCaMu cannot undo an eviction, so a node that reaches fewer nodes than it misses waits much longer, except for
nodes that are known to have ended.

For example, a deploy kills one of two workers without a graceful shutdown. The other worker is not a majority. It keeps
the dead worker's messages for a minute, or until they fill its bound, and then evicts it.

Source: ours.
"""

from collections.abc import Collection, Mapping
from typing import Final

from causalcast.model import ProcessId

MAJORITY_LEAD_S: Final = 4.0
"""How long after the grace period a bus waits before it evicts an unreachable member without a majority.

The delay lets a majority's eviction come first. Otherwise a partition that heals at this moment could leave one member
that has evicted all others, and none that has evicted it. All others would then have to join again.
"""

OUTNUMBERED_S: Final = 86_400.0
"""The eviction timeout at a LoCaMu node that reaches fewer nodes than are unreachable, so may be in a minority."""


def should_evict(silent_s: float, *, is_expected_back: bool, is_full: bool, grace_s: float | None) -> bool:
    """Return whether a bus evicts a member that its failure detector has found silent for `silent_s` seconds."""
    is_overdue = grace_s is not None and silent_s > grace_s + MAJORITY_LEAD_S
    return is_full or (is_overdue and not is_expected_back)


def evicted_s(silent_s: float, *, is_expected_back: bool, is_full: bool, grace_s: float | None) -> float | None:
    """Return a lower bound on the seconds for which a bus has treated a silent member as evicted, or `None`."""
    if not should_evict(silent_s, is_expected_back=is_expected_back, is_full=is_full, grace_s=grace_s):
        return None
    return 0.0 if is_expected_back or grace_s is None else max(silent_s - grace_s - MAJORITY_LEAD_S, 0.0)


def members_to_evict(
    silence: Mapping[ProcessId, float], expected_back: Collection[ProcessId], *, is_full: bool, grace_s: float | None
) -> list[ProcessId]:
    """Return the members that a bus on TCB evicts now, sorted by name. `silence` has each member's silent seconds.

    The members behind one partition were last heard up to a heartbeat apart. If the partition healed when only the
    first was evicted, the others would take that eviction over, although they have reached that member all the time. So
    once one member is due, all members that have been silent for the grace period are evicted.
    """

    def due(lead_s: float) -> list[ProcessId]:
        return [
            name
            for name, seconds in sorted(silence.items())
            if should_evict(seconds + lead_s, is_expected_back=name in expected_back, is_full=is_full, grace_s=grace_s)
        ]

    return due(MAJORITY_LEAD_S) if due(0.0) else []
