"""The messages that members of `tcb-dynamic` send each other, and the node that keeps a dot in the graph.

`protocols/tcb/README.md` specifies the protocol. Tags and the order of fields are stored in journals and must
stay; a new field goes last and has a default.
"""

from collections.abc import Callable
from typing import Final, TypeAlias, override

import msgspec

from causalcast.model import InvalidNameError, ProcessId, RawDot, Roster, Tag
from causalcast.protocols.port import BroadcastMessage, CarriedMessage, WireMessage

CONTROL: Final = "/"
"""The name suffix of a member's second dot sequence, which numbers its membership changes. No process name has it."""


class DottedMessage(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=150):
    """A message of the application."""

    counter: int
    context: tuple[RawDot, ...]
    """The dots (ids) of this message's immediate causal predecessors, whether messages or membership changes."""
    payload: bytes
    seen: tuple[RawDot, ...] | None = None
    """The message's immediate predecessors if membership changes are ignored; `None` if they equal `context`."""
    topic: str = ""
    """The message's topic, which does not affect its routing or order: all topics share one causal order."""
    digest: int = 0
    """A checksum of the dot's content and whole causal past: see `digests`. It is 0 from a release without digests."""
    run: int = 0
    """The origin's incarnation number, if this is the first dot of its sequence after a start; otherwise 0."""

    @override
    def carries(self, roster: Roster) -> list[CarriedMessage]:
        return [CarriedMessage(self.origin, self.counter, len(self.payload), self.topic)]


class JoinDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=151):
    """The membership change by which the origin admits `member`. `DottedMessage` describes `digest` and `run`."""

    counter: int
    context: tuple[RawDot, ...]
    member: str
    address: str = ""
    """The network address of the joining `member`, as text from the host; see `Directory` in `protocols.layers`."""
    epoch: int = 0
    """The membership epoch in which `member` joins: see `View`."""
    digest: int = 0
    run: int = 0


class LeaveDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=152):
    """The membership change by which the origin leaves the group. It is the origin's last dot."""

    counter: int
    context: tuple[RawDot, ...]
    absent: tuple[str, ...] = ()
    """The members that the origin could not reach, which count as its final eviction vote: see `votes`."""
    digest: int = 0
    run: int = 0


class EvictDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=153):
    """An eviction report: its origin accepts nothing more from `member`, and forwards the evicted members' dots."""

    counter: int
    context: tuple[RawDot, ...]
    member: str
    carried: tuple[DottedMessage | JoinDot | LeaveDot | EvictDot | ForgetDot | HoldDot, ...]
    digest: int = 0
    run: int = 0


class ForgetDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=154):
    """A proposal to drop all state of the former `members`. All their dots causally precede this proposal."""

    counter: int
    context: tuple[RawDot, ...]
    members: tuple[str, ...]
    epoch: int = 0
    """The membership epoch that this proposal begins; see `View`.

    It is higher than the epoch of every earlier proposal to drop former members (`ForgetDot`) in its causal past.
    """
    digest: int = 0
    run: int = 0


class HoldDot(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=168):
    """Announces that its origin starts or stops acquiring or replicating `topic`: see `multicast.holders`."""

    counter: int
    context: tuple[RawDot, ...]
    topic: str
    role: int
    digest: int = 0
    run: int = 0


Dotted: TypeAlias = DottedMessage | JoinDot | LeaveDot | EvictDot | ForgetDot | HoldDot
"""Any message with a dot (origin and counter): an application message or a membership change."""

MakeChange: TypeAlias = Callable[[int, tuple[RawDot, ...]], Dotted]
"""A factory that builds a local membership change from its counter and its causal context."""


class Spoken(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=155):
    """A phantom: an idle member's acknowledgement of all messages up to `context`. No message depends on a phantom."""

    dots: int
    """How many messages and membership changes the origin had created before this acknowledgement (phantom)."""
    number: int
    """The sequence number of this acknowledgement at its origin, so that an older one cannot replace a newer one."""
    context: tuple[RawDot, ...]
    digest: int = 0
    """The checksum of this acknowledgement's causal past, computed like the digest of a dot with empty content."""


class JoinRequest(WireMessage, frozen=True, array_like=True, gc=False, tag=156):
    """A request to admit the process `member` to the group."""

    member: str
    address: str = ""
    """The joiner's network address, as in `JoinDot`. It is set only when another member forwards the request."""


class Welcome(WireMessage, frozen=True, array_like=True, gc=False, tag=157):
    """Acknowledges the receiver's join to the group, and carries the sender's own `dots` that the joiner may lack."""

    dots: tuple[Dotted, ...] = ()


class Farewell(WireMessage, frozen=True, array_like=True, gc=False, tag=158):
    """Acknowledges the receiver's leave, with the sender's counts of `messages` and membership changes (`others`)."""

    messages: int
    others: int


class Carried(WireMessage, frozen=True, array_like=True, gc=False, tag=159):
    """Dots sent by a process other than their origin.

    A joiner sends the membership change that admitted it. A leaving member sends its copies of evicted members' dots.
    """

    dots: tuple[Dotted, ...]


class Refusal(WireMessage, frozen=True, array_like=True, gc=False, tag=160):
    """Tells the receiver that its request to join the group is refused."""

    reason: str = ""


class Lacking(WireMessage, frozen=True, array_like=True, gc=False, tag=162):
    """A repair request: the sender asks for the dots beyond `delivered`, its version vector of delivered dots."""

    delivered: tuple[RawDot, ...]
    reads_ahead: bool = False
    """Whether the sender of this repair request accepts several responses, announced by `Supply.promised`."""


class Supply(WireMessage, frozen=True, array_like=True, gc=False, tag=163):
    """The response to a repair request (`Lacking`): the next missing dots, of any origin, in causal order."""

    dots: tuple[Dotted, ...]
    more: bool
    parked: bool
    """Whether the sender's broadcasts to the receiver are still suspended, so that the receiver must keep fetching."""
    promised: tuple[RawDot, ...] = ()
    """For each origin, the last dot in the additional repair responses that the sender sends right after this one."""
    is_answer: bool = True
    """Whether this is the first response to a repair request. It is false in the additional responses."""


class Parked(WireMessage, frozen=True, array_like=True, gc=False, tag=164):
    """Tells a lagging member that the sender has suspended broadcasts to it, so it must request the missing dots."""


class SpareRequest(WireMessage, frozen=True, array_like=True, gc=False, tag=173):
    """A request to stop (`on`) or resume sending acknowledgements (phantoms) that a relay also brings.

    Release 0.2 cannot read it.
    """

    on: bool


class Vote(WireMessage, frozen=True, array_like=True, gc=False, tag=165):
    """An eviction vote: the members that the sender wants evicted. It replaces earlier votes, of lower `number`."""

    number: int
    against: tuple[str, ...]


class Pages(WireMessage, frozen=True, array_like=True, gc=False, tag=166):
    """Numbered pages of old unstable messages, which the admitting member sends a joiner before the state transfer."""

    pages: dict[int, bytes]


class PagesStored(WireMessage, frozen=True, array_like=True, gc=False, tag=167):
    """A joiner's acknowledgement that it has stored its contact's backlog pages up to `number`."""

    number: int


class Payload(WireMessage, frozen=True, array_like=True, gc=False, tag=169):
    """The payload of the sender's multicast number `counter`. Recipients get it just before its header."""

    counter: int
    payload: bytes


PayloadId: TypeAlias = tuple[str, int, int]
"""The id of a multicast payload: its origin, its counter, and its CRC-32, which tells forked histories apart."""


class Want(WireMessage, frozen=True, array_like=True, gc=False, tag=170):
    """A request for missing multicast payloads, which replaces its sender's earlier requests.

    The first of the payloads blocks delivery at the sender.
    """

    number: int
    payloads: tuple[PayloadId, ...]
    all: bool
    """Whether the receiver should send all requested payloads, and not only the first."""


Copied: TypeAlias = tuple[str, int, bytes]
"""A multicast payload, preceded by the origin and the counter of its message."""


class Have(WireMessage, frozen=True, array_like=True, gc=False, tag=171):
    """The response to a request for multicast payloads (`Want`): the payloads found and the payloads missing."""

    found: tuple[Copied, ...]
    denied: tuple[PayloadId, ...]
    """The requested multicast payloads that the responder lacks, and will accept only from `members` from now on."""
    members: tuple[str, ...]
    void: tuple[PayloadId, ...] = ()
    """The requested payloads that the responder has found to be permanently lost: a subset of `denied`.

    Journals of release 0.5.0 have this field too.
    """


class Page(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The in-memory index entry of a backlog page, which stores old unstable messages."""

    number: int
    mark: dict[str, int]
    """The version vector of all dots in this backlog page and in earlier pages."""
    size: int


class BacklogState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of the backlog of paged-out messages (`DotBacklog`), in a snapshot or a state transfer."""

    room: int
    marks: tuple[dict[str, int], ...]
    pages: tuple[Page, ...]
    made: int
    stored: dict[int, bytes]
    """The encoded backlog pages that are neither in the host's own store nor already copied to the joiner."""
    last_told: RawDot | None
    unseen: dict[str, int]


Runs: TypeAlias = tuple[tuple[int, int], ...]
"""The incarnations (runs) of one origin in order: each one's first dot counter and its number, or 0 if unknown."""


class HistoryEnd(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The record of a removed member's messages: their count, the last one's digest, and the member's incarnations."""

    count: int
    digest: int
    runs: Runs


class HistoryState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The data for detecting forks (`DigestHistory`), in a snapshot or a state transfer."""

    floors: dict[str, tuple[int, tuple[int, ...]]]
    """For each dot sequence, the digest and the causal past of the last dot that was pruned from the causal graph."""
    runs: dict[str, Runs]
    ends: dict[str, HistoryEnd]
    due: dict[str, int] = {}
    refused: dict[str, tuple[int, int, bool]] = {}


class TransferredNode(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A delivered dot in a state transfer, with the version vector of its causal past as `counts`."""

    message: Dotted
    counts: tuple[int, ...]
    stable: bool


class TransferredMember(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The admitting member's record of another member, in the state transfer to a joiner; see `PeerRecord`."""

    name: str
    status: int
    by: str
    left_taken: bool
    forgetting: bool
    forgettable: bool
    heard: tuple[int, ...]
    """The version vector that the member has acknowledged; empty if stability does not wait for the member."""
    spoken: int
    """The sequence number of the member's latest acknowledgement (phantom)."""
    address: str = ""
    """The member's network address, as in `JoinDot`."""
    absent: tuple[str, ...] | None = None
    """The members that this member could not reach when it left, or `None` if it has not left or they are unknown."""


class TransferredEviction(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An eviction under way, as the state transfer to a joiner describes it; see `OpenEviction`."""

    member: str
    reporters: tuple[str, ...]
    excused: tuple[str, ...]


class Transfer(WireMessage, frozen=True, array_like=True, gc=False, tag=161):
    """The state that the admitting member (contact) sends a joiner.

    Its version vectors count each member's messages and then each member's membership changes, in the order of `names`.
    """

    join: RawDot
    names: tuple[str, ...]
    members: tuple[TransferredMember, ...]
    """The members listed in this state transfer: all except the joiner and the member that admits it."""
    taken: tuple[int, ...]
    stable: tuple[int, ...]
    nodes: tuple[TransferredNode, ...]
    """The delivered dots that are still in the admitting member's causal graph, in delivery order."""
    context: tuple[RawDot, ...]
    seen: tuple[RawDot, ...] | None
    """The immediate predecessors of the next message, counting only messages; `None` if equal to `context`."""
    evictions: tuple[TransferredEviction, ...]
    carried: tuple[RawDot, ...]
    waiting: tuple[Dotted, ...]
    """The dots that have arrived and are not delivered."""
    phantoms: tuple[Spoken, ...]
    state: bytes | None
    """The application's state; `None` if it has no state, and empty if the host transfers the state out of band."""
    epochs: tuple[int, int, int] = (0, 0, 0)
    """The epochs of the latest applied, stable and delivered proposals to drop former members (`ForgetDot`)."""
    born: dict[str, int] = msgspec.field(default_factory=dict)
    backlog: BacklogState | None = None
    final_counts: tuple[RawDot, ...] = ()
    """How many messages the group has delivered from each evicted member; see `MemberTable.final_counts`."""
    payloadless: tuple[RawDot, ...] = ()
    """For each origin, the counter up to which messages may lack their payload; see `DotGraph.payloadless`."""
    history: HistoryState | None = None


class TransferWithRoles(Transfer, frozen=True, array_like=True, gc=False, tag=172):
    """The state transfer to a joiner in a group that multicasts, which adds the members' roles in each topic."""

    roles: dict[str, dict[str, int]] = msgspec.field(default_factory=dict)
    """For each topic, whether each member is acquiring, holding or dropping a replica; see `Holders.roles`."""


class TransferAhead(TransferWithRoles, frozen=True, array_like=True, gc=False, tag=174):
    """The state transfer from a contact whose application has not consumed all delivered messages; see `joins`.

    `taken` counts all that is delivered at the contact, which is what the joiner counts as taken. The contexts describe
    only what the contact's application has consumed (`word`).
    """

    word: tuple[int, ...] = ()
    """The version vector that the admitting member's application has consumed, which is the causal past of the join."""


class DotNode(msgspec.Struct, eq=False, gc=False):
    """A dot in the graph. It refers only to nodes that wait for it, so reference counting frees every graph."""

    column: str
    counter: int
    stage: int
    """This dot's progress: `SLOT` (a placeholder for a dot that has not arrived), `RECEIVED`, `DELIVERED`, `STABLE`."""
    waits: int = 0
    """The number of this dot's immediate predecessors that are not delivered yet."""
    index: int = 0
    """This dot's position in the local order of delivery."""
    past: int = 0
    """Once delivered: the packed vector of the dot itself and all that happened before it."""
    tag: Tag | None = None
    """The causal tag of the dot once it is delivered, if the dot is a message that the application gets."""
    kept: Dotted | bytes | None = None
    """The received message, kept for members that lack it, or `None` until it arrives.

    Only the payload is kept if `tag` implies the other fields.
    """
    digest: int = 0
    """The checksum of the dot's content and causal past once it is delivered; 0 until then."""
    succ: list[DotNode] | None = None
    """The graph nodes that are blocked on this dot, until it is delivered."""
    taken: bool = False
    """Whether this process's next dot causally follows this one. Used only for dots that cause no application event."""

    @property
    def message(self) -> Dotted | None:
        """The message or membership change as it was received; `None` if it has not arrived."""
        kept = self.kept
        if not isinstance(kept, bytes):
            return kept
        assert self.tag is not None
        return DottedMessage(self.column, self.counter, self.tag.context, kept, digest=self.digest)

    @property
    def topic(self) -> str:
        """The topic of this graph node's message; empty for a membership change."""
        kept = self.kept
        return kept.topic if type(kept) is DottedMessage else ""

    def tagged(self, message: DottedMessage, tag: Tag) -> None:
        """Give the delivered node its `tag`, and store only the payload of `message` if the tag implies the rest."""
        self.tag = tag
        self.kept = message.payload if message.seen is None and not (message.topic or message.run) else message


def column_of(message: Dotted) -> str:
    """Return the name of the sequence (column) that numbers `message`: its origin's messages or membership changes."""
    return message.origin if isinstance(message, DottedMessage) else message.origin + CONTROL


def columns_of(name: ProcessId) -> tuple[str, str]:
    """Return the names of a member's two dot sequences (columns): for messages and for membership changes."""
    return name, name + CONTROL


def is_process_name(name: str) -> bool:
    """Whether `name` is a valid name for a process."""
    try:
        Roster([name])
    except InvalidNameError:
        return False
    return True


def member_of(column: str) -> ProcessId:
    """Return the member that owns the dot sequence `column`."""
    return column.removesuffix(CONTROL)
