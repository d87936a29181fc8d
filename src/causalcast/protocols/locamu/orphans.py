"""The record that a node keeps after losing its last ancestor, so that its leave can report stranded messages.

When f + 1 nodes in a row have left, the node below them is an *orphan*: no message passes between its subtree and the
rest of the tree any more. Whether that loses anything depends on whether the rest still runs. So a leaver's `Gone`
names the nodes beyond it, and the orphan's host probes them when it has closed. The orphan passes the news down.

For example, f is 0, and hq.a leaves while hq stays. If hq.a.x then publishes, its leave fails as long as hq runs.

Source: ours. Cost: O(kept rows) once, and O(1) for each active row and timer afterwards.
"""

from typing import Final

import msgspec

from causalcast.protocols.locamu.messages import Row
from causalcast.protocols.locamu.shape import HERE, LABELLED, UP, is_within

NAMED_BEYOND: Final = 16
"""The most fallback contacts that a leaving node lists for its descendants. Its ancestors come first."""


class Isolation(msgspec.Struct, array_like=True):
    """The state of a node whose subtree is disconnected from the rest of the tree."""

    top: str
    """The path of the top node of the disconnected subtree."""
    beyond: tuple[tuple[str, str], ...] | None = None
    """The names and addresses of nodes in the rest of the tree, or `None` if no leaving node has listed them."""
    has_undelivered: bool = False
    """Whether this node has accepted a message that the rest of the tree should receive and lacks."""
    has_own_undelivered: bool = False
    """Whether this node has itself published a message that the rest of the tree should receive and lacks."""

    def note(self, row: Row, *, is_own: bool) -> None:
        """Record that a message of the stream `row` could not be sent beyond this node's disconnected subtree."""
        topic = row[1]
        _, at, scope = topic.rpartition("@")
        has_scope = at and topic != UP and not topic.startswith(LABELLED)
        if topic != HERE and not (has_scope and is_within(scope, self.top)):
            self.has_undelivered = True
            self.has_own_undelivered |= is_own
