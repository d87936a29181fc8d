"""What the members of `tcb-dynamic` send each other, and its nodes. `docs/internals/tcb-dynamic.md` says when."""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

from causalcast.model import InvalidNameError, ProcessId, RawDot, Roster, Tag
from causalcast.protocols.port import BroadcastMessage, WireMessage

CONTROL: Final = "/"
"""Ends the name of a member's second column, that of its dots which are no messages. No name of a process has it."""


class DottedMessage(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=150):
    """A message of the application."""

    counter: int
    context: tuple[RawDot, ...]
    """Dots of the immediate predecessors, of either column."""
    payload: bytes
    seen: tuple[RawDot, ...] | None = None
    """The immediate predecessors among messages; `None`: those of the context."""
    topic: str = ""
    """A label: all topics share one order."""
    stamp: int = 0
    """Of every dot: stands for its content and its whole past, see `stamps`; 0 from releases without stamps."""
    run: int = 0
    """Of every dot that is the first of its column since its origin started: the number of that start."""


class JoinDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=151):
    """`member` has joined through the origin."""

    counter: int
    context: tuple[RawDot, ...]
    member: str
    address: str = ""
    """Where `member` is reached, as its contact's host writes it; see `Directory` in `protocols.layers`."""
    epoch: int = 0
    """In which `member` is born: see `View`."""
    stamp: int = 0
    run: int = 0


class LeaveDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=152):
    """The origin's last dot."""

    counter: int
    context: tuple[RawDot, ...]
    absent: tuple[str, ...] = ()
    """The members that it could not reach: its last vote."""
    stamp: int = 0
    run: int = 0


class EvictDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=153):
    """The origin accepts nothing from `member` any more; `carried` is what it has of it that others may lack."""

    counter: int
    context: tuple[RawDot, ...]
    member: str
    carried: tuple[DottedMessage | JoinDot | LeaveDot | EvictDot | ForgetDot | HoldDot, ...]
    stamp: int = 0
    run: int = 0


class ForgetDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=154):
    """Everything that `members`, who are gone, have sent is before this dot."""

    counter: int
    context: tuple[RawDot, ...]
    members: tuple[str, ...]
    epoch: int = 0
    """Above that of every forgetting in its past: see `View`."""
    stamp: int = 0
    run: int = 0


class HoldDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=168):
    """The origin has this role in `topic` from now on: see `multicast.holders`."""

    counter: int
    context: tuple[RawDot, ...]
    topic: str
    role: int
    stamp: int = 0
    run: int = 0


Dotted: TypeAlias = DottedMessage | JoinDot | LeaveDot | EvictDot | ForgetDot | HoldDot


class Spoken(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=155):
    """A phantom: what an idle member has taken. It is no dot."""

    dots: int
    """How many dots its origin had made."""
    number: int
    context: tuple[RawDot, ...]
    stamp: int = 0
    """As that of a dot without content."""


class JoinRequest(WireMessage, frozen=True, array_like=True, gc=False, tag=156):
    """`member` wants to join."""

    member: str
    address: str = ""
    """As in `JoinDot`, where another member passes the request on."""


class Welcome(WireMessage, frozen=True, array_like=True, gc=False, tag=157):
    """The sender counts the receiver among the members; `dots` are its own that the receiver may lack."""

    dots: tuple[Dotted, ...] = ()


class Farewell(WireMessage, frozen=True, array_like=True, gc=False, tag=158):
    """The sender has taken the receiver's leave; so many messages and other dots of it came before."""

    messages: int
    others: int


class Carried(WireMessage, frozen=True, array_like=True, gc=False, tag=159):
    """Of a member that leaves: dots of an evicted one, on which its leave may depend."""

    dots: tuple[Dotted, ...]


class Refusal(WireMessage, frozen=True, array_like=True, gc=False, tag=160):
    """The receiver's request to join is not granted."""

    reason: str = ""


class Lacking(WireMessage, frozen=True, array_like=True, gc=False, tag=162):
    """The sender asks for the dots beyond those it has delivered."""

    delivered: tuple[RawDot, ...]


class Supply(WireMessage, frozen=True, array_like=True, gc=False, tag=163):
    """The answer to `Lacking`: the next dots, of any origin, in causal order."""

    dots: tuple[Dotted, ...]
    more: bool
    parked: bool
    """Whether the sender still sends the receiver no broadcasts."""


class Parked(WireMessage, frozen=True, array_like=True, gc=False, tag=164):
    """The sender has stopped sending broadcasts to the receiver, which must ask for them."""


class Vote(WireMessage, frozen=True, array_like=True, gc=False, tag=165):
    """The members that the sender wants evicted; it replaces its votes of lower number."""

    number: int
    against: tuple[str, ...]


class Pages(WireMessage, frozen=True, array_like=True, gc=False, tag=166):
    """To a joiner, before its `Transfer`: pages of the contact's backlog, by number."""

    pages: dict[int, bytes]


class PagesStored(WireMessage, frozen=True, array_like=True, gc=False, tag=167):
    """The joiner has the pages up to `number`."""

    number: int


class Payload(WireMessage, frozen=True, array_like=True, gc=False, tag=169):
    """To a recipient, just before the header: the payload of the sender's multicast with this counter."""

    counter: int
    payload: bytes


PayloadId: TypeAlias = tuple[str, int, int]
"""Origin and counter of a multicast, and the CRC-32 of its payload: one of another history has another."""


class Want(WireMessage, frozen=True, array_like=True, gc=False, tag=170):
    """The sender lacks these payloads, and waits for the first; it replaces its `Want` of lower number."""

    number: int
    payloads: tuple[PayloadId, ...]
    all: bool
    """Whether the receiver is to send more than the first."""


Copied: TypeAlias = tuple[str, int, bytes]
"""Origin, counter and payload of a multicast."""


class Have(WireMessage, frozen=True, array_like=True, gc=False, tag=171):
    """The answer to `Want`."""

    found: tuple[Copied, ...]
    denied: tuple[PayloadId, ...]
    """Payloads that the sender lacks, and accepts from nobody but `members`."""
    members: tuple[str, ...]


class Page(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What stays in memory of a page of the backlog."""

    number: int
    mark: dict[str, int]
    """By column, the last dot in this page or before it."""
    size: int


class BacklogState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A `Backlog`, in a snapshot or a `Transfer`."""

    room: int
    marks: tuple[dict[str, int], ...]
    pages: tuple[Page, ...]
    made: int
    stored: dict[int, bytes]
    """The pages that the reader does not have otherwise."""
    last_told: RawDot | None
    unseen: dict[str, int]


Runs: TypeAlias = tuple[tuple[int, int], ...]
"""Of one column, in order: the counter of the first dot of each run, and that run; 0 if it is not known."""


class End(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What is remembered of the messages of a member that is forgotten."""

    count: int
    stamp: int
    runs: Runs


class HistoryState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A `History`, in a snapshot or a `Transfer`."""

    floors: dict[str, tuple[int, tuple[int, ...]]]
    """By column, the stamp and the past of the last dot that has left the graph."""
    runs: dict[str, Runs]
    ends: dict[str, End]
    due: dict[str, int] = {}
    refused: dict[str, tuple[int, int, bool]] = {}


class TransferredNode(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A delivered dot that is not stable everywhere, or whose stability the application was not told of."""

    message: Dotted
    counts: tuple[int, ...]
    stable: bool


class TransferredMember(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What the contact knows of a member."""

    name: str
    status: int
    by: str
    left_taken: bool
    forgetting: bool
    forgettable: bool
    heard: tuple[int, ...]
    """Nothing: not counted any more."""
    spoken: int
    address: str = ""
    """As in `JoinDot`."""


class TransferredEviction(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An eviction that is not decided."""

    member: str
    reporters: tuple[str, ...]
    excused: tuple[str, ...]


class Transfer(WireMessage, frozen=True, array_like=True, gc=False, tag=161):
    """All that a joiner takes over. Counts are in the order of `names`, messages first, then the other dots."""

    join: RawDot
    names: tuple[str, ...]
    members: tuple[TransferredMember, ...]
    """All but contact and joiner."""
    taken: tuple[int, ...]
    stable: tuple[int, ...]
    nodes: tuple[TransferredNode, ...]
    """In order of delivery."""
    context: tuple[RawDot, ...]
    seen: tuple[RawDot, ...] | None
    """`None`: as the context."""
    evictions: tuple[TransferredEviction, ...]
    carried: tuple[RawDot, ...]
    waiting: tuple[Dotted, ...]
    """Received and not delivered."""
    phantoms: tuple[Spoken, ...]
    state: bytes | None
    """The application's."""
    epochs: tuple[int, int, int] = (0, 0, 0)
    """Of the latest forgettings that have taken effect, are stable, and are delivered."""
    born: dict[str, int] = msgspec.field(default_factory=dict)
    backlog: BacklogState | None = None
    final_counts: tuple[RawDot, ...] = ()
    """See `Evictions.final_counts`."""
    hollow: tuple[RawDot, ...] = ()
    """See `DotGraph.hollow`."""
    history: HistoryState | None = None


class TransferWithRoles(Transfer, frozen=True, array_like=True, gc=False, tag=172):
    """The same in a group that multicasts."""

    roles: dict[str, dict[str, int]] = msgspec.field(default_factory=dict)
    """See `Holders.roles`."""


class DotNode(msgspec.Struct, eq=False, gc=False):
    """A dot in the graph. It refers only to nodes that wait for it, so reference counting frees every graph."""

    column: str
    counter: int
    stage: int
    waits: int = 0
    """How many of its predecessors are not delivered."""
    index: int = 0
    """Place in the order of delivery at this process."""
    past: int = 0
    """Once delivered: itself and all that happened before it, packed."""
    tag: Tag | None = None
    """Once delivered, if it is a message."""
    kept: Dotted | bytes | None = None
    """What came, until the node goes, for those who lack it; of a delivered message whose tag says all the rest, its
    payload; `None`: nothing came yet.
    """
    stamp: int = 0
    """Once delivered: that of what came."""
    succ: list[DotNode] | None = None
    """Until it is delivered: who waits for it."""
    taken: bool = False
    """Of a dot that is no message: whether it is in the past of the next broadcast."""

    @property
    def message(self) -> Dotted | None:
        """What came; `None`: nothing yet."""
        kept = self.kept
        if not isinstance(kept, bytes):
            return kept
        assert self.tag is not None
        return DottedMessage(self.column, self.counter, self.tag.context, kept, stamp=self.stamp)

    @property
    def topic(self) -> str:
        """The topic of a message."""
        kept = self.kept
        return kept.topic if type(kept) is DottedMessage else ""

    def tagged(self, message: DottedMessage, tag: Tag) -> None:
        """It is delivered, and its tag is made."""
        self.tag = tag
        self.kept = message.payload if message.seen is None and not (message.topic or message.run) else message


def column_of(message: Dotted) -> str:
    """The column that the dot of `message` is counted in."""
    return message.origin if isinstance(message, DottedMessage) else message.origin + CONTROL


def columns_of(name: ProcessId) -> tuple[str, str]:
    """Both columns of a member."""
    return name, name + CONTROL


def is_process_name(name: str) -> bool:
    """Whether a process can be called that."""
    try:
        Roster([name])
    except InvalidNameError:
        return False
    return True


def member_of(column: str) -> ProcessId:
    """Whose column it is."""
    return column.removesuffix(CONTROL)
