"""Labels are scopes that the receivers choose: a broadcast with a label goes only to the nodes that have a use for it.

Source: ours. MQTT's prefixes rest on it.

A node may have an *interest*, which it tells its neighbours whenever they connect. It carries a label if one of the two
texts begins with the other. So the interest `oslo/` carries `oslo/`, `oslo/2/` and `o`, but not `rome/`. A node without
an interest carries all labels, and all nodes carry the other rows. Each label of an origin is a row of its own, so
`locamu` runs among its carriers as it does in a scope, and an absent node holds back only the labels that it carries.

The topic is `@/LABEL`. On the wire it follows the origin's name, and the topic is empty.

Promise. A cause precedes its effect if all carriers of the effect carry the cause too, as within one label. Otherwise
the effect can overtake it when a node is bypassed or catches up. A node that widens its interest gets the messages that
its neighbours still keep. If it has had that interest before, it may get one of them again, or miss some without a gap.

Cost: the label on each message, and a row for each origin and label.
"""

from collections.abc import Mapping

from causalcast.protocols.locamu.messages import Copy
from causalcast.protocols.locamu.neighbourhood import TreeView
from causalcast.protocols.locamu.shape import LABELLED, is_within, parent


def origin_and_topic(copy: Copy) -> tuple[str, str]:
    """Return the origin and the topic of a message as it was published."""
    origin, mark, label = copy.origin.partition(LABELLED)
    return origin, mark + label or copy.topic


def carries_label(interest: str, label: str) -> bool:
    """Return whether a node that filters by the prefix `interest` receives a broadcast with the routing key `label`."""
    return label.startswith(interest) or interest.startswith(label)


def interest_to_tell(own: str, view: TreeView, interests: Mapping[str, str]) -> str:
    """Return the label prefix to announce: the node's `own`, or none if nodes below it need other labels.

    `interests` are the prefixes that the neighbours have announced. A node announces on behalf of its whole subtree.
    """
    below = {at.path: peer for peer, at in view.near.items() if is_within(at.path, view.path)}
    highest = (peer for path, peer in below.items() if parent(path) not in below)
    return own if all(interests.get(peer, "").startswith(own) for peer in highest) else ""
