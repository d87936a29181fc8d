"""What the nodes of a tree ask each other in RPCs, outside their links and journals."""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from causalcast.runtime.transport.address_book import BookEntry


class TunnelEnds(msgspec.Struct, frozen=True):
    """The node that asks for a tunnel and the node that it wants to reach, each with its position."""

    origin: str
    origin_path: str
    target: str
    target_path: str


class TreeSide(NamedTuple):
    """What a node knows of its own tree, for `protocols.giving_way`."""

    has_journal: bool
    running: int
    """How many of its near nodes it reaches, and itself."""


class Locate(msgspec.Struct, frozen=True):
    """Asks a node of a tree what it knows of the nodes `names`. The reply is a `Whereabouts`."""

    names: tuple[str, ...]
    path: str | None = None
    """The sender's position. It is empty while the sender is no member."""
    tunnel: TunnelEnds | None = None
    """Asks for a tunnel instead. The reply is an empty `Chunk`, as soon as the tunnel leads to its target."""
    side: TreeSide | None = None
    """If the sender asks at an address of its `join` list; see `older_tree`."""
    running: tuple[tuple[str, int], ...] = ()
    """Some of the near nodes that the sender reaches, with incarnations; see `namesakes`."""


class Whereabouts(msgspec.Struct, frozen=True):
    """The reply to `Locate`."""

    found: tuple[BookEntry, ...]
    """Those of the nodes to which the sender has a connection."""
    gone: tuple[str, ...]
    """Those that have left or were evicted."""
    path: str
    """The sender's position. It is empty if the sender is partitioned, since it may then have been replaced itself."""
    knows_caller: bool
    waiting: tuple[str, ...] = ()
    """The nodes whose tunnels wait at the sender for the caller."""
    root_contact: str = ""
    """The child through which a new root is joining. It must first meet its near nodes on the other branches."""
    replaced: tuple[str, ...] = ()
    """Those of the nodes whose successors wait at the sender, a new root."""
    has_prevailed: bool = False
    """Whether the sender is the root of another tree, to which the caller must yield."""
    side: TreeSide | None = None
    """If the sender is a root that would yield to a larger tree; see `unattended`."""
    is_rootless: bool = False
    """Whether the sender is a bus that has lost all its ancestors."""
    namesake: str = ""
    """A name that runs in both trees. The answer then tells nothing else."""
    lists_nobody: bool = False
    """Whether the sender has no address but its own, and so could not find another tree."""
    is_member: bool = False
    """Whether the sender is in a tree, although it may tell no `path`."""


LOCATE: Final = msgspec.msgpack.Decoder(Locate)
WHEREABOUTS: Final = msgspec.msgpack.Decoder(Whereabouts)
