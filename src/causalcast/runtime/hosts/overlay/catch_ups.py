"""`CatchUps` tells how old the messages are that a link is sent late, since its session knows only when it got them.

A new link begins with what its peer lacks, and a lazy link of CPTCast is sent its whole queue when it joins the tree.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from causalcast.runtime.hosts.lag_watch import Unacknowledged

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from causalcast.model import ProcessId
    from causalcast.protocols.overlay.safelinks import SafeLinks
    from causalcast.runtime.hosts.overlay.session import Session
    from causalcast.runtime.hosts.overlay.sessions import Sessions

_DELIVERED: Final = "delivered messages"
_PER_PEER: Final = 16
"""So many catch-ups of one link are followed. A further one shows only its time in the session."""


class _CatchUp(NamedTuple):
    session: Session
    made_bytes: int
    """The bytes of the session up to the end of the catch-up."""
    waiting_bytes: int
    """How many of them had not been carried when it began."""
    position: int
    """The layer's position at that time."""
    messages: int


class CatchUps:
    """The catch-ups that still wait on this machine."""

    def __init__(self, sessions: Sessions, layer: SafeLinks, outbox: Mapping[ProcessId, Sequence[bytes]]) -> None:
        """`outbox` has the frames of the present step, which the sessions have yet to get."""
        self._outbox = outbox
        self._sessions = sessions
        self._layer = layer
        self._running: dict[ProcessId, list[_CatchUp]] = {}

    def began(self, peer: ProcessId, messages: int) -> None:
        """Note that `peer` has just been sent so many earlier messages, which it lacks."""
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
        """Yield the delivered messages from the first one on that each catch-up has not carried, by its bytes."""
        position = self._layer.position
        # Nobody is known to lack these yet, but their times are needed if a new neighbour does.
        yield Unacknowledged(_DELIVERED, position, self._layer.kept_count, ())
        for peer, running in [*self._running.items()]:
            waiting = [(each, left) for each in running if (left := self._left_bytes(peer, each)) > 0]
            if not waiting:
                del self._running[peer]
            for each, left in waiting:
                lacked = max(each.messages * left // each.waiting_bytes, 1)
                yield Unacknowledged(_DELIVERED, position, position - each.position + lacked, (peer,))
