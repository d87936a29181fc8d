"""Direct dissemination that survives a sender's crash in mid-broadcast: lazy reliable broadcast.

Each process keeps the latest messages of the others. Once it suspects an origin it *offers* them to everybody, and
sends them to the members that say they lack some. A process that got messages this way offers them too, so one
suspicion at one process that has them is enough, and a wrong suspicion costs only the offers. While nobody is suspected
it sends what `Direct` sends.

It guarantees integrity (P1), and agreement (P2) unless a survivor lacks more of the crashed member than is kept: see
the bounds below. Source: ours.

These stacks relay only after a suspicion because they are baselines, which must send exactly what the published
algorithms send when nothing fails.
"""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final, override

import msgspec

from causalcast.model import ProcessId, ProtocolViolationError
from causalcast.protocols.dissemination.direct import Direct
from causalcast.protocols.membership import StaticMembership
from causalcast.protocols.ordering.fixed_tcb_graph import TaggedMessage
from causalcast.protocols.port import Port, Timer, WireMessage

KEPT_UNSTABLE: Final = (65_536, 64 * 2**20)
"""The most unstable messages and payload bytes kept per origin for relaying.

The limits equal the furthest that a sender can be ahead of its receivers.
"""

KEPT_LATEST: Final = (4_096, 16 * 2**20)
"""How many recent messages and payload bytes are kept per origin for relaying, if causal stability is not tracked."""

TRIM_MESSAGES: Final = 64
"""The number of an origin's messages between two trims of its relay buffer. Exceeding 16 MiB also trims it."""

OFFER_TIMER: Final = "relay.offer"
OFFER_DELAY_NS: Final = 100_000_000
"""How long to collect the messages of a member suspected of a crash, before offering to relay them to the others."""


class Offer(WireMessage, frozen=True, array_like=True, gc=False, omit_defaults=True, tag=91):
    """An announcement that the sender can relay the messages of `member` up to the counter `last`."""

    member: str
    last: int
    suffix: int | None = None
    """The suffix that makes the ids of the offered messages unique, if they have one.

    It is sent because the receiver may never have been connected to their origin, `member`.
    """


class Want(WireMessage, frozen=True, array_like=True, gc=False, tag=92):
    """A request to relay the messages of `member` whose counters are above `after`."""

    member: str
    after: int


@dataclass(slots=True)
class RelayWindow:
    """The buffer of one origin's recent messages, kept for relaying in case the origin crashes."""

    messages: list[Any] = field(default_factory=list)
    """The buffered messages up to the counter `last`, in order and without a gap.

    For a `TaggedMessage` that depends only on its predecessor, only the payload may be stored. A burst leaves thousands
    of such messages, and keeping their other objects alive slows every delivery.
    """
    ahead: dict[int, Any] = field(default_factory=dict)
    """The messages that arrived out of order, beyond a gap, by counter."""
    last: int = 0
    size: int = 0
    """The total size of the buffered payloads, in bytes."""

    @property
    def dropped(self) -> int:
        """The highest counter whose message has been dropped from the buffer."""
        return self.last - len(self.messages)

    def add(self, counter: int, message: Any) -> bool:
        """Buffer `message` for relaying, and return whether it is new."""
        if counter <= self.last or counter in self.ahead:
            return False
        self.ahead[counter] = message
        self.size += len(message.payload)
        self._close_up()
        return True

    def after(self, origin: ProcessId, counter: int) -> list[Any]:
        """Return the buffered messages of `origin` whose counters are above `counter`, in order."""
        ahead = [self.ahead[each] for each in sorted(self.ahead) if each > counter]
        return [
            TaggedMessage(origin, before + 1, ((origin, before),), kept) if type(kept) is bytes else kept
            for before, kept in enumerate(self.messages, self.dropped)
            if before >= counter
        ] + ahead

    def trim(self, stable: int, most: int, most_bytes: int) -> None:
        """Drop the buffered messages up to the counter `stable`, and the oldest beyond `most` or `most_bytes`."""
        messages = self.messages
        while messages or self.ahead:
            count = max(stable - self.dropped, len(messages) + len(self.ahead) - most, self.size > most_bytes)
            if not count:
                return
            if messages:
                self.size -= sum([len(kept if type(kept) is bytes else kept.payload) for kept in messages[:count]])
                del messages[:count]
            else:
                self.last = min(self.ahead) - 1
                self._close_up()

    def _close_up(self) -> None:
        while self.last + 1 in self.ahead:
            self.last += 1
            self.messages.append(self.ahead.pop(self.last))


class RelayState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of the relaying dissemination layer (`Relay`), as a snapshot stores it."""

    windows: list[tuple[str, int, list[bytes]]]
    """For each origin: its name, the highest dropped counter, and its encoded buffered messages."""
    suspected: list[str]
    wanted: list[str]
    to_offer: list[str]


class Relay(Direct):
    """Direct dissemination among fixed members, which relay the messages of a member that is suspected of a crash."""

    __slots__ = ("_counted", "_roster", "_slots", "_to_offer", "_wanted", "_windows", "stable_count", "suspected")

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (Offer, Want)
    timers: ClassVar[tuple[str, ...]] = (OFFER_TIMER,)

    def __init__(self, port: Port, membership: StaticMembership) -> None:
        super().__init__(port, membership)
        self.stable_count: Callable[[ProcessId], int] | None = None
        """The ordering layer's function that counts an origin's stable messages; `None` without stability."""
        self.suspected: set[ProcessId] = set()
        self._roster = membership.roster
        self._slots = membership.roster.slots
        self._windows: defaultdict[ProcessId, RelayWindow] = defaultdict(RelayWindow)
        self._counted: type | None = None
        """The class of the ordering layer's messages if they have a `counter` field, which enables a fast path."""
        self._wanted: set[ProcessId] = set()
        """The origins whose messages this process has requested from other members, and so accepts from a relay."""
        self._to_offer: set[ProcessId] = set()

    @override
    def __getstate__(self) -> bytes:
        # The model checker compares states by this value, which must not depend on the order of arrival.
        return _encode(self.snapshot())

    @override
    def receive(self, sender: ProcessId, message: Any) -> None:
        """Pass a broadcast to the ordering layer and buffer it, or answer an offer or a request to relay messages.

        Raises `ProtocolViolationError`.
        """
        kind = type(message)
        if kind is self._counted and message.origin == sender and sender not in self.suspected:
            window = self._windows[sender]
            counter = message.counter
            if counter == window.last + 1 and not window.ahead:  # a fast path for the usual, in-order case
                self.upward(message)
                payload = message.payload
                bare = kind is TaggedMessage and message.context == ((sender, window.last),) and type(payload) is bytes
                window.messages.append(payload if bare else message)
                window.last = counter
                size = window.size + len(payload)
                window.size = size
                if not counter % TRIM_MESSAGES or size > KEPT_LATEST[1]:
                    self._trim(sender, window)
                return
        if kind is Offer or kind is Want:
            self._answer(sender, message)
            return
        origin = message.origin
        if origin != sender and origin not in self._wanted:
            raise ProtocolViolationError(f"{sender!r} sent a message in the name of {origin!r}")
        self.upward(message)
        if getattr(message, "payload", None) is not None:
            self._keep(sender, message)

    def _keep(self, sender: ProcessId, message: Any) -> None:
        origin = message.origin
        counter = self._counter(message)
        window = self._windows[origin]
        if not window.add(counter, message):
            return
        if hasattr(message, "counter"):
            self._counted = type(message)
        if not counter % TRIM_MESSAGES or window.size > KEPT_LATEST[1]:
            self._trim(origin, window)
        if origin != sender or origin in self.suspected:
            if not self._to_offer:
                self._port.set_timer(OFFER_DELAY_NS, OFFER_TIMER)
            self._to_offer.add(origin)

    def _counter(self, message: Any) -> int:
        """Return the sequence number of `message` at its origin, or 0 if it has none and so cannot be relayed."""
        counts = getattr(message, "counts", None)
        return int(getattr(message, "counter", 0) or (counts[self._slots[message.origin]] if counts else 0))

    def _trim(self, origin: ProcessId, window: RelayWindow) -> None:
        if self.stable_count is None:
            window.trim(0, *KEPT_LATEST)
        else:
            window.trim(self.stable_count(origin), *KEPT_UNSTABLE)

    def offer(self, origin: ProcessId) -> None:
        """Tell the other members up to which counter this process can relay the messages of `origin`."""
        window = self._windows.get(origin)
        others = [name for name in self._membership.neighbours if name != origin]
        has_messages = window is not None and (window.messages or window.ahead)
        if window is not None and has_messages and others:
            suffix = self._roster.suffixes.get(origin)
            self._port.send(others, Offer(origin, max(window.ahead, default=window.last), suffix))

    @override
    def timer(self, timer: Timer) -> None:
        """Offer to relay the messages of suspected members that have arrived since this timer was set."""
        origins = sorted(self._to_offer)
        self._to_offer = set()
        for origin in origins:
            self.offer(origin)

    def _answer(self, sender: ProcessId, message: Offer | Want) -> None:
        origin = message.member
        if origin not in self._slots or origin in (sender, self._membership.name):
            raise ProtocolViolationError(f"{sender!r} cannot relay the messages of {origin!r}")
        window = self._windows.get(origin) or RelayWindow()
        if isinstance(message, Want):
            for kept in window.after(origin, message.after):
                self._port.send((sender,), kept)
        elif window.last < message.last:
            if message.suffix is not None:
                self._roster.learn_suffix(origin, message.suffix)
            self._wanted.add(origin)
            self._port.send((sender,), Want(origin, window.last))

    def snapshot(self) -> RelayState:
        """Return for a snapshot the messages buffered for relaying, and the members that are suspected of a crash."""
        windows = [
            (origin, window.dropped, list(map(_encode, window.after(origin, 0))))
            for origin, window in sorted(self._windows.items())
        ]
        return RelayState(windows, sorted(self.suspected), sorted(self._wanted), sorted(self._to_offer))

    def restore(self, state: RelayState, decode: Callable[[bytes], Any]) -> None:
        """Continue from a snapshot; `decode` reads the ordering's messages."""
        for origin, dropped, bodies in state.windows:
            window = RelayWindow(last=dropped)
            self._windows[origin] = window
            for message in map(decode, bodies):
                window.add(self._counter(message), message)
        self.suspected.update(state.suspected)
        self._wanted = set(state.wanted)
        self._to_offer = set(state.to_offer)
        if self._to_offer:
            self._port.set_timer(OFFER_DELAY_NS, OFFER_TIMER)


_encode: Final = msgspec.msgpack.Encoder().encode
