"""Causal barriers over direct links, which keep every message for ever, and stacks that get them wrong."""

from dataclasses import replace
from typing import ClassVar

from causalcast.model import Delivered, Message, Roster, Tag
from causalcast.protocols import BroadcastMessage, CarriedMessage, Dissemination, Stack, WireMessage
from causalcast.protocols.membership import StaticMembership
from causalcast.protocols.ordering import Ordering

NOBODY = Roster(())


class Note(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=610):
    counter: int
    barrier: tuple[tuple[str, int], ...]
    payload: bytes

    def carries(self, roster):
        return [CarriedMessage(self.origin, self.counter, len(self.payload))]


class Have(WireMessage, frozen=True, array_like=True, gc=False, tag=611):
    origin: str
    counter: int


class Want(WireMessage, frozen=True, array_like=True, gc=False, tag=612):
    origin: str
    counter: int


class Envelope(WireMessage, frozen=True, array_like=True, tag=613):
    notes: list[Note]


class Told(StaticMembership):
    def suspect(self, peer):
        self.above.neighbour_down(peer)

    def trust(self, peer): ...


class Resend(Dissemination):
    """When a member is reported dead, its last message goes to everybody."""

    def __init__(self, port, membership):
        self.port = port
        self.others = membership.neighbours
        self.kept = {}

    def broadcast(self, note):
        self.port.send(self.others, note)

    def receive(self, sender, note):
        if note.origin != self.port.name:
            self.kept.setdefault(note.origin, []).append(note)
            self.upward(note)

    def neighbour_down(self, peer):
        for note in self.kept.get(peer, [])[-1:]:
            self.port.send([each for each in self.others if each != peer], note)


class Barriers(Ordering):
    wire_types = (Note,)
    unstable = 0

    def __init__(self, port, membership, dissemination):
        self.port = port
        self.dissemination = dissemination
        self.delivered = {}
        self.barrier = {}
        self.waiting = {}
        self.untaken = {}

    def broadcast(self, payload):
        me = self.port.name
        self.delivered[me] = self.delivered.get(me, 0) + 1
        self.dissemination.broadcast(self.note(self.delivered[me], tuple(sorted(self.barrier.items())), payload))
        self.barrier = {}
        return Tag(me, self.delivered[me], (), (), NOBODY)

    def note(self, counter, barrier, payload):
        return Note(self.port.name, counter, barrier, payload)

    def causes(self, note):
        return note.barrier

    def receive(self, note):
        if note.counter > self.delivered.get(note.origin, 0):
            self.waiting[note.origin, note.counter] = note
        while ready := next(filter(self.is_ready, self.waiting.values()), None):
            self.untaken[ready.origin, ready.counter] = self.waiting.pop((ready.origin, ready.counter))
            self.delivered[ready.origin] = ready.counter
            self.port.deliver(Message(ready.payload, Tag(ready.origin, ready.counter, (), (), NOBODY)))

    def is_ready(self, note):
        causes = (*self.causes(note), (note.origin, note.counter - 1))
        return all(self.delivered.get(origin, 0) >= counter for origin, counter in causes)

    def take(self, event):
        if isinstance(event, Delivered):
            note = self.untaken.pop((event.message.tag.origin, event.message.tag.counter))
            for origin, counter in self.causes(note):
                if self.barrier.get(origin) == counter:
                    del self.barrier[origin]
            self.barrier[note.origin] = note.counter

    def pending(self, origin):
        return sum(each == origin for each, _ in self.waiting)

    def start(self): ...

    def timer(self, timer): ...


class TwoCauses(Barriers):
    def broadcast(self, payload):
        self.barrier = dict(list(self.barrier.items())[-2:])
        return super().broadcast(payload)


class Impatient(Barriers):
    """A message that has waited for two seconds is delivered without its causes."""

    def receive(self, note):
        super().receive(note)
        if (note.origin, note.counter) in self.waiting:
            self.port.set_timer(2_000_000_000, ("late", note.origin, note.counter))

    def timer(self, timer):
        if note := self.waiting.get(timer[1:]):
            super().receive(Note(note.origin, note.counter, (), note.payload))


CAUSES = {}


class CausesInTheModule(Barriers):
    def note(self, counter, barrier, payload):
        CAUSES[self.port.name, counter] = barrier
        return super().note(counter, (), payload)

    def causes(self, note):
        return CAUSES.get((note.origin, note.counter), ())


class CountsInTheClass(Barriers):
    """It is right: the count changes no act, and an import within a method gives the same class."""

    received = 0

    def receive(self, note):
        from tests.lab import barriers  # noqa: PLC0415, PLW0406

        CountsInTheClass.received += 1
        if isinstance(note, barriers.Note):
            super().receive(note)


class StoreInTheClass(Resend):
    """A lazy push, in which a member asks for the payloads that `store` lacks."""

    wire_types = (Have, Want)
    store: ClassVar = {}

    def broadcast(self, note):
        self.store[note.origin, note.counter] = note
        self.port.send(self.others, Have(note.origin, note.counter))

    def receive(self, sender, message):
        name = message.origin, message.counter
        if isinstance(message, Want):
            self.port.send([sender], self.store[name])
        elif isinstance(message, Note) or name in self.store:
            super().receive(sender, self.store.setdefault(name, message))
        else:
            self.port.send([sender], Want(*name))


class OwnStore(StoreInTheClass):
    def __init__(self, port, membership):
        super().__init__(port, membership)
        self.store = {}


class FilledAfterSending(Resend):
    wire_types = (Envelope,)

    def broadcast(self, note):
        envelope = Envelope([])
        self.port.send(self.others, envelope)
        envelope.notes.append(note)

    def receive(self, sender, message):
        for note in message.notes if isinstance(message, Envelope) else [message]:
            super().receive(sender, note)


SOUND = Stack(
    name="barriers",
    summary="causal barriers",
    membership=Told,
    dissemination=Resend,
    ordering=Barriers,
    wire_types=(Note, Have, Want, Envelope),
    promises=frozenset({"P1", "P2", "P3"}),
    dynamic=False,
    fifo_links=False,
    suspects=True,
    message_cost="direct causes",
    process_cost="all messages",
    source="-",
)
TWO_CAUSES = replace(SOUND, ordering=TwoCauses)
IMPATIENT = replace(SOUND, ordering=Impatient)
CAUSES_IN_THE_MODULE = replace(SOUND, ordering=CausesInTheModule)
COUNTS_IN_THE_CLASS = replace(SOUND, ordering=CountsInTheClass)
STORE_IN_THE_CLASS = replace(SOUND, dissemination=StoreInTheClass)
OWN_STORE = replace(SOUND, dissemination=OwnStore)
FILLED_AFTER_SENDING = replace(SOUND, dissemination=FilledAfterSending)
