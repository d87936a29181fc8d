"""`DuplicateNames` keeps two trees from merging while each has a running node with the same name.

A duplicate name proves that the trees are different deployments, whatever their `join` lists say. For example,
production's root dies, and its address goes to the root of staging, which has the same names. Production's nodes dial
that address, and without this check one tree would be dissolved as the loser of a split brain.

Every split-brain resolution begins with a `Locate` query. So the caller lists some of its running nodes in the query,
and a node that is connected to another process with one of these names reports only that clash. If a node has merely
restarted, its old incarnation no longer runs in the other tree. An idle link may hide that, so both ends probe the
name, and the next query is answered normally.
"""

from __future__ import annotations

import logging
import math
import time
from typing import TYPE_CHECKING, Final

from causalcast.model import ProcessId
from causalcast.model.roster import member_name
from causalcast.protocols.deployments import duplicate_name_reason, twin_conflict
from causalcast.runtime.hosts.locamu.mesh import TreeMesh
from causalcast.runtime.hosts.locamu.questions import Locate
from causalcast.runtime.limits import DISPUTE_S
from causalcast.runtime.transport.frames import Hello

if TYPE_CHECKING:
    from causalcast.runtime.hosts.locamu.host import LoCaMuHost

LISTED_NAMES: Final = 16
"""The most neighbours that a `Locate` query lists; the first ones by name are chosen."""


class DuplicateNames:
    """Detects a name that runs both in this tree and in another, when querying or queried.

    Each call is O(neighbours).
    """

    def __init__(self, host: LoCaMuHost, mesh: TreeMesh) -> None:
        self._host = host
        self._mesh = mesh
        self._met_at = -math.inf
        self._twin = ""
        self._twin_met_at = -math.inf

    @property
    def conflict(self) -> str:
        """The message for the operator while a node of another tree has this node's name; otherwise empty."""
        is_recent = time.monotonic() - self._twin_met_at <= DISPUTE_S
        return twin_conflict(self._twin, member_name(self._host.name)) if is_recent else ""

    def answered(self, peer: ProcessId, name: str) -> None:
        """Handle the answer of `peer` that `name` runs in its tree too. Report a conflict if it is this node's name.

        Only the node that asks has a conflict. Otherwise a stray process could make its own successor unready.
        """
        self.met(peer, name)
        if name == member_name(self._host.name) and self._host.membership.is_member:
            self._twin = peer
            self._twin_met_at = time.monotonic()

    def listed(self) -> tuple[tuple[str, int], ...]:
        """Return the names and incarnations of the running neighbours to list in a `Locate` query."""
        return tuple(sorted(self._running().items())[:LISTED_NAMES])

    def among(self, caller: Hello, question: Locate) -> str:
        """Return a name that runs both in this tree and in the tree of `caller`, or an empty string."""
        mesh = self._mesh
        # Report no duplicate name to a caller that this tree knows. An evicted node must learn of its eviction instead,
        # even if its replacement has its name.
        is_known = caller.sender in mesh.gone or mesh.book.incarnation(caller.sender) == caller.incarnation
        if is_known or not self._host.membership.is_member or mesh.closed_because is not None:
            return ""
        here = self._running() | {member_name(self._host.name): mesh.me.incarnation}
        there = ((member_name(caller.sender), caller.incarnation), *question.running)
        return next((name for name, incarnation in there if here.get(name, incarnation) != incarnation), "")

    def met(self, peer: ProcessId, name: str) -> None:
        """Handle a node `name` that runs both in this tree and in the tree of `peer`: probe it here, and warn."""
        host = self._host
        for each in host.liveness.watched:
            if member_name(each) == name:
                host.liveness.probe(each)
        if time.monotonic() - self._met_at > DISPUTE_S:
            host.log(logging.WARNING, duplicate_name_reason(peer, name))
        self._met_at = time.monotonic()

    def _running(self) -> dict[str, int]:
        mesh = self._mesh
        suspects = self._host.liveness.suspects
        reached = (peer for peer in self._host.liveness.watched if mesh.is_connected(peer) and peer not in suspects)
        return {member_name(peer): mesh.book.incarnation(peer) for peer in reached}
