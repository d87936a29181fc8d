"""`TreeSearch` finds the near nodes that have moved, or were replaced, while a node could not hear of it.

A node that moves dials all addresses in its journal. That is not enough if the other end has moved too, or is behind
NAT. So each node looks for its silent ancestors, and for silent nodes on other branches. Descendants look for it. It
asks the nearest ancestor that it reaches where they are now. If it reaches none, it asks its `join` list.

The questions are RPCs, so a node that stays away for months adds nothing to any journal. Release 0.4.0 refuses them.

The node at the `join` address may be a new parent, whose introduction was lost with the grandparent. Then:

| The new parent | This node | What happens |
|---|---|---|
| knows this node | still has the grandparent among its near nodes | it follows the new parent, and loses nothing |
| knows this node | has another near node that is not gone | it waits for that one's introduction |
| any other case | | it is out of the tree, and says so with `EvictedError` |
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.protocols.tree.shape import parent
from causalcast.runtime.journal import inputs
from causalcast.runtime.limits import HANDSHAKE_S, SEARCHED_ADDRESSES
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.address_book import BookEntry
from causalcast.runtime.transport.frames import PARTED, LinkError
from causalcast.runtime.transport.identity import member_name
from causalcast.runtime.transport.join_list import JoinList
from causalcast.waiting import Backoff

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.model import ProcessId
    from causalcast.protocols.tree.neighbourhood import Neighbourhood
    from causalcast.runtime.hosts.durable import DurableHost
    from causalcast.runtime.hosts.locamu.mesh import TreeMesh
    from causalcast.runtime.links.rpc import Rpc

FIRST_PAUSE_S: Final = 1.0
LONGEST_PAUSE_S: Final = 15.0
"""The pauses between two rounds of questions grow from `FIRST_PAUSE_S` to this."""


class Locate(msgspec.Struct, frozen=True):
    """Asks a node of a tree what it knows of the nodes `names`. The reply is a `Whereabouts`."""

    names: tuple[str, ...]


class Whereabouts(msgspec.Struct, frozen=True):
    """The reply to `Locate`."""

    found: tuple[BookEntry, ...]
    """Those of the nodes to which the sender has a connection."""
    gone: tuple[str, ...]
    """Those that have left or were evicted."""
    path: str
    """The sender's position. It is empty if the sender is cut off, since it may then have been replaced itself."""
    knows_caller: bool


_LOCATE: Final = msgspec.msgpack.Decoder(Locate)
_WHEREABOUTS: Final = msgspec.msgpack.Decoder(Whereabouts)


class TreeSearch:
    """Both ends of the search of one node; see the module."""

    def __init__(self, host: DurableHost, mesh: TreeMesh, tree: Callable[[], Neighbourhood]) -> None:
        """`tree` returns the membership layer, which a recovery replaces."""
        self._tree = tree
        self._host = host
        self._mesh = mesh
        self._contacts = JoinList(host.settings.contacts, mesh.spawn)
        self._searching: asyncio.Task[None] | None = None
        self._has_warned = False

    @property
    def waiting(self) -> str:
        """What a node that reaches no ancestor waits for, in words that follow "it waits for". Otherwise empty."""
        tree = self._tree()
        position = parent(tree.view.path)
        is_reached = any(each not in self._host.suspects for each in tree.ancestors)
        if is_reached or not position or tree.view.phase != "member":
            return ""
        return f"{' or '.join(tree.ancestors) or f'a new {position}'}: it reaches no node above it"

    def look(self) -> None:
        """Warn if no ancestor is reached any more, and begin to search if a node is missing."""
        waiting = self.waiting
        if waiting and not self._has_warned:
            self._host.log(
                logging.WARNING, f"waits for {waiting}; if they have moved, give the parent's address to join"
            )
        self._has_warned = bool(waiting)
        if (self._searching is None or self._searching.done()) and self._has_work():
            self._searching = self._mesh.spawn(self._search())

    def _is_reached(self, peer: ProcessId) -> bool:
        return self._mesh.is_connected(peer) and peer not in self._host.suspects

    def _above(self) -> list[ProcessId]:
        tree = self._tree()
        return [tree.view.contact] if tree.view.contact else tree.ancestors

    def _missing(self) -> list[ProcessId]:
        """Return the nodes to look for."""
        tree = self._tree()
        others = {*tree.view.near, *self._above()}.difference(tree.descendants)
        return sorted(peer for peer in others if not self._is_reached(peer))

    def _has_work(self) -> bool:
        is_out = self._host.is_evicted or self._host.left
        return not is_out and bool(self._missing() or self.waiting)

    async def _search(self) -> None:
        backoff = Backoff(FIRST_PAUSE_S, LONGEST_PAUSE_S)
        await backoff.pause()
        while self._has_work():
            await asyncio.gather(*map(self._ask, await self._whom_to_ask()))
            await backoff.pause()

    async def _whom_to_ask(self) -> list[Address]:
        for peer in filter(self._is_reached, self._above()):
            if address := self._mesh.address_of(peer):
                return [address]
        await self._contacts.look_up()
        addresses = self._contacts.addresses
        return self._host.random.sample(addresses, min(len(addresses), SEARCHED_ADDRESSES))

    async def _ask(self, address: Address) -> None:
        # The links report why a node cannot be reached.
        with contextlib.suppress(LinkError, TimeoutError):
            async with asyncio.timeout(2 * HANDSHAKE_S):
                rpc = await self._mesh.open_rpc(address)
                try:
                    await rpc.write(Locate(tuple(self._missing())))
                    answer = await rpc.read(_WHEREABOUTS)
                finally:
                    self._mesh.end_rpc(rpc)
            self._learn(BookEntry(rpc.peer, *address, rpc.hello.incarnation), answer)

    def _learn(self, sender: BookEntry, answer: Whereabouts) -> None:
        missing = self._missing()
        for entry in (sender, *answer.found):
            if entry.name in missing:
                entry.check()
                self._mesh.found_at(entry.name, entry.incarnation, Address(entry.host, entry.port))
                self._mesh.dial(entry.name)
        if self._has_work() and not any(map(self._is_reached, self._above())) and self._is_heir(sender.name, answer):
            self._meet_heir(sender, answer)

    def _is_heir(self, name: ProcessId, answer: Whereabouts) -> bool:
        """Return whether `name` has taken the position of the node that this one has joined, unknown to this one."""
        view = self._tree().view
        if not answer.path or name in view.near or name == view.contact or name in self._mesh.gone:
            return False
        return member_name(name) == member_name(view.contact) if view.contact else answer.path == parent(view.path)

    def _meet_heir(self, heir: BookEntry, answer: Whereabouts) -> None:
        """Follow a new parent, wait for its introduction, or give up. The module has the table."""
        host = self._host
        tree = self._tree()
        paths = {peer: at.path for peer, at in tree.view.near.items() if peer not in tree.descendants}
        introducers = [peer for peer, path in paths.items() if path != answer.path and peer not in answer.gone]
        if answer.knows_caller and parent(answer.path) in paths.values():
            where = f"{heir.incarnation:x}@{Address(heir.host, heir.port)}"
            host.perform(inputs.Followed(heir.name, where, answer.gone))
        elif not (answer.knows_caller and introducers):
            host.outdated(heir.name, f"its parent was replaced by {heir.name}, and no node can bring the two together")

    async def serve(self, rpc: Rpc) -> None:
        """Reply to the `Locate` of another node. Raises `LinkError` and `TimeoutError`."""
        async with asyncio.timeout(2 * HANDSHAKE_S):
            names = (await rpc.read(_LOCATE)).names
            mesh = self._mesh
            view = self._tree().view
            witnesses = self._above() if parent(view.path) else view.near
            is_in_touch = view.phase == "member" and any(map(self._is_reached, witnesses))
            answer = Whereabouts(
                tuple(mesh.book.entries(filter(self._is_reached, names))),
                tuple(name for name in names if mesh.gone.get(name, PARTED) != PARTED),
                view.path if is_in_touch else "",
                knows_caller=rpc.peer in view.near,
            )
            await rpc.write(answer)
            await rpc.until(lambda: rpc.error is not None)
