"""The liveness role tells which peers are reachable, when each was last heard, and how far each lags behind.

A subclass wraps its protocol's failure detector, and implements `PeerFacts` and `LagFacts`. `peers` and `lag_watch`
derive all reports from these two interfaces, so that a status has one meaning on every protocol. A suspicion may be
wrong and may end. Removing a member permanently is the task of the membership role.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING

from msgspec.structs import replace

from causalcast.model import ProcessId
from causalcast.protocols.registry import refusal
from causalcast.runtime.hosts.lag_watch import LagWatch, Unacknowledged
from causalcast.runtime.hosts.peers import DOWN, PeerStatus, PeerTable
from causalcast.runtime.transport.endpoint import LinkState
from causalcast.runtime.transport.health import LinkHealth

if TYPE_CHECKING:
    from causalcast.runtime.hosts.base import BaseHost


class Liveness(ABC):
    """The protocol-independent part of failure detection, which reports the reachability and lag of peers."""

    def __init__(self, host: BaseHost) -> None:
        self._host = host
        self.lag_watch = LagWatch(self, host.loop.time, host.grants.end, host.log)
        self.peers = PeerTable(self)
        """The status of the other members. All reports about their reachability come from this table."""

    @property
    def suspects(self) -> Mapping[ProcessId, float]:
        """The peers that the failure detector suspects, each with its seconds of silence."""
        return {}

    @property
    @abstractmethod
    def watched(self) -> Collection[ProcessId]:
        """The peers to which this member keeps a connection, or tries to."""

    @abstractmethod
    def refusal(self, name: ProcessId) -> str:
        """Return why the last attempt to connect to `name` was refused; empty if it was not."""

    def is_connected(self, name: ProcessId) -> bool:
        """Return whether the link to `name` has a connection."""
        return self._host.mesh.is_connected(name)

    def relay_of(self, name: ProcessId) -> ProcessId | None:
        """Return the member through which the messages of `name` come, if there is one."""
        return None

    def heard_s(self, name: ProcessId) -> float | None:
        """Return the seconds since the last traffic from the peer `name`, or `None` if that is not known."""
        return self._host.mesh.heard_s(name)

    def link_states(self) -> tuple[LinkState, ...]:
        """Return the state of every link, in order of name."""
        return self.links_and_peers((), {})[0]

    @abstractmethod
    def unacknowledged(self, counts: Mapping[type, int]) -> Iterable[Unacknowledged]:
        """Return the sequences of items that peers have yet to acknowledge. `counts` has the event totals by type."""

    def probe_laggards(self) -> None:
        """Probe peers so that `unacknowledged` can identify slow ones, if the links alone do not show their lag."""
        return

    @property
    def is_held_up(self) -> bool:
        """Whether this member is stalled by a local cause: an unwritable journal, a full queue, or its eviction."""
        host = self._host
        return bool(host.storage.unwritable or host.inbox.full_queue.report or host.membership.is_evicted)

    def is_behind_on(self, peer: ProcessId) -> bool:
        """Return whether the acknowledgements of `peer` are known to be queued behind its data to this member."""
        return False

    def is_between_links(self, peer: ProcessId) -> bool:
        """Return whether `peer` is a member with no link that shows its lag, as while an overlay replaces a link."""
        return False

    def _raw_link_states(self) -> tuple[LinkState, ...]:
        """Return the state of every link as the mesh reports it, without the notes on unreachable peers."""
        return self._host.mesh.states()

    def links_and_peers(
        self, members: Iterable[ProcessId], ages: Mapping[ProcessId, float | None]
    ) -> tuple[tuple[LinkState, ...], dict[ProcessId, PeerStatus]]:
        """Return the state of every link, and the records of their peers and of the other `members`."""
        links = self._raw_link_states()
        names = {*members, *(link.peer for link in links), *filter(self.is_between_links, ages)}
        peers = self.peers.records(names - {self._host.membership.identity}, links, ages)
        out_of_reach = {name: f"it is unreachable: {each.reason}" for name, each in peers.items() if each.state in DOWN}
        return tuple(replace(link, obstacle=out_of_reach.get(link.peer, link.obstacle)) for link in links), peers

    def link_health(self, peer: ProcessId) -> LinkHealth:
        """Return how the link to `peer` is doing. Raises `UnsupportedByStackError` where links are transient."""
        raise refusal(self._host.stack, "link-health", f"link_health({peer!r})")

    def connected(self) -> list[ProcessId]:
        """Return the peers whose link is up, in order of name."""
        return [link.peer for link in self.link_states() if link.connected]

    def rejection(self, peers: Mapping[ProcessId, PeerStatus]) -> str:
        """Return a description of the problem if all peers refuse this member's connections, and otherwise empty.

        Of two members that refuse each other, one that has had a connection is taken to be right. Otherwise one wrong
        restart would take both out of service.
        """
        watched = {name: each for name, each in peers.items() if each.state != "not watched"}
        is_refused = bool(watched) and all(each.state == "refused" for each in watched.values())
        if not is_refused or (len(watched) == 1 and self._host.mesh.has_connected):
            return ""
        name = min(watched)
        return f"a member to accept this one, but all refuse; correct the settings ({name}: {watched[name].reason})"
