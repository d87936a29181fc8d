"""Direct dissemination that survives a sender's crash in mid-broadcast: lazy reliable broadcast.

Each process keeps the latest messages of the others. Once it suspects an origin it *offers* them to everybody, and
sends them to those that say they lack some. A process that got messages this way offers them too, so one suspicion at
one holder is enough, and a wrong one costs only the offers. While nobody is suspected it sends what `Direct` sends.

Keeps P1, and P2 unless a survivor lacks more of the crashed member than is kept: see the bounds below.
"""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING, Any, ClassVar, Final

import msgspec

from causalcast.model import ProtocolViolationError
from causalcast.protocols.dissemination.direct import Direct
from causalcast.protocols.port import WireMessage

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.model import ProcessId
    from causalcast.protocols.membership import StaticMembership
    from causalcast.protocols.port import Port, Timer

KEPT_UNSTABLE: Final = (65_536, 64 * 2**20)
"""Messages and payload bytes kept of each origin while they are unstable: all that a sender can be ahead."""

KEPT_LATEST: Final = (4_096, 16 * 2**20)
"""The same where the ordering has no stability, so that they are always kept."""

TRIM_MESSAGES: Final = 64
"""The bounds are applied once in so many messages of an origin, and whenever its bytes exceed the smaller bound."""

OFFER_TIMER: Final = "relay.offer"
OFFER_DELAY_NS: Final = 100_000_000
"""Messages that arrive within this time share one offer."""


class Offer(WireMessage, frozen=True, array_like=True, gc=False, tag=91):
    """The sender has messages of `member`, up to `last`."""

    member: str
    last: int


class Want(WireMessage, frozen=True, array_like=True, gc=False, tag=92):
    """The sender asks for the messages of `member` above `after`."""

    member: str
    after: int


class Window(msgspec.Struct, gc=False):
    """The kept messages of one origin, by counter."""

    messages: dict[int, Any]
    dropped: int = 0
    """The highest counter that is not kept any more."""
    size: int = 0
    """Bytes of the payloads."""


class RelayState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What `Relay` must not forget."""

    windows: list[tuple[str, int, list[bytes]]]
    """Origin, `Window.dropped` and the encoded messages."""
    suspected: list[str]
    wanted: list[str]
    to_offer: list[str]


class Relay(Direct):
    """`Direct` among fixed members, who hand each other the messages of a suspected one."""

    __slots__ = ("_slots", "_to_offer", "_wanted", "_windows", "stable_count", "suspected")

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (Offer, Want)
    timers: ClassVar[tuple[str, ...]] = (OFFER_TIMER,)

    def __init__(self, port: Port, membership: StaticMembership) -> None:
        super().__init__(port, membership)
        self.stable_count: Callable[[ProcessId], int] | None = None
        """The ordering's, if it has one: how many messages of an origin everybody has."""
        self.suspected: set[ProcessId] = set()
        self._slots = membership.roster.slots
        self._windows: dict[ProcessId, Window] = {}
        self._wanted: set[ProcessId] = set()
        """Origins whose messages were asked of others."""
        self._to_offer: set[ProcessId] = set()

    def __getstate__(self) -> bytes:
        # The explorer compares states by it: the order of arrival says nothing of the process.
        return _encode(self.snapshot())

    def receive(self, sender: ProcessId, message: Any) -> None:
        """Pass a message up and keep it, or answer an offer or request. Raises `ProtocolViolationError`."""
        kind = type(message)
        if kind is Offer or kind is Want:
            self._answer(sender, message)
            return
        origin = message.origin
        if origin != sender and origin not in self._wanted:
            raise ProtocolViolationError(f"{sender!r} sent a message in the name of {origin!r}")
        self.upward(message)
        payload = getattr(message, "payload", None)
        if payload is None:
            return
        counter = getattr(message, "counter", 0) or self._counter(message)
        window = self._windows.get(origin) or self._windows.setdefault(origin, Window({}))
        if counter <= window.dropped or counter in window.messages:
            return
        window.messages[counter] = message
        window.size += len(payload)
        if not counter % TRIM_MESSAGES or window.size > KEPT_LATEST[1]:
            self._trim(origin, window)
        if origin != sender or origin in self.suspected:
            if not self._to_offer:
                self._port.set_timer(OFFER_DELAY_NS, OFFER_TIMER)
            self._to_offer.add(origin)

    def _counter(self, message: Any) -> int:
        """0 for the message of an ordering that has neither dots nor vectors: it is not kept."""
        counts = getattr(message, "counts", None)
        return int(getattr(message, "counter", 0) or (counts[self._slots[message.origin]] if counts else 0))

    def _trim(self, origin: ProcessId, window: Window) -> None:
        most, most_bytes = KEPT_LATEST if self.stable_count is None else KEPT_UNSTABLE
        stable = 0 if self.stable_count is None else self.stable_count(origin)
        messages, dropped, size = window.messages, window.dropped, window.size
        count = min(len(messages), max(stable - dropped, len(messages) - most, 0))
        oldest = range(dropped + 1, dropped + 1 + count)
        if all(map(messages.__contains__, oldest)):
            # What the loop below would do, in one pass.
            size -= sum(map(len, map(attrgetter("payload"), map(messages.pop, oldest))))
            dropped += count
        while messages and (dropped < stable or len(messages) > most or size > most_bytes):
            dropped = dropped + 1 if dropped + 1 in messages else min(messages)
            size -= len(messages.pop(dropped).payload)
        window.dropped, window.size = dropped, size

    def offer(self, origin: ProcessId) -> None:
        """Tell the others how far the messages of `origin` are here."""
        window = self._windows.get(origin)
        others = [name for name in self._membership.neighbours if name != origin]
        if window is not None and window.messages and others:
            self._port.send(others, Offer(origin, max(window.messages)))

    def timer(self, timer: Timer) -> None:
        """Offer what has come meanwhile."""
        origins, self._to_offer = sorted(self._to_offer), set()
        for origin in origins:
            self.offer(origin)

    def _answer(self, sender: ProcessId, message: Offer | Want) -> None:
        origin = message.member
        if origin not in self._slots or origin in (sender, self._membership.name):
            raise ProtocolViolationError(f"{sender!r} cannot relay the messages of {origin!r}")
        window = self._windows.get(origin) or Window({})
        if isinstance(message, Want):
            for counter in sorted(window.messages):
                if counter > message.after:
                    self._port.send((sender,), window.messages[counter])
            return
        have = window.dropped
        while have + 1 in window.messages:
            have += 1
        if have < message.last:
            self._wanted.add(origin)
            self._port.send((sender,), Want(origin, have))

    def snapshot(self) -> RelayState:
        """The state to write down."""
        windows = [
            (origin, window.dropped, [_encode(window.messages[counter]) for counter in sorted(window.messages)])
            for origin, window in sorted(self._windows.items())
        ]
        return RelayState(windows, sorted(self.suspected), sorted(self._wanted), sorted(self._to_offer))

    def restore(self, state: RelayState, decode: Callable[[bytes], Any]) -> None:
        """Continue from a snapshot; `decode` reads the ordering's messages."""
        for origin, dropped, bodies in state.windows:
            messages = {self._counter(message): message for message in map(decode, bodies)}
            self._windows[origin] = Window(messages, dropped, sum(len(each.payload) for each in messages.values()))
        self.suspected.update(state.suspected)
        self._wanted, self._to_offer = set(state.wanted), set(state.to_offer)
        if self._to_offer:
            self._port.set_timer(OFFER_DELAY_NS, OFFER_TIMER)


_encode: Final = msgspec.msgpack.Encoder().encode
