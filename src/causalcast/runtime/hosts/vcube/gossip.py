"""Gossip spreads which incarnation holds each name, and which incarnations have ended.

The host routes `Holders` messages to `hear_holders`, and any part calls `review_soon` after a change. The review runs
in a later iteration of the event loop, because gossip arrives in the middle of an input and acting on it is an input
too. Each peer is told each fact once per connection. A group whose initial members all stay has no gossip.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from causalcast.model import ProcessId, ProtocolViolationError
from causalcast.runtime.hosts.fixed.liveness_gossip import report_two_incarnations
from causalcast.runtime.hosts.vcube.messages import Holder, Holders
from causalcast.runtime.journal.inputs import Met
from causalcast.runtime.links.link import DurableLink

if TYPE_CHECKING:
    from causalcast.runtime.hosts.vcube.host import VCubeHost


class Gossip:
    """Exchanges with the peers which incarnation holds each name, and which incarnations have ended."""

    def __init__(self, host: VCubeHost) -> None:
        self._host = host
        self._heard: dict[tuple[ProcessId, Holder], None] = {}
        """The gossip that has been received but not yet acted on."""
        self._told: dict[ProcessId, dict[ProcessId, Holder]] = {}
        """For each peer, the names' incarnations that it has already been told on its current connection."""
        self._is_review_due = False

    @property
    def _has_successors(self) -> bool:
        host = self._host
        return host.succession.epoch > 0 or any(link.epoch for link in host.links.values())

    def hear_holders(self, sender: ProcessId, message: Holders) -> None:
        """Queue the gossip of `sender`. Raises `ProtocolViolationError` if it mentions a name outside the roster."""
        host = self._host
        if unknown := message.by_name.keys() - host.roster.slots.keys():
            raise ProtocolViolationError(f"{sender!r} refers to {min(unknown)!r}, which is not a member")
        self._heard |= dict.fromkeys(each for each in message.by_name.items() if each[0] != host.name)
        self.review_soon()

    def review_soon(self) -> None:
        """Have the gossip reviewed in the next iteration of the event loop."""
        # Defer acting on gossip, since it arrives in the middle of a protocol input, and acting on it is another input.
        if not self._is_review_due:
            self._is_review_due = True
            self._host.loop.call_soon(self._review)

    def _review(self) -> None:
        """Act on the received gossip, and send each peer the facts that it has not been sent yet."""
        host = self._host
        self._is_review_due = False
        if not host.membership.is_running or host.membership.is_evicted or host.failure is not None:
            return
        self._heard = dict.fromkeys(each for each in list(self._heard) if not self._act_on(*each))
        host.succession.complete_founders()
        host.succession.review_spares()
        if not (self._has_successors or any(link.fate for link in host.links.values())):
            return
        holders = {link.peer: Holder(link.epoch, link.incarnation, link.fate) for link in self._subjects()}
        for peer in self._audience():
            told = self._told.get(peer, {})
            self._told[peer] = holders
            if news := {name: holder for name, holder in holders.items() if told.get(name) != holder}:
                host.say((peer,), Holders(news))

    def _subjects(self) -> Iterable[DurableLink]:
        host = self._host
        links = host.links.values()
        # In a large group, the module `liveness_gossip` reports on the initial members that still run.
        return links if host.liveness.gossip is None else (link for link in links if link.epoch or link.fate)

    def _audience(self) -> list[ProcessId]:
        host = self._host
        if host.liveness.gossip is None:
            return host.liveness.listeners
        return [peer for peer in host.liveness.listeners if peer in host.cube.neighbours]

    def _act_on(self, peer: ProcessId, holder: Holder) -> bool:
        """Apply gossip about `peer`. Return false if that must wait, because its last frames are still to arrive."""
        host = self._host
        link = host.mesh.link(peer)
        if holder.epoch > link.epoch:
            host.membership.follow(peer, holder.epoch, holder.incarnation)
        if holder.epoch < link.epoch:
            return True
        if link.incarnation and holder.incarnation not in (0, link.incarnation):
            report_two_incarnations(host, peer)
        if link.fate:
            return True
        if holder.incarnation and not link.incarnation:
            host.perform(Met(peer, holder.incarnation))
        if holder.fate and holder.incarnation in (0, link.incarnation):
            if holder.fate == "left" and link.connected:
                return False
            host.membership.end(peer, holder.fate)
        return True

    def tell_again(self, peer: ProcessId) -> None:
        """Resend all gossip to a peer that has connected, since it may have restarted before it acted on any."""
        self._told.pop(peer, None)
        self.review_soon()
