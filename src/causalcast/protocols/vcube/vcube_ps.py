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
| its lines 43 to 59: send on, or acknowledge | `spread_publication`, `_notice`, `Waves.spread` |
| its lines 60 to 67 and 76: an ACK | `_acknowledged`, `served`, `_own_ended` |
| its lines 69 to 74: a PUB at a subscriber | `record_publication` |
| its lines 77 to 80: a SUB or UNS | `_notice` |
| CHILDREN, of all or of a topic's subscribers | `firsts` |
| UPDATE | `PubSubTopic.changed` |
| CHECKDELIVERY; CHECKCB | `_arrived`, `PubSubTopic.arrived`; `PubSubTopic._missing` |

**When a subscription is complete.** When all members have acknowledged the SUB, every tree includes the new subscriber.
Earlier publications may or may not reach it. So it asks all members (ASK), whose answers give each publisher's counter,
and the publications delivered since the SUB passed: together these are closed under causality. A publication at or
below these counters predates the subscription, and is dropped. A later one is certain to arrive, and is waited for.

**Departures from the print**, each with the schedule in the errata. CHECKCB's rule of the first message from a
publisher loses causal order or waits for ever, see above. A process that counts as a subscriber before its own view is
complete delays what it is to send on until it is. A process that has left and forgotten its view declines what is sent
to it, and the sender takes the next of the cluster. Acknowledgements of a SUB carry what each process says of itself,
not views of others. The barrier is made when the application publishes, from what it has taken (Younes 2023, section
3.7.1).

**Waves of several publications** are ours. With `wave_bytes`, the publications that have queued while a wave was on its
way travel as the next one: the last carries the others (`Publication.earlier`). Such a wave is kept, handed over and
sent again only as a whole, so `recovery` holds with "wave" for "publication". On sockets the host sets
`wave_bytes`. The reproductions leave it at 0, which is the printed algorithm.

**Everything else is not in the thesis,** and is in `recovery`: crashes, lost frames, spare names, borrowed topics and
the memory budget. This module only calls those parts: on a suspicion, for their own messages, and to retain a
publication.
"""

from collections.abc import Sequence
from itertools import count, islice, repeat
from typing import ClassVar, Final, override

from causalcast.model import (
    Delivered,
    Event,
    MembershipChanged,
    ProcessId,
    ProtocolViolationError,
    Subscribed,
    Tag,
    Unsubscribed,
)
from causalcast.protocols.layers import Dissemination
from causalcast.protocols.port import Port, WireMessage
from causalcast.protocols.vcube.incarnations import SLOT_MASK, column_of, first_notice, origin_of
from causalcast.protocols.vcube.inventory import Inventory
from causalcast.protocols.vcube.messages import (
    ASK,
    BYTES_PER_PUBLICATION,
    PUB,
    SUB,
    UNS,
    Ack,
    Aware,
    Decline,
    Handover,
    Missed,
    Notice,
    Publication,
    PublicationKeys,
    Since,
    chain_of_messages,
    chain_of_tags,
    check_ack,
    check_number,
    check_publication,
    check_slots,
    check_topic,
    gather,
    set_of,
    slot_of,
)
from causalcast.protocols.vcube.recovery.borrowing import CLAIMED, Borrowing
from causalcast.protocols.vcube.recovery.catch_up import CatchUp
from causalcast.protocols.vcube.recovery.heirs import Heirs
from causalcast.protocols.vcube.recovery.repairer import Repairer
from causalcast.protocols.vcube.recovery.retention import Retention
from causalcast.protocols.vcube.recovery.reuse import ReuseWatch
from causalcast.protocols.vcube.recovery.spare_names import SpareNames
from causalcast.protocols.vcube.table import TopicTable
from causalcast.protocols.vcube.tally import PubSubTally
from causalcast.protocols.vcube.topic import PubSubTopic, Stage
from causalcast.protocols.vcube.topology.hypercube import everyone
from causalcast.protocols.vcube.topology.membership import VCube
from causalcast.protocols.vcube.topology.waves import Key, Wave, Waves, members_of

WAVE_PUBLICATIONS: Final = 256
"""The most publications in one batch, unless `wave_length` is given."""
_PUBLICATION_BYTES: Final = 32
"""The most bytes that the encoding adds to a publication's names, barrier and payload."""
_NUMBER_BYTES: Final = 9

_ASKING_ALL: Final = Stage.ASKING_ALL
_IN: Final = Stage.IN
_OUT: Final = Stage.OUT
_RECEIVING: Final = (Stage.IN, Stage.ASKING_ALL, Stage.COUNTING)


class VCubePS(Dissemination):
    """One process of VCube-PS, which handles its subscriptions and publications for all topics.

    Invariant: of each topic, at most one own wave is on its way. So when a publisher begins a wave, all its
    earlier waves have reached every subscriber that was waited for.
    """

    wire_types = (Publication, Notice, Ack, Decline, Handover, Since, Aware, Missed)

    standing = frozenset({"topics", "left topics", "retained", "retained bytes"})

    DEPLOYED: ClassVar = {"wave_bytes": 2**20, "wave_length": 8_192}
    """The parameters on sockets, see `parameters.deployed`. A host sets them through an input of its journal."""

    __slots__ = (
        "_asked",
        "_holding",
        "_membership",
        "_notices",
        "_port",
        "_running",
        "borrowing",
        "catch_up",
        "column",
        "epoch",
        "founders",
        "has_ended",
        "heirs",
        "is_joining",
        "origin",
        "queued_bytes",
        "repairer",
        "retention",
        "reuse",
        "spares",
        "table",
        "tally",
        "wave_bytes",
        "wave_length",
        "waves",
    )

    def __init__(self, port: Port, membership: VCube, *, wave_bytes: int = 0, wave_length: int = 0) -> None:
        self.wave_bytes = wave_bytes
        """The most bytes in a batch of publications. With 0, each publication is broadcast alone."""
        self.wave_length = wave_length or WAVE_PUBLICATIONS
        self._holding: set[PubSubTopic] | None = None
        """A cache for `pending`: all topics in which a publication is held back, and perhaps others."""
        self.is_joining = False
        """Whether this process replaces an earlier incarnation, and has yet to subscribe to the group's own topic."""
        self.has_ended = False
        """Whether this incarnation has left, or was evicted. The host sets it."""
        self.founders = b""
        """The encoded table of the group's initial members, by incarnation. The host sets and reads it."""
        self._port = port
        self._membership = membership
        self.assume(0)
        self.waves = Waves(port, membership, self)
        self.queued_bytes = 0
        """The memory, in bytes, of this process's publications that are queued and not yet sent."""
        self.tally = PubSubTally(self.waves.sent)
        self._notices = 0
        self._asked: dict[int, int] = {}
        """By member, the sequence number of its last answered query (ASK). Its earlier subscriptions are obsolete."""
        self._running = False
        self.table = TopicTable(self, membership)
        self.retention = Retention(self, membership)
        self.borrowing = Borrowing(self, port, membership)
        self.heirs = Heirs(self, membership)
        self.catch_up = CatchUp(self, port, membership)
        self.repairer = Repairer(self, port, membership)
        self.spares = SpareNames(self, membership)
        self.reuse = ReuseWatch(self)

    # ------------------------------------------------------------------ calls from the host

    def taken(self, event: Event) -> None:
        """Record that the application consumes `event`, so that its later publications depend on it."""
        if isinstance(event, Delivered):
            message = event.message
            topic = self.table.topics.get(message.topic) or self.table.get(message.topic)
            if topic is not None:
                topic.taken(message.tag)

    def pending(self, origin: ProcessId) -> int:
        """Publications of `origin` received and not delivered."""
        slot = self._membership.columns[origin] & SLOT_MASK
        topics = self.table.topics.values() if self._holding is None else self._holding
        if not topics:
            return 0
        holding = {topic for topic in topics if topic.waits or topic.early or topic.aside}
        # Cache only on sockets, since the model checker would treat states with different caches as distinct.
        if self.repairer.is_on:
            self._holding = holding
        dots = (dot for topic in holding for dot in (*topic.waits, *topic.early))
        return sum(column & SLOT_MASK == slot for column, _ in dots)

    def _note_holding(self, topic: PubSubTopic) -> None:
        if self._holding is not None:
            self._holding.add(topic)

    def preset(self, name: str, subscribers: Sequence[ProcessId]) -> None:
        """Create the topic with initial `subscribers`, which all know without any message. Raises `TopicError`."""
        view = set_of(tuple(subscribers), self._membership.roster)
        if view >> self._membership.slot & 1:
            self.table.new(name, view)
            self._port.announce(Subscribed(name))

    @override
    def tables(self) -> dict[str, int]:
        """Return the sizes of the tables that must be empty when idle and, under a budget, of the retained data."""
        sizes = {"waves": len(self.waves.active)}
        if self.retention.budget:
            topics = self.table.topics.values()
            sizes["topics"] = len(topics)
            sizes["left topics"] = len(self.table.left)
            sizes["retained"] = sum(len(topic.retained) + topic.retained_earlier for topic in topics)
            sizes["retained bytes"] = sum(topic.retained_bytes for topic in topics)
        for topic in self.table.topics.values():
            for name, size in topic.tables().items():
                sizes[name] = sizes.get(name, 0) + size
        return sizes

    def awaited(self) -> dict[str, tuple[ProcessId, ...]]:
        """Return, by topic, the members that have yet to acknowledge a broadcast of this process."""
        membership = self._membership
        found: dict[str, tuple[ProcessId, ...]] = {}
        for (kind, column, _, name), wave in self.waves.active.items():
            if column == (self.column if kind == PUB else membership.slot):
                children = (membership.roster.names[wave.children[cluster - 1]] for cluster in members_of(wave.awaited))
                found[name] = (*found.get(name, ()), *children)
        return found

    def in_flight(self) -> dict[str, range]:
        """Return, by topic, the counters of the own publications that are sent and not yet acknowledged."""
        return {
            name: range(counter - len(wave.message.earlier), counter + 1)
            for (_, column, counter, name), wave in self.waves.active.items()
            if column == self.column and isinstance(wave.message, Publication)
        }

    @property
    def inventory(self) -> Inventory:
        """A read-only view of this process's topics, for the host's status reports."""
        return Inventory(self.table.topics, self.table.left, self._membership)

    def has_subscription(self, name: str) -> bool:
        """Whether the application has requested a subscription to the topic `name`, or that subscription is ending."""
        topic = self.table.topics.get(name)
        if topic is None:
            return not name and name not in self.table.left
        if name in self.borrowing.topics:
            return self.borrowing.topics[name] == CLAIMED
        return topic.intended or topic.stage is not _OUT

    def is_subscribing(self, name: str) -> bool:
        """Whether the subscription to `name` is asked for, and not complete."""
        topic = self.table.topics.get(name) if self.borrowing.topics.get(name, CLAIMED) == CLAIMED else None
        return topic is not None and topic.intended and (topic.stage is not _IN or SUB in topic.queue)

    def subscribing(self) -> dict[str, tuple[ProcessId, ...]]:
        """Return each topic whose subscription is requested and incomplete, with the members whose answer it awaits."""
        awaited = self.awaited()
        return {name: awaited.get(name, ()) for name in self.table.topics if self.is_subscribing(name)}

    def words(self) -> int:
        """Count the words of metadata: one per publisher and barrier entry, plus each waiting publication's barrier."""
        return sum(
            len(self._membership.roster) + len(topic.barrier) + sum(2 + len(each.past) for each in topic.undelivered())
            for topic in self.table.topics.values()
        )

    @property
    def operations(self) -> int:
        """The number of causal barrier entries that delivery checks have compared so far."""
        return self.tally.operations

    # ------------------------------------------------------------------ the application (algorithm 3)

    def subscribe(self, name: str) -> None:
        """Subscribe to the topic `name`, unless that is already requested (SUBSCRIBE). Raises `TopicError`."""
        topic = self.table.get(name) or self.table.new(name)
        if name in self.borrowing.topics:
            self.borrowing.claim(topic)
        self.enter(topic)

    def enter(self, topic: PubSubTopic) -> None:
        """Queue a subscription to `topic`, unless this process already subscribes or has requested to."""
        if not topic.intended:
            topic.queue.append(SUB)
            self._next(topic)

    def unsubscribe(self, name: str) -> None:
        """Unsubscribe from the topic `name`, if this process subscribes to it (UNSUBSCRIBE)."""
        if name in self.borrowing.topics:
            self.borrowing.borrow(name)
        elif (topic := self.table.get(name)) is not None:
            self.leave(topic)

    def leave(self, topic: PubSubTopic) -> None:
        """Queue an unsubscription from `topic`, if this process subscribes or has requested to."""
        if not topic.intended:
            return
        topic.queue.append(UNS)
        if topic.stage is Stage.IN:
            topic.stage = Stage.LEAVING
            topic.stopped()
        self._next(topic)

    def publish(self, name: str, payload: bytes) -> Tag:
        """Publish `payload` (PUBLISH). Raises `TopicError`.

        In the paper's mode, it raises `NotAMemberError` without a subscription.
        """
        topic = self.table.get(name)
        if topic is None or not topic.intended or self.borrowing.topics.get(name, CLAIMED) != CLAIMED:
            topic = self.borrowing.borrow(name)
            self.enter(topic)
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
        if topic.busy:
            self.reuse.queues(topic, counter)
        topic.queue.append(publication)
        self.queued_bytes += BYTES_PER_PUBLICATION + len(payload)
        if not topic.busy:
            self._next(topic)
        return tag

    def next_tags(self, name: str, most: int) -> list[Tag]:
        """Return the tags of the next `most` publications to `name`, or an empty list if none is queued there.

        Call this right after `publish` to that topic. The tags are valid until the application next consumes or
        publishes.
        """
        topic = self.table.topics[name]
        first = topic.last[self.column] + 1
        return [*chain_of_tags(self.origin, first, most, self._membership.roster)] if topic.queue else []

    def publish_run(self, name: str, payloads: list[bytes]) -> None:
        """Publish `payloads` to the topic `name` in order, with the tags that `next_tags` has reserved.

        Nothing may have been consumed or published since that call.
        """
        topic = self.table.topics[name]
        self.table.agenda.touch(topic)
        before = topic.last[self.column]
        last = before + len(payloads)
        pasts = zip(repeat(self.column), range(before, last))
        topic.queue.extend(map(Publication, repeat(self.origin), repeat(name), count(before + 1), pasts, payloads))
        topic.barrier[self.origin] = last
        topic.reach(self.column, last)
        self.tally.published(1, len(payloads))
        self.queued_bytes += BYTES_PER_PUBLICATION * len(payloads) + sum(map(len, payloads))
        self._next(topic)

    # ------------------------------------------------------------------ own waves (START_MSG_PROPAGATION)

    def _next(self, topic: PubSubTopic) -> None:
        """Broadcast the topic's queued operations in order, each after the previous one is acknowledged."""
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
                self.retention.retain(topic, operation)
                self.reuse.makes_known(topic, operation.counter)
                key = check_publication(operation, membership.roster).key
                self.waves.spread(key, operation, None, membership.dimension)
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
        """Dequeue the publications that follow `first`, up to the size limits, and return them with it as one batch."""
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
        self.waves.spread((kind, membership.slot, number, topic.name), notice, None, membership.dimension, found, {})

    def ask(self, topic: PubSubTopic) -> None:
        """Ask all members for the publishers' counters, and list the members that may not know of this subscriber."""
        self._notices += 1
        topic.asking = self._notices
        topic.untold = 0
        missing = topic.unaware.get(self._membership.slot, 0)
        self._notify(ASK, topic, self._notices, tuple(members_of(missing)) if missing else ())

    def _own_ended(self, wave: Wave, topic: PubSubTopic) -> None:
        """Take the next step after an own broadcast is acknowledged.

        A subscription (SUB) is followed by a query for counters (ASK), whose answers complete it. Any other broadcast
        is followed by the next queued operation.
        """
        kind, _, number, _ = wave.key
        own = self._membership.slot
        missing = wave.missing & ~(1 << own)
        if kind == SUB:
            for slot, word in (wave.found or {}).items():
                topic.changed(slot, word >> 1, bool(word & 1))
            topic.not_reached(own, missing)
            topic.assume(missing & ~self.spares.members if topic.name else missing)
            topic.stage = Stage.COUNTING
            self.waves.resume(topic.name)
            self.ask(topic)
            return
        if kind == ASK:
            if number != topic.asking:
                return
            if topic.stage is Stage.IN:
                self.catch_up.asked_again(topic, wave)
            if topic.stage is not Stage.COUNTING:
                return
            unaware = topic.unaware.get(own, 0)
            if missing & ~unaware:
                topic.not_reached(own, unaware | missing)
                self.ask(topic)
                return
            self._complete(topic, wave)
        elif kind == UNS:
            topic.stage = Stage.OUT
            if topic.name not in self.borrowing.topics:
                self._port.announce(Unsubscribed(topic.name))
            else:
                self.borrowing.unsubscribed(topic)
        topic.busy = False
        self._next(topic)

    def _complete(self, topic: PubSubTopic, wave: Wave) -> None:
        """Complete the subscription, and deliver the publications that arrived during it, unless they predate it."""
        roster = self._membership.roster
        for publication in (wave.waiting or {}).values():
            topic.early.setdefault(check_publication(publication, roster).dot, publication)
        arrived = topic.started((wave.found or {}).items())
        # From now on, this process may reveal its own sequence numbers to other members when it reports lost
        # publications.
        self.reuse.makes_known(topic, topic.last[self.column])
        if topic.name in self.borrowing.topics:
            self.borrowing.subscribed(topic)
        if topic.name not in self.borrowing.topics:
            self._port.announce(MembershipChanged(joined=(self.origin,)) if self.is_joining else Subscribed(topic.name))
        self.is_joining = False
        if UNS in topic.queue:
            topic.stage = Stage.LEAVING
            return
        topic.stage = Stage.IN
        for publication in arrived:
            self._arrived(topic, publication, check_publication(publication, roster).dot)
        self.catch_up.tell(topic, ~self.spares.members)

    # ------------------------------------------------------------------ received waves (HANDLE_RECEIVED_MSG)

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Dispatch a wire message from `sender` by its type. Raises `ProtocolViolationError` if it is invalid."""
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
                self.spread_publication(message, keys, peer, (own ^ peer).bit_length() - 1)
            case Notice():
                self._notice(message, peer)
            case Decline():
                self._declined(message, peer)
            case Handover():
                self.heirs.receive(message)
            case Since():
                self.catch_up.receive_since(message, peer)
            case Aware():
                self.catch_up.receive_aware(message, peer)
            case Missed():
                self.catch_up.receive_missed(message)
            case _:
                raise ProtocolViolationError(f"{sender!r} sent {type(message).__name__}")

    def _arrived(self, topic: PubSubTopic, publication: Publication, dot: tuple[int, int]) -> None:
        """Deliver a new publication and the ones that it unblocks, or buffer it for its causes (CHECKDELIVERY)."""
        roster = self._membership.roster
        columns = self._membership.columns
        self.tally.operations += 1 + len(publication.past) // 2
        ready = topic.arrived(publication, dot, columns)
        for each in () if topic.name in self.borrowing.topics else ready:
            self._port.deliver(each.message(roster))
        if not ready:
            self.tally.waited += 1
            self._note_holding(topic)
        if topic.unaware:
            self.catch_up.look_for_lost(topic)

    def _notice(self, notice: Notice, peer: int) -> None:
        """Record another process's subscription, unsubscription or query, and forward it with this process's answer."""
        slot = slot_of(notice.origin, self._membership.roster)
        check_topic(notice.topic)
        check_number(notice.number)
        check_slots(notice.missing, self._membership.roster)
        if notice.kind not in {SUB, UNS, ASK} or slot == self._membership.slot:
            raise ProtocolViolationError(f"{notice} is no notice of another member")
        key = (notice.kind, slot, notice.number, notice.topic)
        topic = self.table.get(notice.topic)
        height = self._membership.cluster(peer) - 1
        if notice.kind == UNS:
            if topic is None or not topic.viewing:
                self._decline(key, topic, peer)
                return
            topic.changed(slot, notice.number, False)
            self.waves.spread(key, notice, peer, height)
            self.heirs.hand_over(topic)
            return
        found: dict[int, int] = {}
        waiting: dict[tuple[int, int], Publication] = {}
        missing = 0
        if notice.kind == ASK:
            self._asked[slot] = max(notice.number, self._asked.get(slot, 0))
        if topic is not None:
            if notice.kind == SUB:
                self._answer_subscription(topic, slot, notice.number, found)
                missing = topic.unaware.get(self._membership.slot, 0)
            else:
                self._answer(topic, slot, notice, found, waiting)
        self.waves.spread(key, notice, peer, height, found, waiting, missing)

    def _answer_subscription(self, topic: PubSubTopic, slot: int, number: int, found: dict[int, int]) -> None:
        """Record that the member `slot` subscribes, and add this process's own subscription state to `found`."""
        if topic.viewing:
            topic.changed(slot, number, True)
        # A publisher's earlier incarnation cannot answer a new subscriber's query for counters. So when the repair of
        # lost publications is on, each member answers with all its delivery counters, and needs no record of the
        # deliveries since the subscription began.
        if not self.repairer.is_on and number > self._asked.get(slot, 0) and self._membership.correct >> slot & 1:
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
        """Answer a new subscriber's query: add counters to `found`, and undelivered publications to `waiting`."""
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
            self.reuse.makes_known(topic, topic.last[self.column])
        columns = self._membership.columns
        waiting.update(((columns[each.origin], each.counter), each) for each in topic.undelivered())

    def _decline(self, key: Key, topic: PubSubTopic | None, parent: int) -> None:
        """Tell `parent` that this process does not subscribe, and so will not forward the broadcast `key`."""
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
        wave = self.waves.acknowledged((decline.kind, column, decline.number, decline.topic), peer)
        topic = self.table.get(decline.topic)
        if topic is not None and topic.viewing:
            topic.changed(peer, decline.change, False)
        if wave is not None:
            self.waves.again(wave, peer)

    # ------------------------------------------------------------------ acknowledgements

    def _acknowledged(self, peer: int, ack: Ack) -> None:
        """Add the answers in `ack` to its broadcast, and stop waiting for `peer`."""
        if not (ack.found or ack.missing or ack.waiting):
            # A plain acknowledgement that matches a broadcast in progress needs no further validation.
            key = (ack.kind, self._membership.columns.get(ack.origin, -1), ack.number, ack.topic)
            if self.waves.settled(key, peer):
                return
        column = check_ack(ack, self._membership.roster)
        wave = self.waves.acknowledged((ack.kind, column, ack.number, ack.topic), peer)
        if wave is None:
            self.catch_up.late_ack(ack, column)
            return
        if column == (self.column if ack.kind == PUB else self._membership.slot):
            self.reuse.check(self.table.topics[ack.topic], ack)
        elif ack.kind == PUB and ack.waiting and wave.waiting is None:
            wave.waiting = {}
        if ack.found and wave.found is not None:
            gather(wave.found, ack)
        if ack.waiting and wave.waiting is not None:
            columns = self._membership.columns
            wave.waiting.update(((columns[each.origin], each.counter), each) for each in ack.waiting)
        for missing in ack.missing:
            wave.missing |= 1 << missing
        self.waves.settle(wave, peer)

    def audience(self, wave: Wave) -> int:
        if wave.key[0] in {SUB, ASK}:
            return everyone(len(self._membership.roster))
        return self.table.topics[wave.key[3]].view

    def firsts(self, wave: Wave) -> tuple[int, ...] | None:
        kind, _, _, name = wave.key
        if kind in {SUB, ASK}:
            return self._membership.children()
        topic = self.table.topics[name]
        return None if topic.stage is _ASKING_ALL else topic.firsts(self._membership)

    def trusted(self, wave: Wave) -> int:
        if wave.key[0] in {SUB, ASK}:
            return self._membership.correct
        return self.table.topics[wave.key[3]].relied_on(self._membership)

    def needing_copy(self, wave: Wave, members: int) -> int:
        kind, column, number, name = wave.key
        # An untrusted member that is not suspected is unaware of a subscriber.
        if unaware := members & self._membership.correct:
            topic = self.table.topics[name]
            self.table.agenda.touch(topic)  # the end of the period clears the record
            return members & ~topic.note_copies((kind, column, number), unaware)
        return members

    def served(self, wave: Wave, parents: tuple[int, ...]) -> None:
        names = self._membership.roster.names
        message = wave.message
        has_news = wave.found or wave.waiting or wave.missing
        ack = self._ack(wave) if has_news or not isinstance(message, Publication) else message.acknowledged
        self._port.send(tuple([names[each] for each in parents]), ack)
        self.tally.acks += len(parents)

    def ended(self, wave: Wave) -> None:
        kind, column, number, name = wave.key
        topic = self.table.topics.get(name)
        if topic is None:
            return
        self.table.agenda.touch(topic)
        if wave.height == self._membership.dimension:
            if kind == PUB and self.repairer.is_on:
                # A member that has this process's latest broadcast notices by itself if it lacks an earlier broadcast,
                # so remember only the members that the latest broadcast has skipped.
                earlier = 0 if column == self.column else topic.bypassed
                topic.bypassed = earlier | wave.missing & ~(1 << self._membership.slot)
            if column == (self.column if kind == PUB else self._membership.slot):
                self._own_ended(wave, topic)
            elif kind == PUB:
                topic.finished[column] = number
        if topic.stage is _OUT and topic.viewing and not self.waves.of_topic(topic.name):
            topic.end()
            self.heirs.offer(topic, ~self._membership.correct)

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

    # ------------------------------------------------------------------ received publications

    def spread_publication(
        self, publication: Publication, keys: PublicationKeys, parent: int | None, height: int
    ) -> None:
        """Record a received publication, and forward it into this process's first `height` hypercube clusters."""
        topic = self.table.get(publication.topic)
        if topic is None or not topic.viewing:
            self.tally.false_positives += 1
            if parent is not None:
                self._decline(keys.key, topic, parent)
            return
        is_known = publication.counter - len(publication.earlier) <= topic.last[keys.column]
        objection = self.reuse.objection(topic, publication, keys.column) if is_known else None
        fresh = self.record_publication(topic, publication, keys)
        if height or objection or parent is None or topic.stage is not _IN or keys.key in self.waves.active:
            self.waves.spread(keys.key, publication, parent, height, None, objection)
        else:
            # This process is a leaf of the tree, so it acknowledges directly, as `spread` would.
            self.tally.acks += 1
            self._port.send((self._membership.roster.names[parent],), publication.acknowledged)
        if fresh and (topic.unaware or self._membership.suspects):
            column = keys.column
            if not topic.relied_on(self._membership) >> (column & SLOT_MASK) & 1:
                self.heirs.hand(topic, publication, column)

    def record_publication(self, topic: PubSubTopic, publication: Publication, keys: PublicationKeys) -> bool:
        """Keep `publication`, and deliver it once its causes are delivered. Return whether it appears to be new."""
        column = keys.column
        counter = publication.counter
        if counter > topic.last[column] and column == self.column:
            self.reuse.note(topic)
            raise ProtocolViolationError(
                f"{publication} was never published: is the name {publication.origin!r} used twice?"
            )
        latest = topic.kept.get(column)
        fresh = latest is None or latest.counter < counter
        if fresh:
            topic.kept[column] = publication
            self.retention.retain(topic, publication)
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
                    self.retention.retain(topic, publication)
                self._arrived(topic, each, dot)
        return fresh

    def _deliver_chain(self, topic: PubSubTopic, chain: Sequence[Publication], column: int) -> None:
        """Deliver a publisher's next publications without barrier checks, as each depends only on its predecessor."""
        self.tally.operations += 2 * len(chain)
        topic.reach(column, chain[-1].counter)
        deliver = self._port.deliver
        for message in () if topic.name in self.borrowing.topics else chain_of_messages(chain, self._membership.roster):
            deliver(message)

    # ------------------------------------------------------------------ suspicions and new incarnations

    @override
    def neighbour_down(self, peer: ProcessId) -> None:
        slot = self._membership.roster.slot(peer)
        for topic in self.table.all():
            topic.joining.pop(slot, None)
        self.waves.suspected(slot)
        for topic in self.table.all():
            self.heirs.hand_over(topic)
            self.heirs.offer(topic, 1 << slot)
            self.catch_up.look_for_lost(topic)

    @override
    def neighbour_up(self, peer: ProcessId) -> None:
        slot = self._membership.roster.slot(peer)
        for topic in self.table.all():
            topic.finished = {each: last for each, last in topic.finished.items() if each & SLOT_MASK != slot}

    def assume(self, epoch: int) -> None:
        """Publish from now on under the identity of this member's incarnation number `epoch`."""
        self.epoch = epoch
        self.column = column_of(self._membership.slot, epoch)
        self.origin = origin_of(self.column, self._membership.roster)

    def begin_epoch(self, epoch: int) -> None:
        """Start as the replacement of this member's earlier process, which must subscribe even to the group's topic."""
        self.assume(epoch)
        self.table.clear()
        self.borrowing.clear()
        self._notices = first_notice(epoch)
        self.is_joining = True
        self.subscribe("")

    def send_to(self, slot: int, message: Handover | Since | Aware | Missed) -> None:
        """Send the member at `slot` a message that serves to recover missed publications."""
        self._port.send((self._membership.roster.names[slot],), message)
