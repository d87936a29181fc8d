"""The wire messages of LoCaMu."""

from __future__ import annotations

from typing import Annotated, TypeAlias

import msgspec

from causalcast.protocols.port import BroadcastMessage, WireMessage

Row: TypeAlias = tuple[str, str]
"""An origin and a topic. The messages of a row are numbered from 1."""


class TreePosition(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The position of a node in the tree and, on sockets, where it listens."""

    path: str
    address: str = ""


class Copy(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=90):
    """A message of the application. It carries nothing about other messages."""

    topic: str
    counter: Annotated[int, msgspec.Meta(ge=1)]
    payload: bytes


class Heard(WireMessage, frozen=True, array_like=True, gc=False, tag=91):
    """The rows that changed since the last report: origin, topic, highest number taken, and whether any is kept.

    The number 0 says that the row is forgotten.
    """

    rows: tuple[tuple[str, str, int, bool], ...]


class Join(WireMessage, frozen=True, array_like=True, gc=False, tag=92):
    """A request to become a child of the receiver."""


class Welcome(WireMessage, frozen=True, array_like=True, gc=False, tag=93):
    """The answer to `Join`, behind the copies that the parent keeps: the child's path, its near nodes, the rows."""

    path: str
    near: tuple[tuple[str, TreePosition], ...]
    rows: tuple[tuple[str, str, int], ...]


class Children(WireMessage, frozen=True, array_like=True, gc=False, tag=94):
    """Neighbours of the sender that are near the receiver. Without any, it greets a node just learnt of.

    The later fields serve the replacement of an inner node. Release 0.1.1 ignores them.
    """

    positions: tuple[tuple[str, TreePosition], ...]
    awaited: tuple[tuple[str, TreePosition], ...] = ()
    """Nodes to keep messages for, and not to speak to yet."""
    released: str = ""
    """One of those, which may be spoken to now: the receiver has been sent all that `rows` count."""
    rows: tuple[tuple[str, str, int], ...] = ()


class Gone(WireMessage, frozen=True, array_like=True, gc=False, tag=95):
    """A node has left, or was evicted. Each node that knew it passes this on once."""

    name: str
    evicted: bool
