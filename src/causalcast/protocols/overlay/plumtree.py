"""Plumtree: payloads along a tree embedded in the overlay, announcements on its other links.

Source: Dias 2020, sections 2.3 and 3.4.2, after Leitao, Pereira and Rodrigues, "Epidemic broadcast trees" (SRDS 2007).
Keeps P1 and P2; orders nothing. Per message on the wire: its payload once a process and its identity on every other
link. Per process: a window of numbers per recently active origin (`seen`), the messages of the last minutes to answer a
GRAFT with, and who announced what is missing. A payload that arrives more than `timeout_ms` after its announcement is
asked for again, so a congested link may carry it several times.

Dias 2020 prints Plumtree's handlers as part of CPTCast. Without CPTCast's queues and link memory they are:

| Printed | Here |
|---|---|
| algorithm 11, receive GOSSIP | `_gossip` |
| algorithm 11, elongate | `_join_tree` |
| algorithm 11, prune and receive PRUNE | `_leave_tree` |
| algorithm 12, receive IHAVE | `_announced` |
| algorithm 12, AnnouncementTimer | `_ask_for` |
| algorithm 13, receive GRAFT | `receive`, which sends only the message that is asked for |
| algorithm 14, lines 23 to 26: eager and lazy push | `_pass_on` |
| algorithm 15, neighbourDown | `neighbour_down` |

Departures from the paper: a new neighbour is told of the messages of the last minutes, so what was lost with a link or
with a process that crashed is found again (anti-entropy between neighbours); announcements are sent at once, and the
backlog of a new neighbour in parts that no frame limit minds. Unless `printed`, the tree is shaped by the leading
message alone (see `pruning`), and what is announced over a link of the tree is asked for at once.
"""

from typing import ClassVar, Final, override

from causalcast.model import ProcessId, ProtocolViolationError
from causalcast.protocols.layers import Dissemination, Membership
from causalcast.protocols.overlay.history.identity import MessageId, identity
from causalcast.protocols.overlay.history.retention import DEFAULT_RETENTION, Kept, Retention
from causalcast.protocols.overlay.history.seen import Seen
from causalcast.protocols.overlay.pruning import PRUNING_TIMER, Pruning
from causalcast.protocols.port import BroadcastMessage, Port, Timer, WireMessage

TIMEOUT_MS: Final = 500
"""The default wait for an announced message before it is requested from its first announcer (TIMEOUT1).

Each request then gets half of this time, before the next announcer is asked (TIMEOUT2).
"""

ANNOUNCED_AT_ONCE: Final = 256
"""The most message ids in one announcement."""

MISSING_TIMER: Final = "plumtree.missing"
KEEP_TIMER: Final = "plumtree.keep"


class IHave(WireMessage, frozen=True, array_like=True, gc=False, tag=111):
    """IHAVE: the sender has these messages."""

    messages: tuple[tuple[str, int], ...]


class Graft(WireMessage, frozen=True, array_like=True, gc=False, tag=112):
    """GRAFT: the receiver is to send this message, and payloads from now on."""

    stream: str
    number: int


class Prune(WireMessage, frozen=True, array_like=True, gc=False, tag=113):
    """PRUNE: the receiver is to send only announcements from now on."""


class Plumtree(Dissemination):
    """One process of Plumtree. Each neighbour gets either payloads (`_eager`) or announcements (`_lazy`)."""

    __slots__ = (
        "_eager",
        "_kept",
        "_lazy",
        "_missing",
        "_periods",
        "_port",
        "_pruning",
        "_retention",
        "_seen",
        "_timeout_ns",
    )

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (IHave, Graft, Prune)
    timers: ClassVar[tuple[str, ...]] = (MISSING_TIMER, KEEP_TIMER, PRUNING_TIMER)

    def __init__(
        self,
        port: Port,
        membership: Membership,
        retention: Retention = DEFAULT_RETENTION,
        *,
        printed: bool = False,
        timeout_ms: int = TIMEOUT_MS,
    ) -> None:
        self._port = port
        if timeout_ms < 1:
            raise ValueError(f"timeout_ms is at least 1, not {timeout_ms}")
        self._timeout_ns = timeout_ms * 1_000_000
        self._pruning = None if printed else Pruning(port)
        self._retention = retention
        self._eager: dict[ProcessId, None] = dict.fromkeys(membership.neighbours)
        self._lazy: dict[ProcessId, None] = {}
        self._seen = Seen()
        self._kept: Kept[BroadcastMessage] = Kept(retention)
        self._missing: dict[MessageId, list[ProcessId]] = {}
        """For each message that was announced and has not arrived, the announcers that were not asked for it yet."""
        self._periods = 0
        """The retention periods begun since this process last had no message to remember; 0 while it has none."""

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        name = identity(message)
        self._leads(name)
        self._pass_on(name, message, None)

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Handle an application message, an announcement (IHAVE), a GRAFT or a PRUNE from `sender`."""
        match message:
            case BroadcastMessage():
                self._gossip(sender, message)
            case IHave(messages):
                self._announced(sender, messages)
            case Graft(stream, number):
                self._join_tree(sender)
                wanted = self._kept.get((stream, number))
                if wanted is not None:
                    self._port.send((sender,), wanted)
            case Prune():
                self._leave_tree(sender)
            case _:
                raise ProtocolViolationError(f"{sender!r} sent {type(message).__name__}, which is none of Plumtree's")

    def _gossip(self, sender: ProcessId, message: BroadcastMessage) -> None:
        """Deliver and pass on a new message. A duplicate may take the link from `sender` out of the tree."""
        name = identity(message)
        if name in self._seen:
            if self._pruning is None or name == self._pruning.leader:
                self._leave_tree(sender)
                self._port.send((sender,), Prune())
            return
        if self._leads(name):
            self._join_tree(sender)
        self.upward(message)
        if self._missing.pop(name, None) is not None:
            self._port.cancel_timer((MISSING_TIMER, name))
        self._pass_on(name, message, sender)

    def _leads(self, name: MessageId) -> bool:
        return self._pruning is None or self._pruning.leads(name)

    def _pass_on(self, name: MessageId, message: BroadcastMessage, sender: ProcessId | None) -> None:
        self._remember(name, message)
        eager = [peer for peer in self._eager if peer != sender]
        if eager:
            self._port.send(eager, message)
        lazy = [peer for peer in self._lazy if peer != sender]
        if lazy:
            self._port.send(lazy, IHave((name,)))

    def _announced(self, sender: ProcessId, messages: tuple[MessageId, ...]) -> None:
        """Record `sender` as an announcer of each missing message, and request it at once or after a timeout."""
        for name in messages:
            if name in self._seen:
                continue
            announcers = self._missing.get(name)
            if self._pruning is not None and sender in self._eager and len(messages) == 1:
                # Request the message immediately only if the announcement lists no other. A long list is a backlog that
                # several peers offer to a new neighbour, and most of its messages are already in flight.
                self._missing[name] = [sender, *(peer for peer in announcers or () if peer != sender)]
                self._ask_for(name)
            elif announcers is None:
                self._missing[name] = [sender]
                self._port.set_timer(self._timeout_ns, (MISSING_TIMER, name))
            elif sender not in announcers:
                announcers.append(sender)

    @override
    def timer(self, timer: Timer) -> None:
        if timer == KEEP_TIMER:
            self._age()
        elif timer == PRUNING_TIMER and self._pruning is not None:
            self._pruning.age()
        else:
            assert isinstance(timer, tuple)
            self._ask_for(timer[1])

    def _ask_for(self, name: MessageId) -> None:
        """Send GRAFT to the next announcer of the missing message `name`."""
        announcers = self._missing.get(name)
        if announcers is None:
            return
        if not announcers:
            # Every announcer is gone or has dropped the message. Forget it until another neighbour announces it.
            del self._missing[name]
            return
        peer = announcers.pop(0)
        self._join_tree(peer)
        self._port.send((peer,), Graft(*name))
        self._port.set_timer(self._timeout_ns // 2 if announcers else self._timeout_ns, (MISSING_TIMER, name))

    @override
    def neighbour_up(self, peer: ProcessId) -> None:
        """Put the new neighbour into the tree, and announce to it the messages that it may have missed."""
        self._lazy.pop(peer, None)
        self._eager[peer] = None
        backlog = tuple(self._kept)
        for start in range(0, len(backlog), ANNOUNCED_AT_ONCE):
            self._port.send((peer,), IHave(backlog[start : start + ANNOUNCED_AT_ONCE]))

    @override
    def neighbour_down(self, peer: ProcessId) -> None:
        self._eager.pop(peer, None)
        self._lazy.pop(peer, None)
        for announcers in self._missing.values():
            if peer in announcers:
                announcers.remove(peer)

    def _join_tree(self, peer: ProcessId) -> None:
        if self._lazy.pop(peer, peer) is None:
            self._eager[peer] = None

    def _leave_tree(self, peer: ProcessId) -> None:
        if self._eager.pop(peer, peer) is None:
            self._lazy[peer] = None

    def _remember(self, name: MessageId, message: BroadcastMessage) -> None:
        self._seen.add(*name)
        self._kept.add(name, message)
        if not self._periods and self._retention.period_ns is not None:
            self._periods = 1
            self._port.set_timer(self._retention.period_ns, KEEP_TIMER)

    def _age(self) -> None:
        left = self._kept.age()
        if self._periods % self._retention.forget_after == 0:
            left = self._seen.age() or left
        self._periods = self._periods + 1 if left or len(self._seen) else 0
        if self._periods and self._retention.period_ns is not None:
            self._port.set_timer(self._retention.period_ns, KEEP_TIMER)

    def is_eager(self, peer: ProcessId) -> bool:
        """Whether `peer` is sent payloads, not announcements."""
        return peer in self._eager

    @override
    def knows(self, origin: ProcessId) -> bool:
        return self._seen.knows(origin)

    @override
    def tables(self) -> dict[str, int]:
        """Return the number of entries in each internal table, by name."""
        return {"origins": len(self._seen), "kept": len(self._kept), "missing": len(self._missing)}
