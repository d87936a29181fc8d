"""VCube-PS: topic-based publish/subscribe in causal order, over one tree of subscribers per publisher.

Source: de Araujo 2019, chapter 5, algorithms 3 and 4, corrected. SUB goes to all processes, whose acknowledgements say
who subscribes; UNS and PUB go to subscribers. A process starts its next PUB, SUB or UNS on a topic when the last one
is acknowledged by all. Keeps, per topic, P1, P2 and P3. Per publication one copy and one acknowledgement per
subscriber, at most log2(n) by one process, and a causal barrier; per subscription four messages per process. Per
process and topic: two words per member, the barrier, what waits, what is on its way.

| Printed | Here |
|---|---|
| algorithm 3, SUBSCRIBE, UNSUBSCRIBE and PUBLISH | `subscribe`, `unsubscribe`, `publish` |
| algorithm 4, CO_BROADCAST | the same three, which add to `PubSubTopic.queue` |
| algorithm 4, START_MSG_PROPAGATION | `_next`; from line 34 on, `_own_ended` |
| algorithm 4, HANDLE_RECEIVED_MSG | `receive` |
| its lines 43 to 59: send on, or acknowledge | `_publication`, `_notice`, `Waves.spread` |
| its lines 60 to 67 and 76: an ACK | `_acknowledged`, `served`, `_own_ended` |
| its lines 69 to 74: a PUB at a subscriber | `_record_publication` |
| its lines 77 to 80: a SUB or UNS | `_notice` |
| CHILDREN, of all or of a topic's subscribers | `firsts` |
| UPDATE | `PubSubTopic.changed` |
| CHECKDELIVERY; CHECKCB | `_arrived`, `PubSubTopic.arrived`; `PubSubTopic._missing` |

**When a subscription is complete.** When all have acknowledged the SUB, everybody who builds a tree counts the new
subscriber in. What was published before may or may not reach it. So it asks everybody (ASK), whose answers say how far
each publisher was, and what was delivered since the SUB came past: together they are closed under causality. What is at
or below is from before the subscription, and is dropped; what is above surely comes, and is waited for.

**Departures from the print**, each with the schedule in the errata. CHECKCB's rule of the first message from a
publisher loses causal order or waits for ever, see above. A process that counts as a subscriber before its own view is
complete delays what it is to send on until it is. Who has left and forgotten its view declines what is sent to it, and
the sender takes the next of the cluster. Acknowledgements of a SUB carry what each process says of itself, not views
of others. The barrier is made when the application publishes, from what it has taken (Younes 2023, section 3.7.1).

**Waves of several publications** are ours. With `wave_bytes`, the publications that have queued while a wave was on its
way travel as the next one: the last carries the others (`Publication.earlier`). Such a wave is kept, handed over and
sent again only as a whole, so all that follows holds with "wave" for "publication". On sockets the host sets
`wave_bytes`. The reproductions leave it at 0, which is the printed algorithm.

**Crashes** are not in the thesis. `suspect` says who is taken for crashed, and `trust` that it was a mistake; nothing
here finds that out, and until it is said what is sent to a crashed member is waited for. Waves take the next of a
cluster (see `waves`); a suspicion that is wrong costs copies, and a gap only if more than `RETAINED` are published
past a new subscriber, or they expire (see `expiry`), before those who do not know of it do. De Araujo 2019, section
6.2.2.1, leaves open what becomes of publications and subscriptions; this is ours. Two things can go wrong, and each has
its remedy.

**A publisher stops in the middle.** Its publication is brought to everyone by its heir, the first trusted subscriber in
the order of its clusters, to whom all who have it hand it: the latest one when the publisher is suspected, and each one
that comes later. Those before are everywhere already, or it would not have published again.

**A subscription is completed without waiting for a member**, because somebody suspected that one. If it is alive it may
not know of the subscriber yet, what it publishes does not go there, and it sends on past it. So the new subscriber S

* names those who were not waited for when it asks everybody (`Notice.missing`). Everybody then treats them as suspected
  for this topic: they are sent what is published and not relied on to send it on, and what they publish goes through
  their heir, who knows S.
* counts them as subscribers until they decline.
* tells each of them, once it is complete, since when it subscribes (`Since`). Say that b was cut off, and has published
  b:1 to b:3 meanwhile. When the `Since` arrives, b sends those that it retains (`Missed`), and then the subscribers
  that it knows (`Aware`). If b:1 is no longer retained, S skips it together with its causes, and names all that in a
  `Gap` before it delivers b:2. Then S asks everybody again, without naming b. On sockets that waits until b subscribes.
* asks everybody again, too, if publications of those of them that it suspects wait for others of theirs. If nobody has
  these, they are gone with their publishers, or were everywhere before the subscription: what waits for them is set
  aside, and not delivered unless they come after all.

**A spare name** is suspected, and not known to have ever run. It does not count as a subscriber, and gets its `Since`
only when it turns up. If it did run, behind a partition, it asks for what it has missed with a `Since` of its own. Only
the group's own topic is sent to spare names, because every founder subscribes to that one from the start.
Nobody can tell such a member from a name that is never used. So nothing is queued for it, but while there are spare
names, only age and the budget limit what a topic retains. It fetches that from one subscriber, in a `repair`.

**A publisher that does not subscribe** is refused by the thesis, since it knows no subscribers. On sockets it *borrows*
the topic instead: it subscribes, but its application gets neither the topic's publications nor its events. The
subscription ends after `BORROWED_PERIODS` without an own publication, unless the application has subscribed meanwhile.

**Lost machines** are described in `incarnations`, and the search for what their links have lost in `repair`.
"""

from __future__ import annotations

from itertools import count, islice, repeat
from typing import TYPE_CHECKING, ClassVar, Final

from msgspec.structs import replace

from causalcast.model import (
    Delivered,
    Gap,
    MembershipChanged,
    NotAMemberError,
    ProtocolViolationError,
    Subscribed,
    Tag,
    TopicError,
    Unsubscribed,
)
from causalcast.protocols.layers import Dissemination
from causalcast.protocols.releases import CURRENT
from causalcast.protocols.topics import MAX_TOPIC_BYTES, TOPICS
from causalcast.protocols.vcube import expiry
from causalcast.protocols.vcube.agenda import Agenda
from causalcast.protocols.vcube.expiry import LeftTopic
from causalcast.protocols.vcube.incarnations import NOTICE_BITS, SLOT_MASK, column_of, first_notice, origin_of
from causalcast.protocols.vcube.inventory import Inventory
from causalcast.protocols.vcube.messages import (
    ASK,
    BYTES_PER_PUBLICATION,
    PUB,
    SUB,
    UNASKED,
    UNS,
    Ack,
    Aware,
    Decline,
    Handover,
    Missed,
    Notice,
    Publication,
    Since,
    chain_of_messages,
    chain_of_tags,
    check_ack,
    check_entries,
    check_number,
    check_publication,
    check_slots,
    check_topic,
    set_of,
    slot_of,
)
from causalcast.protocols.vcube.repair import PATIENCE_PERIODS, Repair
from causalcast.protocols.vcube.tally import PubSubTally
from causalcast.protocols.vcube.topic import PubSubTopic, Stage
from causalcast.protocols.vcube.topology.hypercube import everyone, first_child
from causalcast.protocols.vcube.topology.waves import Wave, Waves, members_of

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from causalcast.model import Event, ProcessId
    from causalcast.protocols.port import Port, WireMessage
    from causalcast.protocols.releases import Release
    from causalcast.protocols.vcube.messages import PublicationKeys
    from causalcast.protocols.vcube.topology.membership import VCube
    from causalcast.protocols.vcube.topology.waves import Key


WAVE_PUBLICATIONS: Final = 256
"""The most publications in one wave, unless `wave_length` is given."""
BORROWED_PERIODS: Final = 12
"""A borrowed topic is left after so many periods without an own publication. On sockets that is a minute."""
_CLAIMED: Final = -1
"""In `VCubePS.borrowed`: the application has subscribed, and the topic is its own once that is complete."""
_PUBLICATION_BYTES: Final = 32
"""The most that a message adds to a publication's names, barrier and payload."""
_NUMBER_BYTES: Final = 9
_NO_WAVE: Final = 0
"""Waves are numbered from 1."""

_NO_REPAIR: Final = Repair()
_ASKING_ALL: Final = Stage.ASKING_ALL
_IN: Final = Stage.IN
_OUT: Final = Stage.OUT
_RECEIVING: Final = (Stage.IN, Stage.ASKING_ALL, Stage.COUNTING)


class VCubePS(Dissemination):
    """The topics of one process.

    Invariant: of each topic, at most one own wave is on its way. So when a publisher begins a wave, all its
    earlier waves have reached every subscriber that was waited for. Whatever may change a topic touches it in the
    `Agenda`, as `_topic`, `_new` and `_all_topics` do.
    """

    wire_types = (Publication, Notice, Ack, Decline, Handover, Since, Aware, Missed)

    standing = frozenset({"topics", "left topics", "retained", "retained bytes"})

    DEPLOYED: ClassVar = {"wave_bytes": 2**20, "wave_length": 8_192}
    """The parameters on sockets, see `parameters.deployed`. A host sets them through an input of its journal."""

    __slots__ = (
        "_agenda",
        "_asked",
        "_epochs",
        "_gone",
        "_holding",
        "_keeps_all_until",
        "_left",
        "_membership",
        "_notices",
        "_period",
        "_port",
        "_room",
        "_running",
        "_topics",
        "_waves",
        "borrowed",
        "budget",
        "column",
        "epoch",
        "founders",
        "has_ended",
        "is_joining",
        "origin",
        "queued_bytes",
        "repairs",
        "rules",
        "spares",
        "tally",
        "wave_bytes",
        "wave_length",
    )

    def __init__(self, port: Port, membership: VCube, *, wave_bytes: int = 0, wave_length: int = 0) -> None:
        self.wave_bytes = wave_bytes
        """How large a wave of several publications may be. With 0, each publication is a wave."""
        self.wave_length = wave_length or WAVE_PUBLICATIONS
        self.rules = CURRENT
        """The release whose rules apply. It is an earlier one only during the replay of a journal."""
        self.repairs = False
        """Whether links may lose frames, and publishers be replaced. The host on sockets sets it."""
        self._gone: list[int] = []
        """The members whose links have ended."""
        self._epochs: dict[int, int] = {}
        """By slot, the epoch of each member that is known to be a successor."""
        self.spares = 0
        """The set of the spare names, see `set_spares`."""
        self._keeps_all_until = 0
        """The period by which the spare name that turned up last has had time to ask for what it has missed."""
        self._holding: set[PubSubTopic] | None = None
        """A cache for `pending`: all topics in which a publication is held back, and perhaps others."""
        self.is_joining = False
        """Whether this process is a successor whose first subscription to the group's own topic is not complete."""
        self.has_ended = False
        """Whether this incarnation has left, or was evicted. The host sets it."""
        self.founders = b""
        """Which incarnations the columns of the founders stand for. The host sets and reads it."""
        self._port = port
        self._membership = membership
        self.assume(0)
        self._waves = Waves(port, membership, self)
        self._topics: dict[str, PubSubTopic] = {}
        self._agenda = Agenda()
        self._left: dict[str, LeftTopic] = {}
        """The topics that were left and freed. `_topic` revives one."""
        self.borrowed: dict[str, int] = {}
        """For each topic that is subscribed only to publish, the period of the last own publication, or `_CLAIMED`."""
        self.budget = 0
        """The most bytes that all topics together retain. It is 0, for no limit, until the host has called `age`."""
        self._room = 0
        """At least so many more bytes fit the budget."""
        self._period = 0
        self.queued_bytes = 0
        """The memory of own publications that wait for their turn."""
        self.tally = PubSubTally(self._waves.sent)
        self._notices = 0
        self._asked: dict[int, int] = {}
        """By slot: the number of the last ASK answered. A SUB before it that comes again is over."""
        self._running = False

    def follow_rules_of(self, release: Release) -> None:
        """See `StackProcess.follow_rules_of`."""
        self.rules = release

    # ------------------------------------------------------------------ the table of topics

    def taken(self, event: Event) -> None:
        """The application receives `event`."""
        if isinstance(event, Delivered):
            message = event.message
            topic = self._topics.get(message.topic) or self._topic(message.topic)
            if topic is not None:
                topic.taken(message.tag)

    def pending(self, origin: ProcessId) -> int:
        """Publications of `origin` received and not delivered."""
        slot = self._membership.columns[origin] & SLOT_MASK
        topics = self._topics.values() if self._holding is None else self._holding
        if not topics:
            return 0
        holding = {topic for topic in topics if topic.waits or topic.early or topic.aside}
        if self.repairs:  # The explorer would take states with different caches for different states.
            self._holding = holding
        dots = (dot for topic in holding for dot in (*topic.waits, *topic.early))
        return sum(column & SLOT_MASK == slot for column, _ in dots)

    def _note_holding(self, topic: PubSubTopic) -> None:
        if self._holding is not None:
            self._holding.add(topic)

    def _topic(self, name: str) -> PubSubTopic | None:
        topic = self._topics.get(name)
        if topic is None and name in self._left:
            topic = self._left.pop(name).revived(name)
            self._topics[name] = topic
        elif topic is None and not name:
            # Everybody subscribes, from the start, to the topic without a name: the group.
            members = len(self._membership.roster)
            topic = PubSubTopic(name, None if self.epoch else everyone(members))
            self._topics[name] = topic
        if topic is not None:
            self._agenda.touch(topic)
        return topic

    def _all_topics(self) -> Collection[PubSubTopic]:
        for topic in self._topics.values():
            self._agenda.touch(topic)
        return self._topics.values()

    def preset(self, name: str, subscribers: Sequence[ProcessId]) -> None:
        """Begin with `subscribers`, of which everybody knows. Raises `TopicError`."""
        view = set_of(tuple(subscribers), self._membership.roster)
        if view >> self._membership.slot & 1:
            self._new(name, view)
            self._port.announce(Subscribed(name))

    def _new(self, name: str, view: int | None = None) -> PubSubTopic:
        if len(name.encode(errors="surrogatepass")) > MAX_TOPIC_BYTES:
            raise TopicError(f"{name[:50]!r}... cannot name a topic: use at most {MAX_TOPIC_BYTES} bytes of UTF-8")
        if len(self._topics) >= TOPICS:
            raise TopicError(f"{name!r} would be topic number {TOPICS + 1:,}: a process has at most {TOPICS:,}")
        topic = PubSubTopic(name, view)
        self._topics[name] = topic
        self._agenda.touch(topic)
        return topic

    def tables(self) -> dict[str, int]:
        """The sizes of what must be empty at rest and, under a budget, of what is retained."""
        sizes = {"waves": len(self._waves.active)}
        if self.budget:
            topics = self._topics.values()
            sizes["topics"] = len(topics)
            sizes["left topics"] = len(self._left)
            sizes["retained"] = sum(len(topic.retained) + topic.retained_earlier for topic in topics)
            sizes["retained bytes"] = sum(topic.retained_bytes for topic in topics)
        for topic in self._topics.values():
            for name, size in topic.tables().items():
                sizes[name] = sizes.get(name, 0) + size
        return sizes

    def awaited(self) -> dict[str, tuple[ProcessId, ...]]:
        """By topic, the members that owe an acknowledgement for an own wave."""
        membership = self._membership
        found: dict[str, tuple[ProcessId, ...]] = {}
        for (kind, column, _, name), wave in self._waves.active.items():
            if column == (self.column if kind == PUB else membership.slot):
                children = (membership.roster.names[wave.children[cluster - 1]] for cluster in members_of(wave.awaited))
                found[name] = (*found.get(name, ()), *children)
        return found

    def in_flight(self) -> dict[str, range]:
        """By topic, the counters of the own publications in the wave that is on its way."""
        return {
            name: range(counter - len(wave.message.earlier), counter + 1)
            for (_, column, counter, name), wave in self._waves.active.items()
            if column == self.column and isinstance(wave.message, Publication)
        }

    @property
    def inventory(self) -> Inventory:
        """What this process has, for its host's reports."""
        return Inventory(self._topics, self._left, self._membership)

    def has_short_queue(self, name: str, size: int) -> bool:
        """Whether the own publications that wait for their turn in the topic `name` take less than `size` bytes."""
        topic = self._topics.get(name)
        for operation in () if topic is None else topic.queue:
            size -= operation.memory if isinstance(operation, Publication) else 0
            if size <= 0:
                return False
        return True

    def has_subscription(self, name: str) -> bool:
        """Whether the subscription to `name` is asked for, or has yet to end."""
        topic = self._topics.get(name)
        if topic is None:
            return not name and name not in self._left
        if name in self.borrowed:
            return self.borrowed[name] == _CLAIMED
        return topic.intended or topic.stage is not _OUT

    def is_subscribing(self, name: str) -> bool:
        """Whether the subscription to `name` is asked for, and not complete."""
        topic = self._topics.get(name) if self.borrowed.get(name, _CLAIMED) == _CLAIMED else None
        return topic is not None and topic.intended and (topic.stage is not _IN or SUB in topic.queue)

    def subscribing(self) -> dict[str, tuple[ProcessId, ...]]:
        """The topics of such subscriptions, each with the members whose answer it awaits."""
        awaited = self.awaited()
        return {name: awaited.get(name, ()) for name in self._topics if self.is_subscribing(name)}

    # ------------------------------------------------------------------ the budget (see `expiry`)

    def age(self, budget: int) -> None:
        """End a period, drop what has expired, and retain at most `budget` bytes from now on."""
        self.budget = budget
        self._period += 1
        agenda = self._begun_agenda()
        due = agenda.due(self._period)
        for topic in due:
            if (end := self._end_of_loan(topic)) is not None and end <= self._period:
                self._leave(topic)
        for topic in [topic for topic in due if _is_aging(topic)]:
            if self.repairs and topic.stage is _IN:
                self._repair(topic)
            if expiry.age(topic, self._period, self._membership):
                self._left[topic.name] = LeftTopic.of(self._topics.pop(topic.name))
                agenda.remove(topic)
        for topic in due:
            if topic.name in self._topics:
                agenda.plan(topic, self._next_look(topic))
        retained = agenda.retained_bytes
        self._room = budget - (self._shrink(budget) if retained > budget or agenda.changed else retained)

    @property
    def can_expire(self) -> bool:
        """Whether the end of a period may ever change something, without any other input."""
        agenda = self._begun_agenda()
        for topic in [topic for topic in agenda.changed if not (_is_aging(topic) or topic.name in self.borrowed)]:
            agenda.plan(topic, None)
        return bool(self.borrowed) or not agenda.is_empty

    def _begun_agenda(self) -> Agenda:
        if not self._agenda.has_begun:
            self._agenda.begin(self._topics.values())
        return self._agenda

    def _end_of_loan(self, topic: PubSubTopic) -> int | None:
        """Return the period in which `topic` is left, if it is borrowed and nothing more is published to it."""
        last_used = self.borrowed.get(topic.name, _CLAIMED)
        return None if last_used == _CLAIMED else last_used + BORROWED_PERIODS + 1

    def _next_look(self, topic: PubSubTopic) -> int | None:
        """Return the next period whose end may change `topic`, unless another input does before."""
        following = self._period + 1
        if _is_repairing(topic):
            return following
        periods = [each for each in (expiry.next_expiry(topic, self._period), self._end_of_loan(topic)) if each]
        return max(following, min(periods)) if periods else None

    def _shrink(self, size: int) -> int:
        """Drop retained publications until at most `size` bytes are left, and return how many are."""
        retained = expiry.shrink(self._topics.values(), size, self._membership)
        self._agenda.touch_shrunk()
        return retained

    def _keeps_all(self, topic: PubSubTopic) -> bool:
        """Return whether a subscriber may exist for which no link has queued the publications of `topic`."""
        return bool((self.spares or self._period < self._keeps_all_until) and topic.name and self.budget)

    def _retain(self, topic: PubSubTopic, publication: Publication) -> None:
        topic.retain(publication, self._membership.columns, keeps_all=self._keeps_all(topic))
        if self.budget:
            self._room -= publication.memory
            if self._room < 0:
                self._room = self.budget - self._shrink(self.budget * 3 // 4)

    def words(self) -> int:
        """A word per publisher and entry of a barrier, and of each publication that waits its barrier."""
        return sum(
            len(self._membership.roster) + len(topic.barrier) + sum(2 + len(each.past) for each in topic.undelivered())
            for topic in self._topics.values()
        )

    @property
    def operations(self) -> int:
        """Entries of barriers looked at so far."""
        return self.tally.operations

    # ------------------------------------------------------------------ the application (algorithm 3)

    def subscribe(self, name: str) -> None:
        """SUBSCRIBE; nothing happens if it is asked for already. Raises `TopicError`."""
        topic = self._topic(name) or self._new(name)
        if name in self.borrowed:
            self.borrowed[name] = _CLAIMED
            if topic.intended and not self.is_subscribing(name):
                del self.borrowed[name]
                self._port.announce(Subscribed(name))
        self._enter(topic)

    def _enter(self, topic: PubSubTopic) -> None:
        if not topic.intended:
            topic.queue.append(SUB)
            self._next(topic)

    def unsubscribe(self, name: str) -> None:
        """UNSUBSCRIBE; nothing happens if it does not subscribe."""
        if name in self.borrowed:
            self._borrow(name)
        elif (topic := self._topic(name)) is not None:
            self._leave(topic)

    def _borrow(self, name: str) -> PubSubTopic:
        """Hide the topic from the application, whose own subscription ends now if it has not yet."""
        was_subscribed = self.has_subscription(name)
        topic = self._topic(name) or self._new(name)
        self.borrowed[name] = self._period
        if was_subscribed:
            self._port.announce(Unsubscribed(name))
        return topic

    def _leave(self, topic: PubSubTopic) -> None:
        if not topic.intended:
            return
        topic.queue.append(UNS)
        if topic.stage is Stage.IN:
            topic.stage = Stage.LEAVING
            topic.stopped()
        self._next(topic)

    def publish(self, name: str, payload: bytes) -> Tag:
        """PUBLISH. Raises `TopicError`, and as printed `NotAMemberError` at a process that does not subscribe."""
        topic = self._topic(name)
        if topic is None or not topic.intended or self.borrowed.get(name, _CLAIMED) != _CLAIMED:
            if not self.repairs or self.rules < (0, 8):
                raise NotAMemberError(
                    f"{self._membership.name!r} does not subscribe to {name!r}: subscribe to publish to it"
                )
            topic = self._borrow(name)
            self._enter(topic)
        membership = self._membership
        counter = topic.last[self.column] + 1
        columns = membership.columns
        barrier = topic.barrier
        past: list[int] = []
        for origin, last in barrier.items():
            past += (columns[origin], last)
        publication = Publication(self.origin, name, counter, tuple(past), payload)
        tag = Tag(self.origin, counter, tuple(barrier.items()), (), membership.roster)
        barrier.clear()
        barrier[self.origin] = counter
        topic.reach(self.column, counter)
        self.tally.published(len(past) // 2)
        topic.queue.append(publication)
        self.queued_bytes += BYTES_PER_PUBLICATION + len(payload)
        if not topic.busy:
            self._next(topic)
        return tag

    def next_tags(self, name: str, most: int) -> list[Tag]:
        """Return the tags of the next `most` publications to `name`, or nothing if these would not wait for a wave.

        Call this right after `publish` to that topic. The tags hold until the next take or publication.
        """
        topic = self._topics[name]
        first = topic.last[self.column] + 1
        return [*chain_of_tags(self.origin, first, most, self._membership.roster)] if topic.queue else []

    def publish_run(self, name: str, payloads: list[bytes]) -> None:
        """Do what `publish` does for each of `payloads`. Nothing may be taken or published since `next_tags`."""
        topic = self._topics[name]
        self._agenda.touch(topic)
        before = topic.last[self.column]
        last = before + len(payloads)
        pasts = zip(repeat(self.column), range(before, last))
        topic.queue.extend(map(Publication, repeat(self.origin), repeat(name), count(before + 1), pasts, payloads))
        topic.barrier[self.origin] = last
        topic.reach(self.column, last)
        self.tally.published(1, len(payloads))
        self.queued_bytes += BYTES_PER_PUBLICATION * len(payloads) + sum(map(len, payloads))
        self._next(topic)

    # ------------------------------------------------------------------ its own waves (START_MSG_PROPAGATION)

    def _next(self, topic: PubSubTopic) -> None:
        """Start what is queued, one after the other."""
        if self._running:
            return
        self._running = True
        membership = self._membership
        while topic.queue and not topic.busy:
            operation = topic.queue.popleft()
            topic.busy = True
            if isinstance(operation, Publication):
                if self.wave_bytes and topic.queue:
                    operation = self._wave_from(operation, topic)
                self.queued_bytes -= operation.memory
                self._retain(topic, operation)
                key = check_publication(operation, membership.roster).key
                self._waves.spread(key, operation, None, membership.dimension)
                continue
            self._notices += 1
            topic.change = self._notices
            if operation == SUB:
                topic.stage = Stage.ASKING_ALL
                topic.begin(membership.slot)
            else:
                topic.stage = Stage.LEAVING
                topic.member = False
            self._notify(operation, topic, topic.change, ())
        self._running = False

    def _wave_from(self, first: Publication, topic: PubSubTopic) -> Publication:
        """Take the publications that follow `first` off the queue, as far as they fit, and return all as one wave."""
        wave = [first]
        header = _PUBLICATION_BYTES + len(first.origin.encode()) + len(first.topic.encode(errors="surrogatepass"))
        size = header + _NUMBER_BYTES * len(first.past) + len(first.payload)
        queue = topic.queue
        room = self.wave_bytes
        for following in islice(queue, self.wave_length - 1):
            if isinstance(following, int):
                break
            size += header + _NUMBER_BYTES * len(following.past) + len(following.payload)
            if size > room:
                break
            wave.append(following)
        for _ in range(len(wave) - 1):
            queue.popleft()
        last = wave.pop()
        return Publication(last.origin, last.topic, last.counter, last.past, last.payload, tuple(wave))

    def _notify(self, kind: int, topic: PubSubTopic, number: int, missing: tuple[int, ...]) -> None:
        membership = self._membership
        notice = Notice(kind, membership.name, topic.name, number, missing)
        found = {self.column: topic.last[self.column]} if kind == ASK else {}
        self._waves.spread((kind, membership.slot, number, topic.name), notice, None, membership.dimension, found, {})

    def _ask(self, topic: PubSubTopic) -> None:
        """Ask everybody how far publishers are, and say who may not know of this process."""
        self._notices += 1
        topic.asking = self._notices
        topic.untold = 0
        missing = topic.unaware.get(self._membership.slot, 0)
        self._notify(ASK, topic, self._notices, tuple(members_of(missing)) if missing else ())

    def _own_ended(self, wave: Wave, topic: PubSubTopic) -> None:
        """Go on after an own wave is acknowledged by all: from SUB to ASK, from ASK to `Subscribed`, or to the next."""
        kind, _, number, _ = wave.key
        own = self._membership.slot
        missing = wave.missing & ~(1 << own)
        if kind == SUB:
            for slot, word in (wave.found or {}).items():
                topic.changed(slot, word >> 1, bool(word & 1))
            topic.not_reached(own, missing)
            topic.assume(missing & ~self.spares if topic.name else missing)
            topic.stage = Stage.COUNTING
            self._waves.resume(topic.name)
            self._ask(topic)
            return
        if kind == ASK:
            if number != topic.asking:
                return
            if topic.stage is Stage.IN:
                self._asked_again(topic, wave)
            if topic.stage is not Stage.COUNTING:
                return
            unaware = topic.unaware.get(own, 0)
            if missing & ~unaware:
                topic.not_reached(own, unaware | missing)
                self._ask(topic)
                return
            self._complete(topic, wave)
        elif kind == UNS:
            topic.stage = Stage.OUT
            if topic.name not in self.borrowed:
                self._port.announce(Unsubscribed(topic.name))
            elif not topic.queue:
                del self.borrowed[topic.name]
        topic.busy = False
        self._next(topic)

    def _complete(self, topic: PubSubTopic, wave: Wave) -> None:
        """The subscription is complete: what is not from before it can be delivered."""
        roster = self._membership.roster
        for publication in (wave.waiting or {}).values():
            topic.early.setdefault(check_publication(publication, roster).dot, publication)
        arrived = topic.started((wave.found or {}).items())
        if self.borrowed.get(topic.name) == _CLAIMED and UNS not in topic.queue:
            del self.borrowed[topic.name]
        if topic.name not in self.borrowed:
            self._port.announce(MembershipChanged(joined=(self.origin,)) if self.is_joining else Subscribed(topic.name))
        self.is_joining = False
        if UNS in topic.queue:
            topic.stage = Stage.LEAVING
            return
        topic.stage = Stage.IN
        for publication in arrived:
            self._arrived(topic, publication, check_publication(publication, roster).dot)
        self._tell(topic, ~self.spares)

    # ------------------------------------------------------------------ waves of all (HANDLE_RECEIVED_MSG)

    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Raises `ProtocolViolationError`."""
        membership = self._membership
        own = membership.slot
        peer = membership.slots.get(sender, own)
        if peer == own:
            membership.slot_of(sender)
        match message:
            case Ack():
                self._acknowledged(peer, message)
            case Publication():
                keys = check_publication(message, membership.roster)
                self._publication(message, keys, peer, (own ^ peer).bit_length() - 1)
            case Notice():
                self._notice(message, peer)
            case Decline():
                self._declined(message, peer)
            case Handover():
                self._handed(message)
            case Since():
                self._since(message, peer)
            case Aware():
                self._aware(message, peer)
            case Missed():
                self._missed(message)
            case _:
                raise ProtocolViolationError(f"{sender!r} sent {type(message).__name__}")

    def _arrived(self, topic: PubSubTopic, publication: Publication, dot: tuple[int, int]) -> None:
        """CHECKDELIVERY, for one that was not known."""
        roster = self._membership.roster
        columns = self._membership.columns
        self.tally.operations += 1 + len(publication.past) // 2
        ready = topic.arrived(publication, dot, columns)
        for each in () if topic.name in self.borrowed else ready:
            self._port.deliver(each.message(roster))
        if not ready:
            self.tally.waited += 1
            self._note_holding(topic)
        if topic.unaware:
            self._look_for_lost(topic)

    def _notice(self, notice: Notice, peer: int) -> None:
        """Record another process's SUB, UNS or ASK, and send it on with this process's answer."""
        slot = slot_of(notice.origin, self._membership.roster)
        check_topic(notice.topic)
        check_number(notice.number)
        check_slots(notice.missing, self._membership.roster)
        if notice.kind not in {SUB, UNS, ASK} or slot == self._membership.slot:
            raise ProtocolViolationError(f"{notice} is no notice of another member")
        key = (notice.kind, slot, notice.number, notice.topic)
        topic = self._topic(notice.topic)
        height = self._membership.cluster(peer) - 1
        if notice.kind == UNS:
            if topic is None or not topic.viewing:
                self._decline(key, topic, peer)
                return
            topic.changed(slot, notice.number, False)
            self._waves.spread(key, notice, peer, height)
            self._hand_over(topic)
            return
        found: dict[int, int] = {}
        waiting: dict[tuple[int, int], Publication] = {}
        missing = 0
        if notice.kind == ASK:
            self._asked[slot] = max(notice.number, self._asked.get(slot, 0))
        if topic is not None:
            if notice.kind == SUB:
                self._word(topic, slot, notice.number, found)
                missing = topic.unaware.get(self._membership.slot, 0)
            else:
                self._answer(topic, slot, notice, found, waiting)
        self._waves.spread(key, notice, peer, height, found, waiting, missing)

    def _word(self, topic: PubSubTopic, slot: int, number: int, found: dict[int, int]) -> None:
        """`slot` subscribes: record that, and say whether this process does."""
        if topic.viewing:
            topic.changed(slot, number, True)
        # Nobody answers for an earlier incarnation, so with `repairs` everybody answers with all that was delivered.
        if not self.repairs and number > self._asked.get(slot, 0) and self._membership.correct >> slot & 1:
            topic.joining[slot] = {}
        found[self._membership.slot] = topic.change << 1 | topic.member

    def _answer(
        self,
        topic: PubSubTopic,
        slot: int,
        ask: Notice,
        found: dict[int, int],
        waiting: dict[tuple[int, int], Publication],
    ) -> None:
        """How far publishers are, as far as `slot` does not learn it from themselves."""
        own = self._membership.slot
        since = topic.joining.pop(slot, None)
        if topic.viewing and ask.number > max(topic.asked.get(slot, 0), topic.changes.get(slot, 0)):
            topic.asked[slot] = ask.number
            topic.not_reached(slot, sum(1 << each for each in ask.missing if each != own))
        if since is not None and not ask.missing and self._membership.correct >> slot & 1:
            found.update(since)
        else:
            found.update(sorted(topic.last.items()))
        if topic.last[self.column]:
            found[self.column] = topic.last[self.column]
        columns = self._membership.columns
        waiting.update(((columns[each.origin], each.counter), each) for each in topic.undelivered())

    def _decline(self, key: Key, topic: PubSubTopic | None, parent: int) -> None:
        """Say that this process is no subscriber."""
        kind, column, number, name = key
        roster = self._membership.roster
        change = topic.change if topic is not None else first_notice(self.epoch)
        self._port.send((roster.names[parent],), Decline(kind, origin_of(column, roster), name, number, change))

    def _declined(self, decline: Decline, peer: int) -> None:
        column = self._membership.columns[decline.origin]
        check_number(decline.number, decline.change)
        if decline.kind not in {PUB, UNS}:
            raise ProtocolViolationError(f"{decline} declines what goes to everyone")
        check_topic(decline.topic)
        wave = self._waves.acknowledged((decline.kind, column, decline.number, decline.topic), peer)
        topic = self._topic(decline.topic)
        if topic is not None and topic.viewing:
            topic.changed(peer, decline.change, False)
        if wave is not None:
            self._waves.again(wave, peer)

    # ------------------------------------------------------------------ acknowledgements

    def _acknowledged(self, peer: int, ack: Ack) -> None:
        """Add what `ack` has gathered to its wave, and stop waiting for `peer`."""
        if not (ack.found or ack.missing or ack.waiting):
            # What names a wave on its way here needs no further look.
            key = (ack.kind, self._membership.columns.get(ack.origin, -1), ack.number, ack.topic)
            if self._waves.settled(key, peer):
                return
        column = check_ack(ack, self._membership.roster)
        wave = self._waves.acknowledged((ack.kind, column, ack.number, ack.topic), peer)
        if wave is None:
            self._late(ack, column)
            return
        if ack.found and wave.found is not None:
            _gather(wave.found, ack)
        if ack.waiting and wave.waiting is not None:
            columns = self._membership.columns
            wave.waiting.update(((columns[each.origin], each.counter), each) for each in ack.waiting)
        for missing in ack.missing:
            wave.missing |= 1 << missing
        self._waves.settle(wave, peer)

    def _late(self, ack: Ack, slot: int) -> None:
        """Use the answer to a SUB from a member that was wrongly suspected, and so was not waited for."""
        if ack.kind != SUB or not ack.found:
            return
        membership = self._membership
        if slot != membership.slot:
            # With the number of its wave, the subscriber would take it for this process's own acknowledgement.
            self._port.send((membership.roster.names[slot],), replace(ack, number=_NO_WAVE))
            return
        topic = self._topic(ack.topic)
        if topic is not None and topic.viewing:
            words: dict[int, int] = {}
            _gather(words, ack)
            for each, word in words.items():
                topic.changed(each, word >> 1, bool(word & 1))

    def audience(self, wave: Wave) -> int:
        if wave.key[0] in {SUB, ASK}:
            return everyone(len(self._membership.roster))
        return self._topics[wave.key[3]].view

    def firsts(self, wave: Wave) -> tuple[int, ...] | None:
        kind, _, _, name = wave.key
        if kind in {SUB, ASK}:
            return self._membership.children()
        topic = self._topics[name]
        return None if topic.stage is _ASKING_ALL else topic.firsts(self._membership)

    def trusted(self, wave: Wave) -> int:
        if wave.key[0] in {SUB, ASK}:
            return self._membership.correct
        return self._topics[wave.key[3]].relied_on(self._membership)

    def served(self, wave: Wave, parents: tuple[int, ...]) -> None:
        names = self._membership.roster.names
        message = wave.message
        has_news = wave.found or wave.waiting or wave.missing
        ack = self._ack(wave) if has_news or not isinstance(message, Publication) else message.acknowledged
        self._port.send(tuple([names[each] for each in parents]), ack)
        self.tally.acks += len(parents)

    def ended(self, wave: Wave) -> None:
        kind, column, number, name = wave.key
        topic = self._topics.get(name)
        if topic is None:
            return
        self._agenda.touch(topic)
        if wave.height == self._membership.dimension:
            if kind == PUB and self.repairs:
                # A member that has the latest own wave notices by itself if it lacks an earlier one.
                earlier = 0 if column == self.column else topic.bypassed
                topic.bypassed = earlier | wave.missing & ~(1 << self._membership.slot)
            if column == (self.column if kind == PUB else self._membership.slot):
                self._own_ended(wave, topic)
            elif kind == PUB:
                topic.finished[column] = number
        if topic.stage is _OUT and topic.viewing and not self._waves.of_topic(topic.name):
            topic.end()

    def _ack(self, wave: Wave) -> Ack:
        kind, column, number, _ = wave.key
        found: tuple[int, ...] = ()
        if wave.found:
            if kind == SUB:
                found = tuple(each for at, word in wave.found.items() for each in (at, word >> 1, word & 1))
            else:
                found = tuple(each for entry in wave.found.items() for each in entry)
        missing = tuple(members_of(wave.missing)) if wave.missing else ()
        waiting = tuple(wave.waiting.values()) if wave.waiting else ()
        return Ack(kind, origin_of(column, self._membership.roster), wave.key[3], number, found, missing, waiting)

    # ------------------------------------------------------------------ publications that come

    def _publication(self, publication: Publication, keys: PublicationKeys, parent: int | None, height: int) -> None:
        """Record a publication that has come, and send it on into `height` clusters."""
        topic = self._topic(publication.topic)
        if topic is None or not topic.viewing:
            self.tally.false_positives += 1
            if parent is not None:
                self._decline(keys.key, topic, parent)
            return
        fresh = self._record_publication(topic, publication, keys)
        if height or parent is None or topic.stage is not _IN or keys.key in self._waves.active:
            self._waves.spread(keys.key, publication, parent, height)
        else:
            # As `spread` would: nobody is below.
            self.tally.acks += 1
            self._port.send((self._membership.roster.names[parent],), publication.acknowledged)
        if fresh and (topic.unaware or self._membership.suspects):
            column = keys.column
            if not topic.relied_on(self._membership) >> (column & SLOT_MASK) & 1:
                self._hand(topic, publication, column)

    def _record_publication(self, topic: PubSubTopic, publication: Publication, keys: PublicationKeys) -> bool:
        """Keep `publication`, and deliver it if its time has come. Return whether it is new, as far as is known."""
        column = keys.column
        counter = publication.counter
        if counter > topic.last[column] and column == self.column:
            raise ProtocolViolationError(
                f"{publication} was never published: is the name {publication.origin!r} used twice?"
            )
        latest = topic.kept.get(column)
        fresh = latest is None or latest.counter < counter
        if fresh:
            topic.kept[column] = publication
            self._retain(topic, publication)
        if topic.stage not in _RECEIVING:
            self.tally.false_positives += 1
            return fresh
        wave = publication.unfolded if publication.earlier else (publication,)
        for each in wave:
            left = counter - each.counter + 1
            is_chain = 1 < left <= keys.chained and each.counter == topic.last[column] + 1
            if is_chain and fresh and topic.stage is _IN and topic.holds_nothing:
                self._deliver_chain(topic, wave[-left:], column)
                break
            dot = (column, each.counter)
            if each.counter <= topic.last[column]:
                continue
            if topic.stage is not _IN:
                topic.early[dot] = each
                self._note_holding(topic)
            elif not ((topic.waits or topic.aside) and topic.waits_or_set_aside(each, dot)):
                if not fresh:
                    fresh = True
                    self._retain(topic, publication)
                self._arrived(topic, each, dot)
        return fresh

    def _deliver_chain(self, topic: PubSubTopic, chain: Sequence[Publication], column: int) -> None:
        """Do what `_arrived` does for the publisher's next publications, each of which follows just the last."""
        self.tally.operations += 2 * len(chain)
        topic.reach(column, chain[-1].counter)
        deliver = self._port.deliver
        for message in () if topic.name in self.borrowed else chain_of_messages(chain, self._membership.roster):
            deliver(message)

    # ------------------------------------------------------------------ publishers that are suspected

    def neighbour_down(self, peer: ProcessId) -> None:
        slot = self._membership.roster.slot(peer)
        for topic in self._all_topics():
            topic.joining.pop(slot, None)
        self._waves.suspected(slot)
        for topic in self._all_topics():
            self._hand_over(topic)
            self._look_for_lost(topic)

    def neighbour_up(self, peer: ProcessId) -> None:
        slot = self._membership.roster.slot(peer)
        for topic in self._all_topics():
            topic.finished = {each: last for each, last in topic.finished.items() if each & SLOT_MASK != slot}

    def _hand_over(self, topic: PubSubTopic) -> None:
        """See that the last publications of those suspected come to everyone."""
        membership = self._membership
        suspected = everyone(len(membership.roster)) & ~membership.correct
        if not suspected or not topic.viewing:
            return
        for column, publication in sorted(topic.kept.items()):
            if suspected >> (column & SLOT_MASK) & 1 and publication.counter > topic.finished.get(column, 0):
                self._hand(topic, publication, column)

    def _hand(self, topic: PubSubTopic, publication: Publication, column: int) -> None:
        """Give a publication of `column` to its heir, or be the heir."""
        heir = self._heir(topic, column & SLOT_MASK)
        if heir == self._membership.slot:
            key = (PUB, column, publication.counter, topic.name)
            self._waves.spread(key, publication, None, self._membership.dimension)
        elif heir is not None:
            self._send(heir, Handover(publication))

    def _heir(self, topic: PubSubTopic, slot: int) -> int | None:
        """The first subscriber that is relied on, in the order of the publisher's clusters."""
        membership = self._membership
        present = topic.relied_on(membership) & topic.view & ~(1 << slot)
        for s in range(1, membership.dimension + 1):
            first = first_child(slot, s, present)
            if first is not None:
                return first
        return None

    def _handed(self, handover: Handover) -> None:
        publication = handover.publication
        keys = check_publication(publication, self._membership.roster)
        topic = self._topic(publication.topic)
        if topic is None or publication.counter != topic.finished.get(keys.column, 0):
            self._publication(publication, keys, None, self._membership.dimension)

    # ------------------------------------------------------------------ subscribers that were not waited for

    def set_spares(self, spares: int) -> None:
        """Take the set `spares` for the spare names, and tell those that have turned up of all subscriptions.

        The host sends no notice to a spare name, and drops all that waits for it except for the group's own topic.
        """
        started = self.spares & ~spares
        self.spares = spares
        if started:
            self._keeps_all_until = self._period + PATIENCE_PERIODS
        for topic in self._all_topics():
            if unaware := topic.unaware.get(self._membership.slot, 0):
                if topic.name:
                    topic.assume(unaware & spares, subscribed=False)
                    topic.assume(unaware & started)
                if topic.stage is _IN:
                    self._tell(topic, started)
            self._invite_bypassed(topic, started)

    def _tell(self, topic: PubSubTopic, members: int) -> None:
        """The subscription is complete: tell those of the set `members` who may not know of it."""
        can_ask_again = self.repairs and self.rules >= (0, 7)
        for slot in members_of(topic.unaware.get(self._membership.slot, 0) & members):
            since = Since(topic.name, topic.change, topic.delivered(), topic.words(), can_ask_again=can_ask_again)
            self._send(slot, since)

    def _since(self, since: Since, peer: int) -> None:
        """Count in the subscriber `peer`, which did not wait for this process, and send what it cannot have got."""
        check_topic(since.topic)
        check_number(since.change)
        check_entries(since.last, 2, self._membership.roster)
        check_entries(since.words, 3, self._membership.roster)
        topic = self._topic(since.topic)
        lost: tuple[int, ...] = ()
        ahead: tuple[int, ...] = ()
        is_put_off = False
        if topic is not None:
            self._learn(topic, since.words)
            topic.bypassed &= ~(1 << peer)
            if topic.viewing:
                topic.changed(peer, since.change, True)
            # Otherwise every subscriber would send a whole budget of the same publications.
            is_put_off = since.can_ask_again and self._keeps_all(topic) and topic.retains_many
            if not is_put_off:
                lost, ahead = self._send_missed(topic, since, peer)
        change = topic.change if topic else first_notice(self.epoch)
        own = (self._membership.slot, change, int(topic is not None and topic.member))
        known = topic.words() if topic is not None and topic.viewing else ()
        self._send(peer, Aware(since.topic, since.change, lost, (*known, *own), ahead))
        if is_put_off:
            self._send(peer, Aware(since.topic, UNASKED, (), ()))

    def _send_missed(self, topic: PubSubTopic, since: Since, peer: int) -> tuple[tuple[int, ...], tuple[int, ...]]:
        """Send `peer` the retained publications that it lacks, and return `Aware.lost` and `Aware.ahead`."""
        columns = self._membership.columns
        after = dict(zip(since.last[::2], since.last[1::2], strict=True))
        if not self._keeps_all(topic):
            topic.forget(columns)
        cut = topic.lost_to(after, columns, fully=since.is_stalled)
        if since.is_stalled and not cut:
            cut = topic.repair.next_skip(topic.last, after)
        for publication in topic.retained:
            column = columns[publication.origin]
            is_its_own = column == peer and not since.change >> NOTICE_BITS
            if publication.counter > after.get(column, 0) and not (is_its_own or since.has(column, publication)):
                self._send(peer, Missed(publication))
        lost = tuple(each for entry in cut.items() for each in entry)
        further = (entry for entry in sorted(topic.last.items()) if entry[1] > after.get(entry[0], 0))
        ahead = tuple(each for entry in further for each in entry) if self.repairs else ()
        return lost, ahead

    def _aware(self, aware: Aware, peer: int) -> None:
        """Handle the answer of `peer`, which was not waited for and is alive after all."""
        check_topic(aware.topic)
        check_number(aware.change)
        check_entries(aware.lost, 2, self._membership.roster)
        check_entries(aware.words, 3, self._membership.roster)
        check_entries(aware.ahead or (), 2, self._membership.roster)
        own = self._membership.slot
        topic = self._topic(aware.topic)
        if aware.change == UNASKED and topic is not None and topic.intended and self.rules >= (0, 7):
            self._doubt_narrowly(topic, 1 << peer)
        if topic is None or topic.stage is not Stage.IN or topic.change != aware.change:
            return
        self._learn(topic, aware.words)
        lost = dict(zip(aware.lost[::2], aware.lost[1::2], strict=True))
        if peer in topic.repair.asked or peer in topic.repair.due:
            if topic.repair.is_narrow and _may_lack_more(topic, aware):
                self._doubt(topic)
                topic.repair.first = peer  # so that all are asked now, before anything is skipped
            self._ask_for_missed(topic, topic.repair.answered(peer, lost, self._membership.correct))
            lost = {}
        for cut in [lost] if self.rules >= (0, 5) else [{column: counter} for column, counter in lost.items()]:
            self._skip(topic, cut)
        unaware = topic.unaware.get(own, 0)
        if unaware >> peer & 1:
            topic.not_reached(own, unaware & ~(1 << peer))
            if self.repairs and self.rules >= (0, 7):
                topic.untold |= 1 << peer
            else:
                self._ask(topic)

    def _skip(self, topic: PubSubTopic, cut: dict[int, int]) -> None:
        """Name the publications up to `cut` that were not delivered in a gap, and then deliver what waited for them."""
        roster = self._membership.roster
        gaps = tuple(
            Gap(origin_of(column, roster), topic.last[column] + 1, counter, topic.name)
            for column, counter in cut.items()
            if counter > topic.last[column]
        )
        if not gaps:
            return
        ready = topic.skip(cut, self._membership.columns)
        if topic.name in self.borrowed:
            return
        if self.rules >= (0, 5):  # earlier releases skipped publications silently
            self._port.announce(MembershipChanged(missed=gaps))
        for each in ready:
            self._port.deliver(each.message(roster))

    def _learn(self, topic: PubSubTopic, words: tuple[int, ...]) -> None:
        if topic.viewing:
            for index in range(0, len(words), 3):
                if words[index] != self._membership.slot:
                    topic.changed(words[index], words[index + 1], bool(words[index + 2]))

    def _missed(self, missed: Missed) -> None:
        publication = missed.publication
        keys = check_publication(publication, self._membership.roster)
        topic = self._topic(publication.topic)
        if topic is None or not topic.viewing:
            return
        is_new = publication.counter > topic.last[keys.column]
        self._record_publication(topic, publication, keys)
        if is_new and self.repairs and self.rules >= (0, 7) and not self._is_running(keys.column):
            topic.repair.orphans = sorted({*topic.repair.orphans, keys.column})

    def _is_running(self, column: int) -> bool:
        """Return whether the publisher with `column` still has its name, and is trusted."""
        slot = column & SLOT_MASK
        epoch = self.epoch if slot == self._membership.slot else self._epochs.get(slot, 0)
        return column == column_of(slot, epoch) and bool(self._membership.correct >> slot & 1)

    def _lost(self, topic: PubSubTopic) -> list[tuple[int, int]]:
        """The missing publications that may be lost, because their publishers are suspected and have not answered."""
        suspected = topic.unaware.get(self._membership.slot, 0) & ~self._membership.correct
        if not suspected:
            return []
        return [missing for missing in topic.waiting if suspected >> missing[0] & 1 and missing not in topic.waits]

    def _look_for_lost(self, topic: PubSubTopic) -> None:
        """Ask who has what may be lost."""
        asking = (ASK, self._membership.slot, topic.asking, topic.name)
        if topic.stage is Stage.IN and asking not in self._waves.active and self._lost(topic):
            self._ask(topic)

    def _asked_again(self, topic: PubSubTopic, wave: Wave) -> None:
        """All have said what they have: set aside what waits for what nobody has."""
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
                if self.repairs:
                    self._doubt(topic)

    # ------------------------------------------------------------------ links that lose frames, and new incarnations

    @property
    def is_blank(self) -> bool:
        """Whether this process has neither done nor learnt anything."""
        return not (self._topics or self._left)

    def assume(self, epoch: int) -> None:
        """Publish as the incarnation of this member that has `epoch`."""
        self.epoch = epoch
        self.column = column_of(self._membership.slot, epoch)
        self.origin = origin_of(self.column, self._membership.roster)

    def begin_epoch(self, epoch: int) -> None:
        """Take the place of an earlier process of this member. Even the group's own topic needs a subscription then."""
        self.assume(epoch)
        self._topics.clear()
        self._agenda = Agenda()
        self.borrowed.clear()
        self._notices = first_notice(epoch)
        self.is_joining = True
        self.subscribe("")

    def begin_repairs(self) -> None:
        """Make repairs from now on, also for what an earlier release has set aside."""
        self.repairs = True
        for topic in self._all_topics():
            if topic.aside:
                self._doubt(topic)

    def lapsed(self, peer: int, *, epoch: int = 0, is_gone: bool = False, is_replaced: bool = False) -> None:
        """Begin a `repair`, because frames to or from `peer` are lost.

        The link has ended if `is_gone`. Otherwise it goes on with `epoch`, which is a new one if `is_replaced`.
        """
        self._gone = [each for each in self._gone if each != peer] + [peer] * is_gone
        if epoch:
            self._epochs[peer] = epoch
        self._topic("")
        for topic in self._all_topics():
            repair = topic.repair
            owes_answer = peer in repair.asked or topic.unaware.get(self._membership.slot, 0) >> peer & 1
            has_carried = topic.may_have_carried(peer, first_notice(epoch)) and not self.spares >> peer & 1
            if epoch and topic.viewing:
                topic.changed(peer, first_notice(epoch), False)
            if topic.intended:
                repair.asked = [each for each in repair.asked if each != peer]
                if self.rules >= (0, 7):
                    repair.needs_witnesses |= has_carried
                    self._doubt_narrowly(topic, 1 << peer if owes_answer or not is_replaced else 0)
                else:
                    repair.has_lapsed = True
                    self._doubt(topic)
            if is_replaced:
                topic.bypassed &= ~(1 << peer)
            if has_carried and self.rules >= (0, 7):
                self._invite_bypassed(topic, ~(1 << peer) & ~self.spares)
        # The acknowledgement may be among the lost frames, so each wave that waits for it is sent again.
        self._waves.suspected(peer)

    def _invite_bypassed(self, topic: PubSubTopic, members: int) -> None:
        """Have the bypassed `members` ask this process. Their copies may have died with a forwarder unknown to them."""
        for slot in members_of(topic.bypassed & members):
            self._send(slot, Aware(topic.name, UNASKED, (), ()))

    def _doubt(self, topic: PubSubTopic) -> None:
        """Have all members asked, because something is missing."""
        topic.repair.is_narrow = False
        self._make_due(topic, everyone(len(self._membership.roster)))

    def _doubt_narrowly(self, topic: PubSubTopic, members: int) -> None:
        """Have the set `members` asked, because frames are lost that may have had publications."""
        topic.repair.has_lapsed = True
        topic.repair.is_narrow = True
        self._make_due(topic, members)

    def _make_due(self, topic: PubSubTopic, members: int) -> None:
        due = {*topic.repair.due, *members_of(members & ~self.spares)}
        topic.repair.due = sorted(due.difference(self._gone, (self._membership.slot,)))

    def _repair(self, topic: PubSubTopic) -> None:
        """Once a period: ask for what may be lost, and skip what nobody has sent. An answer comes behind a backlog."""
        repair = topic.repair
        if topic.untold & topic.view:
            self._ask(topic)
        if repair.needs_witnesses:
            repair.needs_witnesses = False
            self._make_due(topic, topic.witnesses(self._membership))
        for column in repair.orphans:
            if column in topic.kept:
                self._hand(topic, topic.kept[column], column)
        repair.orphans = []
        if stalled := [dot for dot in repair.missing if dot in topic.waiting]:
            self._doubt(topic)
            for dot in stalled:
                topic.set_aside(*dot, self._membership.columns)
        # Only a subscriber at which something waits is told the smallest gap. These answers may be older than its wait.
        asks_again = bool(repair.lost and topic.waiting and not repair.missing and not topic.aside)
        if asks_again:
            self._doubt(topic)
        repair.missing = [*topic.waiting]
        for cut in repair.to_skip:
            self._skip(topic, cut)
        if not (repair.due or repair.asked or repair.lost or topic.waiting):
            # All have answered, so the causes of these have died with their publishers, and nobody can deliver them.
            topic.aside.clear()
        self._ask_for_missed(topic, repair.end_period(self._membership.correct, topic.view, may_skip=not asks_again))

    def _ask_for_missed(self, topic: PubSubTopic, slots: list[int]) -> None:
        if slots:
            # A wait that has only begun counts too. Otherwise the member that knows the smallest gap would not name it.
            is_stalled = bool(topic.aside or topic.waiting)
            since = Since(topic.name, topic.change, topic.delivered(), topic.words(), is_stalled, topic.held_back())
            self._port.send([self._membership.roster.names[slot] for slot in slots], since)

    # ------------------------------------------------------------------ inside

    def _send(self, slot: int, message: Handover | Since | Aware | Missed) -> None:
        self._port.send((self._membership.roster.names[slot],), message)


def _is_repairing(topic: PubSubTopic) -> bool:
    """Return whether `VCubePS._repair` has anything to do for `topic`."""
    return bool(topic.waiting or topic.aside or topic.untold & topic.view or topic.repair != _NO_REPAIR)


def _is_aging(topic: PubSubTopic) -> bool:
    """Return whether the end of some period may change `topic`."""
    return bool(topic.retained or topic.stage is _OUT or topic.left_for or topic.kept or _is_repairing(topic))


def _may_lack_more(topic: PubSubTopic, answer: Aware) -> bool:
    """Return whether the sender of `answer` may know of publications that it has not sent, and that `topic` lacks."""
    if answer.lost or answer.ahead is None:
        return True
    entries = zip(answer.ahead[::2], answer.ahead[1::2], strict=True)
    return any(counter > topic.last[column] for column, counter in entries)


def _gather(found: dict[int, int], ack: Ack) -> None:
    numbers = ack.found
    if ack.kind == SUB:
        for index in range(0, len(numbers), 3):
            word = numbers[index + 1] << 1 | (numbers[index + 2] & 1)
            found[numbers[index]] = max(word, found.get(numbers[index], 0))
    else:
        for index in range(0, len(numbers), 2):
            found[numbers[index]] = max(numbers[index + 1], found.get(numbers[index], 0))
