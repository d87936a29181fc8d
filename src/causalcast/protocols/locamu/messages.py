"""The wire messages of LoCaMu: those of the dissemination, of the membership, and of routed trees.

Tags and the order of fields are the wire format, and journals store them too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final, Literal, TypeAlias

import msgspec

from causalcast.protocols.port import BroadcastMessage, CarriedMessage, WireMessage

if TYPE_CHECKING:
    from causalcast.model import Roster

Row: TypeAlias = tuple[str, str]
"""An origin and a topic. The messages of a row are numbered from 1."""

Stage: TypeAlias = Literal["", "waiting", "ready", "lean"]
"""How far a node is in the upgrade from release 0.4.0, whose nodes have the empty stage. See `neighbourhood`."""

PATH_END: Final = "\0"


class TreePosition(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The position of a node in the tree and, on sockets, where it listens."""

    path: str
    address: str = ""


class _Suffixed(BroadcastMessage, frozen=True, array_like=True, gc=False, kw_only=True):
    """Its field is keyword-only, and so travels behind those of every subclass."""

    suffix: Annotated[int, msgspec.Meta(ge=0)] | None = None
    """The suffix of a plain origin in the message's id. A node knows nothing of far origins, so each message has it."""


class Copy(_Suffixed, frozen=True, array_like=True, gc=False, tag=90):
    """A message of the application. It carries nothing about other messages."""

    topic: str
    counter: Annotated[int, msgspec.Meta(ge=1)]
    payload: bytes

    @property
    def row(self) -> Row:
        """The row of this message."""
        return (self.origin, self.topic)

    def carries(self, roster: Roster) -> list[CarriedMessage]:
        return [CarriedMessage(self.origin, self.counter, len(self.payload), self.topic)]


class PathCopy(Copy, frozen=True, array_like=True, gc=False, tag=159):
    """A routed message of an origin whose name does not tell its path, as the simulator's names do not."""

    path: str

    @property
    def row(self) -> Row:
        """The row of this message. The path precedes the origin, so that reports tell it too."""
        return (f"{self.path}{PATH_END}{self.origin}", self.topic)


class Shed(Copy, frozen=True, array_like=True, gc=False, tag=190):
    """Stands for the messages `first` to `counter` of a row, which were not kept. It travels as they do."""

    first: Annotated[int, msgspec.Meta(ge=1)]
    row_origin: str

    @property
    def row(self) -> Row:
        """The row of these messages."""
        return (self.row_origin, self.topic)

    def carries(self, roster: Roster) -> list[CarriedMessage]:
        return []


class Heard(WireMessage, frozen=True, array_like=True, gc=False, tag=91):
    """The rows that changed since the last report: origin, topic, highest number taken, and whether any is kept.

    The number 0 says that the row is forgotten.
    """

    rows: tuple[tuple[str, str, int, bool], ...]


class Vouch(WireMessage, frozen=True, array_like=True, gc=False, tag=191):
    """Asks an ancestor for `Vouched` from now on: the sender cannot reach a near node on another of its branches."""


class Vouched(WireMessage, frozen=True, array_like=True, gc=False, tag=192):
    """For rows of which the sender still keeps messages: origin, topic, and the number that all its near nodes have."""

    rows: tuple[tuple[str, str, int], ...]


class Refresh(WireMessage, frozen=True, array_like=True, gc=False, tag=193):
    """Asks for a report now, because the receiver's first one may be old. The answer follows that report."""

    is_answer: bool = False


class Join(WireMessage, frozen=True, array_like=True, gc=False, tag=92):
    """A request to become a child of the receiver."""

    stage: Stage = ""


class Welcome(WireMessage, frozen=True, array_like=True, gc=False, tag=93):
    """The answer to `Join`, behind the copies that the parent keeps: the child's path, its near nodes, the rows."""

    path: str
    near: tuple[tuple[str, TreePosition], ...]
    rows: tuple[tuple[str, str, int], ...]
    stage: Stage = ""
    has_suffix: bool = False
    """Whether the sender has a `TreeView.suffix`."""


class Children(WireMessage, frozen=True, array_like=True, gc=False, tag=94):
    """Neighbours of the sender that are near the receiver. Without any, it greets a node just learnt of.

    The later fields serve the replacement of an inner node.
    """

    positions: tuple[tuple[str, TreePosition], ...]
    awaited: tuple[tuple[str, TreePosition], ...] = ()
    """Nodes to keep messages for, and not to speak to yet."""
    released: str = ""
    """One of those, which may be spoken to now: the receiver has been sent all that `rows` count."""
    rows: tuple[tuple[str, str, int], ...] = ()
    stage: Stage = ""
    """The sender's stage, if this frame tells it."""


class Gone(WireMessage, frozen=True, array_like=True, gc=False, omit_defaults=True, tag=95):
    """A node has left, or was evicted. Each node that knew it passes this on once."""

    name: str
    evicted: bool
    beyond: tuple[tuple[str, str], ...] | None = None
    """From a leaver on sockets to a node below it: names and addresses of nodes that stay, see `orphans`."""
    rows: tuple[tuple[str, str, int], ...] = ()
    """With `beyond`: the highest number taken in each row of which the receiver may lack a report."""
    orphan: str = ""
    """If this only tells the receiver that the leave has made an orphan of a node above it: that node's path."""


# The rest is spoken in routed trees only; see `routing`.


class Want(WireMessage, frozen=True, array_like=True, gc=False, tag=150):
    """To the parent: make the sender a carrier of the topic, with a term above this one."""

    topic: str
    term: int


class Handed(WireMessage, frozen=True, array_like=True, gc=False, tag=151):
    """A kept message that belongs to the next `Admit` or `Bridge`. A whole backlog would not fit one frame."""

    copy: Copy | PathCopy | Shed


class Admit(WireMessage, frozen=True, array_like=True, gc=False, tag=152):
    """The answer to `Want`, behind what the sender keeps of the topic: the admission's term, and the sender's rows."""

    topic: str
    term: int
    rows: tuple[tuple[str, str, int], ...]


class Named(WireMessage, frozen=True, array_like=True, gc=False, tag=153):
    """From the parent of a new carrier to the nodes near that child, ahead of any later report."""

    topic: str
    term: int
    child: str


class Carry(WireMessage, frozen=True, array_like=True, gc=False, tag=154):
    """A carrier's greeting to a near node, behind its rows."""

    topic: str
    term: int


class Open(WireMessage, frozen=True, array_like=True, gc=False, tag=155):
    """The answer to `Carry`, behind the sender's rows. Its copies of the topic count from here on."""

    topic: str


class Quit(WireMessage, frozen=True, array_like=True, gc=False, tag=156):
    """The sender carries the topic no longer."""

    topic: str


class Announced(WireMessage, frozen=True, array_like=True, gc=False, tag=157):
    """The sender has named all that it carries, up to its admission `term`. Sent on a new link, and at a new parent."""

    term: int
    parent: str


class Bridge(WireMessage, frozen=True, array_like=True, gc=False, tag=158):
    """Ahead of a release in a replacement, and behind all that the sender keeps: its rows."""

    rows: tuple[tuple[str, str, int], ...]
