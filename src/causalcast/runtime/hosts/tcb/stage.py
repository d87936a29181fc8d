"""This module tells where a member stands in its group. The stage is derived from recorded facts, and never assigned.

The protocol knows what the group has agreed, and the journal's `Lifecycle` knows what the application was told. They
can differ for a moment. A joiner is a member for the protocol once a majority has welcomed it. Its stage stays
`JOINING` until its application has consumed the event of that join, so it admits nobody and gives no state before.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from causalcast.runtime.journal.lifecycle import WAS_EVICTED

if TYPE_CHECKING:
    from causalcast.protocols.tcb.protocol import TCBProtocol
    from causalcast.runtime.journal.lifecycle import Lifecycle


class MemberStage(Enum):
    """`JOINING`, `MEMBER` and `LEAVING` follow each other. From each of them a member can reach any of the `ENDS`."""

    JOINING = auto()
    """It looks for its group, copies the state, or waits to be admitted."""
    MEMBER = auto()
    """It sends, votes, admits joiners and relays. No other stage does."""
    LEAVING = auto()
    """It has sent its last message, and waits until the others have confirmed that."""
    LEFT = auto()
    """It has left, or its join was refused."""
    EVICTED = auto()
    """The others have evicted it, or it has yielded to another history. Only the input `Revived` leads back."""
    STOPPED = auto()
    """It has failed, or has closed for good."""


ENDS: Final = (MemberStage.LEFT, MemberStage.EVICTED, MemberStage.STOPPED)
"""In these stages the protocol is given no frame."""


def stage_of(lifecycle: Lifecycle, protocol: TCBProtocol, *, is_stopped: bool) -> MemberStage:
    """Return the stage that follows from the journal's record and the protocol's state, unless the host has stopped."""
    if is_stopped:
        return MemberStage.STOPPED
    if lifecycle.ended_as == WAS_EVICTED:
        return MemberStage.EVICTED
    if lifecycle.entered and protocol.is_member and not lifecycle.ended_as:
        return MemberStage.MEMBER
    if lifecycle.ended_as or protocol.is_out:
        return MemberStage.LEFT
    return MemberStage.LEAVING if protocol.is_leaving else MemberStage.JOINING
