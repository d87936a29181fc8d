"""How each other member is doing, in the same terms on every stack.

The four kinds of host have four failure detectors, because their links differ. What they report must not differ. So
each host states only a few facts (`PeerFacts`), and `PeerTable` derives one `PeerStatus` for each peer from them.
`Group.status`, `Group.reachable`, the events `silent` and `back`, readiness, the metrics and the commands read that.

For example, tokyo loses power at 0 s while it has a link to paris. Paris calls it "up" for as long as the connection
seems to stand, with a growing `heard_s`. When the connection breaks or the detector's threshold has passed, tokyo is
"silent". Only the threshold sets `suspected_s` and causes an event, so that a link which is back at once is no news.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final, Literal, Protocol, TypeAlias

import msgspec

from causalcast.model import Event, MembershipChanged, ProcessId
from causalcast.runtime.transport.endpoint import LinkState

PeerState: TypeAlias = Literal["up", "relayed", "silent", "refused", "not watched"]

REACHABLE: Final = frozenset(("up", "relayed"))
"""The states of a peer whose messages arrive."""
DOWN: Final = frozenset(("silent", "refused"))
"""The states of a peer whose messages should arrive, and do not."""


class PeerStatus(msgspec.Struct, frozen=True):
    """How one other member is doing, as this member sees it. A value that the stack does not know is `None`.

    The states:

    * "up": the link has a connection, and the failure detector does not suspect the peer.
    * "relayed": the peer's messages come through a third member.
    * "silent": the link has no connection, or the failure detector suspects the peer.
    * "refused": the last attempt to connect has failed because of a setting, such as the group, stack or secret.
    * "not watched": this member keeps no connection to the peer by design, and so knows nothing about it.
    """

    state: PeerState
    heard_s: float | None = None
    """The seconds since data from the peer last arrived, directly or through another member."""
    suspected_s: float | None = None
    """The seconds of silence, once the failure detector suspects the peer."""
    relayed_by: ProcessId | None = None
    """The third member through which the peer's messages come."""
    lag: int | None = None
    """How many messages of this member the peer is not known to have consumed."""
    reason: str = ""
    """Why the peer is silent or refused, or what keeps messages from it. Empty if no cause is known."""
    lag_s: float | None = None
    """The age in seconds of the oldest message that the peer has not acknowledged, or 0 if there is none.

    On `tcb-dynamic` a peer acknowledges what it has consumed, and on other stacks what it has received. The age is
    unknown while this member is itself behind on the peer's data, since the acknowledgements wait behind that.

    On TCB the message is one of this member's own. On the overlays it is any message that is queued for the peer, and
    an age above 10 s stays visible for two minutes after the link has ended.

    On VCube-PS it can also be an own message that is waiting because of the peer. The publisher probes the member that
    forwards its waves and up to 64 subscribers behind that member, and reports those whose link is congested. If it
    finds none, it reports the forwarding member, or its only subscriber.
    """


class PeerFacts(Protocol):
    """What a host knows of its peers. Each question about one peer costs O(1)."""

    @property
    def suspects(self) -> Mapping[ProcessId, float]:
        """The peers that the failure detector suspects, each with its seconds of silence."""

    @property
    def watched(self) -> Collection[ProcessId]:
        """The peers to which this member keeps a connection, or tries to."""

    def is_connected(self, name: ProcessId) -> bool:
        """Return whether the link to `name` has a connection."""

    def refusal(self, name: ProcessId) -> str:
        """Return why the last attempt to connect to `name` was refused; empty if it was not."""

    def relay_of(self, name: ProcessId) -> ProcessId | None:
        """Return the member through which the messages of `name` come, if there is one."""

    def heard_s(self, name: ProcessId) -> float | None:
        """Return the seconds since `name` was last heard, or `None` if that is not known."""


class PeerTable:
    """Derives each peer's state, and tracks which suspicions have been announced to the application."""

    def __init__(self, facts: PeerFacts) -> None:
        self.announced: set[ProcessId] = set()
        """The peers that an event has reported as `silent`, and no later event has reported as `back`."""
        self._inherited: set[ProcessId] = set()
        """The peers that an earlier run's events report as `silent`, until this run reaches or suspects them."""
        self._facts = facts

    def inherit(self, events: Iterable[Event]) -> None:
        """Adopt the suspicions that are reported in an earlier run's `events`, which the application has yet to get."""
        for event in events:
            if isinstance(event, MembershipChanged):
                self._inherited.update(event.silent)
                self._inherited.difference_update(event.back, event.left, event.evicted)

    def reachable(self) -> list[ProcessId]:
        """Return the peers whose messages arrive now, in order of name."""
        return sorted(name for name, state in self._states().items() if state in REACHABLE)

    def records(
        self, names: Iterable[ProcessId], links: Iterable[LinkState], ages: Mapping[ProcessId, float | None]
    ) -> dict[ProcessId, PeerStatus]:
        """Return the record of each of `names` and of each watched peer, in order of name. `ages` give `lag_s`."""
        facts = self._facts
        suspects = facts.suspects
        by_peer = {link.peer: link for link in links}
        states: dict[ProcessId, PeerState] = dict.fromkeys(names, "not watched")
        records = {}
        for name, state in sorted((states | self._states()).items()):
            link = by_peer.get(name)
            heard_s = facts.heard_s(name)
            records[name] = PeerStatus(
                state,
                heard_s=None if heard_s is None else round(max(heard_s, 0.0), 3),
                suspected_s=suspects.get(name),
                relayed_by=facts.relay_of(name),
                lag=None if link is None else link.lag,
                reason=self._reason(name, state, link),
                lag_s=ages.get(name, None if link is None else 0.0),
            )
        return records

    def news(self, unstarted: Collection[ProcessId] = ()) -> MembershipChanged | None:
        """Return the event for the suspicions that have begun or ended since the last call, if there are any.

        The suspects in `unstarted` are left out, since an initial member that has not started yet has not fallen
        silent. A peer that is no longer watched is forgotten without an event.
        """
        if self._inherited:
            self._review_inherited()
        suspects = self._facts.suspects
        if not (suspects or self.announced):
            return None
        silent = suspects.keys() - self.announced - set(unstarted)
        back = (self.announced - suspects.keys()).intersection(self._facts.watched)
        self.announced = (self.announced | silent) & suspects.keys()
        return MembershipChanged(silent=tuple(sorted(silent)), back=tuple(sorted(back))) if silent or back else None

    def _review_inherited(self) -> None:
        # A new failure detector suspects nobody at first, so only a connection or a relay shows that a peer is back.
        self.announced |= self._inherited.intersection(self.reachable())
        self._inherited = self._inherited.intersection(self._facts.watched) - self.announced

    def _states(self) -> dict[ProcessId, PeerState]:
        """Return the state of each peer that is watched or suspected."""
        facts = self._facts
        suspects = facts.suspects
        states: dict[ProcessId, PeerState] = {}
        for name in (*facts.watched, *suspects):
            is_connected = facts.is_connected(name)
            if name not in suspects and facts.relay_of(name):
                states[name] = "relayed"
            elif name not in suspects and is_connected:
                states[name] = "up"
            else:
                states[name] = "refused" if not is_connected and facts.refusal(name) else "silent"
        return states

    def _reason(self, name: ProcessId, state: PeerState, link: LinkState | None) -> str:
        if state == "refused":
            return self._facts.refusal(name)
        if state != "silent":
            return "" if link is None else link.obstacle
        if link is None or link.connected:
            return "it is silent"
        return link.reason or "it has not connected"
