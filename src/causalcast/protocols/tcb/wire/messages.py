"""The messages that members of `tcb-dynamic` send each other, and the node that keeps a dot in the graph.

`protocols/tcb/README.md` specifies the protocol. Tags and the order of fields are stored in journals and must
stay; a new field goes last and has a default.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

import msgspec

from causalcast.model import InvalidNameError, ProcessId, RawDot, Roster, Tag
from causalcast.protocols.port import BroadcastMessage, CarriedMessage, WireMessage

CONTROL: Final = "/"
"""Ends the name of a member's second column, which numbers its changes. No name of a process contains it."""


class DottedMessage(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=150):
    """A message of the application."""

    counter: int
    context: tuple[RawDot, ...]
    """The dots of the immediate predecessors, be they messages or changes."""
    payload: bytes
    seen: tuple[RawDot, ...] | None = None
    """The context of the tag: the immediate predecessors among messages. `None` if that equals `context`."""
    topic: str = ""
    """A label: all topics share one order."""
    digest: int = 0
    """Stands for the content and the whole past of the dot: see `digests`. 0 from a release without digests."""
    run: int = 0
    """In the first dot of a column after each start of its origin, the number of that run; otherwise 0."""

    def carries(self, roster: Roster) -> list[CarriedMessage]:
        return [CarriedMessage(self.origin, self.counter, len(self.payload), self.topic)]


class JoinDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=151):
    """The change by which the origin admits `member`. `digest` and `run` of changes are as in `DottedMessage`."""

    counter: int
    context: tuple[RawDot, ...]
    member: str
    address: str = ""
    """Where `member` is reached, as its contact's host writes it; see `Directory` in `protocols.layers`."""
    epoch: int = 0
    """The epoch in which `member` is born: see `View`."""
    digest: int = 0
    run: int = 0


class LeaveDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=152):
    """The change by which the origin leaves. It is the origin's last dot."""

    counter: int
    context: tuple[RawDot, ...]
    absent: tuple[str, ...] = ()
    """The members that the origin could not reach. They count as its last vote: see `votes`."""
    digest: int = 0
    run: int = 0


class EvictDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=153):
    """The origin's report on `member`: it accepts nothing more from `member`, and passes on the `carried` dots."""

    counter: int
    context: tuple[RawDot, ...]
    member: str
    carried: tuple[DottedMessage | JoinDot | LeaveDot | EvictDot | ForgetDot | HoldDot, ...]
    digest: int = 0
    run: int = 0


class ForgetDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=154):
    """A proposal to forget the former `members`. All their dots are in the past of this one."""

    counter: int
    context: tuple[RawDot, ...]
    members: tuple[str, ...]
    epoch: int = 0
    """Above the epoch of every forgetting in this dot's past: see `View`."""
    digest: int = 0
    run: int = 0


class HoldDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=168):
    """The origin has this role in `topic` from now on: see `multicast.holders`."""

    counter: int
    context: tuple[RawDot, ...]
    topic: str
    role: int
    digest: int = 0
    run: int = 0


Dotted: TypeAlias = DottedMessage | JoinDot | LeaveDot | EvictDot | ForgetDot | HoldDot
"""Whatever has a dot: a message of the application, or a change."""

MakeChange: TypeAlias = Callable[[int, tuple[RawDot, ...]], Dotted]
"""Makes an own change from its counter and its context."""


class Spoken(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=155):
    """A phantom: an idle member says, by `context`, what it has taken. A phantom is no dot, and nothing follows it."""

    dots: int
    """How many dots the origin had made, in both columns."""
    number: int
    """Counts the phantoms of the origin, so that an older one cannot undo a newer one."""
    context: tuple[RawDot, ...]
    digest: int = 0
    """Computed like the digest of a dot without content."""


class JoinRequest(WireMessage, frozen=True, array_like=True, gc=False, tag=156):
    """`member` wants to join."""

    member: str
    address: str = ""
    """As in `JoinDot`. It is set only when another member passes the request on."""


class Welcome(WireMessage, frozen=True, array_like=True, gc=False, tag=157):
    """The sender counts the receiver among the members; `dots` are its own that the receiver may lack."""

    dots: tuple[Dotted, ...] = ()


class Farewell(WireMessage, frozen=True, array_like=True, gc=False, tag=158):
    """The sender has taken the receiver's leave. Before, it had sent so many `messages` and changes (`others`)."""

    messages: int
    others: int


class Carried(WireMessage, frozen=True, array_like=True, gc=False, tag=159):
    """Dots that travel outside their origin's link: a joiner's own join, or what a leaver has of the evicted."""

    dots: tuple[Dotted, ...]


class Refusal(WireMessage, frozen=True, array_like=True, gc=False, tag=160):
    """The receiver's request to join is not granted."""

    reason: str = ""


class Lacking(WireMessage, frozen=True, array_like=True, gc=False, tag=162):
    """The sender asks for the dots beyond its `delivered` counts."""

    delivered: tuple[RawDot, ...]
    reads_ahead: bool = False
    """Whether the sender understands `Supply.promised`."""


class Supply(WireMessage, frozen=True, array_like=True, gc=False, tag=163):
    """The answer to `Lacking`: the next dots, of any origin, in causal order."""

    dots: tuple[Dotted, ...]
    more: bool
    parked: bool
    """Whether the sender still sends the receiver no broadcasts."""
    promised: tuple[RawDot, ...] = ()
    """By column, the last dot of the further supplies that follow this answer at once."""
    is_answer: bool = True
    """False in those further supplies."""


class Parked(WireMessage, frozen=True, array_like=True, gc=False, tag=164):
    """The sender has stopped sending broadcasts to the receiver, which must ask for them."""


class SpareRequest(WireMessage, frozen=True, array_like=True, gc=False, tag=173):
    """Whether the receiver may spare the sender its phantoms, which a collector passes on. 0.2 cannot read this."""

    on: bool


class Vote(WireMessage, frozen=True, array_like=True, gc=False, tag=165):
    """The members that the sender wants evicted. A vote replaces the sender's votes of lower number."""

    number: int
    against: tuple[str, ...]


class Pages(WireMessage, frozen=True, array_like=True, gc=False, tag=166):
    """Pages of the contact's backlog, by number, which a joiner gets before its `Transfer`."""

    pages: dict[int, bytes]


class PagesStored(WireMessage, frozen=True, array_like=True, gc=False, tag=167):
    """The joiner has the pages up to `number`."""

    number: int


class Payload(WireMessage, frozen=True, array_like=True, gc=False, tag=169):
    """The payload of the sender's multicast with this counter. Recipients get it just before the header."""

    counter: int
    payload: bytes


PayloadId: TypeAlias = tuple[str, int, int]
"""Origin and counter of a multicast, and the CRC-32 of its payload, which tells two histories apart."""


class Want(WireMessage, frozen=True, array_like=True, gc=False, tag=170):
    """The sender lacks these payloads, and waits for the first. It replaces the sender's `Want` of lower number."""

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
    void: tuple[PayloadId, ...] = ()
    """Those of `denied` that the sender has found void. A journal of release 0.5.0 has them too."""


class Page(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What stays in memory of a page of the backlog."""

    number: int
    mark: dict[str, int]
    """By column, the last dot in this page or before it."""
    size: int


class BacklogState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A `DotBacklog`, in a snapshot or a `Transfer`."""

    room: int
    marks: tuple[dict[str, int], ...]
    pages: tuple[Page, ...]
    made: int
    stored: dict[int, bytes]
    """The pages that the reader does not have otherwise."""
    last_told: RawDot | None
    unseen: dict[str, int]


Runs: TypeAlias = tuple[tuple[int, int], ...]
"""For each run of one column, in order: the counter of its first dot, and its number, or 0 if that is unknown."""


class HistoryEnd(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What is remembered of a forgotten member's messages: their count, the last one's digest, and their runs."""

    count: int
    digest: int
    runs: Runs


class HistoryState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A `DigestHistory`, in a snapshot or a `Transfer`."""

    floors: dict[str, tuple[int, tuple[int, ...]]]
    """By column, the digest and the past of the last dot that has left the graph."""
    runs: dict[str, Runs]
    ends: dict[str, HistoryEnd]
    due: dict[str, int] = {}
    refused: dict[str, tuple[int, int, bool]] = {}


class TransferredNode(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A delivered dot that is still in the contact's graph, with its past as `counts`."""

    message: Dotted
    counts: tuple[int, ...]
    stable: bool


class TransferredMember(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What the contact knows of a member: see `Other`."""

    name: str
    status: int
    by: str
    left_taken: bool
    forgetting: bool
    forgettable: bool
    heard: tuple[int, ...]
    """The counts that the member was heard to have; empty if stability does not wait for it."""
    spoken: int
    """The number of the member's latest phantom."""
    address: str = ""
    """As in `JoinDot`."""


class TransferredEviction(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An eviction that is not decided: see `OpenEviction`."""

    member: str
    reporters: tuple[str, ...]
    excused: tuple[str, ...]


class Transfer(WireMessage, frozen=True, array_like=True, gc=False, tag=161):
    """All that a joiner takes over. Counts are in the order of `names`: first all messages, then all changes."""

    join: RawDot
    names: tuple[str, ...]
    members: tuple[TransferredMember, ...]
    """All members but the contact and the joiner."""
    taken: tuple[int, ...]
    stable: tuple[int, ...]
    nodes: tuple[TransferredNode, ...]
    """In order of delivery."""
    context: tuple[RawDot, ...]
    seen: tuple[RawDot, ...] | None
    """The context of the next tag; `None` if that equals `context`."""
    evictions: tuple[TransferredEviction, ...]
    carried: tuple[RawDot, ...]
    waiting: tuple[Dotted, ...]
    """The dots that have arrived and are not delivered."""
    phantoms: tuple[Spoken, ...]
    state: bytes | None
    """The application's state; `None` if there is none, and empty if it travels beside the protocol."""
    epochs: tuple[int, int, int] = (0, 0, 0)
    """The epochs of the latest forgettings that have taken effect, are stable, and are delivered."""
    born: dict[str, int] = msgspec.field(default_factory=dict)
    backlog: BacklogState | None = None
    final_counts: tuple[RawDot, ...] = ()
    """See `MemberTable.final_counts`."""
    payloadless: tuple[RawDot, ...] = ()
    """See `DotGraph.payloadless`."""
    history: HistoryState | None = None


class TransferWithRoles(Transfer, frozen=True, array_like=True, gc=False, tag=172):
    """The `Transfer` of a group that multicasts."""

    roles: dict[str, dict[str, int]] = msgspec.field(default_factory=dict)
    """See `Holders.roles`."""


class TransferAhead(TransferWithRoles, frozen=True, array_like=True, gc=False, tag=174):
    """The `Transfer` of a contact whose application is behind, see `joins`.

    `taken` counts all that is delivered at the contact, which is what the joiner counts as taken. The contexts are
    those of the contact's `word`.
    """

    word: tuple[int, ...] = ()
    """The counts that the contact's application has taken: the past of the join."""


class DotNode(msgspec.Struct, eq=False, gc=False):
    """A dot in the graph. It refers only to nodes that wait for it, so reference counting frees every graph."""

    column: str
    counter: int
    stage: int
    """`SLOT` (awaited, but not arrived), `RECEIVED`, `DELIVERED` or `STABLE`."""
    waits: int = 0
    """How many of its predecessors are not delivered."""
    index: int = 0
    """The position in the order of delivery at this process."""
    past: int = 0
    """Once delivered: the packed vector of the dot itself and all that happened before it."""
    tag: Tag | None = None
    """Once delivered: the tag, if the dot is a message that the application gets."""
    kept: Dotted | bytes | None = None
    """The dot as it arrived, for members that lack it; only its payload if `tag` says all the rest; `None` in a slot.
    """
    digest: int = 0
    """Once delivered: the digest of the dot. Before, 0."""
    succ: list[DotNode] | None = None
    """Until the dot is delivered: the nodes that wait for it."""
    taken: bool = False
    """For a node without a tag: whether the dot is in the past of this process's next dot."""

    @property
    def message(self) -> Dotted | None:
        """The dot as it arrived; `None` if it has not."""
        kept = self.kept
        if not isinstance(kept, bytes):
            return kept
        assert self.tag is not None
        return DottedMessage(self.column, self.counter, self.tag.context, kept, digest=self.digest)

    @property
    def topic(self) -> str:
        """The topic of a message."""
        kept = self.kept
        return kept.topic if type(kept) is DottedMessage else ""

    def tagged(self, message: DottedMessage, tag: Tag) -> None:
        """Give the delivered node its `tag`, and keep only as much of `message` as the tag does not say."""
        self.tag = tag
        self.kept = message.payload if message.seen is None and not (message.topic or message.run) else message


def column_of(message: Dotted) -> str:
    """The column that the dot of `message` is counted in."""
    return message.origin if isinstance(message, DottedMessage) else message.origin + CONTROL


def columns_of(name: ProcessId) -> tuple[str, str]:
    """The column of a member's messages, and the column of its changes."""
    return name, name + CONTROL


def is_process_name(name: str) -> bool:
    """Whether `name` is a valid name for a process."""
    try:
        Roster([name])
    except InvalidNameError:
        return False
    return True


def member_of(column: str) -> ProcessId:
    """The member that numbers its dots in `column`."""
    return column.removesuffix(CONTROL)
