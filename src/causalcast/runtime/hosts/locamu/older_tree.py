"""`OlderTree` lets a root without state find out whether its tree exists already, and join it.

The command of a root is the same at its first start and after the loss of its disk. But children that have lost their
root call its address about once a second, see `search`. So a root listens for `CALL_S` before it founds a tree. If a
child calls, the root joins through that child, in a tunnel that the child dials. No child has to be reachable.

A call may come later, for example from a child that was switched off:

| The root that has founded a tree | What it does |
|---|---|
| has never had another node in it | stops with `EvictedError`; its next start joins, since the child keeps calling |
| has admitted nodes | reports a conflict for as long as the calls go on, and is not ready |

Only a child of release 0.7.0 or later can dial such a tunnel. Any other caller causes a conflict.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from typing import TYPE_CHECKING, Final

from causalcast.protocols.tree.shape import parent
from causalcast.runtime.hosts.locamu.tunnel import Chunk
from causalcast.runtime.journal import inputs
from causalcast.runtime.transport.frames import OUTDATED, LinkError
from causalcast.runtime.transport.identity import member_name
from causalcast.runtime.transport.joining import JoinError, NameUsedError

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.model import ProcessId
    from causalcast.protocols.tree.neighbourhood import Neighbourhood
    from causalcast.runtime.hosts.durable import DurableHost
    from causalcast.runtime.hosts.locamu.mesh import TreeMesh
    from causalcast.runtime.links.rpc import Rpc
    from causalcast.runtime.transport.frames import Hello

CALL_S: Final = 2.0
"""A root without state listens for so long before it founds a tree."""
NEXT_CALL_S: Final = 5.0
"""A child that has called counts as gone if it does not call again within this time."""
REJOIN_S: Final = 60.0
"""A root gives up if its child does not admit it within this time. The child may wait for `UNMET_BRANCH_S`."""
CONFLICT_S: Final = 30.0
"""A conflict is reported for so long after the last call. Release 0.6.0 pauses for up to 23 s between its calls."""


class OlderTree:
    """What a root knows of a tree that had another root before; see the module. At other nodes it does nothing."""

    def __init__(self, host: DurableHost, mesh: TreeMesh, tree: Callable[[], Neighbourhood]) -> None:
        """`tree` returns the membership layer, which a recovery replaces."""
        self.contact: ProcessId = ""
        """The child through which this root is joining, if it is."""
        self._host = host
        self._mesh = mesh
        self._tree = tree
        self._now = asyncio.get_running_loop().time
        self._called_at = -math.inf
        """When `contact` has last called."""
        self._is_asking = False
        """Whether this root takes tunnels from `contact` now."""
        self._offer: Rpc | None = None
        """The latest of these tunnels, until it is used."""
        self._news = asyncio.Event()
        self._conflict = ""
        self._conflict_ends = -math.inf

    @property
    def conflict(self) -> str:
        """What to tell the operator while nodes of an older tree call. Otherwise empty."""
        return self._conflict if self._now() < self._conflict_ends else ""

    @property
    def is_alone(self) -> bool:
        """Whether this is a root whose tree has never had another node."""
        view = self._tree().view
        return not (parent(view.path) or view.contact or view.near or self._mesh.gone)

    def called_by(self, hello: Hello, path: str | None) -> bool:
        """Take note of a node that looks for its ancestors, and return whether it is one of an older tree.

        `path` is its position: empty if it is no member, and `None` if it has not told.
        """
        mesh = self._mesh
        name = member_name(self._host.name)
        caller = hello.sender
        is_founder = self.is_alone or (self._host.name == name == self._tree().view.path and not parent(name))
        is_known = caller in mesh.gone or mesh.book.incarnation(caller) == hello.incarnation
        is_child = parent(path or member_name(caller)) == name
        # A founder has admitted all its children, but need not have heard of the nodes below them.
        if path == "" or not is_founder or is_known or not (is_child or self.is_alone):
            return False
        can_admit = is_child and path is not None
        if can_admit and mesh.closed_because is not None:
            self._consider(caller)
        elif can_admit and self.is_alone:
            self._host.perform(inputs.Stranded(f"it has founded a second tree, and {caller} of the older one calls"))
        elif mesh.closed_because is None:
            self._report(caller)
        return True

    def _consider(self, child: ProcessId) -> None:
        if child == self.contact or self._now() - self._called_at > NEXT_CALL_S / 2:
            self.contact = child
            self._called_at = self._now()
            self._news.set()

    def _report(self, caller: ProcessId) -> None:
        is_new = not self.conflict
        self._conflict_ends = self._now() + CONFLICT_S
        self._conflict = (
            f"{caller} belongs to an older tree, and this root has founded a second one. To keep the older tree, stop "
            "all nodes of this one, and start them without their journals, the root with the address of an older "
            "child to join. To keep this tree, start the older nodes without their journals"
        )
        if is_new:
            self._host.log(logging.ERROR, self._conflict)

    async def find_contact(self) -> ProcessId | None:
        """Return the child that has accepted this root, or `None` if no child calls. Raises `JoinError`."""
        host = self._host
        has_new_identity = host.name != member_name(host.name)
        began = self._now()
        listens_until = began + (NEXT_CALL_S if has_new_identity else CALL_S)
        why = "it opens no tunnel"
        self._is_asking = True
        try:
            while (until := max(listens_until, self._called_at + NEXT_CALL_S)) > self._now():
                if self.contact and not has_new_identity:
                    raise NameUsedError(f"{self.contact} has known an earlier {host.name}")
                if self._now() - began > REJOIN_S:
                    raise JoinError(f"{host.name} cannot join its tree through {self.contact}: {why}")
                if (offer := self._offer) is not None:
                    self._offer = None
                    offer.changed.set()
                    offer.send(Chunk())
                    try:
                        return await self._mesh.introduce_through(offer)
                    except LinkError as error:
                        if error.code == OUTDATED:
                            raise NameUsedError(error.reason) from None
                        why = error.reason
                    continue
                self._news.clear()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout_at(until):
                        await self._news.wait()
        finally:
            self._is_asking = False
        return None

    @property
    def asked_contact(self) -> ProcessId:
        """The child that is to dial a tunnel to this root now. Empty if none is."""
        return self.contact if self._is_asking else ""

    async def offer(self, rpc: Rpc) -> None:
        """Keep the tunnel of `asked_contact` until `find_contact` has it. Raises `LinkError` and `TimeoutError`."""
        self._offer = rpc
        self._news.set()
        async with asyncio.timeout(NEXT_CALL_S):
            await rpc.until(lambda: self._offer is not rpc)
