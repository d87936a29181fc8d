"""`ReachRules` decides how far a node sends a topic, by the filters of `--mqtt-local`, `--mqtt-up` and `--mqtt-all`.

When a node restarts with wider filters or another prefix, it sends its own clients' retained values and deletions to
the nodes that are now in scope.
"""

from collections.abc import Sequence
from itertools import zip_longest

from causalcast.mqtt.filters import FilterTree
from causalcast.mqtt.messages import ALL, REACHES


class ReachRules:
    """The farthest-reaching filter that matches a topic counts, unless one of its exceptions matches too.

    An exception is a filter that lies wholly inside another. Suppose that `#` goes up, `camera/#` is local, and
    `+/alarm` goes to all. Then `camera/door` stays local, as an exception to `#`. But `camera/alarm` goes to all,
    since the last two filters merely overlap. Equal filters are no exceptions to each other.
    """

    def __init__(self, rules: Sequence[tuple[bytes, str]]) -> None:
        """`rules` are valid filters, each with its reach. This takes O(rules²)."""
        self._rules = FilterTree[tuple[bytes, str], set[tuple[bytes, str]]]()
        """Each rule, with its exceptions."""
        for outer, reach in rules:
            shorter = (each for each in rules if is_farther(reach, each[1]))
            exceptions = {each for each in shorter if _covers(outer, each[0]) and not _covers(each[0], outer)}
            self._rules.add(outer, (outer, reach), exceptions)

    def reach_of(self, topic: bytes) -> str:
        """Return the reach of a topic. One that matches no filter goes to all nodes."""
        matching = {rule: exceptions for found in self._rules.matches(topic) for rule, exceptions in found.items()}
        reaches = (reach for (_, reach), exceptions in matching.items() if exceptions.isdisjoint(matching))
        return min(reaches, key=REACHES.index, default=ALL)


def is_farther(reach: str, other: str) -> bool:
    """Return whether `reach` has more nodes than `other`."""
    return REACHES.index(reach) < REACHES.index(other)


def _covers(outer: bytes, inner: bytes) -> bool:
    """Return whether `outer` matches every topic that `inner` matches, given that they have a topic in common."""
    if inner == b"#":
        inner = b"+/#"  # every topic has a first level
    for wide, narrow in zip_longest(outer.split(b"/"), inner.split(b"/")):
        if wide == b"#":
            return True
        if narrow in (None, b"#") or wide not in (b"+", narrow):
            return False
    return True
