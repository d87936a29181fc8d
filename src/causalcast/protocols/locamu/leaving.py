"""The rule that keeps a leaving node from taking the last copy of a message with it.

A leaving node sends each neighbour all messages that it may lack, and then its `Gone`. A node that gets this `Gone`
before it has sent its own *stays*, as far as this leave is concerned. It has the leaver's messages from then on, and
this rule binds it in turn when it leaves. Two nodes that leave concurrently do not stay for each other.

A message is *owed* if all ancestors that stay may lack it, whoever has published it. Each owed message needs a node
that stays, has the message, and has a *route up*: it is such an ancestor, or a neighbour of one or of a node above it
that has a route up. These nodes need not be running now, since a node keeps a message for each neighbour that lacks it.
A node without such ancestors owes messages only if another node leaves concurrently. It then owes the messages that all
staying nodes may lack, and any staying node can take them over.

So a leaver relies only on nodes that leave later, and no nodes confirm each other in a circle.

For example, the root hq is down, and hq.a publishes. hq.a may leave once hq.b has the message, as hq.b is linked to hq.
After that, hq.b may not leave until hq is back. If both leave at the same moment, neither leave is confirmed.

Source: ours. Cost: O(kept rows x neighbours) at worst, and O(kept rows) while an ancestor has all messages.
"""

from collections.abc import Collection, Iterable

from causalcast.model import ProcessId
from causalcast.protocols.locamu.messages import Row
from causalcast.protocols.locamu.neighbourhood import Neighbourhood
from causalcast.protocols.locamu.shape import lineage


def _staying_ancestors(tree: Neighbourhood) -> list[ProcessId]:
    return [peer for peer in tree.ancestors if peer not in tree.concurrent_leavers]


def owed_counts(tree: Neighbourhood) -> dict[Row, int]:
    """Return the streams whose last message a leaving node must still hand over, each with that message's number."""
    creditors = _staying_ancestors(tree)
    if tree.concurrent_leavers and not creditors:
        # Ignore nodes that have never sent a progress report, such as a sibling behind NAT. They may seem to lack every
        # message forever.
        links = tree.above.log.links
        creditors = [
            peer for peer, link in links.items() if link.told is not None and peer not in tree.concurrent_leavers
        ]
    return tree.above.counts_lacked_by(creditors) if creditors else {}


def able_to_take_over(tree: Neighbourhood, peers: Iterable[ProcessId]) -> list[ProcessId]:
    """Return the `peers` that can take over a leaving node's messages.

    Such a peer is not leaving itself and, if an ancestor remains, can pass messages up to that ancestor.
    """
    staying = {peer: at.path for peer, at in tree.view.near.items() if peer not in tree.concurrent_leavers}
    ancestors = {staying[peer] for peer in _staying_ancestors(tree)}
    with_way_up = set(ancestors)
    for path in sorted(staying.values(), key=len):
        if any(tree.is_near(path, above) for above in (*ancestors, *with_way_up.intersection(lineage(path)))):
            with_way_up.add(path)
    return [peer for peer in peers if peer in staying and (staying[peer] in with_way_up or not ancestors)]


def is_handed_over(tree: Neighbourhood, confirmers: Collection[ProcessId]) -> bool:
    """Return whether each pending stream of this leaving node is taken over by one of `confirmers`.

    `confirmers` are the neighbours that have acknowledged the leave notice.
    """
    owed = owed_counts(tree)
    heirs = able_to_take_over(tree, confirmers) if owed else []
    return all(any(tree.above.takes(heir, row) for heir in heirs) for row in owed)
