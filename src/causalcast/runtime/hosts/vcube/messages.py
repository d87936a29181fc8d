"""The hosts of `vcube-ps` send these messages to each other."""

from typing import Annotated, Final, Literal

import msgspec

from causalcast.protocols import WireMessage


class Holder(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The latest incarnation that is known to hold a member's name, and whether it has left or was evicted."""

    epoch: Annotated[int, msgspec.Meta(ge=0)]
    incarnation: Annotated[int, msgspec.Meta(ge=0)]
    fate: Literal["", "left", "evicted"]


class Holders(WireMessage, frozen=True, array_like=True, gc=False, tag=194):
    """Gossip about which incarnation holds each name.

    The report with the larger epoch wins. Within one epoch, the report of a leave or eviction wins.
    """

    by_name: dict[str, Holder]


class FramesLost(WireMessage, frozen=True, array_like=True, gc=False, tag=195):
    """The first frame on a reopened link, which tells the receiver that earlier frames were dropped."""


class AskReceipt(WireMessage, frozen=True, array_like=True, gc=False, tag=196):
    """A flushing or leaving member's request for acknowledgement, with its number of publications in each topic."""

    nonce: int
    counters: dict[str, int]


class Receipt(WireMessage, frozen=True, array_like=True, gc=False, tag=197):
    """The answer to `AskReceipt`: the topics in which the answering member has all of the asker's publications."""

    nonce: int
    topics: list[str]
    has_left: bool = False
    """Whether the sender's own leave is final."""
    has_backlog: bool = False
    """Whether the sender, if it has left, still has unacknowledged publications for other members."""
    is_closing: bool = False
    """Whether the sender is about to shut down."""


WIRE_TYPES: Final = (Holders, FramesLost, AskReceipt, Receipt)
