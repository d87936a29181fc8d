"""The wire messages of HyParView, which `hyparview` sends and handles.

Their tags and the order of their fields are the wire format.
"""

from causalcast.protocols.port import WireMessage


class Join(WireMessage, frozen=True, array_like=True, gc=False, tag=100):
    """JOIN: a joining process's request that the receiver admit it to the overlay."""


class ForwardJoin(WireMessage, frozen=True, array_like=True, gc=False, tag=101):
    """FORWARDJOIN: announces a joining process along a random walk. `hops` is the remaining length of the walk."""

    joiner: str
    hops: int
    path: tuple[str, ...]
    """The members that the random walk has visited, beginning with the joiner's contact."""


class Neighbour(WireMessage, frozen=True, array_like=True, gc=False, tag=102):
    """NEIGHBOR: the sender asks to be a neighbour. With `high` priority a member does not refuse."""

    high: bool
    route: tuple[str, ...] = ()
    """A route from the receiver to the sender through other members, if one is known."""
    instead: str = ""
    """The neighbour that the sender will drop to make space for the receiver.

    If the receiver drops a neighbour too, the two dropped peers can link to each other.
    """


class Answer(WireMessage, frozen=True, array_like=True, gc=False, tag=103):
    """Accepts or refuses a request to join (JOIN) or to become a neighbour (NEIGHBOR)."""

    accepted: bool
    reserve: tuple[str, ...] = ()
    """For a joining process, other members to contact if it loses its neighbours."""


class Disconnect(WireMessage, frozen=True, array_like=True, gc=False, tag=104):
    """DISCONNECT: the sender and the receiver are no longer neighbours. With `gone`, the sender leaves the group."""

    gone: bool
    instead: str = ""
    """A peer with a free slot in its active view, which the receiver can ask to be a neighbour."""
    wait: bool = False
    """Whether another process was told that the receiver's active view has space, and will ask to be its neighbour."""


class Shuffle(WireMessage, frozen=True, array_like=True, gc=False, tag=105):
    """SHUFFLE: member names on a random walk, to be exchanged for names from the passive view at its end."""

    origin: str
    hops: int
    names: tuple[str, ...]


class ShuffleReply(WireMessage, frozen=True, array_like=True, gc=False, tag=106):
    """SHUFFLEREPLY: names from the sender's passive view, in exchange for the names in a `Shuffle`."""

    names: tuple[str, ...]
