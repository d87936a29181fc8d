"""Mistakes of the printed listings, and of middleware that people built, put back: each in a variant of one class."""

from typing import Any

from causalcast.model import ProcessId
from causalcast.protocols.overlay.cptcast import Announce, CPTCast, Queue
from causalcast.protocols.overlay.history.identity import MessageId
from causalcast.protocols.overlay.path import PathMessage
from causalcast.protocols.overlay.pc import PC, Pong
from causalcast.protocols.overlay.plumtree import Plumtree
from causalcast.protocols.overlay.prc import PRC, Ack
from causalcast.protocols.overlay.safelinks import Broken
from causalcast.protocols.port import WireMessage


class NothingIsMarked(PRC):
    """Dias 2020, algorithms 11 and 14: a first reception does not make the message expected from the other links."""

    def _expect(self, name: MessageId, sender: ProcessId | None) -> None:
        for incoming in self._incoming.values():
            (incoming.before if incoming.since is None else incoming.since)[name] = None


class ANewLinkExpectsNothing(PRC):
    """What came while the link was made is not expected from it.

    Source: Dias 2020, algorithm 1 on a dynamic overlay (figure 3.2).
    """

    def _begins(self, sender: ProcessId, number: int, burst: int) -> None:
        incoming = self._incoming.get(sender)
        if incoming is not None and incoming.since is not None:
            incoming.since.clear()
        super()._begins(sender, number, burst)


class BufferBetaIsForgotten(PRC):
    """Dias 2020, algorithm 14 line 3: the loop over the keys of sBuffers puts the message into none of them."""

    def _remember(self, message: PathMessage) -> None:
        for opening in self._opening.values():
            opening.buffer = None if opening.buffer is None else []
        super()._remember(message)
        for opening in self._opening.values():
            if opening.buffer:
                opening.buffer = []


class BufferAlphaIsIgnored(PRC):
    """Dias 2020, algorithm 10: what came between ALPHA and PI counts as new when B_beta brings it."""

    def _begins(self, sender: ProcessId, number: int, burst: int) -> None:
        incoming = self._incoming.get(sender)
        if incoming is not None:
            incoming.before.clear()
        super()._begins(sender, number, burst)


class ABrokenWayIsNotMended(PRC):
    """Dias 2020, algorithm 5: without REDISCOVERY, a way that breaks leaves its link unsafe for ever."""

    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        if not isinstance(message, Broken):
            super().receive(sender, message)


class AllButTheAnnouncersAreTold(CPTCast):
    """A second announcer of a missing message is not queued; the branch for known messages runs.

    Source: Dias 2020, algorithm 12.
    """

    def _announced(self, sender: ProcessId, name: MessageId) -> None:
        if name not in self._expected and name in self._missing:
            self._came(sender, name)
            self._has(sender, name)
            return
        super()._announced(sender, name)


class TheTimerFindsTheQueueEmpty(CPTCast):
    """Dias 2020, algorithm 12: poll() of an empty queue."""

    def _ask_for(self, name: MessageId) -> None:
        if name in self._missing and not self._missing[name]:
            raise IndexError("the queue of announcers is empty")
        super()._ask_for(name)


class TheHeadIsRemoved(CPTCast):
    """Dias 2020, algorithm 13 lines 23 to 25: the head of `waiting` goes, not the entry with that identifier."""

    def _has(self, sender: ProcessId, name: MessageId) -> None:
        queue = self._waiting.get(sender)
        if queue is None:
            return
        if name in list(queue)[1:]:
            del queue[next(iter(queue))]
            self._port.send((sender,), Ack(*name))
            if not queue:
                del self._waiting[sender]
        else:
            super()._has(sender, name)


class NothingWaits(CPTCast):
    """Dias 2020, figure 3.4: without `waiting`, messages overtake one that was only announced."""

    def _announce_head(self, peer: ProcessId, queue: Queue) -> None:
        announced: dict[MessageId, PathMessage] = self.__dict__.setdefault("announced", {})
        head = next(iter(queue.values()))
        assert isinstance(head, PathMessage)
        announced[head.origin, head.counter] = head
        self._port.send((peer,), Announce(head.origin, head.counter))

    def _wanted(self, sender: ProcessId, name: MessageId) -> None:
        self._lazy.pop(sender, None)
        self._port.send((sender,), self.__dict__["announced"][name])


class AGraftIsAnsweredTwice(CPTCast):
    """Dias 2020, algorithm 13: a GRAFT sends all that waits, whatever it asks for, and what it asks for again."""

    def _wanted(self, sender: ProcessId, name: MessageId) -> None:
        queue = self._waiting.get(sender)
        head = next(iter(queue.values())) if queue else None
        super()._wanted(sender, name)
        if head is not None:
            self._port.send((sender,), head)


class AnyPongOpens(PC):
    """Nédelec 2018, algorithm 2: a pong of an abandoned ping opens the link (figure 6 says it must not)."""

    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        opening = self._opening.get(sender)
        if isinstance(message, Pong) and opening is not None:
            opening.buffer = opening.buffer or []
            message = Pong(opening.number)
        super().receive(sender, message)


class NothingIsBuffered(PC):
    """Nédelec 2018, algorithm 2 without line 25: what was delivered during the ping never comes."""

    def _remember(self, message: PathMessage) -> None:
        super()._remember(message)
        for opening in self._opening.values():
            if opening.buffer:
                opening.buffer = []


class NoPing(PC):
    """Nédelec 2018, figure 3: a new link is used at once."""

    def _attempt(self, peer: ProcessId) -> None:
        self._opened(peer)


class AJoinerKnowsNothing(PC):
    """Nédelec 2018, algorithm 1: `received` is empty at first, and an old message is new to who has just joined."""

    def _enter(self, sender: ProcessId, counts: tuple[tuple[str, int], ...]) -> None:
        super()._enter(sender, ())


class AClosedLinkLeavesItsBuffer(PC):
    """Nédelec 2018, algorithm 3: close() forgets the retries, not the buffer."""

    def neighbour_down(self, peer: ProcessId) -> None:
        self._safe.pop(peer, None)


class AGraftIsForgotten(Plumtree):
    """USERS 18: the GRAFT is lost and never repeated, nor another announcer asked."""

    def _ask_for(self, name: Any) -> None:
        if name in self._missing:
            self._missing[name].clear()
        super()._ask_for(name)
