"""The queries and answers that LoCaMu's nodes exchange in RPCs, outside their links and journals."""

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
    """A node's view of its own tree's strength, which `protocols.split_brain` uses to resolve a split brain."""

    has_journal: bool
    running: int
    """The number of neighbours that the node can reach, plus one for itself."""


class Locate(msgspec.Struct, frozen=True):
    """Asks a node of a tree what it knows of the nodes `names`. The reply is a `Whereabouts`."""

    names: tuple[str, ...]
    path: str | None = None
    """The sender's tree path. It is empty while the sender is not a member of a tree."""
    tunnel: TunnelEnds | None = None
    """If set, the query requests a tunnel. The reply is then an empty `Chunk`, once the tunnel reaches its target."""
    side: TreeSide | None = None
    """The strength of the sender's tree. It is set only in a query to a `join` address, see `older_tree`."""
    running: tuple[tuple[str, int], ...] = ()
    """The names and incarnations of some of the sender's reachable neighbours; see `duplicate_names`."""


class Whereabouts(msgspec.Struct, frozen=True):
    """The reply to `Locate`."""

    found: tuple[BookEntry, ...]
    """The addresses of the queried nodes to which the answering node is connected."""
    gone: tuple[str, ...]
    """The queried nodes that have left or were evicted."""
    path: str
    """The sender's tree path. It is empty if the sender is partitioned, since the sender may have been replaced."""
    knows_caller: bool
    waiting: tuple[str, ...] = ()
    """The nodes that have opened half a tunnel to the answering node, and wait for the caller to open the rest."""
    root_contact: str = ""
    """The child through which a new root is joining.

    That child must first connect to its neighbours on other branches.
    """
    replaced: tuple[str, ...] = ()
    """The queried nodes whose replacements are waiting to join at the answering node, which is a new root."""
    has_prevailed: bool = False
    """Whether the answering node is the root of another tree that wins the split brain, so the caller must rejoin."""
    side: TreeSide | None = None
    """The size and journals of the answering root's tree, if it would abandon that tree for a larger one.

    See `unattended`.
    """
    is_rootless: bool = False
    """Whether the sender is a bus that has lost all its ancestors."""
    namesake: str = ""
    """A node name that is in use both in the caller's and in the answering node's tree.

    If it is set, all other fields are empty.
    """
    lists_nobody: bool = False
    """Whether the sender's `join` list has no address but its own, so that it could not find another tree."""
    is_member: bool = False
    """Whether the answering node is in a tree. This can be true although `path` is empty."""


LOCATE: Final = msgspec.msgpack.Decoder(Locate)
WHEREABOUTS: Final = msgspec.msgpack.Decoder(Whereabouts)
