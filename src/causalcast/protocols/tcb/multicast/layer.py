"""The layer that turns the headers and payloads of multicasts into the events of one process.

The layer stands between the `outbox` and the host from the group's first `HoldDot` on. It passes events on in their
order, and turns each header into `Delivered`, `Skipped` or `Voided`. While a payload is missing (`wants`), the events
behind it wait. What is not taken is not acknowledged, so all members that have the payload keep it (`payloads`). A
header may carry its payload *sealed*. The application then opens it, and nobody is asked unless that fails.

A new holder of a topic *pauses*: it passes on no message of that topic. An old holder, the *giver*, waits until it has
taken all that the new holder had passed on, and then sends a `TopicCut` with its state. Once the whole cut is delivered
here, its events move to the head of the queue, which keeps causal order, and `Held` follows them.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final, override

import msgspec
from msgspec.structs import asdict

from causalcast.model import (
    Delivered,
    Dropped,
    Event,
    Held,
    MembershipChanged,
    Message,
    NotAMemberError,
    ProcessId,
    RawDot,
    Skipped,
    Stable,
    Tag,
    TopicError,
    Voided,
)
from causalcast.protocols.port import Port
from causalcast.protocols.tcb.delivery.outbox import AnyEvent, EventOutbox, event_of, kept_of
from causalcast.protocols.tcb.delivery.repair import SUPPLY_WEIGHT
from causalcast.protocols.tcb.multicast.holders import COMING, GOING, HOLDING, NONE, Holders
from causalcast.protocols.tcb.multicast.payloads import Payloads, PayloadsState
from causalcast.protocols.tcb.multicast.voids import Voids
from causalcast.protocols.tcb.multicast.wants import WANTED_AT_ONCE, Wants, WantsState
from causalcast.protocols.tcb.state.ledger import DotLedger
from causalcast.protocols.tcb.state.members import INSTALLED, MEMBER, MemberTable
from causalcast.protocols.tcb.state.membership_snapshot import KeptEvents
from causalcast.protocols.tcb.wire.messages import (
    CONTROL,
    Copied,
    DotNode,
    DottedMessage,
    Have,
    HoldDot,
    MakeChange,
    Payload,
    PayloadId,
    Transfer,
    TransferWithRoles,
    Want,
    member_of,
)
from causalcast.protocols.wire import UNDECODABLE

MARK: Final = "\0"
"""The topic prefix of a dot whose payload is a multicast header. It also separates the parts of a stream name."""


class MulticastHeader(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The header of a multicast, which goes to all members, whereas the payload goes only to the recipients."""

    check: int
    """The CRC-32 of the multicast's payload, so that the header's digest covers the separately sent payload too."""
    voids: int | None
    """How many earlier multicasts with this topic and these recipients the sender has discarded as lost (void).

    It is `None` if the sender is not a recipient.
    """
    to: tuple[str, ...] = ()
    """The multicast's recipients; empty if it goes to all members that replicate its topic."""


class SealedHeader(MulticastHeader, frozen=True, array_like=True, gc=False):
    """A multicast header that may carry its own payload in encrypted form."""

    sealed: bytes = b""
    """The multicast's payload, which the application has encrypted for the recipients."""


class MulticastTag(Tag, frozen=True, gc=False, eq=False):
    """A causal tag with the multicast's stream (topic and recipients), so recipients can be counted after stability."""

    stream: str


class TopicCut(msgspec.Struct, frozen=True, array_like=True):
    """The protocol state that a new replica of a topic receives together with the application's state."""

    taken: dict[str, int]
    """The version vector of the messages and membership changes that a topic's transferred state includes."""
    voids: Voids
    payloads: list[Copied]
    """The payloads of the unstable messages in a topic's transferred state, so that the new replica can resend them."""


class MulticastState(msgspec.Struct, frozen=True, array_like=True):
    """The state of the multicast layer, as a snapshot stores it."""

    holders: tuple[dict[str, dict[str, int]], dict[str, int]]
    payloads: PayloadsState
    wants: WantsState
    voids: dict[str, Voids]
    queue: KeptEvents
    passed: list[str]
    held: list[str]
    paused: str
    sent: dict[str, int]


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(SealedHeader).decode
decode_cut: Final = msgspec.msgpack.Decoder(TopicCut).decode


def _in_stream(tag: Tag, stream: str) -> MulticastTag:
    return MulticastTag(tag.origin, tag.counter, tag.context, tag.counts, tag.roster, stream)


def header_of(payload: bytes, topic: str) -> SealedHeader | None:
    """Decode the multicast header of a dot with this payload and topic; return `None` for an ordinary broadcast."""
    try:
        return _decode(payload) if topic[:1] == MARK else None
    except UNDECODABLE:
        return None


def stream_of(topic: str, to: Collection[ProcessId]) -> str:
    """Return the name of the multicast stream for `topic` and the recipients `to`; without recipients, the topic."""
    return MARK.join((topic, *to)) if to else topic


class Multicast:
    """The multicasts of one process, and the events that wait for a payload.

    Invariant: between calls, the head of `_queue` is a header that waits for its payload or for the end of a pause.
    Journals store the names of `begin`, `hold`, `go`, `stay`, `drop` and `pause`.
    """

    __slots__ = (
        "_broadcast", "_ledger", "_members", "_outbox", "_passed", "_port", "_queue", "_sent", "_voids",
        "awaits_unsealing", "held", "holders", "is_on", "paused", "payloads", "wants",
    )  # fmt: skip

    def __init__(
        self,
        port: Port,
        members: MemberTable,
        ledger: DotLedger,
        outbox: EventOutbox,
        broadcast: Callable[[bytes, str, bool], Tag],
        emit: Callable[[MakeChange], DotNode],
    ) -> None:
        """`broadcast` and `emit` are the methods of `TCBOrdering` that send a message and a membership change."""
        self._port = port
        self._members = members
        self._ledger = ledger
        self._outbox = outbox
        self._broadcast = broadcast
        self.is_on = False
        """Whether the group has enabled multicast. While it has not, events bypass the multicast layer."""
        self.holders = Holders(members, ledger, emit)
        self.payloads = Payloads(ledger.backlog)
        self.wants = Wants(port, members, self.payloads, self._was_voided)
        self._voids: dict[str, Voids] = {}
        """The multicasts that were discarded as lost (void), for each stream (topic and recipients) that has any."""
        self._queue: deque[AnyEvent] = deque()
        """The events that have not yet been forwarded to the host, in causal order."""
        self._passed: set[str] = set()
        """The topics that this process holds (replicates), as of the last event that was forwarded to the host."""
        self.held: set[str] = set()
        """The topics that this process holds (replicates), as of the last event that the application has consumed."""
        self.paused = ""
        """The topic whose messages are held back until its state is copied from another replica; empty if none."""
        self._sent: dict[str, int] = {}
        """The counter of this process's last message in each multicast stream, while it is unstable; oldest first."""
        self.awaits_unsealing = False
        """Whether delivery is blocked until the host decrypts sealed payloads and passes them to `take_unsealed`."""

    @override
    def __getstate__(self) -> object:
        # The state-space explorer compares states by this value, which must be cheap if the group does not multicast.
        return _encode(self.snapshot())

    def _turn_on(self) -> None:
        self.is_on = True
        self._outbox.divert(self)

    # ------------------------------------------------------------------ sending

    def begin(self) -> None:
        """Enable multicast in the group. The host has checked that all members support it."""
        if not self.is_on:
            self.holders.say("", NONE)

    def check_label(self, topic: str) -> None:
        """Raises `TopicError` if a broadcast with `topic` would take a payload to members that must not get it."""
        if topic in self.holders.roles or topic[0] == MARK:
            raise TopicError(f"a broadcast would take {topic!r} to members that do not hold it: use multicast")

    def send(self, payload: bytes, topic: str, to: Collection[ProcessId], sealed: bytes = b"") -> MulticastTag:
        """Send `payload` to the members `to` or, if there are none, to the holders of `topic`.

        If `sealed` is given, that form goes to all members in the header, and the payload itself goes to nobody. Raises
        `TopicError` and `NotAMemberError`, and then sends nothing.
        """
        members = self._members
        ledger = self._ledger
        me = self._members.name
        members.check_member()
        to = tuple(sorted({*to}))
        self._check(topic, to)
        stream = stream_of(topic, to)
        counter = ledger.taken[me] + 1
        voids = None
        if self.is_mine(topic, to):
            voids = self._voids[stream].within(self._is_taken) if stream in self._voids else 0
        *_, check = self.payloads.put(me, counter, payload)
        self._sent.pop(stream, None)
        self._sent[stream] = counter
        recipients = to or self.holders.roles[topic]
        if not sealed and (names := [name for name in members.neighbours if name in recipients]):
            self._port.send(names, Payload(counter, payload))
        header = SealedHeader(check, voids, to, sealed) if sealed else MulticastHeader(check, voids, to)
        tag = self._broadcast(_encode(header), MARK + topic, True)
        return _in_stream(tag, stream)

    def _check(self, topic: str, to: tuple[ProcessId, ...]) -> None:
        members = self._members
        holders = self.holders
        if not self.is_on:
            raise TopicError(f"the group of {members.name} does not multicast yet: await begin_multicast() first")
        if topic or not to:
            holders.check(topic)
        for name in to:
            is_known = name in members.others or name == members.name or name in self._ledger.history.ends
            if not is_known:
                raise NotAMemberError(f"{name!r} is no member that {members.name} knows: take one of its members")
        if to and topic and topic in holders.roles:
            raise TopicError(f"{topic!r} is a held topic: send it to its holders, not to {', '.join(to)}")
        if not to and not holders.of(topic):
            raise TopicError(f"{members.name} knows no holder of {topic!r}: have a member hold it first")
        if not to and self.is_changing_hands(topic):
            raise TopicError(f"{members.name} is about to hold {topic!r}: send again after the event `Held`")

    def is_changing_hands(self, topic: str) -> bool:
        """Whether this process is still acquiring a replica of `topic`, which would miss a message that it sent now."""
        return topic == self.paused or (topic not in self.held and self.holders.role(topic) >= HOLDING)

    def is_mine(self, topic: str, to: Collection[ProcessId]) -> bool:
        """Whether this process would itself receive a multicast that it sent now to `topic` or the recipients `to`."""
        return self._members.name in to if to else topic in self.held

    def recipients(self, stream: str) -> list[ProcessId]:
        """Return the recipients of a multicast stream: its named members, or else the replicas of its topic."""
        return stream.split(MARK)[1:] or self.holders.of(stream)

    def acknowledged_by(self, tag: Tag) -> list[ProcessId]:
        """The members that are known to have consumed the message of `tag` with its payload."""
        ledger = self._ledger
        stream = None
        if type(tag) is MulticastTag:
            stream = tag.stream
        elif self.is_on and (dot := ledger.unstable_message(tag.dot)) and (header := header_of(dot.payload, dot.topic)):
            stream = stream_of(dot.topic[1:], header.to)
        return ledger.acknowledged_by(tag.dot, None if stream is None else self.recipients(stream))

    def opened(self, dot: DottedMessage) -> tuple[bytes, str, tuple[ProcessId, ...] | None] | None:
        """Return the payload, topic and named recipients of the message `dot`, or `None` if its payload is missing.

        The recipients are `None` for a broadcast.
        """
        header = header_of(dot.payload, dot.topic) if self.is_on else None
        if header is None:
            return dot.payload, dot.topic, None
        payload = self.payloads.get((dot.origin, dot.counter, header.check))
        return None if payload is None else (payload, dot.topic[1:], header.to)

    def may_become_void(self, dot: DottedMessage, gone: Collection[ProcessId]) -> bool:
        """Whether the multicast `dot` of this process may still be lost, since too few recipients have acknowledged it.

        It is safe once all replicas of its topic, or one named recipient, have it. Members in `gone` do not count.
        """
        if not self.is_on or (header := header_of(dot.payload, dot.topic)) is None:
            return False
        others = {*self.recipients(stream_of(dot.topic[1:], header.to))} - {dot.origin, *gone}
        have = len(self._ledger.acknowledged_by((dot.origin, dot.counter), others))
        return have < len(others) and not (header.to and have)

    def is_void(self, dot: RawDot, topic: str) -> bool | None:
        """Whether the multicast `dot` was discarded as lost (void); `None` unless this process replicates `topic`."""
        return dot in self._voids.get(topic, ()) if topic in self.held else None

    def _was_voided(self, dot: RawDot) -> bool:
        # Only the lost messages that are not yet stable need checking, since a message whose payload a member still
        # awaits is not stable.
        return any(voids.is_recent(dot) for voids in self._voids.values())

    def unshared(self) -> list[ProcessId]:
        """Return the recipients of each multicast of this process that no other recipient is known to have consumed."""
        members = self._members
        names = set[str]()
        for stream, counter in self._sent.items():
            others = list(filter(members.listens_to, self.recipients(stream)))
            if not self._ledger.acknowledged_by((members.name, counter), others):
                names.update(others)
        return sorted(names)

    # ------------------------------------------------------------------ what arrives

    def receive(self, sender: ProcessId, message: Payload | Want | Have) -> None:
        """Handle a multicast payload, a request for missing payloads, or the response to such a request."""
        if type(message) is Want:
            if sender not in self._members.gone:
                self.wants.receive(sender, message)
        elif self._members.listens_to(sender) and self._members.state in {MEMBER, INSTALLED}:
            if type(message) is Payload:
                self._got(sender, message.counter, message.payload)
            elif type(message) is Have:
                self._answered(sender, message)
            self._pass_on()

    def _answered(self, sender: ProcessId, have: Have) -> None:
        wants = self.wants
        for origin, counter, payload in have.found:
            self._got(origin, counter, payload)
            if wants.state.first and (origin, counter) == wants.state.first[:2]:
                wants.state.source = sender
        waiting = set(self._lacking()) if have.denied else ()
        for key in have.denied:
            if key in waiting:
                wants.denied(sender, key, have.members)
        for key in have.void:
            for name in have.members if key in waiting else ():
                wants.denied(name, key, have.members)

    def _got(self, origin: ProcessId, counter: int, payload: bytes) -> None:
        if origin in self._members.others and not self._is_taken((origin, counter)):
            self._keep(origin, counter, payload)

    def _keep(self, origin: ProcessId, counter: int, payload: bytes) -> None:
        key = self.payloads.put(origin, counter, payload)
        if self.wants.state.standing:
            self.wants.came(key)

    def sealed_payloads(self) -> Iterator[Copied]:
        """Yield origin, counter and ciphertext of the next missing payloads, up to about `SUPPLY_WEIGHT` bytes."""
        room = SUPPLY_WEIGHT
        for (origin, counter, _), header in self._lacking_headers():
            if header.sealed:
                yield origin, counter, header.sealed
                room -= len(header.sealed)
            if room <= 0:
                return

    def take_unsealed(self, payloads: Sequence[Copied]) -> None:
        """Store the multicast payloads that the application has decrypted.

        If the payload that blocks delivery could not be decrypted, request it from other members.
        """
        for origin, counter, payload in payloads:
            self._got(origin, counter, payload)
        self.awaits_unsealing = False
        self._pass_on(tried=self._queue[0] if self._queue else None)

    def delivered(self, dot: HoldDot) -> None:
        """Record a member's announcement that it acquires, holds or drops a topic. The first one enables multicast."""
        self._turn_on()
        self.holders.delivered(dot)

    def members_changed(self) -> None:
        """Handle a join, a leave or a completed eviction, which may prove that a missing payload is lost."""
        self.holders.drop_gone()
        self.wants.members_changed()
        self._pass_on()

    # ------------------------------------------------------------------ the events, as `EventOutbox` hands them over

    def deliver(self, message: Message) -> None:
        """Queue the delivery of `message`, which may be a multicast header."""
        self.announce(Delivered(message))

    def stable(self, tag: Tag, topic: str = "") -> None:
        """Queue the notification that the message of `tag` is causally stable."""
        self.announce(Stable(tag, topic))

    def announce(self, event: AnyEvent) -> None:
        """Queue `event`, and forward it to the host unless an earlier event is blocked."""
        self._queue.append(event)
        if len(self._queue) == 1:
            self._pass_on()

    def _pass_on(self, tried: AnyEvent | None = None) -> None:
        """Forward events to the host until one is blocked. `tried` is a header whose decryption has been attempted."""
        queue = self._queue
        members = self._members
        while queue and not members.is_out:
            event: Event | None = queue[0]
            if type(event) is Delivered and (header := header_of(event.message.payload, event.message.topic)):
                event = self._open(event.message, header, was_tried=event is tried)
            elif type(event) is Stable and event.topic[:1] == MARK:
                event = Stable(event.tag, event.topic[1:])
            elif type(event) is Held:
                self._passed.add(event.topic)
            elif type(event) is Dropped:
                self._passed.remove(event.topic)
            if event is None:
                return
            queue.popleft()
            self._port.announce(event)

    def _open(self, message: Message, header: SealedHeader, *, was_tried: bool) -> Event | None:
        """Return the event for the multicast header at the head of the queue, or `None` while the header must wait."""
        tag = message.tag
        topic = message.topic[1:]
        key = (tag.origin, tag.counter, header.check)
        stream = stream_of(topic, header.to)
        if not self._is_for_me(topic, header):
            return None if self.paused and stream == self.paused else Skipped(tag, topic)
        payload = self.payloads.get(key)
        is_void = self._inherits(tag, stream, header) or (payload is None and self.wants.is_void(key))
        if is_void:
            self.wants.forget(key)
            self._voids.setdefault(stream, Voids()).add(tag.origin, tag.counter)
            self.wants.voided(key)
            return Voided(tag, topic)
        if payload is None:
            may_be_unsealed = header.sealed and not was_tried and self.wants.state.first != key
            if may_be_unsealed:
                self.awaits_unsealing = True
            else:
                self.wants.ask(key, self._lacking)
            return None
        self.wants.forget(key)
        return Delivered(Message(payload, _in_stream(tag, stream), topic))

    def _is_for_me(self, topic: str, header: MulticastHeader) -> bool:
        return self._members.name in header.to if header.to else topic in self._passed

    def _inherits(self, tag: Tag, stream: str, header: MulticastHeader) -> bool:
        """Whether to discard a multicast, because its sender and this process disagree on its lost predecessors."""
        voids = self._voids.get(stream)
        return header.voids is not None and header.voids != (0 if voids is None else voids.within(tag.saw))

    def _lacking(self) -> tuple[PayloadId, ...]:
        """Return the ids of the next multicast payloads that this process is missing."""
        return tuple(key for key, _ in self._lacking_headers())

    def awaited_message(self) -> tuple[ProcessId, tuple[ProcessId, ...]] | None:
        """The sender and named recipients of the multicast whose payload this process has requested from its peers."""
        lacking = self._lacking_headers() if self.wants.state.first else ()
        return next(((key[0], header.to) for key, header in lacking), None)

    def _lacking_headers(self) -> Iterator[tuple[PayloadId, SealedHeader]]:
        for event in islice(self._queue, WANTED_AT_ONCE):
            if type(event) is Dropped:
                break
            if type(event) is Delivered and (header := header_of(event.message.payload, event.message.topic)):
                key = event.message.tag.origin, event.message.tag.counter, header.check
                if self._is_for_me(event.message.topic[1:], header) and self.payloads.get(key) is None:
                    yield key, header

    def took(self, event: Event) -> None:
        """Record that the application has consumed an event other than a message delivery."""
        if type(event) is Held:
            self.held.add(event.topic)
        elif type(event) is Dropped:
            self.held.remove(event.topic)
        elif type(event) is Stable and event.tag.origin == self._members.name:
            first = next(iter(self._sent), None)
            if first is not None and self._sent[first] <= event.tag.counter:
                del self._sent[first]
        self.sweep()

    def sweep(self) -> None:
        """Drop the payloads of stable multicasts, and compact the records of void (lost) multicasts."""
        self.payloads.sweep(self._is_over)
        # Compact the records of lost multicasts only if no event awaits delivery, since a waiting message may be
        # concurrent with a stable message.
        for voids in () if self._queue else self._voids.values():
            if voids.recent:
                voids.sweep(self._is_over)

    def _is_taken(self, dot: RawDot) -> bool:
        return self._ledger.taken.get(dot[0], dot[1]) >= dot[1]

    def _is_over(self, origin: ProcessId, counter: int) -> bool:
        """Whether the messages of `origin` up to `counter` are known to be stable, or will never be delivered."""
        ledger = self._ledger
        if origin not in ledger.delivered:
            return True
        floor = ledger.history.floors.get(origin)
        last = min(counter, ledger.delivered[origin]) if origin in self._members.gone else counter
        if last <= ledger.backlog.unseen.get(origin, 0):
            # A stateless joiner gets no `Stable` events for the messages that preceded its join.
            return last <= ledger.stable_count(origin)
        return floor is not None and last <= floor.counter

    def stop(self) -> None:
        """Drop the events that have not been forwarded to the application, because this process is leaving."""
        self._queue.clear()
        self.wants.state.first = None

    # ------------------------------------------------------------------ holding and dropping

    def hold(self, topic: str) -> None:
        """Begin to replicate `topic`: at once if it is new or has no replica left, otherwise by a state transfer."""
        if topic not in self.holders.roles or self.holders.is_orphaned(topic):
            self.holders.say(topic, HOLDING)
            self._voids.pop(topic, None)
            self.announce(Held(topic))
        elif self.holders.role(topic) == NONE:
            self.holders.say(topic, COMING)

    def go(self, topic: str) -> None:
        """Announce that this process wants to stop replicating `topic`; see `Holders.is_handed_over`."""
        self.holders.say(topic, GOING)

    def stay(self, topic: str) -> None:
        """Withdraw the announcement that this process will drop `topic`, and keep replicating the topic."""
        self.holders.say(topic, HOLDING)

    def drop(self, topic: str) -> None:
        """Stop replicating `topic`, or stop fetching its state."""
        had = self.holders.role(topic) >= HOLDING
        self.holders.say(topic, NONE)
        if had:
            self.announce(Dropped(topic))

    def pause(self, topic: str) -> None:
        """Hold back the messages of `topic` until its state is installed (`install`). Pass "" to end the pause."""
        self.paused = topic
        self._pass_on()

    def passed_on(self) -> dict[str, int]:
        """Return the version vector that the state of a topic must reflect before this process can install it.

        It covers the messages that were forwarded to the host, and this process's own membership changes.
        """
        ledger = self._ledger
        mine = self._members.name + CONTROL
        counts = {name: count for name, count in ledger.delivered.items() if name[-1] != CONTROL or name == mine}
        for event in reversed(self._queue):
            if type(event) is Delivered:
                counts[event.message.tag.origin] = event.message.tag.counter - 1
        return counts

    def _covers(self, have: Mapping[str, int], counts: Mapping[str, int]) -> bool:
        ends = self._ledger.history.ends
        return all(have.get(column, 0) >= count or member_of(column) in ends for column, count in counts.items())

    @property
    def may_be_stuck(self) -> bool:
        """Whether delivery is blocked by a topic's state transfer or by a missing multicast payload."""
        return bool(self.paused or self.wants.state.first)

    def has_taken(self, needed: Mapping[str, int]) -> bool:
        """Whether the application has consumed all dots in `needed`, the version vector that a new replica requires."""
        return self._covers(self._ledger.taken, needed)

    def cut(self, topic: str) -> TopicCut:
        """Return the protocol state that a new replica needs with the application's current state of `topic`."""
        ledger = self._ledger
        payloads = [
            (each.origin, each.counter, opened[0])
            for each in ledger.unstable_messages({name: 0 for name in ledger.taken if name[-1] != CONTROL})
            if each.topic == MARK + topic
            and self._is_taken((each.origin, each.counter))
            and (opened := self.opened(each)) is not None
        ]
        return TopicCut(dict(ledger.taken), self._voids.get(topic, Voids()).cut(self._is_taken), payloads)

    def may_copy_from(self, topic: str, giver: ProcessId) -> bool:
        """Whether the member `giver` still replicates `topic` and is not being evicted, so its state may be copied.

        While this holds, no member regards the topic's state as lost.
        """
        return self._members.listens_to(giver) and self.holders.role(topic, giver) >= HOLDING

    def has_delivered(self, cut: TopicCut) -> bool:
        """Whether this process has delivered all dots that the transferred topic state `cut` reflects."""
        return self._covers(self._ledger.delivered, cut.taken)

    def install(self, cut: TopicCut) -> None:
        """Become a replica of the paused topic, starting from the state `cut` that another replica has transferred.

        All dots of `cut` must be delivered here, and the member that sent it must still be a valid holder.
        """

        def is_before(event: AnyEvent) -> bool:
            if type(event) is Delivered:
                return event.message.tag.counter <= cut.taken.get(event.message.tag.origin, 0)
            return type(event) is MembershipChanged and bool(event.joined)

        topic = self.paused
        self.holders.say(topic, HOLDING)
        events = self._queue
        self._voids[topic] = cut.voids
        for origin, counter, payload in cut.payloads:
            self._keep(origin, counter, payload)
        self._queue = deque([*filter(is_before, events), Held(topic), *(e for e in events if not is_before(e))])
        self.pause("")

    # ------------------------------------------------------------------ joins and recovery

    def with_roles(self, state: Transfer) -> Transfer:
        """Add the members' roles in replicating topics, if there are any, to the `state` that a joiner is sent."""
        roles = {topic: dict(each) for topic, each in self.holders.roles.items()}
        return TransferWithRoles(**asdict(state), roles=roles) if roles else state

    def install_roles(self, roles: dict[str, dict[ProcessId, int]]) -> None:
        """Install the table of each topic's replicas, which this joiner has received from the admitting member."""
        self.holders.restore(roles, {})
        self._turn_on()

    def snapshot(self) -> MulticastState | None:
        """Return the multicast layer's state for a snapshot, or `None` if multicast is off and nothing is stored."""
        if not (self.is_on or self.payloads.recent or self.wants.state.standing):
            return None
        return MulticastState(
            self.holders.snapshot(),
            self.payloads.snapshot(),
            self.wants.state,
            self._voids,
            tuple(map(kept_of, self._queue)),
            sorted(self._passed),
            sorted(self.held),
            self.paused,
            self._sent,
        )

    def restore(self, state: MulticastState) -> None:
        """Continue from a snapshot. The graph must be restored first."""
        self.holders.restore(*state.holders)
        self.payloads.restore(state.payloads)
        self.wants.state = state.wants
        self._voids = state.voids
        self.paused = state.paused
        self._sent = state.sent
        self._queue.extend(event_of(kept, self._ledger.graph) for kept in state.queue)
        self._passed = set(state.passed)
        self.held = set(state.held)
        self.awaits_unsealing = any(self.sealed_payloads())
        if self.holders.roles:
            self._turn_on()

    def tables(self) -> dict[str, int]:
        """Return the sizes of the multicast layer's tables; see `Process.tables`."""
        return {
            "payloads": len(self.payloads.recent),
            "pages of payloads": len(self.payloads.pages),
            "events behind a payload": len(self._queue),
        }
