"""The wire messages of LoCaMu: those of the dissemination, of the membership, and of routed trees.

Tags and the order of fields are the wire format, and journals store them too.
"""

from typing import Annotated, Final, Literal, TypeAlias, override

import msgspec

from causalcast.model import Roster
from causalcast.protocols.port import BroadcastMessage, CarriedMessage, WireMessage

Row: TypeAlias = tuple[str, str]
"""A *row*: the stream of one origin's messages in one topic, which are numbered from 1."""

Stage: TypeAlias = Literal["", "waiting", "ready", "lean"]
"""A node's stage in the rolling upgrade from release 0.4.0, whose nodes have the empty stage. See `neighbourhood`."""

PATH_END: Final = "\0"


class TreePosition(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The position of a node in the tree and, on sockets, where it listens."""

    path: str
    address: str = ""


class _Suffixed(BroadcastMessage, frozen=True, array_like=True, gc=False, kw_only=True):
    """A base class that adds an id suffix to a message. The field is keyword-only, so it is encoded last."""

    suffix: Annotated[int, msgspec.Meta(ge=0)] | None = None
    """The suffix that tells apart origins of one name in message ids. Each message has it, for distant receivers."""


class Copy(_Suffixed, frozen=True, array_like=True, gc=False, tag=90):
    """An application message on the wire. It carries no metadata about other messages."""

    topic: str
    counter: Annotated[int, msgspec.Meta(ge=1)]
    payload: bytes

    @property
    def row(self) -> Row:
        """The stream to which this message belongs: its origin and its topic."""
        return (self.origin, self.topic)

    @override
    def carries(self, roster: Roster) -> list[CarriedMessage]:
        return [CarriedMessage(self.origin, self.counter, len(self.payload), self.topic)]


class PathCopy(Copy, frozen=True, array_like=True, gc=False, tag=159):
    """A message that also carries its origin's position in the tree, where the origin's name does not reveal it."""

    path: str

    @property
    @override
    def row(self) -> Row:
        """The stream of this message: its origin, prefixed with the tree path for use in reports, and its topic."""
        return (f"{self.path}{PATH_END}{self.origin}", self.topic)


class Shed(Copy, frozen=True, array_like=True, gc=False, tag=190):
    """A marker for the dropped messages `first` to `counter` of one stream. It is forwarded in their place."""

    first: Annotated[int, msgspec.Meta(ge=1)]
    row_origin: str

    @property
    @override
    def row(self) -> Row:
        """The stream (origin and topic) of the dropped messages."""
        return (self.row_origin, self.topic)

    @override
    def carries(self, roster: Roster) -> list[CarriedMessage]:
        return []


class Heard(WireMessage, frozen=True, array_like=True, gc=False, tag=91):
    """A report of the changed streams: origin, topic, highest accepted number, and whether any message is kept.

    The number 0 says that the sender has forgotten the stream.
    """

    rows: tuple[tuple[str, str, int, bool], ...]


class Vouch(WireMessage, frozen=True, array_like=True, gc=False, tag=191):
    """Asks an ancestor to acknowledge messages on behalf of a node on another branch that the sender cannot reach."""


class Vouched(WireMessage, frozen=True, array_like=True, gc=False, tag=192):
    """For each buffered stream: origin, topic, and the sequence number that all the sender's neighbours have."""

    rows: tuple[tuple[str, str, int], ...]


class Refresh(WireMessage, frozen=True, array_like=True, gc=False, tag=193):
    """Asks the receiver to report again which messages it has. With `is_answer`, it marks the end of that report."""

    is_answer: bool = False


class Join(WireMessage, frozen=True, array_like=True, gc=False, tag=92):
    """A request to become a child of the receiver."""

    stage: Stage = ""


class Welcome(WireMessage, frozen=True, array_like=True, gc=False, tag=93):
    """Accepts a `Join`, with the child's path, neighbours and stream counters. It follows the parent's backlog."""

    path: str
    near: tuple[tuple[str, TreePosition], ...]
    rows: tuple[tuple[str, str, int], ...]
    stage: Stage = ""
    has_suffix: bool = False
    """Whether the sender's message ids have a suffix that tells apart nodes of one name (`TreeView.suffix`)."""


class Children(WireMessage, frozen=True, array_like=True, gc=False, tag=94):
    """Introduces the neighbours that sender and receiver have in common. An empty one is a handshake with a new node.

    The later fields serve the replacement of an inner node.
    """

    positions: tuple[tuple[str, TreePosition], ...]
    awaited: tuple[tuple[str, TreePosition], ...] = ()
    """New neighbours for which the receiver must already buffer messages, but which it must not contact yet."""
    released: str = ""
    """A new neighbour that the receiver may now contact, since the receiver has been sent all messages up to `rows`."""
    rows: tuple[tuple[str, str, int], ...] = ()
    stage: Stage = ""
    """The sender's stage in the upgrade from release 0.4.0, or empty if this frame does not report it."""


class Gone(WireMessage, frozen=True, array_like=True, gc=False, omit_defaults=True, tag=95):
    """Announces that a node has left or was evicted. Each node that knew it forwards the notice once."""

    name: str
    evicted: bool
    beyond: tuple[tuple[str, str], ...] | None = None
    """Names and addresses of remaining nodes, through which a leaving node's descendants can rejoin. See `orphans`."""
    rows: tuple[tuple[str, str, int], ...] = ()
    """In a leave notice that lists `beyond`, the sender's last sequence numbers that the receiver may not know."""
    orphan: str = ""
    """The path of the top node of the receiver's subtree, if this notice only reports that a leave disconnected it."""


# The message types below are used only with routing by subscription; see `routing`.


class Want(WireMessage, frozen=True, array_like=True, gc=False, tag=150):
    """Asks the parent to forward a topic to the sender. The parent's approval gets a sequence number above `term`."""

    topic: str
    term: int


class Handed(WireMessage, frozen=True, array_like=True, gc=False, tag=151):
    """One message of a backlog that is too large for one frame. A later `Admit` or `Bridge` applies the backlog."""

    copy: Copy | PathCopy | Shed


class Admit(WireMessage, frozen=True, array_like=True, gc=False, tag=152):
    """Approves a child's request to receive a topic (`Want`), after the topic's backlog.

    It carries the approval's sequence number, and the last sequence number of each of the topic's message streams.
    """

    topic: str
    term: int
    rows: tuple[tuple[str, str, int], ...]


class Named(WireMessage, frozen=True, array_like=True, gc=False, tag=153):
    """A parent's notice to its neighbours that its child now receives a topic. It precedes all later messages."""

    topic: str
    term: int
    child: str


class Carry(WireMessage, frozen=True, array_like=True, gc=False, tag=154):
    """Tells a neighbour that the sender now receives a topic. It follows a progress report on that topic."""

    topic: str
    term: int


class Open(WireMessage, frozen=True, array_like=True, gc=False, tag=155):
    """Acknowledges a neighbour's notice that it receives a topic (`Carry`).

    The neighbour then accepts that topic's messages from the sender.
    """

    topic: str


class Quit(WireMessage, frozen=True, array_like=True, gc=False, tag=156):
    """Tells the neighbours that the sender no longer receives a topic."""

    topic: str


class Announced(WireMessage, frozen=True, array_like=True, gc=False, tag=157):
    """Says that the sender has listed all topics that it was granted, up to the grant number `term`.

    It is sent on a new link, and when the sender's parent changes.
    """

    term: int
    parent: str


class Bridge(WireMessage, frozen=True, array_like=True, gc=False, tag=158):
    """The last sequence number of each stream at the sender, which follows the sender's backlog.

    It is sent when the sender introduces a replacement node and a distant node to each other.
    """

    rows: tuple[tuple[str, str, int], ...]
