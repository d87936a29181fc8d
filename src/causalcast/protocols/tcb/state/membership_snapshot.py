"""The stored form of the membership and its parts, within the snapshot of a process.

Each part makes and restores its own struct. Tags and the order of fields are the stored format, and must stay.
"""

from typing import TypeAlias

import msgspec

from causalcast.model import RawDot
from causalcast.protocols.tcb.state.members import PeerRecord
from causalcast.protocols.tcb.wire.messages import (
    Carried,
    DottedMessage,
    EvictDot,
    Farewell,
    ForgetDot,
    Have,
    HoldDot,
    JoinDot,
    JoinRequest,
    Lacking,
    LeaveDot,
    PagesStored,
    Parked,
    Payload,
    Refusal,
    SpareRequest,
    Spoken,
    Supply,
    Transfer,
    TransferAhead,
    TransferredEviction,
    TransferWithRoles,
    Vote,
    Want,
    Welcome,
)

AnyMessage: TypeAlias = (
    DottedMessage
    | JoinDot
    | LeaveDot
    | EvictDot
    | ForgetDot
    | Spoken
    | JoinRequest
    | Welcome
    | Farewell
    | Carried
    | Refusal
    | Transfer
    | Lacking
    | Supply
    | Parked
    | Vote
    | PagesStored
    | HoldDot
    | Payload
    | Want
    | Have
    | TransferWithRoles
    | SpareRequest
    | TransferAhead
)


class KeptMessage(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=1):
    """The stored form of a deferred `Delivered` or `Stable` event. The message itself is in the causal graph."""

    dot: RawDot
    stable: bool
    """True if the stored event is a `Stable` event, and false if it is a `Delivered` event."""


class KeptMembership(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=2):
    """The stored form of a deferred `MembershipChanged` event."""

    joined: tuple[str, ...]
    left: tuple[str, ...]
    evicted: tuple[str, ...]


class KeptHolding(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=3):
    """The stored form of a deferred event on a topic's replication: `Held` if `begins` is set, otherwise `Dropped`."""

    topic: str
    begins: bool


KeptEvent: TypeAlias = KeptMessage | KeptMembership | KeptHolding
KeptEvents: TypeAlias = tuple[KeptEvent, ...]


class JoinsState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of the join protocol (`Joins`), as a snapshot stores it."""

    contact: str
    dot: RawDot | None
    early: tuple[tuple[str, AnyMessage], ...]
    awaited: tuple[str, ...]
    requests: dict[str, str]
    copying: dict[str, str] = {}
    copied: dict[str, int] = {}


class EvictionsState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of the evictions under way (`Evictions`), as a snapshot stores it."""

    evictions: tuple[TransferredEviction, ...]
    carried: tuple[RawDot, ...]
    began_while_leaving: bool
    final_counts: dict[str, int] = {}
    unreported: tuple[str, ...] = ()


class RepairState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of the requests for missing dots (`DotRepair`), as a snapshot stores it."""

    parked: list[str]
    sources: list[str]
    asked: list[str]
    current: str
    tried: dict[str, int]
    delivered_at_timer: dict[str, int] | None
    stalled: list[str] = []


class MembershipState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of the membership layer (`DotMembership`), as a snapshot stores it."""

    state: str
    others: dict[str, PeerRecord]
    gone: tuple[str, ...]
    forgettable: tuple[str, ...]
    farewells: dict[str, Farewell]
    joins: JoinsState
    evictions: EvictionsState
    outbox: KeptEvents | None
    epoch: int = 0
    stable_epoch: int = 0
    repair: RepairState | None = None
    votes: dict[str, Vote] = {}
