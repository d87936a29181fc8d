"""The wire messages of HyParView, which `hyparview` sends and handles.

Their tags and the order of their fields are the wire format.
"""

from __future__ import annotations

from causalcast.protocols.port import WireMessage


class Join(WireMessage, frozen=True, array_like=True, gc=False, tag=100):
    """JOIN: the sender asks to be admitted."""


class ForwardJoin(WireMessage, frozen=True, array_like=True, gc=False, tag=101):
    """FORWARDJOIN: the news of a joiner, on a random walk with so many `hops` left."""

    joiner: str
    hops: int
    path: tuple[str, ...]
    """Where it has been, from the contact on."""


class Neighbour(WireMessage, frozen=True, array_like=True, gc=False, tag=102):
    """NEIGHBOR: the sender asks to be a neighbour. With `high` priority a member does not refuse."""

    high: bool
    route: tuple[str, ...] = ()
    """A way from the receiver to the sender over others, if one is known."""
    instead: str = ""
    """With whom the sender will part for it: whoever the receiver parts with can take that one instead."""


class Answer(WireMessage, frozen=True, array_like=True, gc=False, tag=103):
    """The answer to a JOIN or NEIGHBOR."""

    accepted: bool
    reserve: tuple[str, ...] = ()
    """For a joiner: other members to turn to if its neighbours go."""


class Disconnect(WireMessage, frozen=True, array_like=True, gc=False, tag=104):
    """DISCONNECT: the two are neighbours no longer. With `gone` the sender leaves the group."""

    gone: bool
    instead: str = ""
    """A peer that has room for the receiver now."""
    wait: bool = False
    """Whether another process was told that the receiver has room, and will ask it."""


class Shuffle(WireMessage, frozen=True, array_like=True, gc=False, tag=105):
    """Names to exchange, on a random walk."""

    origin: str
    hops: int
    names: tuple[str, ...]


class ShuffleReply(WireMessage, frozen=True, array_like=True, gc=False, tag=106):
    """SHUFFLEREPLY: names from the passive view, in exchange for those of a `Shuffle`."""

    names: tuple[str, ...]
