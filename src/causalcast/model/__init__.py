"""Values without behaviour of their own: identifiers, tags, vectors, events, errors."""

from causalcast.model.dot import Dot, ProcessId, RawDot
from causalcast.model.errors import (
    ApplyError,
    CallError,
    CausalcastError,
    EvictedError,
    GroupClosedError,
    IncomparableTagsError,
    InvalidNameError,
    NoRoomError,
    NotAMemberError,
    PayloadTooLargeError,
    ProtocolViolationError,
    SnapshotError,
    StateTransferError,
    TopicError,
    UnknownStackError,
    UnsupportedByStackError,
)
from causalcast.model.events import (
    Delivered,
    Event,
    Gap,
    Lost,
    MembershipChanged,
    Message,
    Stable,
    Subscribed,
    Unsubscribed,
)
from causalcast.model.roster import Roster
from causalcast.model.tag import Tag
from causalcast.model.vector import VersionVector

__all__ = [
    "ApplyError",
    "CallError",
    "CausalcastError",
    "Delivered",
    "Dot",
    "Event",
    "EvictedError",
    "Gap",
    "GroupClosedError",
    "IncomparableTagsError",
    "InvalidNameError",
    "Lost",
    "MembershipChanged",
    "Message",
    "NoRoomError",
    "NotAMemberError",
    "PayloadTooLargeError",
    "ProcessId",
    "ProtocolViolationError",
    "RawDot",
    "Roster",
    "SnapshotError",
    "Stable",
    "StateTransferError",
    "Subscribed",
    "Tag",
    "TopicError",
    "UnknownStackError",
    "Unsubscribed",
    "UnsupportedByStackError",
    "VersionVector",
]
