"""Protocol stacks: combinations of membership, dissemination and ordering layers, with guarantees and costs."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Literal, cast, override

import msgspec

from causalcast.model import (
    Event,
    ProcessId,
    ProtocolViolationError,
    Roster,
    SnapshotError,
    Tag,
    UnsupportedByStackError,
)
from causalcast.protocols.capabilities import Capability
from causalcast.protocols.dissemination.direct import Direct
from causalcast.protocols.dissemination.relay import Relay, RelayState
from causalcast.protocols.layers import BaseProcess, Dissemination, Membership, Recoverable
from causalcast.protocols.ordering import Ordering
from causalcast.protocols.ordering.base import LabellingOrdering
from causalcast.protocols.port import Port, Process, Timer, WireMessage
from causalcast.protocols.releases import CURRENT, Release
from causalcast.protocols.topics import TOPIC_TIMER, TopicProcesses, any_of, topic_of

PROPERTIES: dict[str, str] = {
    "P1": "integrity: at most once, only what was broadcast, with the payload that was broadcast",
    "P2": "validity and agreement: every correct process delivers all it is entitled to",
    "P3": "causal order: no effect before its cause",
    "P4": "exact tags: before, after or concurrent exactly as it happened",
    "P5": "sound stability: nothing concurrent with a stable message comes later",
    "P6": "live stability: every message becomes stable everywhere",
    "P7": "bounded state: tables return to their base",
    "P8": "liveness after healing: nothing stays buffered for ever",
}

SOCKETS: Final = {
    "service": "members crash, restart, join and are deployed one by one while the group goes on",
    "fixed": "a member returns only with a journal, where there is one; otherwise all must be restarted",
    "experiment": "a baseline or variant for the laboratory; do not deploy it",
}


@dataclass(frozen=True, slots=True)
class Stack:
    """A registered protocol stack: how to build one of its processes, and which guarantees it gives."""

    name: str
    summary: str
    membership: Callable[[Port, Roster], Membership]
    dissemination: Callable[[Port, Any], Dissemination]
    """The factory of the dissemination layer, which takes the port and the membership layer."""
    ordering: Callable[[Port, Any, Any], Ordering]
    """The factory of the ordering layer, which takes the port, the membership layer and the dissemination layer."""
    wire_types: tuple[type[WireMessage], ...]
    """The wire message types of all layers of the stack."""
    promises: frozenset[str]
    dynamic: bool
    """Whether members may join and leave while the group runs."""
    fifo_links: bool
    """Whether the stack needs links that keep order."""
    message_cost: str
    process_cost: str
    source: str
    session_links: bool = False
    """Whether the stack uses session links, which report failures, instead of retransmitting links: see `port`."""
    topics: bool = False
    """Whether the protocol stack supports publishing to topics."""
    topic_message: type[WireMessage] | None = None
    """The envelope type for a topic's messages, if each topic runs as a separate group over shared links (see
    `topics`). It is also in `wire_types`.
    """
    suspects: bool = False
    """Whether the stack's fixed members are told of suspected crashes (`suspect`) and of their withdrawal (`trust`)."""
    recovers: bool = False
    """Whether the stack's processes can be restored from a snapshot: the ordering is `Recoverable`."""
    one_order: bool = False
    """Whether all topics share one causal order, so that a member has one message counter for all topics."""
    survives_crashes: bool = True
    """Whether a crash's survivors deliver the same messages (agreement, P2). False for baselines without repair."""
    sockets: Literal["service", "fixed", "experiment"] = "experiment"
    """The stack's suitability for deployment on a real network: see `SOCKETS`."""
    across_topics: bool = False
    """Whether causal order (P3) holds across topics, although each topic has its own counters."""
    evicts: bool = False
    """Whether the stack's members permanently evict a member that their host reports through `suspect`."""
    offers: frozenset[Capability] = frozenset()
    """The protocol stack's capabilities that cannot be derived from its other fields."""

    @property
    def capabilities(self) -> frozenset[Capability]:
        """The features of this stack that an application can use on a real network."""
        implied: dict[Capability, bool] = {
            "peers": True,
            "join": self.dynamic,
            "leave": self.dynamic,
            "journal": self.recovers,
            "advertise": self.dynamic or "leave" in self.offers,
            "topics": self.topics,
            "unsubscribe": self.topics and self.topic_message is None,
            "subscribers": self.topics and self.topic_message is None and not self.one_order,
            "tags": "P4" in self.promises,
            "stability": "P6" in self.promises,
            "link-health": not self.session_links,
        }
        return self.offers.union(name for name, holds in implied.items() if holds)

    @property
    def relies_on_detection(self) -> bool:
        """Whether the stack needs a failure detector. With session links, a broken link reports the crash instead."""
        return not self.session_links and (self.suspects or self.relays or self.evicts)

    @property
    def orders_topics(self) -> bool:
        """Whether the stack promises causal order across topics."""
        return self.one_order or self.across_topics

    @property
    def orders_plain_topics(self) -> bool:
        """Whether the stack guarantees causal order across topics, if no topic is limited to a LoCaMu subtree."""
        return self.orders_topics

    @property
    def relays(self) -> bool:
        """Whether the stack's fixed members relay the messages of a member that their host suspects of a crash."""
        return self.dissemination is Relay and set(Relay.wire_types) <= set(self.wire_types)

    def plain_name(self, text: str) -> str:
        """Escape `text` as a member name, so that none of its characters has a special meaning to this stack."""
        return text

    def text_of_names(self, text: str) -> str:
        """Unescape the member names that `plain_name` produced in `text`, which is a name or a sentence with names."""
        return text

    def text_of_topic(self, topic: str) -> str:
        """Unescape a topic that `plain_topic` has produced."""
        return topic

    def plain_topic(self, text: str) -> str:
        """Escape `text` as a topic, so that none of its characters has a special meaning to this stack."""
        return text

    def process(self, port: Port, roster: Roster) -> StackProcess:
        """One process of this stack, for the member that `port` names.

        `roster` has the group's initial members. For a process that will join, it has only that process.
        """
        process = self.of_topic(port, roster)
        if self.topic_message is not None:
            process.carry(TopicProcesses(port, self, roster, self.topic_message))
        return process

    def of_topic(self, port: Port, roster: Roster) -> StackProcess:
        """Build the protocol instance of one topic that runs as a separate group. `port` wraps the process's port."""
        membership = self.membership(port, roster)
        dissemination = self.dissemination(port, membership)
        kind = LabellingProcess if self.one_order else RelayingProcess if self.relays else StackProcess
        return kind(membership, dissemination, self.ordering(port, membership, dissemination))

    def recover(self, port: Port, roster: Roster, snapshot: bytes) -> Process:
        """Rebuild a process from its `snapshot`. The host must not call `start` on the result.

        Raises `UnsupportedByStackError` if the stack has no snapshots, and `SnapshotError` for an invalid snapshot.
        """
        if not self.recovers:
            raise UnsupportedByStackError(f"processes of {self.name!r} write nothing down: they cannot recover")
        process = self.process(port, roster)
        try:
            process.restore(snapshot)
        except msgspec.DecodeError as error:
            raise SnapshotError(f"this is no snapshot of a process of {self.name!r}: {error}") from None
        return process

    def decoder(self) -> msgspec.msgpack.Decoder[WireMessage]:
        """Return a type-checking decoder that accepts only the wire messages of this stack."""
        return msgspec.msgpack.Decoder(any_of(self.wire_types))


class ProcessState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The snapshot of a process: the state of its ordering layer, and the whole state of each topic."""

    ordering: bytes
    topics: dict[str, bytes]
    relay: RelayState | None = None


class StackProcess(BaseProcess):
    """One process of a stack, as its host sees it; `Process` in `port` says what each call means."""

    __slots__ = ("_receivers", "_topics", "dissemination", "membership", "ordering", "rules")

    takes_runs = True
    """Whether a host may pass message batches straight to the ordering layer, bypassing `receive`.

    A subclass that must see each message in `receive` sets this to false.
    """

    def __init__(self, membership: Membership, dissemination: Dissemination, ordering: Ordering) -> None:
        self.membership = membership
        self.dissemination = dissemination
        self.ordering = ordering
        membership.above = dissemination
        dissemination.upward = ordering.receive
        self._receivers: dict[type[WireMessage], Callable[[ProcessId, Any], None]] = dict.fromkeys(
            (*ordering.wire_types, *dissemination.wire_types), dissemination.receive
        )
        self._receivers.update(dict.fromkeys(membership.wire_types, membership.receive))
        self._topics: TopicProcesses | None = None
        self.rules = CURRENT
        """The library release whose protocol rules apply. It is an earlier release only during a journal replay."""

    def carry(self, topics: TopicProcesses) -> None:
        """Attach the per-topic protocol instances `topics`, each of which runs as a separate group."""
        self._topics = topics
        self._receivers[topics.message] = topics.receive

    def route(self, kind: type[WireMessage], receiver: Callable[[ProcessId, Any], None]) -> None:
        """Route received messages of the wire type `kind`, which no layer handles, to the callback `receiver`."""
        self._receivers[kind] = receiver

    def follow_rules_of(self, release: Release) -> None:
        """Follow the protocol rules of `release` to replay its inputs, until called with `CURRENT`.

        See `protocols.earlier`.
        """
        if release != self.rules:
            from causalcast.protocols import earlier  # noqa: PLC0415 - a top-level import would make a cycle

            earlier.change_rules(self, self.rules, release)
            self.rules = release

    def start(self) -> None:
        self.membership.start()
        self.dissemination.start()
        self.ordering.start()

    def broadcast(self, payload: bytes, topic: str = "") -> Tag:
        if topic:
            return self._the_topics(topic).of(topic).broadcast(payload)
        return self.ordering.broadcast(payload)

    def take(self, event: Event) -> None:
        topics = self._topics
        if topics is not None and topics.processes and (topic := topic_of(event)):
            topics.of(topic).take(event)
        else:
            self.ordering.take(event)

    def timer(self, timer: Timer) -> None:
        word = timer[0] if isinstance(timer, tuple) else timer
        if word == TOPIC_TIMER and self._topics is not None:
            self._topics.timer(timer)
        elif word in self.membership.timers:
            self.membership.timer(timer)
        elif word in self.dissemination.timers:
            self.dissemination.timer(timer)
        else:
            self.ordering.timer(timer)

    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        receive = self._receivers.get(type(message))
        if receive is None:
            raise ProtocolViolationError(f"{type(message).__name__} is no message of this stack")
        receive(sender, message)

    @property
    def receiver(self) -> Callable[[ProcessId, WireMessage], None]:
        """A faster equivalent of `receive`, which bypasses layers that would only forward the message."""
        if type(self.dissemination) is not Direct or type(self).receive is not StackProcess.receive:
            return self.receive
        kinds = self.ordering.wire_types
        upward = self.dissemination.upward

        def receive(sender: ProcessId, message: Any) -> None:
            if type(message) in kinds and message.origin == sender:
                upward(message)
            else:
                self.receive(sender, message)

        return receive

    def pending(self, origin: ProcessId) -> int:
        pending = self.ordering.pending(origin)
        topics = self._topics
        return pending + topics.pending(origin) if topics is not None and topics.processes else pending

    @property
    def unstable(self) -> int:
        unstable = self.ordering.unstable
        topics = self._topics
        return unstable + topics.unstable if topics is not None and topics.processes else unstable

    @property
    @override
    def standing(self) -> frozenset[str]:
        return self.membership.standing | self.dissemination.standing

    @override
    def tables(self) -> dict[str, int]:
        sizes: dict[str, int] = {}
        for part in (self.membership, self.dissemination, self.ordering, self._topics):
            tables: Callable[[], dict[str, int]] = getattr(part, "tables", dict)
            for name, size in tables().items():
                sizes[name] = sizes.get(name, 0) + size
        return sizes

    @override
    def join(self, contact: ProcessId) -> None:
        self.membership.join(contact)

    @override
    def leave(self) -> None:
        self.membership.leave()

    @override
    def suspect(self, peer: ProcessId) -> None:
        self.membership.suspect(peer)

    @override
    def trust(self, peer: ProcessId) -> None:
        self.membership.trust(peer)

    @override
    def link_down(self, peer: ProcessId) -> None:
        self.membership.link_down(peer)

    @override
    def subscribe(self, topic: str) -> None:
        self._the_topics(topic).subscribe(topic)

    @override
    def unsubscribe(self, topic: str) -> None:
        if self._topics is None:
            super().unsubscribe(topic)
        else:
            raise UnsupportedByStackError(f"everyone is subscribed to every topic of this stack, so to {topic!r} too")

    def _the_topics(self, topic: str) -> TopicProcesses:
        if self._topics is None:
            raise UnsupportedByStackError(f"this stack has no topics, so there is no {topic!r}")
        return self._topics

    @override
    def snapshot(self) -> bytes:
        if not hasattr(self.ordering, "snapshot"):
            return super().snapshot()
        topics = {} if self._topics is None else self._topics.snapshots()
        relay = self.dissemination.snapshot() if isinstance(self.dissemination, Relay) else None
        return _encode(ProcessState(cast("Recoverable", self.ordering).snapshot(), topics, relay))

    def restore(self, snapshot: bytes) -> None:
        """Restore the process from `snapshot`. The host calls this instead of `start`."""
        state = _decode_state(snapshot)
        cast("Recoverable", self.ordering).restore(state.ordering)
        if state.relay is not None and isinstance(self.dissemination, Relay):
            self.dissemination.restore(state.relay, msgspec.msgpack.Decoder(any_of(self.ordering.wire_types)).decode)
        if state.topics:
            assert self._topics is not None
            self._topics.restore(state.topics)


class RelayingProcess(StackProcess):
    """A process that tells its dissemination layer of suspected crashes, so that it relays the suspects' messages.

    This holds in every topic; see `Stack.relays`.
    """

    __slots__ = ()

    dissemination: Relay

    def __init__(self, membership: Membership, dissemination: Dissemination, ordering: Ordering) -> None:
        super().__init__(membership, dissemination, ordering)
        self.dissemination.stable_count = getattr(ordering, "stable_count", None)

    @override
    def carry(self, topics: TopicProcesses) -> None:
        super().carry(topics)
        topics.suspected = self.dissemination.suspected

    @override
    def suspect(self, peer: ProcessId) -> None:
        self.dissemination.suspected.add(peer)
        self.dissemination.offer(peer)
        for process in () if self._topics is None else self._topics.processes.values():
            process.suspect(peer)

    @override
    def trust(self, peer: ProcessId) -> None:
        self.dissemination.suspected.discard(peer)
        for process in () if self._topics is None else self._topics.processes.values():
            process.trust(peer)


class LabellingProcess(StackProcess):
    """A process whose ordering layer puts all topics in one causal order: see `Stack.one_order`."""

    __slots__ = ()

    ordering: LabellingOrdering

    @override
    def broadcast(self, payload: bytes, topic: str = "") -> Tag:
        return self.ordering.broadcast(payload, topic)

    @override
    def subscribe(self, topic: str) -> None:
        self.ordering.subscribe(topic)

    @override
    def unsubscribe(self, topic: str) -> None:
        self.ordering.unsubscribe(topic)


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_state: Final = msgspec.msgpack.Decoder(ProcessState).decode
