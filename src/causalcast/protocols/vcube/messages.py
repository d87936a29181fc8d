"""The wire messages of VCube-PS and SRPT (de Araujo 2019, section 5.5.1), and their validation.

Tags and the order of fields are the wire format, and journals store them too. A receiver calls the `check_` functions,
which raise `ProtocolViolationError` for a message that no correct member sends.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property, lru_cache
from hashlib import blake2b
from itertools import repeat
from operator import attrgetter, itemgetter
from typing import Any, Final, NamedTuple, cast, override

from causalcast.model import Message, ProcessId, ProtocolViolationError, Roster, Tag
from causalcast.protocols.port import BroadcastMessage, CarriedMessage, WireMessage
from causalcast.protocols.topics import MAX_TOPIC_BYTES
from causalcast.protocols.vcube.incarnations import SLOT_MASK, columns_of, origin_of

PUB: Final = 0
SUB: Final = 1
UNS: Final = 2
ASK: Final = 3
KINDS: Final = (PUB, SUB, UNS, ASK)
"""The kinds of broadcast: a publication, a subscribe, an unsubscribe, and a query for the publishers' counters."""

BYTES_PER_PUBLICATION: Final = 512
"""The approximate memory that a publication takes in addition to its payload."""

NUMBER_LIMIT: Final = 1 << 63
"""The exclusive upper bound of the sequence numbers of publications and subscription notices."""

UNASKED: Final = NUMBER_LIMIT - 1
"""A reserved number that marks an unsolicited `Aware` message, which invites a request for missed publications."""

_payload_of: Final = attrgetter("payload")


class Publication(BroadcastMessage, frozen=True, array_like=True, gc=True, dict=True, tag=43):
    """PUB: a message to a topic, with its causal barrier.

    Derived values are cached on the object, because in a simulation many processes receive one shared object.
    """

    topic: str
    counter: int
    """The publication's number among those of its publisher on the topic."""
    past: tuple[int, ...]
    """The direct dependencies (causal barrier), as flattened pairs of publisher key and counter."""
    payload: bytes
    earlier: tuple[Publication, ...] = ()
    """The publisher's preceding publications that are batched with this publication."""

    @cached_property
    def unfolded(self) -> tuple[Publication, ...]:
        """The publications of this batch, in order, each as a separate unbatched publication."""
        return (*self.earlier, Publication(self.origin, self.topic, self.counter, self.past, self.payload))

    @property
    def fingerprint(self) -> tuple[int, bytes]:
        """The counter, and an eight-byte digest that distinguishes this publication from another with that counter."""
        digest = blake2b(self.payload, digest_size=8, key=blake2b(repr(self.past).encode()).digest())
        return self.counter, digest.digest()

    @cached_property
    def memory(self) -> int:
        """The approximate memory, in bytes, of this publication and the ones batched with it."""
        payloads = len(self.payload) + sum(map(len, map(_payload_of, self.earlier)))
        return BYTES_PER_PUBLICATION * (1 + len(self.earlier)) + payloads

    @cached_property
    def counters(self) -> tuple[int, ...]:
        """The counters of the publication's direct dependencies."""
        return self.past[1::2]

    @cached_property
    def pairs(self) -> tuple[tuple[int, int], ...]:
        """The publication's direct dependencies, as pairs of publisher key and counter."""
        return tuple(zip(self.past[::2], self.counters, strict=True))

    @cached_property
    def positions(self) -> dict[int, int]:
        """By publisher key, the index of the publisher's first entry in the list of direct dependencies (`pairs`)."""
        return {column: position for position, (column, _) in reversed(tuple(enumerate(self.pairs)))}

    @cached_property
    def first_ones(self) -> int:
        """The bit set of the initial members whose first publication is a direct dependency of this publication."""
        found = 0
        for column, counter in self.pairs:
            if counter == 1 and column <= SLOT_MASK:
                found |= 1 << column
        return found

    @cached_property
    def later_ones(self) -> tuple[int, ...]:
        """The counters of the publication's direct dependencies, except any initial member's first publication."""
        return tuple([counter for column, counter in self.pairs if counter != 1 or column > SLOT_MASK])

    @cached_property
    def look_up(self) -> Callable[[Mapping[int, int]], tuple[int, ...]]:
        """A function that selects, from the delivered counters by publisher, the ones to compare with `later_ones`."""
        named = [column for column, counter in self.pairs if counter != 1 or column > SLOT_MASK]
        if len(named) > 1:
            return cast("Callable[[Mapping[int, int]], tuple[int, ...]]", itemgetter(*named))
        return lambda numbers: tuple(numbers[column] for column in named)

    @cached_property
    def acknowledged(self) -> Ack:
        """The plain acknowledgement of this publication, which carries no further information."""
        return Ack(PUB, self.origin, self.topic, self.counter, (), (), ())

    def message(self, roster: Roster) -> Message:
        """The publication as an application gets it, in the group with this `roster`."""
        beside: dict[str, Any] = self.__dict__
        known: Message | None = beside.get("_message")
        if known is not None and known.tag.roster is roster:
            return known
        past = self.past
        if len(past) == 2 and past[0] <= SLOT_MASK:  # During a burst, the causal barrier usually has a single entry.
            context: tuple[tuple[ProcessId, int], ...] = ((roster.names[past[0]], past[1]),)
        else:
            context = tuple([(origin_of(past[at], roster), past[at + 1]) for at in range(0, len(past), 2)])
        made = Message(self.payload, Tag(self.origin, self.counter, context, (), roster), self.topic)
        beside["_message"] = made
        return made

    @override
    def carries(self, roster: Roster) -> list[CarriedMessage]:
        return [
            CarriedMessage(each.origin, each.counter, len(each.payload), each.topic) for each in (self, *self.earlier)
        ]


class Notice(WireMessage, frozen=True, array_like=True, gc=False, tag=44):
    """A process's announcement that it subscribes (SUB) or unsubscribes (UNS), or its query for counters (ASK)."""

    kind: int
    origin: str
    topic: str
    number: int
    """The origin's sequence number for this subscription notice. It identifies the broadcast, and orders notices."""
    missing: tuple[int, ...]
    """In a query for counters (ASK), the slots of the members that may not know that the origin subscribes.

    These members do not answer for themselves. If there are any, every member answers with all its delivery counters.
    """


class Ack(WireMessage, frozen=True, array_like=True, gc=False, tag=45):
    """ACK: says that a broadcast has reached the sender's whole subtree, and carries the answers gathered there."""

    kind: int
    origin: str
    topic: str
    number: int
    """Identifies the acknowledged broadcast, together with `kind` and `origin`."""
    found: tuple[int, ...]
    """The subtree's answers, as a flat list of integers.

    For a subscription (SUB), each answer is a member's slot, the number of its last subscription change, and 1 if it
    subscribes. For a query (ASK), each answer is a publisher's key and its counter.
    """
    missing: tuple[int, ...]
    """The slots of the members in the subtree whose acknowledgement was not waited for."""
    waiting: tuple[Publication, ...]
    """In the answer to a query (ASK), the publications that members of the subtree have received and not delivered.

    For a PUB: a later or different publication that a subscriber has, without its content. See `recovery.reuse`.
    """


class Decline(WireMessage, frozen=True, array_like=True, gc=False, tag=46):
    """Says that the sender does not subscribe and knows no subscribers, so another member must serve its cluster."""

    kind: int
    origin: str
    topic: str
    number: int
    """Identifies the declined broadcast, together with `kind` and `origin`."""
    change: int
    """Number of the sender's last change of its subscription."""


class Handover(WireMessage, frozen=True, array_like=True, gc=False, tag=47):
    """Asks the receiver to send a publication to all subscribers on behalf of its suspected publisher."""

    publication: Publication


class Since(WireMessage, frozen=True, array_like=True, gc=False, tag=55):
    """Tells a member that the sender's subscription is complete, and requests the publications that it has missed."""

    topic: str
    change: int
    """Number of the sender's last change of its subscription."""
    last: tuple[int, ...]
    """The counter up to which the sender needs no publications of each publisher, as flattened (key, counter) pairs."""
    words: tuple[int, ...]
    """The subscriptions that the sender knows, as flattened triples: member slot, change number, 1 if subscribed."""
    is_stalled: bool = False
    """Whether the sender waits for a missing cause, so the answer must also list publications the receiver missed."""
    held_back: tuple[tuple[int, int, int], ...] = ()
    """The publications that the sender has received but not delivered, as (publisher key, first, last counter)."""
    can_ask_again: bool = False
    """Whether the sender asks many members at once, and prefers to fetch a long answer later from one of them."""

    def has(self, column: int, wave: Publication) -> bool:
        """Return whether the sender already holds every publication of the batch `wave` of the publisher `column`."""
        start = wave.counter - len(wave.earlier)
        return any(each == column and first <= start and wave.counter <= last for each, first, last in self.held_back)


class Aware(WireMessage, frozen=True, array_like=True, gc=False, tag=56):
    """The answer to `Since`, which confirms that the sender now treats the receiver as a subscriber."""

    topic: str
    change: int
    """The subscription's sequence number in the request that this message answers, or `UNASKED` if there was none."""
    lost: tuple[int, ...]
    """The counter up to which the subscriber must skip each publisher, as flattened (key, counter) pairs.

    See `lost_to`.
    """
    words: tuple[int, ...]
    """All subscription states that the sender knows, its own included."""
    ahead: tuple[int, ...] | None = None
    """The sender's delivery counters that exceed the subscriber's, as flattened pairs of publisher key and counter."""


class Missed(WireMessage, frozen=True, array_like=True, gc=False, tag=57):
    """A retransmitted publication, sent to a subscriber that may have missed it."""

    publication: Publication


def slot_of(origin: str, roster: Roster) -> int:
    """The roster index of a member; raises `ProtocolViolationError` for a non-member."""
    slot = roster.slots.get(origin)
    if slot is None:
        raise ProtocolViolationError(f"{origin!r} is not a member of this group")
    return slot


@lru_cache(maxsize=8)
def set_of(members: tuple[ProcessId, ...], roster: Roster) -> int:
    """Return the slots of `members` as a bit set, cached for the group. Raises `NotAMemberError` for a non-member."""
    found = 0
    for name in members:
        found |= 1 << roster.slot(name)
    return found


def check_topic(topic: str) -> None:
    """Raises `ProtocolViolationError` for a name that no topic can have."""
    if 4 * len(topic) > MAX_TOPIC_BYTES and len(topic.encode(errors="surrogatepass")) > MAX_TOPIC_BYTES:
        raise ProtocolViolationError(f"{topic[:50]!r}... cannot name a topic: it has more than {MAX_TOPIC_BYTES} bytes")


def check_number(*numbers: int) -> None:
    """Raise `ProtocolViolationError` if any of `numbers` is outside the range of a counter."""
    for number in numbers:
        if not 0 <= number < NUMBER_LIMIT:
            raise ProtocolViolationError(f"{number} is no number of a message")


def check_slots(slots: tuple[int, ...], roster: Roster) -> None:
    """Raise `ProtocolViolationError` if any of the roster indexes `slots` belongs to no member."""
    if slots and not 0 <= min(slots) <= max(slots) < len(roster):
        raise ProtocolViolationError(f"{slots} are no slots of {len(roster)} members")


def check_entries(numbers: tuple[int, ...], size: int, roster: Roster) -> None:
    """Raise `ProtocolViolationError` unless `numbers` splits into tuples of `size` that each start with a member."""
    if len(numbers) % size:
        raise ProtocolViolationError(f"{numbers} say nothing of members")
    check_slots(numbers[::size] if size == 3 else tuple(column & SLOT_MASK for column in numbers[::2]), roster)
    check_number(*numbers)


def chain_of_tags(origin: ProcessId, first: int, count: int, roster: Roster) -> Iterator[Tag]:
    """Return the tags of `count` publications from the counter `first` on, each depending only on its predecessor."""
    contexts = zip(zip(repeat(origin), range(first - 1, first - 1 + count)))
    return map(Tag, repeat(origin), range(first, first + count), contexts, repeat(()), repeat(roster))


def chain_of_messages(chain: Sequence[Publication], roster: Roster) -> Iterator[Message]:
    """Return the application's messages for consecutive publications that each depend only on their predecessor."""
    first = chain[0]
    tags = chain_of_tags(first.origin, first.counter, len(chain), roster)
    return map(Message, map(_payload_of, chain), tags, repeat(first.topic))


class PublicationKeys(NamedTuple):
    """The keys that identify a publication in a process's tables. They are computed once and cached on the object."""

    roster: Roster
    column: int
    """The integer that identifies the publisher's incarnation, made of its id suffix and its index in the roster."""
    dot: tuple[int, int]
    """The publisher's integer key (column) and the publication's counter, which together identify the publication."""
    key: tuple[int, int, int, str]
    """The key of the publication's broadcast in the table of unacknowledged broadcasts."""
    chained: int
    """How many publications at the end of the batch each depend only on their predecessor."""


def check_publication(publication: Publication, roster: Roster) -> PublicationKeys:
    """Validate `publication` and return its table keys. Raises `ProtocolViolationError` if it is malformed."""
    beside: dict[str, Any] = publication.__dict__
    keys: PublicationKeys | None = beside.get("_keys")
    if keys is not None and keys.roster is roster:
        return keys
    column = _check_barrier(publication, roster)
    counter = publication.counter
    chained = int(publication.past == (column, counter - 1))
    origin = publication.origin
    topic = publication.topic
    for distance, each in enumerate(reversed(publication.earlier), 1):
        if each.earlier or each.counter + distance != counter or each.origin != origin or each.topic != topic:
            raise ProtocolViolationError(f"{each.origin}:{each.counter} is no part of the wave of {origin}:{counter}")
        # Most publications of a batch depend only on their predecessor, and need no further check.
        if each.counter < 2 or each.past != (column, each.counter - 1):
            _check_barrier(each, roster)
        elif chained == distance:
            chained += 1
    keys = PublicationKeys(roster, column, (column, counter), (PUB, column, counter, topic), chained)
    beside["_keys"] = keys
    return keys


def _check_barrier(publication: Publication, roster: Roster) -> int:
    column = roster.slots.get(publication.origin)
    if column is None:
        column = columns_of(roster)[publication.origin]
    check_topic(publication.topic)
    past = publication.past
    if not past and 0 < publication.counter < NUMBER_LIMIT:
        return column
    named = past[::2]
    counters = past[1::2]
    is_well_formed = 0 < publication.counter < NUMBER_LIMIT and len(named) == len(counters)
    entries_fit = (
        is_well_formed
        and 0 < min(counters) <= max(counters) < NUMBER_LIMIT
        and min(named) >= 0
        and (max(named) < len(roster) or all(column & SLOT_MASK < len(roster) for column in named))
    )
    follows_itself = entries_fit and column in named and counters[named.index(column)] >= publication.counter
    if not entries_fit or follows_itself:
        raise ProtocolViolationError(f"{past} is no barrier of {publication.origin}:{publication.counter}")
    return column


def check_ack(ack: Ack, roster: Roster) -> int:
    """Validate `ack` and return the integer key of the broadcast's source. Raises `ProtocolViolationError`."""
    check_number(ack.number)
    check_topic(ack.topic)
    has_news = ack.found or ack.missing or ack.waiting
    if ack.kind == PUB and not has_news:
        return columns_of(roster)[ack.origin]
    entry_size = {SUB: 3, ASK: 2}.get(ack.kind)
    has_broken_entries = ack.found and (entry_size is None or len(ack.found) % entry_size)
    if ack.kind not in KINDS or has_broken_entries:
        raise ProtocolViolationError(f"{ack} acknowledges nothing")
    if entry_size:
        check_entries(ack.found, entry_size, roster)
        check_slots(ack.missing, roster)
        for publication in ack.waiting:
            check_publication(publication, roster)
            if publication.topic != ack.topic:
                raise ProtocolViolationError(f"{publication} is not of the topic {ack.topic!r}")
    elif ack.missing or ack.waiting:
        check_slots(ack.missing, roster)
    return columns_of(roster)[ack.origin]


def gather(found: dict[int, int], ack: Ack) -> None:
    """Merge the members' answers in `ack` into `found`, keeping the latest subscription state or highest counter."""
    numbers = ack.found
    if ack.kind == SUB:
        for index in range(0, len(numbers), 3):
            word = numbers[index + 1] << 1 | (numbers[index + 2] & 1)
            found[numbers[index]] = max(word, found.get(numbers[index], 0))
    else:
        for index in range(0, len(numbers), 2):
            found[numbers[index]] = max(numbers[index + 1], found.get(numbers[index], 0))
