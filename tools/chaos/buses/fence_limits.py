"""The limits of the bus's fence, as "Guarantees" in docs/guide/bus.md states them. This module never asks a bus.

A process that starts during a network fault, or just after one, may not learn of some older messages. For such a
message it can get a gap. It can instead get the message, although its predecessor has handled it, if:

1. the message is at most `LATE_S` late;
2. it has met a member that could not tell it of the sender;
3. a pause, a clock that was set, or an earlier network fault has distorted what it was told.

A message that depends on no eviction can be dropped, with a gap, if:

4. an evicted bus had received it, or had missed a later cause of what it received;
5. it was held up for `FOLD_S`, and a bus was evicted;
6. the clocks differ, a bus was evicted, and the sender has not yet been told the group's timestamps;
7. its sender or its subscriber was paused for `LATE_S`, so that it seems older than the subscriber's process.

So on a healthy network, neither starts nor deploys nor wrong clocks excuse anything.
"""

import math
from typing import Final

from chaos.buses.reach import MEETING_S, SETTLING_S, TRAVEL_S, Reach
from chaos.buses.record import Life, Publication, Record

LATE_S: Final = 10.0
FOLD_S: Final = 300.0


class FenceLimits:
    """What the design of the fence lets happen in one run."""

    def __init__(self, record: Record, reach: Reach) -> None:
        self._record = record
        self._reach = reach
        self._unreported: dict[Life, int] = {}
        """For each bus, the publications from before its start of which it may not have learned in time."""
        self._fenced = 0
        """The publications of case 4."""
        self._has_evictions = False
        self._clocks_differ = any(each.kind in ("wrong-clock", "offset-clock", "pause") for each in record.plan.faults)

    def subscribed(self, life: Life) -> None:
        """Record that the first subscription of `life` has begun."""
        record = self._record
        reach = self._reach
        now = record.now()
        began = reach.trouble_began(life.started_at - SETTLING_S, now)
        if began is None:
            return
        near = [each for each in reach.running if each is not life and self._is_near(life, each)]
        has_witnesses = bool(near) and all(each.entered_at < began and not each.has_journal for each in near)
        has_healed = reach.has_healed(life.started_at - SETTLING_S, now)
        self._unreported[life] = sum(
            bit
            for bit, each in record.each(record.everything)
            if (began - SETTLING_S if has_witnesses else 0) <= each.at <= life.started_at
            and (has_healed or each.life not in near)
        )

    def _is_near(self, life: Life, other: Life) -> bool:
        return self._reach.stayed_together(life, other, max(life.started_at, other.started_at), self._record.now())

    def evicted(self, life: Life) -> None:
        """Record that `life` has joined again, and has read nothing since."""
        record = self._record
        self._has_evictions = True
        self._fenced |= life.got
        missed = 0
        for other in record.lives:
            if other is not life and (read := life.got & other.own):
                missed |= (other.got | other.own) & ((1 << read.bit_length()) - 1) & ~life.got & ~life.own
        self._fenced |= (1 << missed.bit_length()) - 1

    def may_repeat(self, life: Life, number: int) -> bool:
        """Return whether `life` may get a publication that a former process of its name has handled."""
        record = self._record
        reach = self._reach
        if not self._unreported.get(life, 0) >> number & 1:
            return False
        now = record.now()
        publication = record.publications[number]
        sender = publication.life
        met = (each for each in record.lives if each is not sender and reach.have_met(life, each, 0, now))
        has_met_a_stranger = any(
            each.has_journal or not reach.have_met(each, sender, 0, max(life.started_at, each.started_at) - TRAVEL_S)
            for each in met
        )
        is_distorted = (
            any(each.paused_s for each in record.lives)
            or life.clock_set_at > life.started_at
            or reach.has_healed(sender.started_at, life.entered_at)
        )
        return now - publication.at <= LATE_S + TRAVEL_S or has_met_a_stranger or is_distorted

    def may_report_old(self, life: Life, publications: int) -> bool:
        """Return whether `life` may get a gap now for one of `publications` that is older than its process."""
        record = self._record
        now = record.now()
        old = self._unreported.get(life, 0) & publications
        is_late = any(self._clocks_differ or now - each.at > LATE_S - TRAVEL_S for _, each in record.each(old))
        return is_late and self._reach.trouble_began(now - MEETING_S, now) is not None

    def droppable(self, life: Life, publications: int) -> int:
        """Return those of `publications` that `life` may drop with a gap, although they have reached it."""
        others = self._record.each(publications & ~self._fenced & ~life.own)
        found = sum(bit for bit, each in others if self._is_below_bound(life, each) or self._seems_old(life, each))
        return found | publications & self._fenced & ~life.own

    def _is_below_bound(self, life: Life, publication: Publication) -> bool:
        if not self._has_evictions:
            return False
        reach = self._reach
        at = publication.at
        sender = publication.life
        if self._record.now() > at + FOLD_S and not reach.have_met(life, sender, at + TRAVEL_S, at + FOLD_S):
            return True
        is_in_trouble = reach.trouble_began(at - 2 * SETTLING_S, at + TRAVEL_S) is not None
        first = self._record.last(sender.own & -sender.own)
        may_have_met_no_bus = bool(self._record.plan.journals) and at < first.at + SETTLING_S
        return self._clocks_differ and (is_in_trouble or may_have_met_no_bus)

    def _seems_old(self, life: Life, publication: Publication) -> bool:
        sender = publication.life
        paused_s = life.paused_s + sender.paused_s
        if paused_s < LATE_S - TRAVEL_S or not life.started_at < publication.at < life.started_at + paused_s + TRAVEL_S:
            return False
        if life.paused_s and not self._reach.have_met(life, sender, 0, life.paused_at - SETTLING_S):
            return True
        read = publication.past & ~sender.own
        read_at = self._record.last(read).at if read else -math.inf
        return sender.paused_at < life.entered_at + SETTLING_S and read_at < sender.woke_at
