"""`Namesakes` keeps two trees apart while one name is running in both.

That proves two deployments, whatever their lists say. For example, production's root dies, and its address goes to the
root of staging, which has the same names. Production's nodes call that address, and one tree would yield.

All that makes a tree yield begins with a `Locate`. So the caller lists some of its running nodes there, and a node
that reaches another process under one of these names answers nothing else. A node that has merely restarted no longer
runs on the other side. An idle link may hide that, so both sides probe the name, and the next question is answered.
"""

from __future__ import annotations

import logging
import math
import time
from typing import TYPE_CHECKING, Final

from causalcast.model.roster import member_name
from causalcast.protocols.deployments import namesake_reason, twin_conflict
from causalcast.runtime.limits import DISPUTE_S

if TYPE_CHECKING:
    from causalcast.model import ProcessId
    from causalcast.runtime.hosts.locamu.host import LoCaMuHost
    from causalcast.runtime.hosts.locamu.mesh import TreeMesh
    from causalcast.runtime.hosts.locamu.questions import Locate
    from causalcast.runtime.transport.frames import Hello

LISTED_NAMES: Final = 16
"""A question lists so many near nodes, the first by name."""


class Namesakes:
    """Both ends of the comparison, for one node. Each call costs O(near nodes)."""

    def __init__(self, host: LoCaMuHost, mesh: TreeMesh) -> None:
        self._host = host
        self._mesh = mesh
        self._met_at = -math.inf
        self._twin = ""
        self._twin_met_at = -math.inf

    @property
    def conflict(self) -> str:
        """What to tell the operator while another tree answers that it has this node's own name."""
        is_recent = time.monotonic() - self._twin_met_at <= DISPUTE_S
        return twin_conflict(self._twin, member_name(self._host.name)) if is_recent else ""

    def answered(self, peer: ProcessId, name: str) -> None:
        """Do what `met` does, for the answer to a question of this node.

        Only the node that asks has a conflict. Otherwise a stray process could make its own successor unready.
        """
        self.met(peer, name)
        if name == member_name(self._host.name) and self._host.membership.is_member:
            self._twin = peer
            self._twin_met_at = time.monotonic()

    def listed(self) -> tuple[tuple[str, int], ...]:
        """Return the value of `Locate.running`."""
        return tuple(sorted(self._running().items())[:LISTED_NAMES])

    def among(self, caller: Hello, question: Locate) -> str:
        """Return a name that runs both in this node's tree and in that of `caller`, or nothing."""
        mesh = self._mesh
        # A node that this tree has evicted must learn that, also if a successor has its name.
        is_known = caller.sender in mesh.gone or mesh.book.incarnation(caller.sender) == caller.incarnation
        if is_known or not self._host.membership.is_member or mesh.closed_because is not None:
            return ""
        here = self._running() | {member_name(self._host.name): mesh.me.incarnation}
        there = ((member_name(caller.sender), caller.incarnation), *question.running)
        return next((name for name, incarnation in there if here.get(name, incarnation) != incarnation), "")

    def met(self, peer: ProcessId, name: str) -> None:
        """Take note that `name` runs in the tree of `peer` too."""
        host = self._host
        for each in host.liveness.watched:
            if member_name(each) == name:
                host.liveness.probe(each)
        if time.monotonic() - self._met_at > DISPUTE_S:
            host.log(logging.WARNING, namesake_reason(peer, name))
        self._met_at = time.monotonic()

    def _running(self) -> dict[str, int]:
        mesh = self._mesh
        suspects = self._host.liveness.suspects
        reached = (peer for peer in self._host.liveness.watched if mesh.is_connected(peer) and peer not in suspects)
        return {member_name(peer): mesh.book.incarnation(peer) for peer in reached}
