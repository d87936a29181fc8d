"""PRC-broadcast: each link carries each message once, so a process may forget a message that came over every link.

Source: Dias 2020, sections 3.4 and 3.4.1: algorithms 1 to 10, the exchange of alpha, beta, pi and rho, after Nedelec,
Molli and Mostefaoui, "Causal broadcast: how to forget?" (OPODIS 2018), with pure eager flooding. Keeps P1, P2 and P3.
Per message on the wire: its dot, on every safe link, once each way; where it would go back to whom it came from an
acknowledgement goes. Per link that is added: a search, four control messages over a safe way. Per process: the messages
expected, each with the links it is expected from, empty at rest; a buffer of names per link that is not safe yet; and,
for recovery (see `safelinks`), the messages of the last minutes and a count per recently active origin.

| Printed | Here |
|---|---|
| algorithm 1, broadcast | `broadcast` |
| algorithm 1, receiveMsg | `_arrived`, `_expect`, `_came` |
| algorithm 1, forward | `_pass_on` |
| algorithm 2, neighbourUp | `SafeLinks.neighbour_up` |
| algorithm 3, DiscoveryTimer | `SafeLinks._attempt` |
| algorithm 4, receive DISCOVERY | `Search.seek`; then `SafeLinks._found` and `_begin`, which sends alpha |
| algorithm 5, sendCtrlMsg | `SafeLinks._along` |
| algorithm 5, receive REDISCOVERY | `SafeLinks._interrupted` |
| algorithms 6 and 8, receive alpha and pi | `_from_opener` |
| algorithms 7 and 9, receive beta and rho | `_at_opener`, `_start_link` |
| algorithm 10, receive B_beta | `_begins`; then `_arrived` for each of its messages |
| inView; expectedMsgs | `_in`; `_expected`, which is by message and not by link |
| unsafeIn and rBuffers; unsafeOut and sBuffers | `_incoming`; `_opening` |

What is new is decided by what is expected alone: a message that no link is expected to bring is new. So the invariant
must really hold, however links come, break and come again:

* A link begins with a mark (`Begin`), at which its receiver knows what will come over it: what it has got since PI, of
  which the buffer of the other side has the beginning. What arrives before the mark is a rest of an older link.
* What is sent to catch up with (see `safelinks`) is what the counts say, so all that the receiver gets after it has
  told them is expected from that link too; and what it has is not sent again, should it come to the sender only later.
* A first reception makes the message expected from every incoming link but the one it came over (algorithm 1;
  algorithms 11 and 14 leave that out), and each process sends it once on every outgoing one, as message or
  acknowledgement.

Other departures: messages carry dots, not timestamps; an abandoned exchange is told from the present one by its
number; REDISCOVERY goes straight to the opener; B_beta travels message by message behind the mark.
"""

from collections.abc import Callable
from typing import ClassVar, override

import msgspec

from causalcast.model import ProcessId
from causalcast.protocols.overlay.history.identity import MessageId
from causalcast.protocols.overlay.history.retention import DEFAULT_RETENTION, Retention
from causalcast.protocols.overlay.membership.partial_view import Overlay
from causalcast.protocols.overlay.path import LabelledMessage, PathMessage
from causalcast.protocols.overlay.safelinks import MAX_WAYS, Along, Opening, SafeLinks
from causalcast.protocols.port import Port, WireMessage


class Begin(WireMessage, frozen=True, array_like=True, gc=False, tag=131):
    """Marks the start of a safe link. Its first `burst` messages are the ones buffered during its handshake."""

    number: int
    burst: int


class Ack(WireMessage, frozen=True, array_like=True, gc=False, tag=132):
    """The sender has this message, and so will not send its payload over this link."""

    origin: str
    counter: int


class Incoming(msgspec.Struct, eq=False, gc=False):
    """An incoming link that does not preserve causal order yet. `number` identifies the peer's handshake attempt."""

    number: int
    before: dict[tuple[str, int], None] = {}
    """The ids of the messages delivered between steps one and three of a link's handshake (the paper's B_alpha)."""
    since: dict[tuple[str, int], None] | None = None
    """The ids of the messages that the new link will deliver again as duplicates (the paper's B_pi).

    They were delivered here after the handshake's third step (PI), or after this process sent its message counts.
    """


class Burst(msgspec.Struct, eq=False, gc=False):
    """The initial backlog (B_beta) of a new incoming link, of which `left` messages have yet to arrive."""

    left: int
    known: dict[tuple[str, int], None]
    """The ids of already delivered messages that the link's backlog may repeat unexpectedly (the paper's B_alpha)."""


class PRC(SafeLinks):
    """One process of PRC-broadcast: it floods, and remembers a message only while some link is still to bring it.

    Invariant: if a message is delivered here and will still come over the link from a neighbour in `_in`, then
    `_expected` lists that neighbour under it. The only exceptions are B_alpha at the start of a link, and skipped
    messages.
    """

    __slots__ = ("_ahead", "_bursts", "_discovers", "_echoes", "_expected", "_in", "_incoming")

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (*SafeLinks.wire_types, Begin, Ack)

    def __init__(
        self,
        port: Port,
        membership: Overlay,
        retention: Retention | None = None,
        *,
        discovery: bool = False,
        printed: bool = False,
    ) -> None:
        """With `discovery`, a flood finds the route for each new link's handshake, as in algorithms 2 to 4.

        With `printed`, a payload also goes back over the link that brought it, as in line 23 of algorithm 1.
        Otherwise an acknowledgement takes its place.
        """
        super().__init__(port, membership, retention or DEFAULT_RETENTION)
        self._discovers = discovery
        self._echoes = printed
        self._in: dict[ProcessId, int] = {}
        """The neighbours whose incoming link is safe, each with the number of the attempt that made it safe."""
        self._incoming: dict[ProcessId, Incoming] = {}
        """The neighbours whose link to this process is being made safe."""
        self._bursts: dict[ProcessId, Burst] = {}
        self._ahead: dict[ProcessId, dict[ProcessId, int]] = {}
        """By neighbour, its per-origin message counts that exceeded this process's own when their link opened."""
        self._expected: dict[MessageId, list[ProcessId]] = {}
        """By message that is delivered here, the neighbours from which a copy is still to come."""

    # ------------------------------------------------------------------ messages

    @override
    def _arrived(self, sender: ProcessId, message: PathMessage) -> None:
        """Deliver a message if no duplicate of it is expected. Otherwise record that this link's duplicate has come."""
        if sender not in self._in:
            return
        name = (message.origin, message.counter)
        burst = self._bursts.get(sender)
        if burst is not None:
            burst.left -= 1
            if not burst.left:
                del self._bursts[sender]
            if name in burst.known:
                self._has(sender, name)
                return
        links = self._expected.get(name)
        if links is not None:
            # Stop expecting the message from `sender`. This inlines `_came` to save a second look-up, since most
            # arrivals are duplicates.
            if sender in links:
                links.remove(sender)
                if not links:
                    del self._expected[name]
            self._again(sender, name)
        elif not self._ledger.is_already_counted(message.origin, message.counter):
            self._expect(name, sender)
            self._deliver(message, sender)

    def _came(self, sender: ProcessId, name: MessageId) -> None:
        """Stop expecting the message `name` from `sender`."""
        links = self._expected.get(name)
        if links is not None and sender in links:
            links.remove(sender)
            if not links:
                del self._expected[name]

    def _again(self, sender: ProcessId, name: MessageId) -> None:
        """A hook for `CPTCast`, called when `sender` has sent the payload of a message that had already arrived."""

    def _has(self, sender: ProcessId, name: MessageId) -> None:
        """A hook for `CPTCast`: `sender` has shown that it has the message `name`."""

    def _expect(self, name: MessageId, sender: ProcessId | None) -> None:
        """Expect a duplicate of a new message over every incoming link, open or opening, except that of `sender`."""
        links = [*self._in]
        if sender in self._in:
            links.remove(sender)
        if links:
            self._expected[name] = links
        for incoming in self._incoming.values():
            (incoming.before if incoming.since is None else incoming.since)[name] = None

    @override
    def broadcast(self, message: PathMessage) -> None:  # type: ignore[override] # overlays carry only this type
        self._expect((message.origin, message.counter), None)
        super().broadcast(message)

    @override
    def _pass_on(self, message: PathMessage, sender: ProcessId | None) -> None:
        spared = None if self._echoes else sender
        others = self._lacking(message, spared)
        if others:
            self._port.send(others, message)
        if spared is not None and spared in self._safe:
            self._port.send((spared,), Ack(message.origin, message.counter))

    def _lacking(self, message: PathMessage, sender: ProcessId | None) -> list[ProcessId]:
        """Return the neighbours to send a new message to: all safe ones but `sender` and any that already had it."""
        others = self._safe_but(sender)
        if not self._ahead:
            return others
        for peer, ahead in list(self._ahead.items()):
            last = ahead.get(message.origin, 0)
            if message.counter <= last and peer in others:
                others.remove(peer)
            if message.counter >= last:
                ahead.pop(message.origin, None)
                if not ahead:
                    del self._ahead[peer]
        return others

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Handle a message, an acknowledgement or the start of a link, and pass other frames to `SafeLinks`."""
        # Avoid `match` here, since its class patterns would cost more than the handling of a duplicate.
        if (type(message) is PathMessage or type(message) is LabelledMessage) and message.counter > 0:
            self._arrived(sender, message)
        elif type(message) is Ack:
            if sender in self._in:
                self._came(sender, (message.origin, message.counter))
        elif type(message) is Begin:
            self._begins(sender, message.number, message.burst)
        else:
            super().receive(sender, message)

    @override
    def _skipped(self, sender: ProcessId, end_of: Callable[[ProcessId], int]) -> None:
        for name in [name for name in self._expected if name[1] <= end_of(name[0])]:
            self._came(sender, name)
        incoming = self._incoming.get(sender)
        if incoming is not None and incoming.since:
            incoming.since = {name: None for name in incoming.since if name[1] > end_of(name[0])}
        for peer, ahead in list(self._ahead.items()):
            self._ahead[peer] = {origin: last for origin, last in ahead.items() if last > self._ledger.count(origin)}
            if not self._ahead[peer]:
                del self._ahead[peer]

    # ------------------------------------------------------------------ links

    @override
    def _find_way(self, peer: ProcessId, opening: Opening) -> bool:
        if not self._discovers and super()._find_way(peer, opening):
            return True
        is_worth_it = self._discovers or self._searches.pays(self._ledger.origins)
        return is_worth_it and opening.attempts <= MAX_WAYS and self._search(peer, opening, floods=self._discovers)

    @override
    def _begin(self, peer: ProcessId, opening: Opening, path: tuple[ProcessId, ...]) -> None:
        self._along(Along("alpha", opening.number, self._port.name, path))

    @override
    def _carries(self, sender: ProcessId) -> bool:
        return sender in self._in

    @override
    def _control(self, message: Along) -> None:
        if message.kind in ("alpha", "pi"):
            self._from_opener(message)
        elif message.opener == self._port.name:
            self._at_opener(message)

    def _from_opener(self, message: Along) -> None:
        """Answer the first or third step (alpha, pi) of an incoming link's handshake, and start a buffer of ids."""
        opener = message.opener
        number = message.number
        incoming = self._incoming.get(opener)
        if message.kind == "alpha":
            latest = self._in.get(opener, -1) if incoming is None else incoming.number
            if opener not in self._membership.neighbours:
                # The process that opens the link is not a neighbour yet, or no longer. Report a broken route, so that
                # it tries again.
                self._tell_broken(message)
                return
            if latest >= number:
                # This start of a handshake (alpha) was delayed, and belongs to an attempt that has since been
                # abandoned.
                return
            self._forget_incoming(opener)
            self._incoming[opener] = Incoming(number, {})
            self._along(Along("beta", number, opener, message.path[::-1]))
        elif incoming is not None and incoming.number == number and incoming.since is None:
            incoming.since = {}
            self._along(Along("rho", number, opener, message.path[::-1]))

    def _at_opener(self, message: Along) -> None:
        """Advance an outgoing link's handshake: buffer messages from step two (beta), and send them at four (rho)."""
        peer = message.path[0]
        opening = self._opening.get(peer)
        if opening is None or opening.number != message.number:
            return
        if message.kind == "beta" and opening.buffer is None:
            opening.buffer = []
            self._along(Along("pi", message.number, message.opener, message.path[::-1]))
        elif message.kind == "rho" and opening.buffer is not None:
            self._start_link(peer, message.number, opening.buffer)
            self._opened(peer)

    def _start_link(self, peer: ProcessId, number: int, messages: list[PathMessage]) -> None:
        self._port.send((peer,), Begin(number, len(messages)))
        self._send_earlier(peer, messages)

    def _begins(self, sender: ProcessId, number: int, burst: int) -> None:
        """Start to use the link from `sender`, and expect duplicates of the messages delivered during its handshake."""
        incoming = self._incoming.get(sender)
        if incoming is None or incoming.number != number or incoming.since is None:
            return
        del self._incoming[sender]
        self._in[sender] = number
        for name in incoming.since:
            self._expected.setdefault(name, []).append(sender)
        if burst:
            self._bursts[sender] = Burst(burst, incoming.before)

    @override
    def _will_receive(self, peer: ProcessId, number: int) -> None:
        self._forget_incoming(peer)
        self._incoming[peer] = Incoming(number, {}, {})

    @override
    def _catch_up(
        self, peer: ProcessId, number: int, messages: list[PathMessage], counts: tuple[tuple[str, int], ...]
    ) -> None:
        ahead = {origin: counter for origin, counter in counts if counter > self._ledger.count(origin)}
        if ahead:
            self._ahead[peer] = ahead
        self._start_link(peer, number, messages)

    @override
    def _at_once(self, peer: ProcessId) -> None:
        self._in[peer] = 0

    @override
    def _forget(self, peer: ProcessId) -> None:
        super()._forget(peer)
        self._forget_incoming(peer)

    @override
    def _close_outgoing(self, peer: ProcessId) -> None:
        super()._close_outgoing(peer)
        self._ahead.pop(peer, None)

    def _forget_incoming(self, peer: ProcessId) -> None:
        self._incoming.pop(peer, None)
        self._bursts.pop(peer, None)
        if self._in.pop(peer, None) is not None:
            for name in [name for name, links in self._expected.items() if peer in links]:
                self._came(peer, name)

    standing = SafeLinks.standing | {"in"}

    @override
    def tables(self) -> dict[str, int]:
        buffered = sum(len(incoming.before) + len(incoming.since or ()) for incoming in self._incoming.values())
        return {
            **super().tables(),
            "traversals": len(self._searches.traversals),
            "in": len(self._in),
            "incoming": len(self._incoming),
            "held": buffered,
            "bursts": len(self._bursts),
            "ahead": len(self._ahead),
            "expected": len(self._expected),
        }
