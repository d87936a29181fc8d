"""Protocols as a researcher writes them: outside of the registry, with parameters, draws and mistakes."""

from dataclasses import replace
from typing import Any

from causalcast.model import Message, Roster, Tag
from causalcast.protocols import BroadcastMessage, Dissemination, Stack
from causalcast.protocols.membership import StaticMembership
from causalcast.protocols.ordering import Ordering

HERE = __name__


class Data(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=900):
    counter: int
    payload: bytes
    place: int = 0


def tag_of(message: Data) -> Tag:
    return Tag(message.origin, message.counter, (), (), Roster(()))


class OnArrival(Ordering):
    wire_types = (Data,)
    unstable = 0

    def __init__(self, port: Any, membership: Any, dissemination: Any, *, times: int = 1) -> None:
        self.port, self.below, self.times, self.sent = port, dissemination, times, 0

    def broadcast(self, payload: bytes) -> Tag:
        self.sent += 1
        message = Data(self.port.name, self.sent, payload)
        self.below.broadcast(message)
        return tag_of(message)

    def receive(self, message: Any) -> None:
        for _ in range(self.times if message.origin == self.port.name else 1):
            self.port.deliver(Message(message.payload, tag_of(message)))

    def entries(self, message: Any) -> int:
        return 0

    def pending(self, origin: str) -> int:
        return 0


class Rumours(Dissemination):
    def __init__(self, port: Any, membership: Any, *, fanout: int = 1, how: str = "sample") -> None:
        self.port, self.others, self.fanout, self.how = port, membership.neighbours, fanout, how
        self.seen: dict[Data, None] = {}

    def broadcast(self, message: Any) -> None:
        self.seen[message] = None
        self.port.send(self.targets(), message)

    def targets(self) -> list[str]:
        match self.how:
            case "coin":
                return [name for name in self.others if self.port.random.random() < 0.999]
            case "set":
                return list(set(self.others))[: self.fanout]
            case "rejection":
                while not self.port.random.randrange(0, 2):
                    pass
            case "failing" if len(self.seen) == 2:
                raise ZeroDivisionError("two")
        return self.port.random.sample(self.others, min(self.fanout, len(self.others)))

    def receive(self, sender: str, message: Any) -> None:
        if message not in self.seen:
            self.broadcast(message)
            self.upward(message)


class Sequencer(Dissemination):
    """Total order over FIFO links: everybody sends to the first member, and that to everybody, itself included."""

    def __init__(self, port: Any, membership: Any) -> None:
        self.port, self.names = port, membership.roster.names

    def broadcast(self, message: Any) -> None:
        self.port.send(self.names[:1], message)

    def receive(self, sender: str, message: Any) -> None:
        if message.place:
            self.upward(message)
        else:
            self.port.send(self.names, Data(message.origin, message.counter, message.payload, 1))


class Mistyped(Sequencer):
    def broadcast(self, message: Any) -> None:
        super().broadcast(Data(message.origin, message.counter, "text"))  # type: ignore[arg-type]


RUMOURS = Stack(
    "rumours", "", StaticMembership, Rumours, OnArrival, (Data,), frozenset({"P1", "P2"}), False, False, "", "", ""
)
SEQUENCER = replace(
    RUMOURS, name="sequencer", dissemination=Sequencer, promises=frozenset({"P1", "P2", "P3", "fifo", "total-order"})
)
MISTYPED = replace(SEQUENCER, dissemination=Mistyped)


def everybody_speaks(history: Any) -> Any:
    if history.finished:
        for process, log in history.logs.items():
            if all(entry.event != "broadcast" for entry in log):
                yield process, "never broadcast"
