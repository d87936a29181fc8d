"""This module derives a member's lifecycle stage from recorded facts. The stage is never assigned directly.

The protocol knows what the group has agreed, and the journal's `Lifecycle` knows what the application was told. They
can differ for a moment. A joiner is a member for the protocol once a majority has welcomed it. Its stage stays
`JOINING` until its application has consumed the event of that join, so it admits nobody and gives no state before.
"""

from enum import Enum, auto
from typing import Final

from causalcast.protocols.tcb.protocol import TCBProtocol
from causalcast.runtime.journal.lifecycle import WAS_EVICTED, Lifecycle


class MemberStage(Enum):
    """A member's stage: `JOINING`, `MEMBER`, then `LEAVING`. Each of the three can lead to a final stage in `ENDS`."""

    JOINING = auto()
    """The process is looking for its group, copying the state, or waiting to be admitted."""
    MEMBER = auto()
    """The only stage in which a member sends messages, votes on evictions, admits joiners and relays messages."""
    LEAVING = auto()
    """The member has sent its last message, and waits until the others have confirmed its leave."""
    LEFT = auto()
    """The member has left its group, or its join was refused."""
    EVICTED = auto()
    """The member was evicted, or has lost a split brain. Only the input `Revived` makes it a member again."""
    STOPPED = auto()
    """The member's host has failed, or has closed permanently."""


ENDS: Final = (MemberStage.LEFT, MemberStage.EVICTED, MemberStage.STOPPED)
"""The final stages of a member, in which no received frame is passed to the protocol."""


def stage_of(lifecycle: Lifecycle, protocol: TCBProtocol, *, is_stopped: bool) -> MemberStage:
    """Return a member's lifecycle stage, from its journal's record, its protocol's state and `is_stopped`."""
    if is_stopped:
        return MemberStage.STOPPED
    if lifecycle.ended_as == WAS_EVICTED:
        return MemberStage.EVICTED
    if lifecycle.entered and protocol.is_member and not lifecycle.ended_as:
        return MemberStage.MEMBER
    if lifecycle.ended_as or protocol.is_out:
        return MemberStage.LEFT
    return MemberStage.LEAVING if protocol.is_leaving else MemberStage.JOINING
