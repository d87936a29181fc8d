"""`CatchUps` measures a neighbour's lag while it is sent older messages that it lacks, which is called a catch-up.

A session alone would understate the lag, since it knows only when the messages were queued on it.

A new link begins with what its peer lacks, and a lazy link of CPTCast is sent its whole queue when it joins the tree.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from causalcast.model import ProcessId
from causalcast.protocols.overlay.safelinks import SafeLinks
from causalcast.runtime.hosts.lag_watch import Unacknowledged
from causalcast.runtime.hosts.overlay.session import Session
from causalcast.runtime.hosts.overlay.sessions import Sessions

_DELIVERED: Final = "delivered messages"
_PER_PEER: Final = 16
"""The most catch-ups (bursts of older messages for a neighbour that lacks them) to track on one link.

For any further catch-up, the reported lag counts only the time in the session's queue.
"""


class _CatchUp(NamedTuple):
    session: Session
    made_bytes: int
    """The offset in the session's output at which the messages resent to a neighbour that lacked them end."""
    waiting_bytes: int
    """The session's untransmitted bytes just after the messages that its peer lacked were queued on it."""
    position: int
    """The position in the protocol's log of delivered messages when the messages that the peer lacked were queued."""
    messages: int


class CatchUps:
    """Tracks the older messages that are queued for neighbours which lack them, until they have been transmitted."""

    def __init__(self, sessions: Sessions, layer: SafeLinks, outbox: Mapping[ProcessId, Sequence[bytes]]) -> None:
        """`outbox` has the frames that the current protocol step has produced but not yet handed to the sessions."""
        self._outbox = outbox
        self._sessions = sessions
        self._layer = layer
        self._running: dict[ProcessId, list[_CatchUp]] = {}

    def began(self, peer: ProcessId, messages: int) -> None:
        """Record that a number (`messages`) of older messages was just queued for `peer`, which lacks them."""
        session = self._sessions.session_with(peer)
        if session is None or not messages:
            return
        running = [each for each in self._running.get(peer, ()) if self._left_bytes(peer, each) > 0]
        if len(running) < _PER_PEER:
            made = session.written_bytes + session.unsent_bytes + sum(map(len, self._outbox.get(peer, ())))
            waiting = max(made - self._sessions.carried_bytes(session), 1)
            running.append(_CatchUp(session, made, waiting, self._layer.position, messages))
        self._running[peer] = running

    def _left_bytes(self, peer: ProcessId, catch_up: _CatchUp) -> int:
        if self._sessions.session_with(peer) is not catch_up.session:
            return 0
        return min(catch_up.made_bytes - self._sessions.carried_bytes(catch_up.session), catch_up.waiting_bytes)

    def uncarried(self) -> Iterator[Unacknowledged]:
        """Yield how many messages each neighbour that is catching up still lacks, estimated from the unsent bytes."""
        position = self._layer.position
        # No neighbour is known to lack the retained messages, but their delivery times are needed to compute the lag of
        # a new neighbour that lacks them.
        yield Unacknowledged(_DELIVERED, position, self._layer.kept_count, ())
        for peer, running in [*self._running.items()]:
            waiting = [(each, left) for each in running if (left := self._left_bytes(peer, each)) > 0]
            if not waiting:
                del self._running[peer]
            for each, left in waiting:
                lacked = max(each.messages * left // each.waiting_bytes, 1)
                yield Unacknowledged(_DELIVERED, position, position - each.position + lacked, (peer,))
