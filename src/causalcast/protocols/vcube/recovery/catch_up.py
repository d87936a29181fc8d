"""Catching up between a new subscriber and a member that was suspected while the subscription was made.

A subscription is completed without waiting for a suspected member. If that member is alive, it may not know of the
subscriber, and neither publishes nor forwards to it. So the new subscriber S

* lists the members that were not waited for when it queries all members (`Notice.missing`). All members then treat the
  listed ones as suspected for this topic: they are sent each publication once but not relied on to forward it, and
  their own publications go through their heir, who knows S.
* counts the listed members as subscribers until they decline.
* tells each of them, once it is complete, since when it subscribes (`Since`). Say that b was unreachable, and has
  published b:1 to b:3 meanwhile. When the `Since` arrives, b sends those that it retains (`Missed`), and then the
  subscribers that it knows (`Aware`). If b:1 is no longer retained, S skips it together with its causes, and names all
  that in a `Gap` before it delivers b:2. Then S asks everybody again, without naming b. On sockets that waits until b
  subscribes.
* queries all members again, too, if a publication of a listed member that it suspects waits for another such
  publication. If no member has the missing one, it was lost with its publisher, or had reached everyone before the
  subscription. The publications that wait for it are set aside, and are not delivered unless it arrives after all.

`VCubePS` hands the three messages to this part, and `repairer` uses the same exchange. The state is in each topic, in
`PubSubTopic.unaware`. Invariant: a publication that is skipped is named in a `Gap` before any later one is delivered.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from causalcast.model import Gap, MembershipChanged
from causalcast.protocols.port import Port
from causalcast.protocols.vcube.incarnations import NOTICE_BITS, first_notice, origin_of
from causalcast.protocols.vcube.messages import (
    ASK,
    SUB,
    UNASKED,
    Ack,
    Aware,
    Missed,
    Since,
    check_entries,
    check_number,
    check_publication,
    check_topic,
    gather,
)
from causalcast.protocols.vcube.topic import PubSubTopic, Stage
from causalcast.protocols.vcube.topology.membership import VCube
from causalcast.protocols.vcube.topology.waves import Wave, members_of

if TYPE_CHECKING:
    from causalcast.protocols.vcube.vcube_ps import VCubePS

_NO_WAVE: Final = 0
"""A broadcast number that matches no broadcast, since real ones are numbered from 1."""


class CatchUp:
    """Both ends of the exchange (`Since`, `Missed`, `Aware`) by which a subscriber fetches missed publications."""

    __slots__ = ("_membership", "_port", "_pubsub")

    def __init__(self, pubsub: VCubePS, port: Port, membership: VCube) -> None:
        self._pubsub = pubsub
        self._port = port
        self._membership = membership

    def late_ack(self, ack: Ack, slot: int) -> None:
        """Use a late acknowledgement of a subscription, from a member that was not waited for as it was suspected."""
        if ack.kind != SUB or not ack.found:
            return
        membership = self._membership
        if slot != membership.slot:
            # Clear the broadcast number before relaying the answer, or the subscriber would mistake it for this
            # process's own acknowledgement.
            self._port.send((membership.roster.names[slot],), replace(ack, number=_NO_WAVE))
            return
        topic = self._pubsub.table.get(ack.topic)
        if topic is not None and topic.viewing:
            words: dict[int, int] = {}
            gather(words, ack)
            for each, word in words.items():
                topic.changed(each, word >> 1, bool(word & 1))

    def tell(self, topic: PubSubTopic, members: int) -> None:
        """Announce a completed subscription to each member of the set `members` that may not know of it."""
        can_ask_again = self._pubsub.repairer.is_selective
        for slot in members_of(topic.unaware.get(self._membership.slot, 0) & members):
            since = Since(topic.name, topic.change, topic.delivered(), topic.words(), can_ask_again=can_ask_again)
            self._pubsub.send_to(slot, since)

    def receive_since(self, since: Since, peer: int) -> None:
        """Record that `peer` subscribes, send it the publications that it has missed, and answer its `Since`."""
        check_topic(since.topic)
        check_number(since.change)
        check_entries(since.last, 2, self._membership.roster)
        check_entries(since.words, 3, self._membership.roster)
        topic = self._pubsub.table.get(since.topic)
        lost: tuple[int, ...] = ()
        ahead: tuple[int, ...] = ()
        is_put_off = False
        if topic is not None:
            self._learn(topic, since.words)
            topic.bypassed &= ~(1 << peer)
            if topic.viewing:
                topic.changed(peer, since.change, True)
            # Defer a long retransmission while the requester asks many members, or each of them would send it the same
            # large backlog.
            is_put_off = since.can_ask_again and self._pubsub.retention.keeps_all(topic) and topic.retains_many
            if not is_put_off:
                lost, ahead = self._send_missed(topic, since, peer)
        change = topic.change if topic else first_notice(self._pubsub.epoch)
        own = (self._membership.slot, change, int(topic is not None and topic.member))
        known = topic.words() if topic is not None and topic.viewing else ()
        self._pubsub.send_to(peer, Aware(since.topic, since.change, lost, (*known, *own), ahead))
        if is_put_off:
            self._pubsub.send_to(peer, Aware(since.topic, UNASKED, (), ()))

    def _send_missed(self, topic: PubSubTopic, since: Since, peer: int) -> tuple[tuple[int, ...], tuple[int, ...]]:
        """Send `peer` the retained publications that it lacks, and return the counters for the answer.

        The counters say what `peer` must skip (`Aware.lost`), and where this process is ahead (`Aware.ahead`).
        """
        columns = self._membership.columns
        after = dict(zip(since.last[::2], since.last[1::2], strict=True))
        if not self._pubsub.retention.keeps_all(topic):
            topic.forget(columns)
        cut = topic.lost_to(after, columns, fully=since.is_stalled)
        if since.is_stalled and not cut:
            cut = topic.repair.next_skip(topic.last, after)
        for publication in topic.retained:
            column = columns[publication.origin]
            is_its_own = column == peer and not since.change >> NOTICE_BITS
            if publication.counter > after.get(column, 0) and not (is_its_own or since.has(column, publication)):
                self._pubsub.send_to(peer, Missed(publication))
        lost = tuple(each for entry in cut.items() for each in entry)
        further = (entry for entry in sorted(topic.last.items()) if entry[1] > after.get(entry[0], 0))
        ahead = tuple(each for entry in further for each in entry) if self._pubsub.repairer.is_on else ()
        # This reply may make `peer` skip this process's publications up to its latest counter. Record that others now
        # know that counter, for the detection of reused sequence numbers.
        self._pubsub.reuse.makes_known(topic, topic.last[self._pubsub.column])
        return lost, ahead

    def receive_aware(self, aware: Aware, peer: int) -> None:
        """Handle the answer of `peer` to a request for missed publications, or its invitation to send one."""
        check_topic(aware.topic)
        check_number(aware.change)
        check_entries(aware.lost, 2, self._membership.roster)
        check_entries(aware.words, 3, self._membership.roster)
        check_entries(aware.ahead or (), 2, self._membership.roster)
        own = self._membership.slot
        topic = self._pubsub.table.get(aware.topic)
        if aware.change == UNASKED and topic is not None and topic.intended:
            self._pubsub.repairer.invited(topic, peer)
        if topic is None or topic.stage is not Stage.IN or topic.change != aware.change:
            return
        self._learn(topic, aware.words)
        lost = dict(zip(aware.lost[::2], aware.lost[1::2], strict=True))
        if peer in topic.repair.asked or peer in topic.repair.due:
            if topic.repair.is_narrow and _may_lack_more(topic, aware):
                self._pubsub.repairer.ask_all_members(topic)
                # Treat `peer` as the first member to answer the request for lost publications, so that all other
                # members are asked before any publication is skipped.
                topic.repair.first = peer
            self._pubsub.repairer.ask_for_missed(topic, topic.repair.answered(peer, lost, self._membership.correct))
            lost = {}
        self._skip_reported(topic, lost)
        unaware = topic.unaware.get(own, 0)
        if unaware >> peer & 1:
            topic.not_reached(own, unaware & ~(1 << peer))
            if self._pubsub.repairer.is_selective:
                topic.untold |= 1 << peer
            else:
                self._pubsub.ask(topic)

    def skip(self, topic: PubSubTopic, cut: dict[int, int]) -> None:
        """Report the undelivered publications up to the counters `cut` as gaps, and deliver what waited for them."""
        roster = self._membership.roster
        gaps = tuple(
            Gap(origin_of(column, roster), topic.last[column] + 1, counter, topic.name)
            for column, counter in cut.items()
            if counter > topic.last[column]
        )
        if not gaps:
            return
        ready = topic.skip(cut, self._membership.columns)
        if topic.name in self._pubsub.borrowing.topics:
            return
        self._announce(gaps)
        for each in ready:
            self._port.deliver(each.message(roster))

    def _learn(self, topic: PubSubTopic, words: tuple[int, ...]) -> None:
        if topic.viewing:
            for index in range(0, len(words), 3):
                if words[index] != self._membership.slot:
                    topic.changed(words[index], words[index + 1], bool(words[index + 2]))

    def receive_missed(self, missed: Missed) -> None:
        """Record a publication that a member has retransmitted in answer to a request for missed ones (`Since`)."""
        publication = missed.publication
        keys = check_publication(publication, self._membership.roster)
        topic = self._pubsub.table.get(publication.topic)
        if topic is None or not topic.viewing:
            return
        is_new = publication.counter > topic.last[keys.column]
        self._pubsub.record_publication(topic, publication, keys)
        if is_new:
            self._pubsub.repairer.note_arrival(topic, keys.column)

    def _lost(self, topic: PubSubTopic) -> list[tuple[int, int]]:
        """The missing publications that may be lost, because their publishers are suspected and have not answered."""
        suspected = topic.unaware.get(self._membership.slot, 0) & ~self._membership.correct
        if not suspected:
            return []
        return [missing for missing in topic.waiting if suspected >> missing[0] & 1 and missing not in topic.waits]

    def look_for_lost(self, topic: PubSubTopic) -> None:
        """Query all members for the missing publications of suspected publishers, unless a query is under way."""
        asking = (ASK, self._membership.slot, topic.asking, topic.name)
        if topic.stage is Stage.IN and asking not in self._pubsub.waves.active and self._lost(topic):
            self._pubsub.ask(topic)

    def asked_again(self, topic: PubSubTopic, wave: Wave) -> None:
        """After all members have answered a query, set aside the publications that wait for a cause that nobody has."""
        found = wave.found or {}
        waiting = wave.waiting or {}
        columns = self._membership.columns
        suspected = topic.unaware.get(self._membership.slot, 0) & ~self._membership.correct
        gone = self._lost(topic)
        for column, counter in gone:
            origins = {columns[each.origin] for each in topic.waiting[column, counter]}
            nobody_has_it = found.get(column, 0) < counter and (column, counter) not in waiting
            if nobody_has_it and all(suspected >> origin & 1 for origin in origins):
                gone.extend(each for each in topic.set_aside(column, counter, columns) if each in topic.waiting)
                if self._pubsub.repairer.is_on:
                    self._pubsub.repairer.ask_all_members(topic)

    def _skip_reported(self, topic: PubSubTopic, lost: dict[int, int]) -> None:
        """Skip the publications that a member has reported as lost, for all publishers at once."""
        self.skip(topic, lost)

    def _announce(self, gaps: tuple[Gap, ...]) -> None:
        self._port.announce(MembershipChanged(missed=gaps))


def _may_lack_more(topic: PubSubTopic, answer: Aware) -> bool:
    """Return whether the sender of `answer` may know of publications that it has not sent and that `topic` lacks."""
    if answer.lost or answer.ahead is None:
        return True
    entries = zip(answer.ahead[::2], answer.ahead[1::2], strict=True)
    return any(counter > topic.last[column] for column, counter in entries)
