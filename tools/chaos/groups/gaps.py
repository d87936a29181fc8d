"""The reasons for which the manual lets a member miss a message that it is owed. Any other gap is a failure.

A fault alone is no reason: the message must have passed a bound of what members keep, or have no holder in reach.

| Page in docs/protocols | Reason |
|---|---|
| tcb | None. |
| overlays, A member was away | A fault has held the message up until it was too old, or too many had followed. |
| overlays, Events | Neither bound applies before a second member has the message, however long its sender is alone. |
| overlays, the promise of `merge` | A member has restored its effect from a journal, or has just merged it. |
| locamu, Guarantees | A fault has held the message up while more was sent than a node keeps. |
| vcube-ps, When something fails | The member has subscribed during an outage, and nobody retains the message. |
| the same | As before with an older message, and a member that has subscribed later cannot send it. |
| the same | A backlog was lost with its member, or has overflowed, and no subscriber in reach retains the message. |
| the same | A member with a backlog may have been silent for a minute, and nobody in reach retains the message. |
| the same | The only subscribers that have the message have held it back for a lost cause, until just now. |
| the same | Its application was stuck while more was sent than its queue holds. |

Add a reason only together with its sentence in the manual.
Load is no fault here, and neither is a line that is fast enough to pace the senders.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, Final

from causalcast.protocols.locamu import locamu
from causalcast.protocols.overlay.history.retention import DEFAULT_RETENTION
from causalcast.protocols.vcube.messages import BYTES_PER_PUBLICATION
from causalcast.runtime import limits
from chaos.groups.plan import ABSENCES, CUTS, DEPARTURES, FAST_LINE, LOADS, OVERLAYS, RESTARTS, TURNOVER, Fault, Plan

if TYPE_CHECKING:
    from chaos.groups.oracle import Life, Oracle, Sent

OVERLAY_KEEPS_S: Final = 150.0
CUBE_KEEPS_S: Final = 290.0
"""Five minutes, less two of the periods in which publications age."""
GAP_DELAY_S: Final = 10.0
"""On VCube-PS a gap comes up to two periods after the last answer."""
CUBE_WAITS_S: Final = 60.0
"""For so long a subscriber waits for a cause that a silent member may have."""
FRAMES_PER_STEP: Final = 4
"""On VCube-PS, a publication or a change of a subscription puts at most so many frames on one link."""
PASSING_S: Final = 5.0
"""Within this time a merged state reaches the next member."""
_SILENCING: Final = (*ABSENCES, "one-way", "crash", "power")
_SEPARATING: Final = (*_SILENCING, *RESTARTS, *DEPARTURES, *TURNOVER, "loss", "hung-disk")
"""A member whose disk hangs ends its connections."""
AFTERMATH_S: Final = 60.0
"""For so long after a fault, members may still be looking for each other."""


class GapReasons:
    """The gaps that the faults so far allow."""

    def __init__(self, plan: Plan, oracle: Oracle, now: Callable[[], float]) -> None:
        self.restored = 0
        """The messages that members of an overlay may have had from their journals at a start."""
        self.subscribed_at: dict[str, float] = {}
        """By topic, when the latest subscription became complete."""
        self.subscription_changes: list[float] = []
        """When any member has asked for a topic, or given one up."""
        self.lives: dict[str, Life] = {}
        """By name, the lives that have not ended."""
        self._life_ended_at = -math.inf
        self._gap_at: dict[str, float] = {}
        """By name, when a member has last been told of a gap."""
        self._merges: list[tuple[float, str, int]] = []
        """The recent merges of an overlay: when, by whom, and of which messages."""
        self._is_overlay_under_faults = plan.system in OVERLAYS and bool(plan.faults)
        self._unarrived = 0
        """The messages of an overlay that only their senders are known to have."""
        self._arrived_at: dict[int, float] = {}
        """For each of the others, when a second member has got it."""
        self._overtaken: dict[int, int] = {}
        """For each message of an overlay, the earlier ones that some member lacked when it was sent."""
        self._plan = plan
        self._oracle = oracle
        self._now = now
        self._ends: dict[Fault, float] = {}
        """The faults that have begun, in that order, each with the end of its aftermath."""

    def began(self, fault: Fault) -> None:
        """Record that `fault` strikes now."""
        if fault.kind not in LOADS and not (fault.kind == "slow-line" and fault.size >= FAST_LINE):
            self._ends[fault] = math.inf

    def ended(self, fault: Fault) -> None:
        """Record that `fault` is over. A lost member stays absent."""
        if fault in self._ends and fault.kind != "loss":
            self._ends[fault] = self._now() + AFTERMATH_S

    def sent(self, number: int) -> None:
        """Record that the message with this `number` is sent now."""
        if self._is_overlay_under_faults:
            self._unarrived |= 1 << number
            self._overtaken[number] = reduce(or_, (self._oracle.lacks(each, "") for each in self.lives.values()), 0)

    def arrived(self, messages: int) -> None:
        """Record that a member has `messages`, which others have sent."""
        for number in _numbers(messages & self._unarrived):
            self._arrived_at[number] = self._now()
        self._unarrived &= ~messages

    def life_ended(self, life: Life) -> None:
        """Record that `life` has lost its state now."""
        self.lives.pop(life.name, None)
        self._life_ended_at = self._now()

    def judge(self, life: Life, missed: int) -> None:
        """Fail unless `life` has a reason to miss the messages `missed`, of which the newest needs the best one.

        With a state, the oldest decides, since a merge brings the newer ones along.
        """
        self._gap_at[life.name] = self._now()
        if missed and self._plan.has_state and self._plan.system in OVERLAYS and self._is_passed_on(life, missed):
            return
        if not missed or missed & self.restored:
            return
        oracle = self._oracle
        number = (missed & -missed if self._plan.has_state else missed).bit_length() - 1
        sent = oracle.messages[number]
        oracle.counts["gaps judged"] += 1
        if not self._has_reason(life, sent, number):
            what = f"{oracle.describe(1 << number)}, sent {self._now() - sent.at:.0f} s ago"
            oracle.fail("gap", f"{life.identity} has no reason to miss {missed.bit_count()} messages, such as {what}")

    def _is_passed_on(self, life: Life, missed: int) -> bool:
        """Record a merge, and return whether other members have just merged all of `missed`. Those were judged."""
        now = self._now()
        self._merges = [each for each in self._merges if now - each[0] <= PASSING_S]
        first_hand = missed
        for _, identity, merged in self._merges:
            if identity != life.identity:
                first_hand &= ~merged
        self._merges.append((now, life.identity, missed))
        return not first_hand

    def _has_reason(self, life: Life, sent: Sent, number: int) -> bool:
        system = self._plan.system
        if system == "tcb-dynamic" or all(end < sent.at for end in self._ends.values()):
            return False
        if system in OVERLAYS:
            return self._has_left_an_overlay(sent, number)
        # Older messages fill a node too, if it keeps them for an absent one.
        since = self._last_calm(sent.at)
        sizes = [each.size for each in self._oracle.messages if each.at >= since]
        if system == "locamu":
            return sum(sizes) + len(sizes) * locamu.BYTES_PER_COPY > locamu.KEPT_BYTES
        return self._has_left_a_cube(life, sent, number, since, sizes)

    def _has_left_an_overlay(self, sent: Sent, number: int) -> bool:
        """Return whether the members that have had `sent` need not keep it any more."""
        last_end = max(self._ends.values())
        # After any other fault, a neighbour may have confirmed the message and never shown it, or seemed to be dead.
        is_only_cut = all(fault.kind in CUTS or end < sent.at for fault, end in self._ends.items())
        if is_only_cut and number not in self._arrived_at:
            return False
        kept_from = self._arrived_at[number] if is_only_cut else sent.at
        if min(self._now(), last_end) - kept_from >= OVERLAY_KEEPS_S:
            return True
        messages = self._oracle.messages
        followers = [*range(number, len(messages)), *_numbers(self._overtaken[number])]
        kept = DEFAULT_RETENTION
        return len(followers) > 2 * kept.messages or sum(messages[each].size for each in followers) > kept.payload_bytes

    def _has_left_a_cube(self, life: Life, sent: Sent, number: int, since: float, sizes: list[int]) -> bool:
        """Return whether nobody in reach of `life` need have `sent`, after messages of these `sizes` since a time."""
        age_s = self._now() - sent.at
        memory = sum(sizes) + len(sizes) * BYTES_PER_PUBLICATION
        if self._stuck_s(life.name, since) >= limits.STUCK_S and memory > limits.QUEUED_BYTES:
            return True
        if self.subscribed_at[sent.topic] > sent.at:
            age_s = self._now() - since
        has_subscribed_in_outage = self._oracle.messages[life.since[sent.topic]].at >= since and self._was_outage_since(
            since
        )
        steps = len(sizes) + sum(at >= since for at in self.subscription_changes)
        may_lose_backlog = self._life_ended_at >= since or FRAMES_PER_STEP * steps >= limits.RESEND_FRAMES
        holders = [each for each in self.lives.values() if (each.has & ~each.doubtful) >> number & 1]
        has_waited_in_vain = self._has_waited_in_vain(sent)
        if may_lose_backlog or has_waited_in_vain:
            holders = [each for each in holders if not self._were_just_apart(life.name, each.name)]
        if may_lose_backlog:
            holders = [each for each in holders if not self._has_just_held_back(each, sent)]
        is_held = any(each.since.get(sent.topic, math.inf) <= number for each in holders)
        is_retained = is_held and age_s < CUBE_KEEPS_S and memory <= limits.RETAINED_BYTES
        return (has_subscribed_in_outage or may_lose_backlog or has_waited_in_vain) and not is_retained

    def _was_outage_since(self, since: float) -> bool:
        """Return whether some members may have been out of each other's reach. Slow disks and readers do not count."""
        return any(end >= since for fault, end in self._ends.items() if fault.kind in _SEPARATING)

    def _has_waited_in_vain(self, sent: Sent) -> bool:
        """Return whether an absence goes on that has lasted `CUBE_WAITS_S` since `sent`."""
        starts = (fault.at for fault, end in self._ends.items() if fault.kind in _SILENCING and end == math.inf)
        return any(self._now() - max(start, sent.at) >= CUBE_WAITS_S for start in starts)

    def not_retained_by(self, life: Life) -> int:
        """Return the publications that `life` on VCube-PS need not retain: old ones, and those of former topics."""
        messages = self._oracle.messages
        if sum(each.size + BYTES_PER_PUBLICATION for each in messages) > limits.RETAINED_BYTES:
            return -1
        return sum(
            1 << number
            for number, sent in enumerate(messages)
            if self._now() - sent.at >= CUBE_KEEPS_S or life.since.get(sent.topic, math.inf) > number
        )

    def _were_just_apart(self, one: str, other: str) -> bool:
        """Return whether two members may have been silent to each other when a repair that ends now asked around."""
        for fault, end in self._ends.items():
            if fault.kind in _SILENCING and end - AFTERMATH_S > self._now() - GAP_DELAY_S:
                struck = (one in fault.names) + (other in fault.names)
                if struck == 1 or (struck and fault.kind not in CUTS):
                    return True
        return False

    def _has_just_held_back(self, holder: Life, sent: Sent) -> bool:
        """Return whether `holder` may still have waited for a lost cause of `sent` when a repair asked it."""
        return bool(sent.causes & holder.missed) and self._now() - self._gap_at[holder.name] < GAP_DELAY_S

    def _last_calm(self, at: float) -> float:
        """Return the latest time up to `at` at which no fault had an effect."""
        for fault, end in reversed(self._ends.items()):
            if end >= at:
                at = min(at, fault.at - limits.SILENCE_S)
        return at

    def _stuck_s(self, name: str, since: float) -> float:
        own = (fault for fault, end in self._ends.items() if name in fault.names and end >= since)
        return sum(fault.seconds for fault in own if fault.kind in ("stuck", "freeze"))


def _numbers(messages: int) -> Iterator[int]:
    while messages:
        lowest = messages & -messages
        yield lowest.bit_length() - 1
        messages ^= lowest
