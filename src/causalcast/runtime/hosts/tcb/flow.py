"""Flow control decides whom a sender of TCB waits for: a slow member, but never an unreachable one.

`Group` asks it before each send, and the host calls `tick` periodically. It owns the send window, the limit of the
backlog, and the times at which members were parked.

A member is *behind* when its link is full, or when it has not consumed `UNSTABLE_MESSAGES` of this sender's messages.
If it is still reachable, the sender waits. If it is unreachable, as `LastHeard.is_heard` defines that, it is *parked*:
it is sent no more broadcasts, what it lacks goes to the backlog, and it fetches that later. So a member whose machine
hangs delays a sender once, by `ABSENT_S`, and only if the sender has filled its send window by then.

Once a parked member is reachable again, the sender may go `UNSTABLE_MESSAGES` further, plus a share of what that member
consumes. The member's backlog may grow by `RESEND_BYTES`, as much as a link holds. So a member that returns catches up
under any load, and one whose application is slow or stuck slows the sender again.

Replicated state must stay writable, so a slow member must cost it no more than an unreachable one. With
`Settings.replicates_state`, a member that is behind is parked although it is reachable, and only the backlog's limit
holds the sender up. Fetching adds up to a second of delay, so a link first gets `_DRAIN_S` to take a short burst. It
holds at most twice `RESEND_BYTES` meanwhile.

A member with `peers` and no journal also buffers messages for peers that have never connected. It blocks if it has no
connection and these buffers are full.

If a member's machine hangs, senders that are far ahead pause once for about 4 s.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Final, NamedTuple, override

from causalcast.model import NoRoomError, ProcessId
from causalcast.runtime.hosts.durable.flow import DurableFlow
from causalcast.runtime.hosts.status import ObstacleKind
from causalcast.runtime.limits import BUS_BACKLOG_BYTES, EVENTS_AT_ONCE, RESEND_BYTES, UNSTABLE_MESSAGES, VOTING_S
from causalcast.runtime.links.link import DurableLink

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.host import TCBHost

_POLL_INTERVAL_S: Final = 0.1
"""The interval at which a lagging member is polled, to see whether it has become unreachable."""
_DRAIN_S: Final = 0.5
"""With replicated state: how long a reachable member's link may be full before its messages go to the backlog."""


class _Return(NamedTuple):
    """The counters at the moment when an unreachable member, whose messages were buffered, became reachable again."""

    sent: int
    """How many messages this member had sent when the peer became reachable again."""
    taken: int
    """How many of the other members' messages the peer had consumed when it became reachable again."""
    backlog_bytes: int
    """How many bytes of the backlog the peer lacked when it became reachable again."""


class TCBFlow(DurableFlow):
    """The send window of a TCB member, and its `Backlog`. A check costs O(members squared), and covers many sends."""

    _host: TCBHost

    def __init__(self, host: TCBHost) -> None:
        super().__init__(host)
        self._reachability = host.reachability
        self._last_heard = host.reachability.last_heard
        self.given_limit = host.settings.backlog_limit
        self.is_declared_full = False
        """Whether the application has said to act as if the backlog were full."""
        self._mesh = host.mesh
        self._waits_for_the_slow = not host.settings.replicates_state
        self._parked_at: dict[ProcessId, float] = {}
        self._link_full_at: dict[ProcessId, float] = {}
        """For each link whose resend buffer was full at the last poll, the time since which it has been full."""
        self._returned: dict[ProcessId, _Return] = {}
        """The members that are reachable again, but still catch up from the backlog."""
        self._backlog_ceiling = 0.0
        """A backlog size below which no reconnected member can have fallen too far behind, so that none is checked."""
        self._full_since: float | None = None
        """The time since which the backlog has been at its limit while a member is unreachable, or `None`."""
        self._soon: asyncio.TimerHandle | None = None

    @property
    def backlog_limit(self) -> int:
        """The most bytes of messages to buffer for unreachable or lagging members."""
        return BUS_BACKLOG_BYTES if self._reachability.needs_no_majority else self.given_limit

    @property
    def is_out_of_room(self) -> bool:
        """Whether the backlog of messages for lagging members has reached its limit, or was declared full."""
        protocol = self._host.protocol
        is_at_limit = protocol.backlog_bytes >= self.backlog_limit and not protocol.is_releasing_backlog
        return is_at_limit or self.is_declared_full

    def allowances(self) -> dict[ProcessId, int]:
        """Return how many more messages may be sent before each member blocks the sender. No state changes."""
        protocol = self._host.protocol
        allowed = dict.fromkeys(protocol.gauges.neighbours, UNSTABLE_MESSAGES)
        allowed.update((name, UNSTABLE_MESSAGES - lag) for name, lag in protocol.lags().items() if name in allowed)
        if not self._waits_for_the_slow:
            # Never block on a member that can be moved to the backlog, since the broadcast that exhausts its allowance
            # moves it there.
            return {name: max(count, 1) if self._may_park(name) else count for name, count in allowed.items()}
        for name, (sent, taken, _) in self._returned.items():
            if name in protocol.parked:
                share = max(0, protocol.progress(name) - taken) // (len(protocol.present()) + 1)
                allowed[name] = sent + UNSTABLE_MESSAGES + share - protocol.delivered(self._host.name)
        return allowed

    def passes_over(self, full: Iterable[DurableLink]) -> bool:
        """Return whether a broadcast may proceed despite the `full` links, by using the backlog for their members."""
        return not self._waits_for_the_slow and all(self._may_park(link.peer) for link in full)

    def members_falling_behind(self) -> list[ProcessId]:
        """Return the reconnected members whose backlog has since grown by `RESEND_BYTES`. This mostly costs O(1)."""
        protocol = self._host.protocol
        if protocol.backlog_bytes < self._backlog_ceiling or not self._waits_for_the_slow:
            return []
        returned = ((name, each) for name, each in self._returned.items() if name in protocol.parked)
        room = {name: each.backlog_bytes + RESEND_BYTES - protocol.backlog_size(name) for name, each in returned}
        self._backlog_ceiling = protocol.backlog_bytes + min(room.values(), default=math.inf)
        return [name for name, size in room.items() if size <= 0]

    def park_those_behind(self) -> None:
        """Switch lagging members that must not block the sender to the backlog, and poll again soon if others lag."""
        protocol = self._host.protocol
        loop = asyncio.get_running_loop()
        lagging = {name for name, lag in protocol.lags().items() if lag >= UNSTABLE_MESSAGES}
        full = (name for name, link in self._mesh.links.items() if link.resend_bytes and link.full)
        self._link_full_at = {name: self._link_full_at.get(name) or loop.time() for name in full}
        for name in sorted(lagging.union(self._link_full_at).intersection(protocol.gauges.neighbours)):
            has_time = self._waits_for_the_slow or (name not in lagging and self._may_drain(name))
            if not (has_time and self._last_heard.is_heard(name)):
                self._park(name)
            elif self._soon is None:
                self._soon = loop.call_later(_POLL_INTERVAL_S, self._poll_again)

    def tick(self) -> None:
        """Switch unreachable members to the backlog, and note the members that are reachable again."""
        protocol = self._host.protocol
        self.park_those_behind()
        for name in sorted(self._reachability.unheard.intersection(protocol.gauges.neighbours)):
            # A disconnected member gets this member's messages through a relay, if it has one. Move them to the
            # backlog, or the link would resend them all on reconnecting.
            is_relayed = not self._mesh.is_connected(name) and self._reachability.supplier_of(name)
            # Check the size of the retained messages too, since even a member that sends nothing retains other members'
            # messages.
            if is_relayed or protocol.excess_weight > 0:
                self._park(name)
        self._parked_at = {name: self._parked_at.get(name, 0.0) for name in protocol.parked}
        self._returned = {
            name: self._returned.get(name)
            or _Return(protocol.delivered(self._host.name), protocol.progress(name), protocol.backlog_size(name))
            for name, since in self._parked_at.items()
            if self._last_heard.has_returned_since(name, since)
        }
        self._backlog_ceiling = 0.0
        will_evict = self._reachability.postpones_a_vote or self._reachability.needs_no_majority
        stuck = self.is_out_of_room and self._reachability.silent and not will_evict
        self._full_since = (self._full_since or time.monotonic()) if stuck else None

    def stop(self) -> None:
        """Cancel the next poll of lagging members."""
        if self._soon is not None:
            self._soon.cancel()

    def absent(self) -> tuple[ProcessId, ...]:
        """Return the members that have no connection, or have missed their heartbeats."""
        return tuple(name for name in self._host.protocol.present() if not self._last_heard.is_heard(name))

    @override
    def raise_if_stuck(self) -> None:
        """Raise `NoRoomError` if the backlog for an unreachable member is full, and it was not evicted in time."""
        if self._full_since is not None and time.monotonic() - self._full_since > VOTING_S and self.is_out_of_room:
            raise NoRoomError(f"{self._host.name} has no room to send: it waits for {self.full_backlog()}")

    def full_backlog(self) -> str:
        """Return a description of the members that block broadcasts while the backlog is full, and of the remedy."""
        protocol = self._host.protocol
        sizes = protocol.backlog_sizes() or {name: protocol.lag(name) for name in protocol.present()}
        last = [name for name, size in sizes.items() if size == max(sizes.values())]
        remedy = "let that member catch up" if all(map(self._is_present, last)) else "bring that member back"
        if self.is_declared_full:
            return f"{self.describe(last)}, whose backlog takes too much memory; {remedy}, or evict it"
        limit = f"{self.describe(last)}, for which the backlog has reached its limit of {self.backlog_limit:,} bytes"
        if self._reachability.needs_no_majority:
            return limit
        if not self._host.settings.policy.has_operator:
            return f"{limit}; {remedy}, since a bus does not evict members in a group that has a journal or a state"
        return f"{limit}; {remedy}, evict it, or raise backlog_limit"

    def describe(self, names: Iterable[ProcessId]) -> str:
        """Return the members' `names` as text for an error, each with how long it has been unreachable."""
        return ", ".join(f"{name}{self._absence(name)}" for name in sorted(names))

    def _is_present(self, name: ProcessId) -> bool:
        """Return whether a member is reachable. If slow members block senders, a poll must also have seen it return."""
        is_still_away = self._waits_for_the_slow and name in self._parked_at.keys() - self._returned
        return self._last_heard.is_heard(name) and not is_still_away

    def _absence(self, name: ProcessId) -> str:
        if not self._last_heard.was_ever_heard(name):
            return " (nothing received since this member started)"
        if self._is_present(name):
            return ""
        seconds = self._last_heard.quiet_s(name)
        since = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(time.time() - seconds))
        return f" (silent for {seconds:.0f} s, since {since})"

    def _may_drain(self, name: ProcessId) -> bool:
        """Return whether a member's link may be full only because of a short burst, and so gets time to drain."""
        full_s = asyncio.get_running_loop().time() - self._link_full_at[name]
        return full_s < _DRAIN_S and self._mesh.links[name].resend_bytes < 2 * RESEND_BYTES

    def _may_park(self, name: ProcessId) -> bool:
        mesh = self._mesh
        # Keep blocking broadcasts on an initial member that has not started, if no other member is connected and the
        # messages buffered for it would be lost when this process ends.
        alone = self._host.departure.leaves and not any(map(mesh.is_connected, mesh.links))
        is_awaited_founder = (
            alone and not mesh.book.incarnation(name) and not self._host.settings.policy.skips_unreachable
        )
        return self._host.membership.is_member and not is_awaited_founder

    def _park(self, name: ProcessId) -> None:
        if self._may_park(name):
            self._parked_at[name] = asyncio.get_running_loop().time()
            self._returned.pop(name, None)
            self._host.park(name)

    def _poll_again(self) -> None:
        self._soon = None
        self.park_those_behind()

    @override
    def has_room(self) -> bool:
        host = self._host
        # Keep all conditions in one expression, because they are checked for every send. `obstacle` reports which
        # condition fails.
        return (
            (not self.full or self.passes_over(self.full))
            and (self.allowance > 0 or self.renew_allowance())
            and not host.admission.pausing
            # With an `apply` callback, a transaction cannot be refused halfway, so do not begin a transaction while the
            # journal is unwritable.
            and not (host.storage.recorder is not None and host.storage.recorder.obstacle and host.is_atomic)
            # A backlog that is at a bound, or cannot be written, must not grow.
            and not (host.pages.table and (self.is_out_of_room or host.pages.trouble or self.members_falling_behind()))
            and not self.is_declared_full
        )

    @override
    def shows_room(self) -> bool:
        return (self.allowance > 0 or all(each > 0 for each in self.allowances().values())) and self.has_room()

    @override
    def renew_allowance(self) -> bool:
        """Compute how many more messages the slowest member allows, and return whether that is at least one."""
        host = self._host
        self.allowance = min(self.allowances().values(), default=EVENTS_AT_ONCE)
        if self.allowance <= 0:
            host.acknowledgements.requests.ask_the_rest(host.name, host.protocol.delivered(host.name))
        return self.allowance > 0

    @override
    def on_no_room(self) -> None:
        self.park_those_behind()

    def limit_backlog(self, size: int) -> None:
        host = self._host
        host.grants.end()
        self.given_limit = size
        host.notify()

    def declare_backlog_full(self, *, full: bool) -> None:
        host = self._host
        host.grants.end()
        self.is_declared_full = full
        host.notify()

    @property
    @override
    def obstacle(self) -> str:
        host = self._host
        # Report an unwritable journal before any other obstacle, since no other remedy helps until the disk works.
        if host.storage.unwritable:
            return host.storage.unwritable
        if host.pages.trouble:
            return f"free space on the disk: {host.pages.trouble}"
        if self.is_out_of_room:
            return self.full_backlog()
        if self.full and not self.passes_over(self.full):
            return f"{self.describe(link.peer for link in self.full)} to acknowledge"
        if members_falling_behind := self.members_falling_behind():
            return f"{self.describe(members_falling_behind)} to catch up"
        if slow := [name for name, allowed in self.allowances().items() if allowed <= 0]:
            return f"{super().obstacle}: {self.describe(slow)} must consume them"
        return "a joiner to be given the state"

    @property
    @override
    def obstacle_kind(self) -> ObstacleKind:
        host = self._host
        if host.storage.unwritable or host.pages.trouble:
            return "disk"
        return "backlog" if self.is_out_of_room else "other"

    def spend_granted(self, count: int) -> None:
        """Charge `count` messages that were sent as a batch to the send window, which a batch never exhausts."""
        self.allowance -= count

    def wait_only_for(self, members: Collection[ProcessId]) -> None:
        """Stop blocking broadcasts on full links, except for the links to `members`."""
        self.full = {link for link in self.full if link.peer in members}
