"""This module judges what the subscriptions get, by guarantees 1 to 4 of docs/guide/bus.md.

A gap announces the loss of what was published before it, and of nothing later. It excuses no duplicate, and no message
that comes after its effects. A wrong clock by itself excuses nothing, and neither does the reason that a gap gives.
"""

from dataclasses import dataclass
from functools import reduce
from operator import or_
from typing import Final, override

from chaos.buses.fence_limits import FenceLimits
from chaos.buses.reach import MEETING_S, SETTLING_S, Reach
from chaos.buses.record import READ_TOPICS, Life, Publication, Record
from chaos.buses.successors import Successors
from chaos.groups.plan import OVERLAYS

OLDER_MESSAGE: Final = "a subscriber has started while older messages were held up"
FENCED_MESSAGE: Final = "a message was held up beside an eviction or a pause"
REPLACED_PARTITION: Final = "the members of the other partition were replaced"


@dataclass(eq=False)
class Reader:
    """What one subscription has got."""

    life: Life
    topics: tuple[str, ...]
    entered_at: float
    earlier: int
    """What was published before it was entered. It is not owed these, but may get them."""
    got: int = 0
    known: int = 0
    """The past of all that it has got."""
    announced: int = 0
    """What was published before its last gap."""

    @override
    def __str__(self) -> str:
        return f"a reader of {' and '.join(self.topics)} at {self.life.label}"


class Readers:
    """The subscriptions of a run."""

    def __init__(self, record: Record, reach: Reach) -> None:
        self._record = record
        self._reach = reach
        self._fence_limits = FenceLimits(record, reach)
        self._successors = Successors(record, reach)
        self.admissions: set[str] = set()
        """The documented causes that the gaps of this run may have had."""
        self.lasting: list[Reader] = []
        """For each bus, the subscription that it keeps until its end."""
        self._archives: list[Reader] = []
        self._archived_ids: set[tuple[str, str]] = set()
        """The name of each archive, with each id that it has got."""

    def begin(self, life: Life, topics: tuple[str, ...], *, is_lasting: bool) -> Reader:
        """Record that a subscription was entered."""
        reader = Reader(life, topics, self._record.now(), self._record.everything)
        if is_lasting:
            self.lasting.append(reader)
            self._fence_limits.subscribed(life)
        return reader

    def begin_archive(self, life: Life) -> Reader:
        """Record that a member with a journal has begun to read."""
        self._archives.append(self.begin(life, READ_TOPICS, is_lasting=False))
        return self._archives[-1]

    def archived(self, reader: Reader, number: int, topic: str, message_id: str) -> None:
        """Judge a message that the member with a journal has got. It has no fence, so only its group orders for it."""
        record = self._record
        bit = 1 << number
        record.counts["archived"] += 1
        if topic != record.publications[number].topic:
            record.fail("topic", f"{reader} got {record.describe(bit)} as a message of {topic}")
        if bit & reader.got:
            record.fail("twice", f"{reader} got {record.describe(bit)} again")
        elif bit & reader.life.handled_before:
            record.counts["duplicates from a journal"] += 1
            if self._has_archive_stayed():
                record.fail(
                    "journal repeats", f"{reader} got {record.describe(bit)}, which a former process has handled"
                )
        elif (reader.life.name, message_id) in self._archived_ids:
            record.fail("id", f"{reader} got {record.describe(bit)} with the id {message_id} of another message")
        self._archived_ids.add((reader.life.name, message_id))
        reader.got |= bit
        reader.life.got |= bit

    def took(self, reader: Reader, number: int, topic: str) -> None:
        """Judge a message that `reader` has got."""
        record = self._record
        life = reader.life
        publication = record.publications[number]
        bit = 1 << number
        record.counts["deliveries"] += 1
        if topic != publication.topic or topic not in reader.topics:
            record.fail("topic", f"{reader} got {record.describe(bit)} as a message of {topic}")
        if bit & reader.got:
            record.fail("twice", f"{reader} got {record.describe(bit)} again")
        elif bit & reader.known:
            record.fail("order", f"{reader} got {record.describe(bit)} after a message that depends on it")
        if bit & life.handled_before:
            record.counts["duplicates after a restart"] += not bit & life.got
            if not self._fence_limits.may_repeat(life, number):
                record.fail("old message", f"{reader} got {record.describe(bit)}, which a former process has handled")
        if causes := publication.past & self._lacking(reader) & ~reader.announced:
            what = f"{record.describe(bit)}, and before it neither a gap nor {record.describe(causes)}"
            record.fail("answer first", f"{reader} got {what}")
        reader.got |= bit
        reader.known |= publication.past
        life.got |= bit
        order = record.order_of(topic)
        life.seen[order] = life.seen.get(order, 0) | publication.past | bit

    def took_gap(self, reader: Reader, reason: str, *, has_overflowed: bool) -> None:
        """Judge a gap. It needs a full queue, a message without a holder, or a process in doubt that it concerns.

        Any other gap counts as needless, and fails the run unless the manual admits it.
        """
        record = self._record
        record.counts["gaps"] += 1
        record.note(f"{reader} got a gap: {reason}")
        admissions = self._admissions(reader)
        self.admissions |= admissions
        if not (has_overflowed or self._may_lack_something(reader)):
            record.counts["needless gaps"] += 1
            if not admissions:
                record.fail("needless gap", f"{reader} got a gap: {reason}")
        reader.announced = record.everything

    def _admissions(self, reader: Reader) -> set[str]:
        unread = self._record.in_topics(reader.topics) & ~reader.got
        cases = {
            OLDER_MESSAGE: self._fence_limits.may_report_old(reader.life, unread),
            FENCED_MESSAGE: self._fence_limits.droppable(reader.life, self._lacking(reader)),
            REPLACED_PARTITION: self._successors.allow_a_gap(reader.life),
        }
        return {name for name, holds in cases.items() if holds}

    def joined_again(self, life: Life) -> None:
        """Judge that the bus of `life` has been out of its group."""
        self._record.counts["rejoins"] += 1
        if life not in self._reach.in_doubt():
            self._record.fail("evicted", f"{life.label} had to join again, although nobody had a reason to give it up")
        self._reach.joined_again()
        self._fence_limits.evicted(life)

    def judge_losses(self, overflowed: set[Reader]) -> None:
        """Judge what the running processes lack, when nothing is on its way any more."""
        record = self._record
        doubted = self._reach.ever_in_doubt
        steady = sum(life.own for life in record.lives if life not in doubted and not life.end)
        for reader in self.lasting:
            if reader.life.end:
                continue
            lacking = self._lacking(reader)
            dropped = lacking & steady if reader.life not in doubted and reader not in overflowed else 0
            record.counts["needless drops"] += dropped.bit_count()
            if dropped := dropped & ~self._fence_limits.droppable(reader.life, dropped):
                what = record.describe(dropped)
                record.fail("majority", f"{reader} lacks {what}, although neither could have been given up")
            unreported = lacking & ~reader.announced
            record.counts["unreported losses"] += unreported.bit_count()
            if unreported and (owed := unreported & self._successors.owed_a_gap(reader.life)):
                what = f"{record.describe(owed)}, although it has met the successors of the other partition"
                record.fail("silent deploy", f"{reader} got neither a gap nor {what}")
            for bit, publication in record.each(unreported):
                ends = {life.end for life in record.lives if life is publication.life or life.got & bit}
                if "" in ends:
                    record.fail(
                        "lost", f"{reader} got neither a gap nor {record.describe(bit)}, which a running bus has"
                    )
                elif ends == {"quiet"}:
                    what = f"{record.describe(bit)}, and all that had it have closed quietly"
                    record.fail("silent close", f"{reader} got neither a gap nor {what}")
        for name in {each.life.name for each in self._archives if self._has_archive_stayed()}:
            readers = [each for each in self._archives if each.life.name == name]
            lacking = record.in_topics(READ_TOPICS) & steady & ~reduce(or_, (each.got for each in readers))
            if lost := sum(bit for bit, each in record.each(lacking) if self._was_archived(readers[0], each)):
                record.fail("journal loses", f"no process of {name} got {record.describe(lost)}")

    def _was_archived(self, first: Reader, publication: Publication) -> bool:
        """Return whether the sender of `publication` had had time to learn of the archive's first subscription."""
        since = max(first.entered_at, publication.life.entered_at)
        is_known = self._reach.stayed_together(first.life, publication.life, since, since + SETTLING_S / 3)
        return is_known and publication.at > since + SETTLING_S / 3

    def _has_archive_stayed(self) -> bool:
        """Return whether no member with a journal can have been evicted, or have been in a second group."""
        return not any(life.has_journal for life in self._reach.ever_in_doubt)

    def judge_probes(self, probes: int) -> None:
        """Judge that every running process has got `probes`. A gap is no excuse."""
        for reader in (*self.lasting, *self._archives):
            if not reader.life.end and (lacking := probes & self._record.in_topics(READ_TOPICS) & ~reader.got):
                self._record.fail("apart", f"after all faults, {reader} does not get {self._record.describe(lacking)}")

    def are_lost(self, publications: int, at: float) -> bool:
        """Return whether a reader that ran on long after a time has got neither one of `publications` nor a gap."""
        staying = (each for each in self.lasting if min(each.life.closing_at, each.life.ended_at) > at + MEETING_S)
        return any(self._lacking(reader) & ~reader.announced & publications for reader in staying)

    def _lacking(self, reader: Reader) -> int:
        return self._record.in_topics(reader.topics) & ~reader.earlier & ~reader.got

    def _has_outlived_holders(self, reader: Reader) -> bool:
        """Return whether the bus of `reader` lacks a message, and all processes have ended that knew it and had it."""
        reach = self._reach
        owed = sum(self._lacking(each) for each in self.lasting if each.life is reader.life)
        ended = sum(life.own for life in self._record.lives if life.end)
        return any(
            not any(life.got & bit and reach.have_met(life, reader.life, 0, each.at) for life in reach.running)
            for bit, each in self._record.each(owed & ended & self._record.in_topics(reader.topics))
        )

    def _may_lack_something(self, reader: Reader) -> bool:
        record = self._record
        in_doubt = self._reach.in_doubt()
        if reader.life in self._reach.ever_outside and self._has_outlived_holders(reader):
            return True
        if reader.life in in_doubt or not in_doubt:
            return bool(in_doubt)
        # An overlay cannot tell the topic of a message that it lacks.
        relevant = record.everything if record.plan.system in OVERLAYS else record.in_topics(reader.topics)
        of_others = sum(life.own for life in record.lives if life.end or life in self._reach.ever_outside)
        return bool(relevant & of_others & ~reader.got)
