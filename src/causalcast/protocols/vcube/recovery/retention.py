"""The clock and the memory budget of a VCube-PS process. `expiry` has the rules by which publications are dropped.

`VCubePS` calls `retain` for each new publication, and the host calls `age` at the end of each period. That call also
drives the repairs and ends the subscriptions of borrowed topics.

Invariant: once the host has set a budget, all topics together retain no more than that after each call.

A member may learn of a new subscriber late, so it retains at least the last 1,024 messages of each topic for five
minutes, up to 32 MiB in total. Each message counts as its payload plus 512 bytes, and at the limit the largest topics
are trimmed first. Each publisher's last batch stays 10 to 15 s longer, so that the delivery can be completed if that
publisher has crashed.

While the group has spare names, and for a minute after the last one has started, a named topic retains all messages of
those five minutes that fit, because a spare may be running in another partition. Ten seconds after a member
unsubscribes, only the topic's counters remain, unless a member is suspected.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from causalcast.protocols.vcube.messages import Publication
from causalcast.protocols.vcube.recovery import expiry
from causalcast.protocols.vcube.recovery.repair import Repair
from causalcast.protocols.vcube.topic import PubSubTopic, Stage
from causalcast.protocols.vcube.topology.membership import VCube

if TYPE_CHECKING:
    from causalcast.protocols.vcube.vcube_ps import VCubePS

_NO_REPAIR: Final = Repair()


class Retention:
    """Expires the publications that are retained for retransmission, periodically and to fit a memory budget."""

    __slots__ = ("_membership", "_pubsub", "_room", "budget", "period")

    def __init__(self, pubsub: VCubePS, membership: VCube) -> None:
        self._pubsub = pubsub
        self._membership = membership
        self.budget = 0
        """The most bytes that all topics together retain. It is 0, for no limit, until the host has called `age`."""
        self._room = 0
        """A lower bound on the bytes of publications that can still be retained within the memory budget."""
        self.period = 0

    def age(self, budget: int) -> None:
        """End a period, drop what has expired, and retain at most `budget` bytes from now on."""
        self.budget = budget
        self.period += 1
        agenda = self._pubsub.table.begun_agenda()
        due = agenda.due(self.period)
        for topic in due:
            if (end := self._pubsub.borrowing.end_of_loan(topic)) is not None and end <= self.period:
                self._pubsub.leave(topic)
        for topic in [topic for topic in due if _is_aging(topic)]:
            if self._pubsub.repairer.is_on and topic.stage is Stage.IN:
                self._pubsub.repairer.end_period(topic)
            if expiry.age(topic, self.period, self._membership):
                self._pubsub.table.free(topic)
        for topic in due:
            if topic.name in self._pubsub.table.topics:
                agenda.plan(topic, self._next_due_period(topic))
        retained = agenda.retained_bytes
        self._room = budget - (self._shrink(budget) if retained > budget or agenda.changed else retained)

    @property
    def can_expire(self) -> bool:
        """Whether periodic expiry may still change any topic, even if no other input arrives."""
        agenda = self._pubsub.table.begun_agenda()
        borrowed = self._pubsub.borrowing.topics
        for topic in [topic for topic in agenda.changed if not (_is_aging(topic) or topic.name in borrowed)]:
            agenda.plan(topic, None)
        return bool(borrowed) or not agenda.is_empty

    def _next_due_period(self, topic: PubSubTopic) -> int | None:
        """Return the next period at whose end expiry or repair may change `topic`, if no other input arrives."""
        following = self.period + 1
        if _is_repairing(topic):
            return following
        end_of_loan = self._pubsub.borrowing.end_of_loan(topic)
        periods = [each for each in (expiry.next_expiry(topic, self.period), end_of_loan) if each]
        return max(following, min(periods)) if periods else None

    def _shrink(self, size: int) -> int:
        """Drop retained publications until at most `size` bytes are left, and return the bytes that are left."""
        retained = expiry.shrink(self._pubsub.table.topics.values(), size, self._membership)
        self._pubsub.table.agenda.touch_shrunk()
        return retained

    def keeps_all(self, topic: PubSubTopic) -> bool:
        """Return whether to retain all publications of `topic`, since a member that has yet to start may need them."""
        spares = self._pubsub.spares
        return bool((spares.members or self.period < spares.keeps_all_until) and topic.name and self.budget)

    def retain(self, topic: PubSubTopic, publication: Publication) -> None:
        """Keep `publication` for a subscriber that may ask for it, and enforce the budget."""
        topic.retain(publication, self._membership.columns, keeps_all=self.keeps_all(topic))
        if self.budget:
            self._room -= publication.memory
            if self._room < 0:
                self._room = self.budget - self._shrink(self.budget * 3 // 4)


def _is_repairing(topic: PubSubTopic) -> bool:
    """Return whether `Repairer.end_period` has anything to do for `topic`."""
    return bool(topic.waiting or topic.aside or topic.untold & topic.view or topic.repair != _NO_REPAIR)


def _is_aging(topic: PubSubTopic) -> bool:
    """Return whether `topic` has state that periodic expiry or repair may change."""
    return bool(topic.retained or topic.stage is Stage.OUT or topic.left_for or topic.kept or _is_repairing(topic))
