"""The host of a node of `locamu`: durable links to the near nodes alone, and the failure detector for them."""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final, cast

from causalcast.model import EvictedError, MembershipChanged, Roster
from causalcast.protocols.tree.messages import Copy
from causalcast.protocols.tree.shape import parent
from causalcast.runtime import inputs
from causalcast.runtime.address import Address
from causalcast.runtime.dynamic_mesh import DynamicMesh
from causalcast.runtime.frames import EARLY, EVICTED, REFUSED, LinkError
from causalcast.runtime.host import Host
from causalcast.runtime.joining import JoinError, join_through
from causalcast.runtime.journal import JournalError
from causalcast.runtime.life import Life
from causalcast.runtime.limits import JOIN_S, LINGER_S, SUSPECT_S
from causalcast.runtime.recovery import MovingState
from causalcast.runtime.replay import Replay

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from causalcast.model import Event, ProcessId, Tag
    from causalcast.protocols import Stack, WireMessage
    from causalcast.protocols.tree.neighbourhood import Neighbourhood
    from causalcast.protocols.tree.process import LoCaMuProcess
    from causalcast.runtime.journal import Journal
    from causalcast.runtime.link import Identity, Link
    from causalcast.runtime.recovery import HostState, Sent
    from causalcast.runtime.tls import Tls
    from causalcast.runtime.visits import Visit

TICK_S: Final = 0.25
UNCONNECTED_S: Final = 1.0
"""A near node without a connection for so long is routed around. A false suspicion costs only a detour."""


class _ExactReplay(Replay):
    """A replay that repeats no frame in doubt: a node that has forgotten a row would deliver its message again."""

    def _is_broadcast(self, body: bytes) -> bool:
        return False


class TreeHost(Host):
    """`Port` to a `LoCaMuProcess`, `DynamicMeshHost` to its links."""

    def __init__(
        self,
        me: Identity,
        stack: Stack,
        listen: Address,
        contacts: Sequence[Address],
        tls: Tls | None,
        advertise: Address | None,
        journal: Journal | None,
    ) -> None:
        """`contacts` are the addresses of the parent; the root has none."""
        self._advertise = advertise
        super().__init__(me, Roster((me.name,), group=me.group), stack, listen, {}, tls, journal)
        self._members = Roster((), group=me.group)
        """The roster of its tags, which is the same at all nodes."""
        self._replay = _ExactReplay(self._links, self.queue, self._decode, self._note)
        self._contacts = contacts
        self._life = Life()
        self._detector = None
        self._loose: dict[ProcessId, int] = {}
        """Links that are to end, with the code that tells the peer."""
        self._down_since: dict[ProcessId, float] = {}
        self._ticking: asyncio.TimerHandle | None = None
        self._spoke = False
        self.silent: dict[ProcessId, float] = {}
        """The near nodes that are not heard, and for how many seconds."""
        self._tree.directory = self._dynamic

    def _make_mesh(
        self, me: Identity, listen: Address, peers: Mapping[ProcessId, Address], tls: Tls | None
    ) -> DynamicMesh:
        self._dynamic = DynamicMesh(self, me, listen, tls, self._advertise)
        return self._dynamic

    @property
    def _tree(self) -> Neighbourhood:
        return cast("LoCaMuProcess", self._process).membership

    @property
    def members(self) -> tuple[ProcessId, ...]:
        """This node and the nodes near it: it knows no others."""
        return tuple(sorted((self.name, *self._tree.view.near)))

    async def start(self) -> None:
        """Listen, and join or come back. Raises `OSError`, `JoinError` and `JournalError`."""
        if self._journal is not None and self._tree.view.phase == "gone":
            raise JournalError(f"{self.name} of {self._journal.path} is out of its tree: take a new name and journal")
        joins = not self._life.begun and bool(self._contacts or parent(self.name))
        if joins and not self._contacts:
            raise JoinError(f"{self.name} is no root: give the address of its parent {parent(self.name)} to join")
        self._dynamic.door = LinkError(f"{self.name} is not in the tree yet", EARLY) if joins else None
        await super().start()
        self._tick()
        if joins:
            await join_through(self.name, self._contacts, self._dynamic.introduce, self._ask)
        elif not self._life.begun:
            self.perform(inputs.Founded())
        await self.until(self._is_in, JOIN_S)
        if not self._is_in():
            raise JoinError(f"{self.name} was not let in within {JOIN_S:g} s: start its parent, and try again")

    def _is_in(self) -> bool:
        return self._tree.view.phase != "joining"

    def _ask(self, contact: ProcessId) -> asyncio.Future[None]:
        self.perform(inputs.Asked(contact, takes_state=False))
        self._dynamic.door = None
        return self._dynamic.spawn(self._entry())

    async def _entry(self) -> None:
        while not self._is_in():
            await self.change()

    def _act(self, entry: inputs.AnyInput) -> None:
        tree = self._tree
        match entry:
            case inputs.Founded():
                self._life.begun = True
            case inputs.Asked(contact):
                tree.join(contact)
                self._life.begun = True
            case inputs.Bypassed(peer, on):
                (tree.suspect if on else tree.trust)(peer)
            case inputs.Suspected(peer):
                tree.evict(peer)
            case inputs.Expelled(peer):
                tree.expelled(peer)
            case inputs.Left():
                tree.leave_now()
            case inputs.Met(peer, incarnation, host, port):
                self._dynamic.recall(peer, incarnation, Address(host, port))
            case inputs.Departed(peer):
                self._dynamic.recall_departure(peer)
                tree.departed(peer)
            case inputs.LetGo(peer, code):
                del self._loose[peer]
                self._dynamic.let_go(peer, code)
            case _:
                super()._act(entry)

    def _tick(self) -> None:
        loop, mesh, view = asyncio.get_running_loop(), self._dynamic, self._tree.view
        self._ticking = loop.call_later(TICK_S, self._tick)
        now, before = loop.time(), self.silent
        self._down_since = {peer: self._down_since.get(peer, now) for peer in view.near if not mesh.is_connected(peer)}
        self.silent = {}
        for peer in [*view.near]:
            silence = now - self._down_since.get(peer, mesh.heard(peer))
            if silence > (UNCONNECTED_S if peer in self._down_since else SUSPECT_S):
                self.silent[peer] = silence
            if (peer in self.silent) != (peer in before):
                self.log(
                    logging.INFO, f"{peer} is back" if peer in before else f"{peer} is silent and is routed around"
                )
            # A relay cannot wait for a slow node. What that one lacks then stays in the protocol, which has a bound.
            bypassed = peer in self.silent or (peer in mesh.links and mesh.links[peer].full)
            if bypassed != (peer in view.suspects):
                self.perform(inputs.Bypassed(peer, bypassed))
        for peer, code in [*self._loose.items()]:
            self.perform(inputs.LetGo(peer, code))
        self._settle(None)

    def _settle(self, link: Link | None) -> None:
        self._full = {full for full in self._full if full.peer in self._links and full.peer not in self.silent}
        super()._settle(link)

    # ------------------------------------------------------------------ the journal

    def _begin_life(self, number: int) -> None:
        self._dynamic.life = number

    def _restore(self, snapshot: bytes) -> int:
        rows = super()._restore(snapshot)
        self._tree.directory = self._dynamic
        return rows

    def _restore_links(self, state: HostState) -> None:
        assert state.moving is not None
        self._dynamic.restore(state.moving, state.links, state.frames)
        self._life, self._loose = state.moving.life, state.moving.loose

    def _moving_state(self) -> MovingState:
        mesh = self._dynamic
        return MovingState(mesh.book.entries([*self._links]), {}, mesh.gone, self._loose, self._life)

    # ------------------------------------------------------------------ towards the application

    def evict(self, name: ProcessId) -> None:
        """Declare a near node gone for good. Raises `NotAMemberError`."""
        self.perform(inputs.Suspected(name))

    def eviction(self) -> EvictedError:
        why = self.ending or "it was evicted"
        return EvictedError(f"{self.name!r} is out of the tree {self.group!r}: {why}; join under a new name")

    def sent(self, tag: Tag, topic: str, payload: bytes) -> Sent:
        # The message may not have been sent to anybody yet.
        self.encoded_bytes = len(self._encode(Copy(self.name, topic, tag.counter, payload)))
        return super().sent(tag, topic, payload)

    def first_event(self) -> MembershipChanged | None:
        event = self.queue[0] if self.queue else None
        if isinstance(event, MembershipChanged) and self.name in event.joined:
            self.take()
            return event
        return None

    def last_event(self) -> MembershipChanged | None:
        return MembershipChanged(left=(self.name,)) if self.left and self.queue else None

    async def finish(self) -> None:
        """Leave, unless the journal brings this node back, and wait until the connected nodes have what was sent."""
        if self.leaves and self._tree.view.phase == "member":
            self.perform(inputs.Left())
        while self.left and any(link.unacknowledged and link.connected for link in self._links.values()):
            await self.change()

    async def close(self, timeout: float = LINGER_S) -> None:
        if self._ticking is not None:
            self._ticking.cancel()
        try:
            await super().close(timeout)
        finally:
            self._cancel_timers()

    # ------------------------------------------------------------------ `Port`

    def send(self, destinations: Sequence[ProcessId], message: WireMessage) -> None:
        self._spoke = True
        super().send([each for each in destinations if self._dynamic.link_to(each) is not None], message)

    def announce(self, event: Event) -> None:
        super().announce(event)
        if isinstance(event, MembershipChanged):
            self.over |= self.name in event.evicted
            self.left |= self.name in event.left
            for name in event.evicted if self._begun else ():
                self.log(logging.WARNING, f"{name} was evicted")

    def disconnect(self, peer: ProcessId) -> None:
        # A node that has left ignores the code.
        self._loose[peer] = EVICTED

    def retire(self) -> None:
        self._cancel_timers()

    # ------------------------------------------------------------------ `DynamicMeshHost`

    def may_write(self) -> bool:
        # What others learn from this node must be in its trace, also when it is killed.
        if self._spoke:
            self._spoke = False
            self.rows()
        return super().may_write()

    def met(self, link: Link) -> None:
        if self._journal is not None and (where := self._dynamic.book.address(link.peer)) is not None:
            self._note(inputs.Met(link.peer, link.incarnation, *where))

    def departed(self, link: Link) -> None:
        self.perform(inputs.Departed(link.peer))

    def expelled(self, link: Link) -> None:
        """See `DynamicMeshHost`."""
        self.perform(inputs.Expelled(link.peer))

    async def serve(self, visit: Visit) -> None:
        """See `DynamicMeshHost`."""
        raise LinkError(f"{self.name} runs the stack {self._stack.name!r}", REFUSED)

    def is_wanted(self, name: ProcessId) -> bool:
        """See `DynamicMeshHost`."""
        return name in self._tree.view.near
