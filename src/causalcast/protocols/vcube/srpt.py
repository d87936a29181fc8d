"""SRPT: topic-based publish/subscribe over a single tree per topic, the baseline of VCube-PS.

Source: de Araujo 2019, sections 5.3 and 5.6.7. Each topic has a root, drawn from its name. PUB, SUB and UNS are handed
to the root, which numbers them and sends them down its VCube tree: SUB and UNS to all nodes of the tree, PUB where
there are subscribers, over relays that do not subscribe. In SRPT-S every process is a node of the tree. In SRPT-B only
the brokers are, the first ones of the roster; the others are spread over them evenly, and a broker hands publications
to each of its assigned members that subscribes.

| The thesis, which has no listing | Here |
|---|---|
| a message is handed to the topic's root | `_hand` |
| the root and the relays send it down the tree | `_down` |
| a broker serves its own subscribers | `_serve`, `_local` |

Causal order needs no barrier: all publications of a topic take the same route, a publication reaches the root after the
causes that its publisher has consumed have left it, and links are numbered per topic, so that each is a queue. Keeps
P1, P2 and P3 per topic while nobody crashes, since everything depends on the root. A subscription is complete when its
SUB returns to the subscriber: every node on the route then knows of it, and whatever the root sends later follows it.

Per publication: the hand-over, a copy per subscriber and relay (and per broker). The root sends log2(n) copies of
everything. Per process and topic: the set of subscribers, two counters per link used.

With `acknowledge`, as in the authors' simulator, a node of the tree acknowledges each copy once all its children have.
Nothing waits for that; it doubles the load on the send queues, which the experiments with many messages measure.
"""

import zlib
from collections.abc import Sequence
from functools import lru_cache
from typing import ClassVar, override

from causalcast.model import (
    Delivered,
    Event,
    Message,
    NotAMemberError,
    ProcessId,
    ProtocolViolationError,
    Roster,
    Subscribed,
    Tag,
    TopicError,
    Unsubscribed,
)
from causalcast.protocols.layers import Dissemination
from causalcast.protocols.port import CarriedMessage, Port, WireMessage
from causalcast.protocols.topics import MAX_TOPIC_BYTES, TOPICS
from causalcast.protocols.vcube.messages import PUB, SUB, UNS, check_number, check_topic, set_of, slot_of
from causalcast.protocols.vcube.topology.hypercube import cluster, dimension, everyone, first_child
from causalcast.protocols.vcube.topology.membership import VCube


class Routed(WireMessage, frozen=True, array_like=True, gc=False, tag=54):
    """A publication or subscription change on its way to the root, down the tree, or from a broker to a subscriber."""

    kind: int
    origin: str
    topic: str
    counter: int
    """For a publication, its sequence number among its publisher's publications on the topic."""
    link: int
    """The message's number on the link that it comes over, counted for each topic."""
    payload: bytes

    @override
    def carries(self, roster: Roster) -> list[CarriedMessage]:
        return [CarriedMessage(self.origin, self.counter, len(self.payload), self.topic)] if self.kind == PUB else []


class RoutedAck(WireMessage, frozen=True, array_like=True, gc=False, tag=69):
    """Acknowledges that the sender's whole subtree has the message with this sequence number on the link."""

    topic: str
    link: int


@lru_cache(maxsize=65_536)
def root_of(topic: str, nodes: int) -> int:
    """Return the slot of a topic's root, from a hash of the name, so that all members agree on it."""
    return zlib.crc32(topic.encode(errors="surrogatepass")) % nodes


class TreeTopic:
    """One process's state for one topic of the single-tree baseline SRPT."""

    __slots__ = ("asked", "inbound", "members", "outbound", "own", "published", "queued", "served", "unacked", "view")

    def __init__(self, view: int, members: int, *, subscribed: bool, served: int) -> None:
        self.view = view
        """At a tree node, the bit set of the tree nodes that serve any subscriber."""
        self.members = members
        """At a tree node, the bit set of all subscribers of the topic."""
        self.served = served
        """At a broker, the bit set of its assigned members that subscribe."""
        self.own = subscribed
        """Whether this process delivers the topic's publications to its application."""
        self.asked = subscribed
        """Whether the application's last request for this topic was to subscribe."""
        self.published = 0
        self.inbound: dict[int, int] = {}
        """By sender, the link sequence number up to which all messages have arrived."""
        self.outbound: dict[int, int] = {}
        self.queued: dict[tuple[int, int], Routed] = {}
        """By sender and link sequence number, the messages that arrived out of order."""
        self.unacked: dict[tuple[int, int], list[int]] = {}
        """The messages that await a child's acknowledgement, by child and sequence number on the link.

        Each value lists the count of unacknowledged copies, the parent, and the sequence number on the parent's link.
        All copies of one message share the list.
        """


class SRPT(Dissemination):
    """The topics of one process; every process is a node of the trees (SRPT-S)."""

    wire_types = (Routed, RoutedAck)

    __slots__ = ("_acknowledges", "_membership", "_port", "_topics", "false_positives", "nodes", "operations", "sent")

    def __init__(self, port: Port, membership: VCube, brokers: int | None = None, *, acknowledge: bool = False) -> None:
        self._acknowledges = acknowledge
        self._port = port
        self._membership = membership
        self.nodes = len(membership.roster) if brokers is None else max(1, min(brokers, len(membership.roster)))
        """The number of processes, from the start of the roster, that are nodes of the trees."""
        self._topics: dict[str, TreeTopic] = {}
        self.false_positives = 0
        """The number of publications that this process received although it serves no subscriber."""
        self.operations = 0
        """The number of received messages that this process has handled."""
        self.sent = 0

    # ------------------------------------------------------------------ the application

    def subscribe(self, name: str) -> None:
        """Send a subscription to the topic's root, unless one is already requested. Raises `TopicError`."""
        if len(name.encode(errors="surrogatepass")) > MAX_TOPIC_BYTES or len(self._topics) >= TOPICS:
            raise TopicError(f"{name[:50]!r} cannot name a topic, or is one too many")
        topic = self._topic(name)
        if not topic.asked:
            topic.asked = True
            self._hand(SUB, name, topic, 0, b"")

    def preset(self, name: str, subscribers: Sequence[ProcessId]) -> None:
        """Create the topic with initial `subscribers`, which every tree node knows without any message."""
        roster = self._membership.roster
        slot = self._membership.slot
        members = set_of(tuple(subscribers), roster)
        own = bool(members >> slot & 1)
        if slot < self.nodes:
            view = self._nodes_of(members)
            topic = TreeTopic(view, members, subscribed=own, served=self._served_by(slot) & members)
        else:
            topic = TreeTopic(0, 0, subscribed=own, served=0)
        self._topics[name] = topic
        if own:
            self._port.announce(Subscribed(name))

    def unsubscribe(self, name: str) -> None:
        """Send an unsubscription to the topic's root, unless this process does not subscribe."""
        topic = self._topics.get(name) or self._topic(name)
        if topic.asked:
            topic.asked = False
            topic.own = False
            self._hand(UNS, name, topic, 0, b"")

    def publish(self, name: str, payload: bytes) -> Tag:
        """Hand a publication to the root. Raises `NotAMemberError`: only subscribers publish."""
        topic = self._topics.get(name) or self._topic(name)
        if not topic.asked:
            raise NotAMemberError(
                f"{self._membership.name!r} does not subscribe to {name!r}: subscribe to publish to it"
            )
        topic.published += 1
        self._hand(PUB, name, topic, topic.published, payload)
        return self._tag(self._membership.name, topic.published)

    def taken(self, event: Event) -> None:
        """Record nothing about the consumed `event`, since the topic's root alone orders publications."""
        assert not isinstance(event, Delivered) or event.message.tag.counter

    def pending(self, origin: ProcessId) -> int:
        """Return how many messages of `origin` arrived out of order and wait for an earlier one on their link."""
        self._membership.roster.slot(origin)
        return sum(each.origin == origin for topic in self._topics.values() for each in topic.queued.values())

    def _tag(self, origin: ProcessId, counter: int) -> Tag:
        return Tag(origin, counter, (), (), self._membership.roster)

    def _topic(self, name: str) -> TreeTopic:
        topic = self._topics.get(name)
        if topic is None:
            everybody = not name
            topic = TreeTopic(
                everyone(self.nodes) if everybody else 0,
                everyone(len(self._membership.roster)) if everybody else 0,
                subscribed=everybody,
                served=self._served_by(self._membership.slot) if everybody else 0,
            )
            self._topics[name] = topic
        return topic

    def _nodes_of(self, members: int) -> int:
        """Return the bit set of the tree nodes that serve any of `members`."""
        view = members & everyone(self.nodes)
        rest = members >> self.nodes
        while rest:
            view |= rest & everyone(self.nodes)
            rest >>= self.nodes
        return view

    def _broker(self, slot: int) -> int:
        """Return the roster index of the tree node that acts as the broker of the process at the index `slot`."""
        return slot if slot < self.nodes else (slot - self.nodes) % self.nodes

    def _served_by(self, node: int) -> int:
        """Return the bit set of the processes that the tree node `node` serves, itself included."""
        if node >= self.nodes:
            return 0
        found = 1 << node
        for slot in range(self.nodes + node, len(self._membership.roster), self.nodes):
            found |= 1 << slot
        return found

    # ------------------------------------------------------------------ routing

    def _hand(self, kind: int, name: str, topic: TreeTopic, counter: int, payload: bytes) -> None:
        root = root_of(name, self.nodes)
        routed = Routed(kind, self._membership.name, name, counter, 0, payload)
        if root == self._membership.slot:
            self._down(routed, topic, dimension(self.nodes))
        else:
            self._send(root, routed, topic)

    def _send(self, slot: int, routed: Routed, topic: TreeTopic) -> None:
        number = topic.outbound.get(slot, 0) + 1
        topic.outbound[slot] = number
        self.sent += 1
        copy = Routed(routed.kind, routed.origin, routed.topic, routed.counter, number, routed.payload)
        self._port.send((self._membership.roster.names[slot],), copy)

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Handle a message from `sender` in link order. Raises `ProtocolViolationError` if it is invalid."""
        peer = self._membership.slot_of(sender)
        if isinstance(message, RoutedAck):
            self._acknowledged(peer, message)
            return
        if not isinstance(message, Routed) or message.kind not in {PUB, SUB, UNS}:
            raise ProtocolViolationError(f"{sender!r} sent {message}")
        slot_of(message.origin, self._membership.roster)
        check_topic(message.topic)
        check_number(message.counter, message.link)
        topic = self._topic(message.topic)
        come = topic.inbound.get(peer, 0)
        if message.link <= come:
            return
        topic.queued[peer, message.link] = message
        while (following := topic.queued.pop((peer, come + 1), None)) is not None:
            come += 1
            topic.inbound[peer] = come
            self._arrived(peer, following, topic)

    def _arrived(self, peer: int, routed: Routed, topic: TreeTopic) -> None:
        self.operations += 1
        me = self._membership.slot
        if me >= self.nodes:
            self._local(routed, topic)
        elif me == root_of(routed.topic, self.nodes):
            self._down(routed, topic, dimension(self.nodes))
        else:
            self._down(routed, topic, cluster(me, peer) - 1, peer if self._acknowledges else None)

    def _acknowledged(self, child: int, ack: RoutedAck) -> None:
        topic = self._topics.get(ack.topic)
        awaited = topic.unacked.pop((child, ack.link), None) if topic is not None else None
        if awaited is not None:
            awaited[0] -= 1
            if not awaited[0]:
                self._acknowledge(awaited[1], ack.topic, awaited[2])

    def _acknowledge(self, parent: int, name: str, link: int) -> None:
        self.sent += 1
        self._port.send((self._membership.roster.names[parent],), RoutedAck(name, link))

    def _down(self, routed: Routed, topic: TreeTopic, height: int, parent: int | None = None) -> None:
        """Forward `routed` to the subtree and to this node's subscribers. `parent` is to get an acknowledgement."""
        membership = self._membership
        me = membership.slot
        origin = membership.roster.slots[routed.origin]
        serves = self._broker(origin) == me
        if routed.kind != PUB:
            self._changed(topic, origin, subscribed=routed.kind == SUB)
        present = everyone(self.nodes)
        awaited = None if parent is None else [0, parent, routed.link]
        for s in range(1, height + 1):
            child = first_child(me, s, present)
            if child is not None and (routed.kind != PUB or topic.view & membership.block(s)):
                self._send(child, routed, topic)
                if awaited is not None:
                    awaited[0] += 1
                    topic.unacked[child, topic.outbound[child]] = awaited
        if awaited is not None and not awaited[0]:
            self._acknowledge(awaited[1], routed.topic, routed.link)
        if routed.kind == PUB:
            self._serve(routed, topic)
        elif serves:
            if routed.kind == SUB:
                topic.served |= 1 << origin
            else:
                topic.served &= ~(1 << origin)
            if origin == me:
                self._local(routed, topic)
            else:
                self._send(origin, routed, topic)

    def _changed(self, topic: TreeTopic, origin: int, *, subscribed: bool) -> None:
        node = self._broker(origin)
        topic.members = topic.members | 1 << origin if subscribed else topic.members & ~(1 << origin)
        interested = subscribed or topic.members & self._served_by(node)
        topic.view = topic.view | 1 << node if interested else topic.view & ~(1 << node)

    def _serve(self, routed: Routed, topic: TreeTopic) -> None:
        me = self._membership.slot
        served = topic.served
        if not served or (served == 1 << me and not topic.own):
            self.false_positives += 1
        if served >> me & 1:
            served ^= 1 << me
            self._local(routed, topic)
        while served:
            low = served & -served
            served ^= low
            self._send(low.bit_length() - 1, routed, topic)

    def _local(self, routed: Routed, topic: TreeTopic) -> None:
        """Deliver a publication to this process's application, or complete its own subscription or unsubscription."""
        own = routed.origin == self._membership.name
        if routed.kind == PUB:
            if topic.own and not own:
                self._port.deliver(Message(routed.payload, self._tag(routed.origin, routed.counter), routed.topic))
        elif own and routed.kind == SUB:
            topic.own = topic.asked
            self._port.announce(Subscribed(routed.topic))
        elif own:
            self._port.announce(Unsubscribed(routed.topic))

    @override
    def tables(self) -> dict[str, int]:
        """Return the size of each table that must be empty when the protocol is idle."""
        return {"queued": sum(len(topic.queued) + len(topic.unacked) for topic in self._topics.values())}

    def words(self) -> int:
        """Count the words of metadata: for each topic, two for its member sets and two for each link in use."""
        return sum(2 + len(topic.inbound) + len(topic.outbound) for topic in self._topics.values())


class BrokeredSRPT(SRPT):
    """SRPT-B: a part of the processes are brokers (section 5.6.7: 256 of 4,096, or 32, or 2,048)."""

    share: ClassVar = 16
    """The number of processes for each broker."""

    __slots__ = ()

    def __init__(self, port: Port, membership: VCube, *, acknowledge: bool = False) -> None:
        super().__init__(port, membership, len(membership.roster) // self.share, acknowledge=acknowledge)


class FewBrokersSRPT(BrokeredSRPT):
    """SRPT-B with few brokers."""

    share = 128
    __slots__ = ()


class ManyBrokersSRPT(BrokeredSRPT):
    """SRPT-B in which half of the processes are brokers."""

    share = 2
    __slots__ = ()
