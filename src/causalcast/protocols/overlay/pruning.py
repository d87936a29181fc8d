"""Pruning chooses the messages whose duplicates take links out of a broadcast tree, for Plumtree and CPTCast.

In the paper every duplicate prunes (Dias 2020, section 3.4.2). The links over which one message arrives second can all
be removed, since the links over which it arrived first span the group. That is false of two messages at once: each
prunes another link of the same cycle, which splits the tree. The severed processes wait for a timer and all graft,
which makes new cycles.

Here every message has a rank, a hash of its identity, and so the same at all processes. A message *leads* if none that
came in this period or the last has a lower rank. Only duplicates of the latest leader prune. Of concurrent leaders the
lowest therefore has the last word everywhere, as in an election by waves with extinction: a link over which it comes
first is part of the tree again, whatever another has pruned. No origin has a role, so none can fail in it. However many
messages there are, a few lead in each second or two.

Only copies and delays depend on this, never what is delivered. Nothing is added to the wire. Per process: two ranks,
and a timer while messages come.

| Printed | Here |
|---|---|
| algorithm 11, line 6: every first copy calls elongate | only a message for which `Pruning.leads` is true |
| algorithm 11, line 10: every duplicate calls prune | only a duplicate of `Pruning.leader` |

The price of ranks is that a new link carries duplicates for a second or two.
"""

from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

from causalcast.protocols.overlay.history.identity import MessageId
from causalcast.protocols.port import Port

PRUNING_TIMER: Final = "pruning.period"

PERIOD_NS: Final = 500_000_000
"""The period of the election of the message whose duplicates prune the tree.

Two messages that arrive further apart may both win. A new cycle causes duplicates for a few periods.
"""

_ABOVE_ALL: Final = 1 << 64


def rank(name: MessageId) -> int:
    """Return a message's rank: a hash of its id, equal at all processes and unrelated to any pattern of ids."""
    return int.from_bytes(blake2b(f"{name[0]}:{name[1]}".encode(), digest_size=8).digest())


class Pruning:
    """Elects the message whose duplicates prune the broadcast tree. Its owner calls `age` on `PRUNING_TIMER`."""

    __slots__ = ("_lowest", "_lowest_now", "_port", "leader")

    def __init__(self, port: Port) -> None:
        self._port = port
        self.leader: MessageId | None = None
        """The id of the message whose duplicates remove links from the broadcast tree."""
        self._lowest = _ABOVE_ALL
        """The lowest rank (hash) of any message that arrived in this period or the previous one."""
        self._lowest_now = _ABOVE_ALL
        """The lowest rank (hash) of any message that arrived in this period."""

    def leads(self, name: MessageId) -> bool:
        """Record a new message, and return whether it becomes the one whose duplicates prune the tree."""
        own = rank(name)
        if own >= self._lowest_now:
            return False
        self._lowest_now = own
        if own >= self._lowest:
            return False
        if self._lowest == _ABOVE_ALL:
            self._port.set_timer(PERIOD_NS, PRUNING_TIMER)
        self._lowest = own
        self.leader = name
        return True

    def any_leads(self, names: Sequence[MessageId]) -> bool:
        """Record the new messages `names`, and return whether one is elected, so that its duplicates prune the tree."""
        digests = [blake2b(f"{origin}:{counter}".encode(), digest_size=8).digest() for origin, counter in names]
        return self.leads(names[digests.index(min(digests))])

    def age(self) -> None:
        """End a period, so that the message ranks of the previous period no longer count."""
        self._lowest = self._lowest_now
        self._lowest_now = _ABOVE_ALL
        if self._lowest != _ABOVE_ALL:
            self._port.set_timer(PERIOD_NS, PRUNING_TIMER)
