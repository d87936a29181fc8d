"""A member that waits for the acknowledgement of a message requests it, and so need not wait for the phantom timer.

A request is an `ASK_TAKEN` frame that names the message. Its receiver answers as soon as its application has consumed
that message, with a phantom to the asker alone. The timer still sends the usual phantom to all. So a wait costs
O(members) frames, and a request that is lost or cannot be sent costs only time. Only the answer is an input for the
journal.

The waiters of one iteration of the event loop share one request, for the last of their messages. The request is sent in
one write with that message. All requests that are due at once share one answer.

A member is not asked while its last phantom still waits here for its causal predecessors, because a newer phantom
replaces a waiting one. For example, tokyo's messages reach paris 20 ms later than they reach london. If paris asked
london every 5 ms, each answer would name a message of tokyo that is still in flight, and no answer would ever count.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from causalcast.model import ProcessId
from causalcast.runtime.journal.inputs import AnsweredRequests
from causalcast.runtime.limits import ACK_REQUEST_HOLD_S, ACK_REQUESTS
from causalcast.runtime.transport.frames import ask_taken_frame

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.core import MemberCore


class AckRequests:
    """Sends one member's requests for prompt acknowledgements, and answers the requests of its peers."""

    def __init__(self, host: MemberCore, *, change: Callable[[], Awaitable[None]], hurry: Callable[[], None]) -> None:
        """`change` waits for the host's next input. `hurry` makes the journal sync at once for the next output."""
        self._host = host
        self._mesh = host.mesh
        self._change = change
        self._hurry = hurry
        self.unsent: dict[ProcessId, int] = {}
        """For each origin, the counter of the message whose acknowledgement request has not been sent yet."""
        self._hold: asyncio.TimerHandle | None = None
        self._asked: dict[tuple[ProcessId, ProcessId], int] = {}
        """For each peer and origin, the highest counter that the peer was asked to acknowledge since the last tick."""
        self._unanswered: dict[tuple[ProcessId, ProcessId], set[int]] = {}
        """For each peer and origin, the messages whose acknowledgement the peer has requested. No set is empty."""
        self._answering: asyncio.Task[None] | None = None
        self._mesh.on_ask_taken = self._receive

    def ask(self, origin: ProcessId, counter: int, *, more_follow: bool = False) -> None:
        """With the next write, ask the members that have not acknowledged a message. This costs O(1).

        If `more_follow`, the request waits for the last message of the burst, but no longer than `ACK_REQUEST_HOLD_S`.
        """
        self.unsent[origin] = max(counter, self.unsent.get(origin, 0))
        if not more_follow:
            self._release()
        elif self._hold is None:
            self._hold = asyncio.get_running_loop().call_later(ACK_REQUEST_HOLD_S, self._release)

    def ask_one(self, counter: int) -> bool:
        """Ask the nearest member to acknowledge an own message, and return whether one could be asked.

        A member that has not answered an earlier request may be hung, and is skipped. This costs O(members).
        """
        me = self._host.name
        counts = self._host.protocol.acknowledged_counts(me)
        peers = (
            each for each in self._peers_to_ask(me, counter) if self._asked.get((each, me), 0) <= counts.get(each, 0)
        )
        links = self._mesh.links
        peer = min(peers, key=lambda each: (links[each].monitor.round_trip_s or math.inf, each), default=None)
        if peer is not None:
            self._asked[peer, me] = counter
            self._mesh.links[peer].signal(ask_taken_frame(me, counter))
            self._mesh.flush_soon()
        return peer is not None

    def ask_the_rest(self, origin: ProcessId, counter: int) -> None:
        """Request acknowledgements of a message from members that could not be asked before. This costs O(members)."""
        if self._hold is None and origin not in self.unsent and self._peers_to_ask(origin, counter):
            self.ask(origin, counter)

    def push(self) -> None:
        """Queue the pending acknowledgement requests on the links, which are about to be flushed."""
        if self._hold is not None:
            return
        for origin, counter in self.unsent.items():
            for peer in self._peers_to_ask(origin, counter):
                self._asked[peer, origin] = counter
                self._mesh.links[peer].signal(ask_taken_frame(origin, counter))
        self.unsent.clear()
        self._hurry()

    def tick(self) -> None:
        """Allow acknowledgement requests to be repeated, since a request is lost if its connection ends."""
        self._asked.clear()

    def _release(self) -> None:
        if self._hold is not None:
            self._hold.cancel()
            self._hold = None
        self._mesh.flush_soon()

    def _peers_to_ask(self, origin: ProcessId, counter: int) -> list[ProcessId]:
        protocol = self._host.protocol
        unasked = [peer for peer in protocol.gauges.neighbours if self._asked.get((peer, origin), 0) < counter]
        return [
            each for each in unasked if self._mesh.is_connected(each) and protocol.needs_phantom(each, origin, counter)
        ]

    def _receive(self, peer: ProcessId, origin: ProcessId, counter: int) -> None:
        if origin not in self._host.protocol.known:
            return
        counters = self._unanswered.setdefault((peer, origin), set())
        if len(counters) < ACK_REQUESTS:
            counters.add(counter)
        if self._answering is None or self._answering.done():
            self._answering = self._mesh.spawn(self._answer())

    async def _answer(self) -> None:
        """Answer each acknowledgement request once its message is consumed, until no request is left."""
        host = self._host
        while True:
            if (askers := self._pop_due()) and host.membership.is_member:
                host.perform(AnsweredRequests(askers))
                self._hurry()
            if not self._unanswered:
                return
            await self._change()

    def _pop_due(self) -> list[ProcessId]:
        """Remove the acknowledgement requests that can be answered or are obsolete; return the peers to answer."""
        protocol = self._host.protocol
        askers = set()
        for (peer, origin), counters in list(self._unanswered.items()):
            if origin not in protocol.known or not protocol.listens_to(peer):
                counters.clear()
            elif (taken := protocol.taken(origin)) >= min(counters):
                askers.add(peer)
                counters.difference_update([counter for counter in counters if counter <= taken])
            if not counters:
                del self._unanswered[peer, origin]
        return sorted(askers)
