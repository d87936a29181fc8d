"""The meshes of `vcube-ps` have links that open again: to a peer that was given up, or to its next incarnation."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, Protocol, cast

from msgspec.structs import replace

from causalcast.runtime.hosts.vcube.sparse_mesh import SparseMesh
from causalcast.runtime.links.mesh import FixedLink, HelloProbe, Mesh
from causalcast.runtime.transport.frames import CROSSED, EARLY, HEADER, VACANT, LinkError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from causalcast.model import ProcessId
    from causalcast.runtime.transport.connection import Connection
    from causalcast.runtime.transport.frames import Hello
    from causalcast.runtime.transport.identity import Identity

UNDECIDED: Final = -1
"""The epoch of a process without a state, while it asks whether its name was used before."""


class EpochHost(Protocol):
    """What these meshes need of their host, beyond `MeshHost`."""

    @property
    def epoch(self) -> int:
        """The epoch of this incarnation, or `UNDECIDED`."""

    @property
    def founders(self) -> bytes:
        """See `Hello.founders`."""

    def greeted(self, hello: Hello, *, is_late: bool) -> None:
        """Let the link follow `hello`, or raise `LinkError`. With `is_late`, a later connection was there already."""

    def answered(self, peer: ProcessId, answer: LinkError) -> None:
        """Note how a probe of `peer` has ended."""


class ReopeningLink(FixedLink):
    """A link to whichever incarnation has the peer's name. Its host judges each hello first."""

    __slots__ = ("_host",)

    def __init__(self, me: Identity, peer: ProcessId, host: EpochHost) -> None:
        super().__init__(me, peer)
        self._host = host

    def reopen(self, epoch: int, incarnation: int, expects: int) -> None:
        """Drop all frames, and go on with the number that this incarnation `expects`. No connection is open."""
        if epoch != self.epoch:
            self._expected = 1
            if self.peer < self._me.name:
                self._attempt = 0
        self.epoch = epoch
        self._incarnation = incarnation
        self.departed = False
        self.left_behind = False
        self.fate = ""
        self._unsent.clear()
        self.renumber(expects, bool)

    def unacknowledged_bodies(self) -> list[bytes]:
        """Return the messages that the peer may lack."""
        return [frame[HEADER.size :] for frame in self._single_frames()]

    def with_epochs(self, hello: Hello) -> Hello:
        """Return `hello` with the incarnations at both ends of this link, and those of the founders."""
        host = self._host
        return replace(hello, epoch=host.epoch, knows_epoch=self.epoch, knows=self.incarnation, founders=host.founders)

    def answer(self, probe: Hello) -> LinkError:
        self._follow(probe)
        if probe.epoch is not None and probe.roster == self._me.roster:
            return LinkError(f"{self._me.name} knows no earlier {self.peer}", CROSSED)
        return super().answer(probe)

    def _hello(self) -> Hello:
        return self.with_epochs(super()._hello())

    def _check(self, hello: Hello) -> None:
        self._follow(hello)
        super()._check(hello)

    def _open(self, hello: Hello) -> None:
        # Release 0.5.0 does not ask for the acknowledgements that it waits for when it closes.
        self.saves_acknowledgements = hello.epoch is not None
        super()._open(hello)

    def _follow(self, hello: Hello) -> None:
        if hello.roster == self._me.roster:
            self._check_settings(hello)
            self._host.greeted(hello, is_late=hello.attempt < self._attempt)


class _EpochProbe(HelloProbe):
    __slots__ = ("_link",)

    def __init__(self, me: Identity, link: ReopeningLink) -> None:
        super().__init__(me, link.peer)
        self._link = link

    def _hello(self) -> Hello:
        return self._link.with_epochs(super()._hello())


class ReopeningMesh(Mesh):
    """The mesh of a small group."""

    @property
    def _epochs(self) -> EpochHost:
        return cast("EpochHost", self._host)

    def link(self, peer: ProcessId) -> ReopeningLink:
        """Return the link to `peer`."""
        return cast("ReopeningLink", self.links[peer])

    def probe(self, peer: ProcessId) -> None:
        """Say hello to `peer` once."""
        task = asyncio.create_task(self._ask(peer), name=f"causalcast asks {peer}")
        self._dialling.add(task)
        task.add_done_callback(self._dialling.discard)

    def check_on(self, peer: ProcessId) -> None:
        """Do nothing: all peers are dialled and watched all the time."""

    def disconnect(self, peer: ProcessId, error: LinkError) -> None:
        """End the connection to `peer`, if there is one."""
        link = self.links[peer]
        if (connection := self._connections.get(link)) is not None:
            if link.connected:
                connection.end(error)
            else:
                connection.drop(LinkError(error.reason, CROSSED))

    def expect(self, peer: ProcessId) -> None:
        """Count the silence of `peer` from now."""
        self._last_heard[self.links[peer]] = self._loop.time()

    def _tick(self) -> None:
        # An earlier write must not postpone a late acknowledgement by another period: the peer counts that as silence.
        for link, connection in self._connections.items():
            if link.owes_acknowledgement:
                connection.wrote = False
        super()._tick()

    def _new_link(self, peer: ProcessId) -> FixedLink:
        return ReopeningLink(self._me, peer, self._epochs)

    def _new_probe(self, peer: ProcessId) -> HelloProbe:
        return _EpochProbe(self._me, self.link(peer))

    def _witnesses(self) -> Sequence[ProcessId]:
        return list(self._peers) if self._epochs.epoch == UNDECIDED else super()._witnesses()

    def _note_answer(self, link: FixedLink, answer: LinkError) -> None:
        self._epochs.answered(link.peer, answer)
        super()._note_answer(link, answer)

    def _stranger_ended(self, connection: Connection[FixedLink], error: LinkError) -> None:
        if error.code == EARLY or error.code >= VACANT:
            self._strangers.pop(connection, None)
        else:
            super()._stranger_ended(connection, error)


class SparseReopeningMesh(ReopeningMesh, SparseMesh):
    """The mesh of a large group."""

    def check_on(self, peer: ProcessId) -> None:
        SparseMesh.check_on(self, peer)

    def introduced(self, connection: Connection[FixedLink], hello: Hello) -> FixedLink:
        if hello.epoch == UNDECIDED:
            # A claim goes to all members. If each took it for a request to dial, a new group would be a full mesh.
            return Mesh.introduced(self, connection, hello)
        return super().introduced(connection, hello)
