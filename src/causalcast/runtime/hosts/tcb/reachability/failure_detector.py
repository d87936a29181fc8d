"""The failure detector of TCB notices silent members, and decides whom this member wants evicted.

Silence alone evicts nobody unless `evict_after` is set. Otherwise this member only votes, and the protocol evicts a
member once a majority has voted against it. So a minority partition cannot evict the majority. A member
that a relay or the collector reaches is not silent. A bus also evicts without a majority, see `protocols.unattended`.

Only the time in which this member is connected to a majority counts against a silent member, and the count restarts
whenever the majority is lost. For example, a is partitioned off for 55 s, and b's network link fails just before a
returns. By then a has not heard b for 55 s, but that says nothing about b. So a gives b a whole grace period from its
own return on. Likewise, when a partition heals, the first members that reconnect do not evict the members whose links
come up a second later.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING

from causalcast.model import ProcessId
from causalcast.model.roster import member_name
from causalcast.protocols.unattended import members_to_evict
from causalcast.runtime.hosts.settings import Settings
from causalcast.runtime.hosts.tcb.reachability.collector import Subscription
from causalcast.runtime.hosts.tcb.reachability.last_heard import LastHeard
from causalcast.runtime.journal.inputs import Suspected, Voted, Withdrawn
from causalcast.runtime.limits import (
    ABSENT_S,
    BUS_FORMER_MEMBERS,
    BUS_OPEN_EVICTIONS,
    CALM_S,
    COLLECTED_MEMBERS,
    DETECTIONS,
    SILENCE_S,
)
from causalcast.runtime.transport.identity import is_expected_back, is_stateless

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.core import MemberCore


def is_patient(settings: Settings) -> bool:
    """Return whether no eviction timeout is below `SILENCE_S`, which leaves time to resume suspended heartbeats."""
    return min(settings.grace_period or SILENCE_S, settings.evict_after or SILENCE_S) >= SILENCE_S


class FailureDetector:
    """Polls the other members' silence periodically, in O(members), and drives the host's `tick`.

    The group is *calm* while all members are heard, none joins or leaves, and no component of the host has pending
    work. The polls then share the wake-up of the heartbeats. Any event that can end the calm must call `poll_soon`.
    """

    def __init__(
        self,
        host: MemberCore,
        last_heard: LastHeard,
        subscription: Subscription,
        on_poll: Callable[[], None],
        is_out_of_room: Callable[[], bool],
        has_work: Callable[[], bool],
    ) -> None:
        self._has_work = has_work
        self._is_calm = False
        self._last_heard = last_heard
        self._subscription = subscription
        self._on_poll = on_poll
        self._is_out_of_room = is_out_of_room
        self.silent: dict[ProcessId, float] = {}
        """The members that were not heard for longer than `_suspect_after_s`, each with its seconds of silence."""
        self.unheard: set[ProcessId] = set()
        """The peers whose link was down or had missed heartbeats at the last poll."""
        self.needs_no_majority = False
        """Whether this member is a bus, and at the last poll no other member had a journal or a state."""
        self._host = host
        self._mesh = host.mesh
        self._settings = host.settings
        self._silence: dict[ProcessId, float] = {}
        """The seconds of silence of every member and joiner, counting only time in which this process was running."""
        self._inherited: dict[ProcessId, float] = {}
        """On a bus: how long each member had been silent when this member joined, kept until it connects.

        Without these times, a dead member would never be evicted in a group where no process lives as long as the grace
        period.
        """
        self._looked = 0.0
        self._returned_at = -math.inf
        """When a silent member last became reachable again."""
        self._ticking: asyncio.TimerHandle | None = None
        self._suspect_after_s = min(SILENCE_S, host.settings.grace_period or SILENCE_S)
        self._absence: dict[ProcessId, float] = {}
        """For each silent member that a majority could evict now, the seconds of silence that count against it."""
        self._step = min(self._suspect_after_s / 2, host.settings.evict_after or SILENCE_S) / DETECTIONS
        self._pause = self._step
        """The longest time until the failure detector's next poll. It exceeds `_step` only while all peers are well."""

    def start(self) -> None:
        """Start polling the members' silence periodically."""
        self._looked = asyncio.get_running_loop().time()
        self._poll()

    def stop(self) -> None:
        """Stop polling the members' silence."""
        self._is_calm = False
        if self._ticking is not None:
            self._ticking.cancel()

    def poll_soon(self) -> None:
        """Cut a long pause between polls short, because an event may have changed the members' state."""
        if self._is_calm and self._ticking is not None:
            self._is_calm = False
            self._ticking.cancel()
            self._ticking = asyncio.get_running_loop().call_later(self._step, self._poll)

    @property
    def postpones_a_vote(self) -> bool:
        """Whether a majority was regained so recently that a silent member may still be about to return."""
        return any(seconds <= self._suspect_after_s for seconds in self._absence.values())

    def total_silence(self) -> dict[ProcessId, float]:
        """Return each silent member's seconds of silence, including the time counted before this member joined."""
        names = (*self._inherited, *self.silent)
        return {name: self._inherited.get(name, 0.0) + self._silence.get(name, 0.0) for name in names}

    def inherit(self, silence: Mapping[ProcessId, float]) -> None:
        """Continue counting the members' silence from the values of the member that admits this joiner."""
        self._inherited = dict(silence)

    def _poll(self) -> None:
        host = self._host
        loop = asyncio.get_running_loop()
        self._ticking = loop.call_later(self._step, self._poll)
        now = loop.time()
        # Do not count time in which this process was itself stopped or busy as the other members' silence.
        passed = min(now - self._looked, self._pause + self._step)
        self._looked = now
        self._pause = self._step
        self._is_calm = False
        if not host.membership.is_member:
            return
        protocol = host.protocol
        present = protocol.active_members()
        incarnations = map(self._mesh.book.incarnation, present)
        self.needs_no_majority = self._settings.policy.evicts_without_quorum and all(map(is_stateless, incarnations))
        joiners = list(filter(protocol.waits, {*self._mesh.links, *protocol.gauges.joiners}))
        silence, self.unheard = self._last_heard.survey((*protocol.known, *joiners))
        before = self._silence
        self._silence = {name: min(before.get(name, 0.0) + passed, silence[name]) for name in (*present, *joiners)}
        for name in [name for name in joiners if self._silence[name] > self._suspect_after_s]:
            host.perform(Withdrawn(name))
        were_silent = self.silent
        self._announce(present)
        self._count_absences(were_silent, passed)
        self._judge(present)
        self._on_poll()
        pause = self._calm_pause(max(silence.values(), default=0.0))
        if pause > self._step and not self._ticking.cancelled():
            self._pause = pause
            self._is_calm = True
            self._ticking.cancel()
            self._ticking = self._mesh.timers.call_within(pause, self._poll)

    def _calm_pause(self, longest_silence: float) -> float:
        """Return how long the next poll may be delayed, or 0 if the group needs frequent polls."""
        protocol = self._host.protocol
        if not protocol.gauges.is_steady or protocol.awaits_causes or self._has_work():
            return 0.0
        if self._subscription.covers_all:
            return min(CALM_S, self._suspect_after_s - longest_silence)
        # Keep polling often in a large group, where one member is about to start relaying all heartbeats. Also do so
        # with short eviction timeouts, where this member must notice when it was suspended itself.
        if self.unheard or len(self._mesh.links) + 1 >= COLLECTED_MEMBERS or not is_patient(self._settings):
            return 0.0
        # Poll again when the longest silence of a peer could reach `ABSENT_S`. In the worst case, more frequent polls
        # would notice missed heartbeats no sooner.
        return ABSENT_S + self._step - longest_silence

    def _announce(self, present: list[ProcessId]) -> None:
        """Update `silent`, and tell the application and the log who has become silent or is back."""
        host = self._host
        before = self.silent
        self.silent = {name: self._silence[name] for name in present if self._silence[name] > self._suspect_after_s}
        unstarted = {name for name in self.silent if not self._has_started(name)}
        for name in sorted(unstarted.difference(before)):
            host.log(logging.INFO, f"waits for {name}, which has not started yet")
        if (news := host.liveness.announce_suspicions(unstarted)) is not None:
            for name in news.silent:
                host.log_news(
                    f"{name} is silent: nothing was received for {self.silent[name]:.0f} s; the messages that it "
                    "lacks are kept"
                )
            for name in news.back:
                self._returned_at = self._looked
                host.log_news(f"{name} is back")

    def _count_absences(self, were_silent: Collection[ProcessId], passed: float) -> None:
        """Add the `passed` seconds to the absence of each silent member that a reachable majority could evict."""
        silent = frozenset(self.silent)
        before = self._absence
        self._absence = {
            name: before.get(name, 0.0) + passed if name in were_silent else seconds
            for name, seconds in self.silent.items()
            if self._host.protocol.could_outvote(name, silent)
        }

    def _has_started(self, name: ProcessId) -> bool:
        mesh = self._mesh
        return bool(mesh.book.incarnation(name) or mesh.refusal(name) or self._host.protocol.delivered(name))

    def _judge(self, present: list[ProcessId]) -> None:
        """Evict the members that need no vote, and bring this member's vote up to date."""
        host = self._host
        evict_after = self._settings.evict_after
        for name in present:
            if evict_after is not None and self._silence[name] > evict_after and host.protocol.accepts(name):
                host.log(
                    logging.WARNING, f"nothing was received from {name} for {self._silence[name]:.1f} s: it is evicted"
                )
                host.perform(Suspected(name))
        own_name = member_name(host.name)
        for name in [name for name in present if own_name in name]:
            # Evict other members that have this member's name. A clone and its original may join at once, and a member
            # that reconnects may announce an abandoned join of an earlier process with this name.
            has_same_name = member_name(name) == own_name and host.protocol.listens_to(name)
            # Of two connected members with one name, only the smaller identity evicts, so that they do not evict each
            # other.
            prevails = name in self.silent or (host.name < name and self._mesh.is_connected(name))
            if has_same_name and prevails:
                host.log(logging.WARNING, f"{name} has the same name: it is evicted")
                host.perform(Suspected(name))
        for name in [name for name in self._inherited if name not in present or self._mesh.is_connected(name)]:
            del self._inherited[name]
        if self.needs_no_majority and (self.silent or self.unheard):
            self._evict_silent()
        self._vote()

    def _evict_silent(self) -> None:
        """On a bus, evict without a vote the silent members whose grace period or buffer space has run out."""
        host = self._host
        protocol = host.protocol
        is_stalled = len(protocol.present()) - len(protocol.active_members()) >= BUS_OPEN_EVICTIONS
        is_full = is_stalled or len(protocol.gone) >= BUS_FORMER_MEMBERS or self._is_out_of_room()
        grace_s = self._settings.grace_period
        # While too many evictions are pending, use the shorter timeout `ABSENT_S`. The evictions complete only if the
        # last dead member is evicted before another member dies.
        absent = [name for name in self.unheard if is_stalled and self._silence.get(name, 0.0) > ABSENT_S]
        silence = {name: self._silence[name] + self._inherited.get(name, 0.0) for name in {*self.silent, *absent}}
        # Restart the wait before evictions whenever a member reconnects, since it may have been connected to the silent
        # members until now. The reconnected member would adopt their eviction, and spread that eviction to a majority
        # partition that still counts it as a member.
        waited = {name: min(seconds, self._looked - self._returned_at) for name, seconds in silence.items()}
        expected = {name for name in silence if is_expected_back(self._mesh.book.incarnation(name))}
        for name in members_to_evict(waited, expected, is_full=is_full, grace_s=grace_s):
            if protocol.listens_to(name):
                host.log_news(f"evicts {name}, from which nothing was received for {silence[name]:.0f} s")
                host.perform(Suspected(name))
        self._absence = {name: seconds for name, seconds in self._absence.items() if protocol.listens_to(name)}

    def _vote(self) -> None:
        """Update this member's vote to the set of silent members that it wants evicted."""
        host = self._host
        voted = host.protocol.own_vote
        wanted = set(filter(self._wants_evicted, self._absence))
        if wanted != voted:
            for name in sorted(wanted.difference(voted)):
                if not self._settings.policy.has_operator:
                    host.log_news(f"votes to evict {name}")
                else:
                    host.log(logging.WARNING, f"votes to evict {name}; without a majority, `causalcast evict` decides")
            host.perform(Voted(sorted(wanted)))

    def _wants_evicted(self, name: ProcessId) -> bool:
        """Return whether this member votes against the silent member `name`."""
        host = self._host
        grace = self._settings.grace_period
        seconds = self._absence[name]
        if grace is None or seconds <= self._suspect_after_s:
            return False
        is_overdue = seconds > grace and not is_expected_back(self._mesh.book.incarnation(name))
        if is_overdue or self._is_out_of_room():
            return True
        # Support another member's vote, since only members that send fill their backlog, and they need a majority.
        return any(voter != host.name for voter in host.protocol.voters_against(name))
