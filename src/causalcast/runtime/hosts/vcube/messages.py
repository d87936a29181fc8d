"""The hosts of `vcube-ps` send these messages to each other."""

from __future__ import annotations

from typing import Annotated, Final, Literal

import msgspec

from causalcast.protocols import WireMessage


class Holder(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The latest incarnation that is known to have a name. The fields are those of the link to it."""

    epoch: Annotated[int, msgspec.Meta(ge=0)]
    incarnation: Annotated[int, msgspec.Meta(ge=0)]
    fate: Literal["", "left", "evicted"]


class Holders(WireMessage, frozen=True, array_like=True, gc=False, tag=194):
    """Gossip about who has which name. The larger epoch wins, and within an epoch the end."""

    by_name: dict[str, Holder]


class FramesLost(WireMessage, frozen=True, array_like=True, gc=False, tag=195):
    """The first frame of a link that has opened again."""


class AskReceipt(WireMessage, frozen=True, array_like=True, gc=False, tag=196):
    """The question of a member that wants to leave, with the number of its publications in each topic."""

    nonce: int
    counters: dict[str, int]


class Receipt(WireMessage, frozen=True, array_like=True, gc=False, tag=197):
    """The answer to `AskReceipt`: the topics in which the sender awaits none of those publications."""

    nonce: int
    topics: list[str]
    has_left: bool = False
    """Whether the sender's own leave is final."""
    has_backlog: bool = False
    """If it has left: whether it still has publications for other members."""
    is_closing: bool = False
    """Whether the sender is about to shut down."""


WIRE_TYPES: Final = (Holders, FramesLost, AskReceipt, Receipt)
