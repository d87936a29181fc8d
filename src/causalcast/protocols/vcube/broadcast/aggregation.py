"""The ordering layer above causal aggregation, in which each message lists the causes that it must wait for.

Source: de Araujo 2019, algorithm 2 (CO_BROADCAST, CHECKDELIVERY) with Birman's compression (section 3.3.3), and causal
barriers in place of vectors (sections 2.2.3 and 6.2.1). A message names some of its causes. With `ChangedVector` it
names the last message of each member whose entry has changed since its source's last broadcast, and with
`DirectBarrier` only its direct dependencies. In both, the counter implies the source's own previous message. A message
is delivered after all messages that it names, which in turn were delivered after their causes.

Keeps P1, P2 and P3. Tags have what the message names and no vector, so P4 is not promised. Per message on the wire:
its counter and 2 numbers per message named. Per process: a count per member, the entries changed since its last
broadcast (at most one per member), and the messages that wait.

| Printed | Here |
|---|---|
| CO_BROADCAST, lines 7, 9 and 10 | `ListedCausesOrdering.broadcast`; the sending is in `aggregating_tree` |
| CHECKDELIVERY | `ListedCausesOrdering.receive`; its condition is `ListedCausesOrdering._missing` |
| vector_clock; pending | `_delivered`; `_waiting` |

Departures from the print: a message depends only on the messages that its sender's application has consumed (Younes
2023, section 3.7.1); line 31 means k != m'.s; a waiting message is indexed by one missing cause, so a delivery does not
scan all waiting messages.
"""

from abc import ABC, abstractmethod
from typing import ClassVar, Final, override

from causalcast.model import Delivered, Event, Message, ProcessId, ProtocolViolationError, Roster, Tag
from causalcast.protocols.layers import Dissemination
from causalcast.protocols.port import BroadcastMessage, CarriedMessage, Port, Timer
from causalcast.protocols.vcube.topology.membership import VCube

COUNTER_LIMIT: Final = 1 << 53
"""The exclusive upper bound of message counters."""


class CausalMessage(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=41):
    """A message with its sequence number at its source, and a list of earlier messages that it depends on."""

    counter: int
    past: tuple[int, ...]
    """The causes, as flattened pairs of member slot and counter. Each member is in at most one, the source in none."""
    payload: bytes

    @override
    def carries(self, roster: Roster) -> list[CarriedMessage]:
        return [CarriedMessage(self.origin, self.counter, len(self.payload))]


def check_message(message: BroadcastMessage, roster: Roster) -> int:
    """Validate `message` and return its source's slot. Raises `ProtocolViolationError` if it is malformed."""
    slot = roster.slots.get(message.origin)
    if slot is None or not isinstance(message, CausalMessage):
        raise ProtocolViolationError(f"{message.origin!r} cannot have broadcast {message}")
    past = message.past
    named = past[::2]
    members = len(roster)
    counters_fit = 0 < message.counter < COUNTER_LIMIT and all(0 < counter < COUNTER_LIMIT for counter in past[1::2])
    names_others_once = len(set(named)) == len(named) and all(0 <= other < members and other != slot for other in named)
    if len(past) % 2 or not counters_fit or not names_others_once:
        raise ProtocolViolationError(f"{past} is nothing that {message.origin}:{message.counter} can name")
    return slot


class WaitTally:
    """Statistics of the cost of causal waiting. They are not protocol state, and pickle as empty."""

    __slots__ = ("operations", "waited")

    def __init__(self) -> None:
        self.waited = 0
        """The number of messages that could not be delivered on arrival (de Araujo 2019, figure 4.9)."""
        self.operations = 0
        """The number of dependency entries that delivery checks have compared."""

    @override
    def __reduce__(self) -> tuple[type[WaitTally], tuple[()]]:
        return WaitTally, ()


class ListedCausesOrdering(ABC):
    """Causal delivery of messages that list their causes. A subclass says which causes a message names.

    Invariant: each waiting message is filed in `_waiting` under exactly one cause that is not delivered.
    """

    wire_types: ClassVar[tuple[type[BroadcastMessage], ...]] = (CausalMessage,)

    __slots__ = (
        "_broadcasts",
        "_delivered",
        "_dissemination",
        "_here",
        "_membership",
        "_port",
        "_waiting",
        "_waits",
        "tally",
    )

    def __init__(self, port: Port, membership: VCube, dissemination: Dissemination) -> None:
        self._port = port
        self._membership = membership
        self._dissemination = dissemination
        self._broadcasts = 0
        self._delivered = [0] * len(membership.roster)
        self._here: dict[int, set[int]] = {}
        """By source slot, the counters of the messages that are received and wait for a cause."""
        self._waiting: dict[tuple[int, int], list[CausalMessage]] = {}
        """By the slot and counter of a missing cause, the messages that wait for it."""
        self._waits = 0
        """How many messages wait. It is a field of the stored `vcube.state.VectorState`."""
        self.tally = WaitTally()

    def start(self) -> None:  # noqa: B027
        """Nothing to do: a static group is complete from the start."""

    def timer(self, timer: Timer) -> None:  # noqa: B027
        """Do nothing, since this layer sets no timers."""

    def take(self, event: Event) -> None:
        """Record that the application consumes `event`, so that its later broadcasts depend on that delivery."""
        if isinstance(event, Delivered):
            self._taken(event.message.tag)

    @abstractmethod
    def _taken(self, tag: Tag) -> None:
        """Record that the application has consumed the message with `tag`."""

    @abstractmethod
    def _past(self) -> tuple[int, ...]:
        """Return the causes that the next broadcast lists, and start an empty list for the broadcast after it."""

    def broadcast(self, payload: bytes) -> Tag:
        """Broadcast `payload` with the list of its causes, and return its tag."""
        self._broadcasts += 1
        membership = self._membership
        self._delivered[membership.slot] = self._broadcasts
        message = CausalMessage(membership.name, self._broadcasts, self._past(), payload)
        tag = self._tag(message)
        self._dissemination.broadcast(message)
        return tag

    def receive(self, message: BroadcastMessage) -> None:
        """Deliver `message` and the messages that waited for it, or buffer it until a missing cause is delivered."""
        slot = self._check(message)
        assert isinstance(message, CausalMessage)
        counter = message.counter
        here = self._here.get(slot)
        if counter <= self._delivered[slot] or (here is not None and counter in here):
            return
        missing = self._missing(message, slot)
        if missing is not None:
            self._here.setdefault(slot, set()).add(counter)
            self._waiting.setdefault(missing, []).append(message)
            self._waits += 1
            self.tally.waited += 1
            return
        self._deliver(message, slot)
        if not self._waiting:
            return
        freed = self._waiting.pop((slot, counter), [])
        for waiting in freed:
            slot = self._membership.roster.slots[waiting.origin]
            missing = self._missing(waiting, slot)
            if missing is not None:
                self._waiting.setdefault(missing, []).append(waiting)
                continue
            self._waits -= 1
            mine = self._here[slot]
            mine.remove(waiting.counter)
            if not mine:
                del self._here[slot]
            self._deliver(waiting, slot)
            freed.extend(self._waiting.pop((slot, waiting.counter), ()))

    def _deliver(self, message: CausalMessage, slot: int) -> None:
        self._delivered[slot] = message.counter
        self._port.deliver(Message(message.payload, self._tag(message)))

    def _missing(self, message: CausalMessage, slot: int) -> tuple[int, int] | None:
        """The slot and counter of a cause of `message` that is not delivered; `None` if there is none."""
        delivered = self._delivered
        self.tally.operations += 1 + len(message.past) // 2
        if delivered[slot] < message.counter - 1:
            return slot, message.counter - 1
        past = iter(message.past)
        for named, counter in zip(past, past, strict=True):
            if delivered[named] < counter:
                return named, counter
        return None

    def _tag(self, message: CausalMessage) -> Tag:
        roster = self._membership.roster
        names = roster.names
        past = iter(message.past)
        context = tuple((names[named], counter) for named, counter in zip(past, past, strict=True))
        return Tag(message.origin, message.counter, context, (), roster)

    def _check(self, message: BroadcastMessage) -> int:
        membership = self._membership
        slot = check_message(message, membership.roster)
        if slot == membership.slot:
            raise ProtocolViolationError(f"{message} came back to its source")
        assert isinstance(message, CausalMessage)
        past = message.past
        for index in range(0, len(past), 2):
            if past[index] == membership.slot and past[index + 1] > self._broadcasts:
                raise ProtocolViolationError(f"{message} names a message that {membership.name!r} never broadcast")
        return slot

    def pending(self, origin: ProcessId) -> int:
        """Messages of `origin` received and not delivered."""
        return len(self._here.get(self._membership.roster.slot(origin), ()))

    @property
    def unstable(self) -> int:
        """Always 0, since this ordering does not track causal stability."""
        return 0

    def words(self) -> int:
        """Count the words of metadata: one per member, plus each waiting message's source, counter and causes."""
        waiting = (message for messages in self._waiting.values() for message in messages)
        return len(self._delivered) + sum(2 + len(message.past) for message in waiting)

    def entries(self, message: BroadcastMessage) -> int:
        """Return the number of vector entries that `message` carries, its source's included (figures 3.1 and 4.3)."""
        return 1 + len(message.past) // 2 if isinstance(message, CausalMessage) else 0

    @property
    def operations(self) -> int:
        """The number of dependency entries that delivery checks have compared so far."""
        return self.tally.operations

    def tables(self) -> dict[str, int]:
        """Return the size of each table that must be empty when the protocol is idle."""
        return {"waiting": len(self._waiting), "here": len(self._here)}


class ChangedVector(ListedCausesOrdering):
    """Vector clocks with Birman's compression: a message carries the entries changed since its source's last one."""

    __slots__ = ("_changed",)

    def __init__(self, port: Port, membership: VCube, dissemination: Dissemination) -> None:
        super().__init__(port, membership, dissemination)
        self._changed: dict[int, int] = {}

    @override
    def _taken(self, tag: Tag) -> None:
        self._changed[self._membership.roster.slots[tag.origin]] = tag.counter

    @override
    def _past(self) -> tuple[int, ...]:
        past = tuple(number for entry in self._changed.items() for number in entry)
        self._changed.clear()
        return past

    @override
    def words(self) -> int:
        """Count the words of metadata, including the vector entries that the next broadcast will carry."""
        return super().words() + 2 * len(self._changed)


class DirectBarrier(ListedCausesOrdering):
    """Causal barriers: a message carries its direct dependencies."""

    __slots__ = ("_barrier",)

    def __init__(self, port: Port, membership: VCube, dissemination: Dissemination) -> None:
        super().__init__(port, membership, dissemination)
        self._barrier: dict[ProcessId, int] = {}

    @override
    def _taken(self, tag: Tag) -> None:
        barrier = self._barrier
        for origin, counter in tag.context:
            if barrier.get(origin) == counter:
                del barrier[origin]
        barrier[tag.origin] = tag.counter

    @override
    def _past(self) -> tuple[int, ...]:
        slots = self._membership.roster.slots
        past = tuple(number for origin, counter in self._barrier.items() for number in (slots[origin], counter))
        self._barrier.clear()
        return past

    @override
    def words(self) -> int:
        """Count the words of metadata, including the causal barrier that the next broadcast will carry."""
        return super().words() + 2 * len(self._barrier)
