"""The wire messages of VCube-PS and SRPT (de Araujo 2019, section 5.5.1), and their validation.

Tags and the order of fields are the wire format, and journals store them too. A receiver calls the `check_` functions,
which raise `ProtocolViolationError` for a message that no correct member sends.
"""

from __future__ import annotations

from functools import cached_property, lru_cache
from hashlib import blake2b
from itertools import repeat
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from causalcast.model import Message, ProtocolViolationError, Tag
from causalcast.protocols.port import BroadcastMessage, CarriedMessage, WireMessage
from causalcast.protocols.topics import MAX_TOPIC_BYTES
from causalcast.protocols.vcube.incarnations import SLOT_MASK, columns_of, origin_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from causalcast.model import ProcessId, Roster

PUB: Final = 0
SUB: Final = 1
UNS: Final = 2
ASK: Final = 3
KINDS: Final = (PUB, SUB, UNS, ASK)
"""Kinds of waves: a publication, a subscription, its end, and the question of where publishers are."""

BYTES_PER_PUBLICATION: Final = 512
"""The memory of a publication beside its payload, about."""

NUMBER_LIMIT: Final = 1 << 63
"""No counter reaches it."""

UNASKED: Final = NUMBER_LIMIT - 1
"""The `change` of an `Aware` that answers nothing, and invites a `Since`."""

_payload_of: Final = attrgetter("payload")


class Publication(BroadcastMessage, frozen=True, array_like=True, gc=True, dict=True, tag=43):
    """PUB: a message to a topic, with its causal barrier.

    What there is to work out of it is kept beside it, where the same object comes to many processes.
    """

    topic: str
    counter: int
    """The publication's number among those of its publisher on the topic."""
    past: tuple[int, ...]
    """The barrier, as column, counter, column, counter, ..."""
    payload: bytes
    earlier: tuple[Publication, ...] = ()
    """The publications just before this one that travel in its wave."""

    @cached_property
    def unfolded(self) -> tuple[Publication, ...]:
        """The publications of this one's wave, in order, each by itself."""
        return (*self.earlier, Publication(self.origin, self.topic, self.counter, self.past, self.payload))

    @property
    def fingerprint(self) -> tuple[int, bytes]:
        """The counter, and eight bytes that tell this publication from another with that counter."""
        digest = blake2b(self.payload, digest_size=8, key=blake2b(repr(self.past).encode()).digest())
        return self.counter, digest.digest()

    @cached_property
    def memory(self) -> int:
        """About how many bytes the publications of this one's wave take in memory."""
        payloads = len(self.payload) + sum(map(len, map(_payload_of, self.earlier)))
        return BYTES_PER_PUBLICATION * (1 + len(self.earlier)) + payloads

    @cached_property
    def counters(self) -> tuple[int, ...]:
        """The counters of the barrier."""
        return self.past[1::2]

    @cached_property
    def pairs(self) -> tuple[tuple[int, int], ...]:
        """The barrier, as column and counter together."""
        return tuple(zip(self.past[::2], self.counters, strict=True))

    @cached_property
    def positions(self) -> dict[int, int]:
        """By column, its first position in `pairs`."""
        return {column: position for position, (column, _) in reversed(tuple(enumerate(self.pairs)))}

    @cached_property
    def first_ones(self) -> int:
        """The set of those whose first publication the barrier names."""
        found = 0
        for column, counter in self.pairs:
            if counter == 1 and column <= SLOT_MASK:
                found |= 1 << column
        return found

    @cached_property
    def later_ones(self) -> tuple[int, ...]:
        """The counters of the barrier other than 1."""
        return tuple([counter for column, counter in self.pairs if counter != 1 or column > SLOT_MASK])

    @cached_property
    def look_up(self) -> Callable[[Mapping[int, int]], tuple[int, ...]]:
        """A function that picks, from counters by column, the entries that correspond to `later_ones`."""
        named = [column for column, counter in self.pairs if counter != 1 or column > SLOT_MASK]
        if len(named) > 1:
            return cast("Callable[[Mapping[int, int]], tuple[int, ...]]", itemgetter(*named))
        return lambda numbers: tuple(numbers[column] for column in named)

    @cached_property
    def acknowledged(self) -> Ack:
        """What says that it has come, and nothing else."""
        return Ack(PUB, self.origin, self.topic, self.counter, (), (), ())

    def message(self, roster: Roster) -> Message:
        """The publication as an application gets it, in the group with this `roster`."""
        beside: dict[str, Any] = self.__dict__
        known: Message | None = beside.get("_message")
        if known is not None and known.tag.roster is roster:
            return known
        past = self.past
        if len(past) == 2 and past[0] <= SLOT_MASK:  # the usual barrier in a burst
            context: tuple[tuple[ProcessId, int], ...] = ((roster.names[past[0]], past[1]),)
        else:
            context = tuple([(origin_of(past[at], roster), past[at + 1]) for at in range(0, len(past), 2)])
        made = Message(self.payload, Tag(self.origin, self.counter, context, (), roster), self.topic)
        beside["_message"] = made
        return made

    def carries(self, roster: Roster) -> list[CarriedMessage]:
        return [
            CarriedMessage(each.origin, each.counter, len(each.payload), each.topic) for each in (self, *self.earlier)
        ]


class Notice(WireMessage, frozen=True, array_like=True, gc=False, tag=44):
    """SUB, UNS or ASK of a process."""

    kind: int
    origin: str
    topic: str
    number: int
    """Its number among the origin's notices: it tells waves apart, and later changes of a subscription from earlier."""
    missing: tuple[int, ...]
    """Of an ASK: slots of those who may not know that the origin subscribes, and do not answer for themselves; if there
    are any, everybody answers with all that was delivered."""


class Ack(WireMessage, frozen=True, array_like=True, gc=False, tag=45):
    """ACK: a wave has reached the whole cluster that the sender served, and what was gathered there."""

    kind: int
    origin: str
    topic: str
    number: int
    """With `kind` and `origin`: which wave."""
    found: tuple[int, ...]
    """Of a SUB: slot, number of its last change, 1 if it is subscribed, ... Of an ASK: slot, counter, ..."""
    missing: tuple[int, ...]
    """Slots of those who were not waited for."""
    waiting: tuple[Publication, ...]
    """In the answer to an ASK: the publications that have come there and are not delivered.

    For a PUB: a later or different publication that a subscriber has, without its content. See `recovery.reuse`.
    """


class Decline(WireMessage, frozen=True, array_like=True, gc=False, tag=46):
    """The sender is no subscriber and has no view of the topic: somebody else must serve its cluster."""

    kind: int
    origin: str
    topic: str
    number: int
    """With `kind` and `origin`: which wave."""
    change: int
    """Number of the sender's last change of its subscription."""


class Handover(WireMessage, frozen=True, array_like=True, gc=False, tag=47):
    """The publisher is suspected: bring its publication to everyone instead of it."""

    publication: Publication


class Since(WireMessage, frozen=True, array_like=True, gc=False, tag=55):
    """Tells a member that was not waited for that the sender's subscription is complete."""

    topic: str
    change: int
    """Number of the sender's last change of its subscription."""
    last: tuple[int, ...]
    """Slot, counter, ...: everything of that publisher up to it was before the subscription or is delivered."""
    words: tuple[int, ...]
    """All that the sender knows of subscriptions: slot, number of the last change, 1 if subscribed, ..."""
    is_stalled: bool = False
    """Whether the sender waits for a cause. Then it must also learn what the receiver has never had."""
    held_back: tuple[tuple[int, int, int], ...] = ()
    """What the sender has beyond `last`, as ranges: column, first counter, last counter."""
    can_ask_again: bool = False
    """Whether the sender tells many members at once, and would rather fetch a long answer in a `repair`."""

    def has(self, column: int, wave: Publication) -> bool:
        """Return whether all of `wave`, whose publisher has `column`, is in `held_back`."""
        start = wave.counter - len(wave.earlier)
        return any(each == column and first <= start and wave.counter <= last for each, first, last in self.held_back)


class Aware(WireMessage, frozen=True, array_like=True, gc=False, tag=56):
    """The answer to `Since`: from now on the sender counts the subscriber in."""

    topic: str
    change: int
    """The one that it answers, or `UNASKED`."""
    lost: tuple[int, ...]
    """Slot, counter, ...: the subscriber must skip that publisher's publications up to it, see `lost_to`."""
    words: tuple[int, ...]
    """All that the sender knows of subscriptions, its own among them."""
    ahead: tuple[int, ...] | None = None
    """Column, counter, ...: where the sender is further than the subscriber was."""


class Missed(WireMessage, frozen=True, array_like=True, gc=False, tag=57):
    """A publication that came to the sender, and perhaps not to the receiver, of which it did not know."""

    publication: Publication


def slot_of(origin: str, roster: Roster) -> int:
    """The slot of a member; raises `ProtocolViolationError` for a non-member."""
    slot = roster.slots.get(origin)
    if slot is None:
        raise ProtocolViolationError(f"{origin!r} is not a member of this group")
    return slot


@lru_cache(maxsize=8)
def set_of(members: tuple[ProcessId, ...], roster: Roster) -> int:
    """Their slots as a set; one object for all processes of a group. Raises `NotAMemberError` for a non-member."""
    found = 0
    for name in members:
        found |= 1 << roster.slot(name)
    return found


def check_topic(topic: str) -> None:
    """Raises `ProtocolViolationError` for a name that no topic can have."""
    if 4 * len(topic) > MAX_TOPIC_BYTES and len(topic.encode(errors="surrogatepass")) > MAX_TOPIC_BYTES:
        raise ProtocolViolationError(f"{topic[:50]!r}... cannot name a topic: it has more than {MAX_TOPIC_BYTES} bytes")


def check_number(*numbers: int) -> None:
    """Raises `ProtocolViolationError` for what cannot count anything."""
    for number in numbers:
        if not 0 <= number < NUMBER_LIMIT:
            raise ProtocolViolationError(f"{number} is no number of a message")


def check_slots(slots: tuple[int, ...], roster: Roster) -> None:
    """Raises `ProtocolViolationError` for a slot that nobody has."""
    if slots and not 0 <= min(slots) <= max(slots) < len(roster):
        raise ProtocolViolationError(f"{slots} are no slots of {len(roster)} members")


def check_entries(numbers: tuple[int, ...], size: int, roster: Roster) -> None:
    """Raises `ProtocolViolationError` for what is not made of so many numbers at a time, the first of them a slot."""
    if len(numbers) % size:
        raise ProtocolViolationError(f"{numbers} say nothing of members")
    check_slots(numbers[::size] if size == 3 else tuple(column & SLOT_MASK for column in numbers[::2]), roster)
    check_number(*numbers)


def chain_of_tags(origin: ProcessId, first: int, count: int, roster: Roster) -> Iterator[Tag]:
    """Return the tags of `count` publications from the counter `first` on, each of which follows just the last."""
    contexts = zip(zip(repeat(origin), range(first - 1, first - 1 + count)))
    return map(Tag, repeat(origin), range(first, first + count), contexts, repeat(()), repeat(roster))


def chain_of_messages(chain: Sequence[Publication], roster: Roster) -> Iterator[Message]:
    """Do what `Publication.message` does for consecutive publications, each of which follows just the last."""
    first = chain[0]
    tags = chain_of_tags(first.origin, first.counter, len(chain), roster)
    return map(Message, map(_payload_of, chain), tags, repeat(first.topic))


class PublicationKeys(NamedTuple):
    """The numbers by which a group's tables know a publication, worked out once for all who get the same object."""

    roster: Roster
    column: int
    """The column of the publisher."""
    dot: tuple[int, int]
    """The publisher's column and the publication's counter."""
    key: tuple[int, int, int, str]
    """The key of the publication's wave."""
    chained: int
    """How many of the last publications of the wave each have only the one before them in their barrier."""


def check_publication(publication: Publication, roster: Roster) -> PublicationKeys:
    """Raises `ProtocolViolationError` for what nobody publishes."""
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
        # Most publications of a wave follow just the one before them.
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
    """The column of the wave's source; raises `ProtocolViolationError` for what nobody acknowledges."""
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
    """Merge what `ack` has found into `found`, where the later word or the higher counter wins."""
    numbers = ack.found
    if ack.kind == SUB:
        for index in range(0, len(numbers), 3):
            word = numbers[index + 1] << 1 | (numbers[index + 2] & 1)
            found[numbers[index]] = max(word, found.get(numbers[index], 0))
    else:
        for index in range(0, len(numbers), 2):
            found[numbers[index]] = max(numbers[index + 1], found.get(numbers[index], 0))
