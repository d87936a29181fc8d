"""What a node remembers once it has lost its last ancestor, so that its leave can report the messages that end there.

When f + 1 nodes in a row have left, the node below them is an *orphan*: no message passes between its subtree and the
rest of the tree any more. Whether that loses anything depends on whether the rest still runs. So a leaver's `Gone`
names the nodes beyond it, and the orphan's host probes them when it has closed. The orphan passes the news down.

For example, f is 0, and hq.a leaves while hq stays. If hq.a.x then publishes, its leave fails as long as hq runs.

Source: ours. Cost: O(kept rows) once, and O(1) for each active row and timer afterwards.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.protocols.locamu.shape import HERE, LABELLED, UP, is_within

if TYPE_CHECKING:
    from causalcast.protocols.locamu.messages import Row

NAMED_BEYOND: Final = 16
"""A leaver names at most so many nodes beyond it, its ancestors first."""


class Isolation(msgspec.Struct, array_like=True):
    """The state of an orphan, or of a node below one."""

    top: str
    """The path of the orphan."""
    beyond: tuple[tuple[str, str], ...] | None = None
    """The names and addresses of nodes that stayed in the rest of the tree, or `None` if no leaver has told."""
    has_undelivered: bool = False
    """Whether this node has taken a message that the rest of the tree is owed, and lacks."""
    has_own_undelivered: bool = False
    """Whether it has published such a message itself."""

    def note(self, row: Row, *, is_own: bool) -> None:
        """Record a message of `row` that has not left the subtree of the orphan."""
        topic = row[1]
        _, at, scope = topic.rpartition("@")
        has_scope = at and topic != UP and not topic.startswith(LABELLED)
        if topic != HERE and not (has_scope and is_within(scope, self.top)):
            self.has_undelivered = True
            self.has_own_undelivered |= is_own
