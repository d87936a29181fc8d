"""The rule by which one of two trees gives way, when a root has founded a tree and a child of an older one calls it.

A *side* is the root or the child, with its near nodes in its own tree. A node that gives way stops, and its next start
joins the other tree.

1. A root that has never had another node gives way, since only its own messages are lost.
2. Otherwise a side in which some node has a journal never gives way. If both have one, an operator must choose.
3. A side without a journal gives way to one that has a journal, and else to a larger one. In a tie the child gives way.

For example, `hq` and `hq.b` restart without journals while `hq.a` is switched off, and found a second tree. If `hq.a`
returns with its journal, the two stop, and join its tree. If `hq.a` was only cut off and has no journal, it stops.

A child takes part only if it has found the root at an address of its `join` list. So a root that has merely got a
former address of another tree's root does not end that tree, and is not ended by it under rule 3.
"""

from __future__ import annotations

from typing import Literal, NamedTuple


class TreeSide(NamedTuple):
    """What a node knows of its own tree. The smaller value is the weaker side."""

    has_journal: bool
    running: int
    """How many of its near nodes it reaches, and itself."""


def who_gives_way(root: TreeSide, child: TreeSide | None, *, is_root_alone: bool) -> Literal["root", "child"] | None:
    """Return who gives way, or `None` if an operator must choose. `child` is `None` if the child takes no part."""
    if is_root_alone:
        return "root"
    if child is None or (root.has_journal and child.has_journal):
        return None
    return "root" if root < child else "child"
